//! Turns the input of a restore into a verified backup file, or says what else it is.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, Write};
use std::path::Path;

use bequest_recovery::backup::{self, FileError, FileReader, FileSummary};
use bequest_storage::SyncingWriter;

use super::background::{Caller, Reporter, Stage};
use super::error::BackupError;
use super::info::BackupInfo;
use super::pipe;

/// Enough to recognize every kind of file.
const START_BYTES: u64 = 512;

/// The offset and the bytes that identify a kind of file, and what to do with it.
const OTHER_KINDS: [(usize, &[u8], &str); 10] = [
    (0, b"\x1f\x8b", "it is compressed with gzip; pipe it through `gzip -dc`"),
    (0, b"\x28\xb5\x2f\xfd", "it is compressed with zstd; pipe it through `zstd -dc`"),
    (0, b"\xfd7zXZ\0", "it is compressed with xz; pipe it through `xz -dc`"),
    (0, b"BZh", "it is compressed with bzip2; pipe it through `bzip2 -dc`"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4; pipe it through `lz4 -dc`"),
    (0, b"PK\x03\x04", "it is a zip archive; extract the backup"),
    (257, b"ustar", "it is a tar archive; extract the backup"),
    (0, b"age-encryption.org/", "it is encrypted with age; decrypt it"),
    (0, b"{\"result\":", "it is a response of etcd's JSON gateway; decode each `blob` from base64, and join them"),
    (16, b"\xed\xda\x0c\xed", "it is a snapshot of etcd; build with the `etcd` feature"),
];

/// A verified backup. Keeping the file open protects a second pass from a newer backup of the same name.
pub(super) struct Input {
    /// The backup, positioned at its start.
    pub(super) file: File,
    pub(super) summary: FileSummary,
    pub(super) info: BackupInfo,
}

impl Input {
    pub(super) fn open(path: &Path, reporter: &mut Reporter) -> Result<Self, BackupError> {
        let unreadable = |cause| BackupError::read(path, cause);
        let caller = reporter.caller();
        let (file, start) = read_start(path, &caller).map_err(unreadable)?;
        #[cfg(feature = "etcd")]
        if bequest_etcd::store::SavedState::recognizes(&start) {
            let mut saved = rewindable(file, start, &caller).map_err(unreadable)?;
            let (file, imported) = super::convert::to_scratch(&mut saved, reporter).map_err(unreadable)?;
            let mut input = Self::verify(file, reporter).map_err(|cause| BackupError::read(path, cause))?;
            input.info.bytes = saved.metadata().map_err(unreadable)?.len();
            input.info.imported = Some(imported);
            return Ok(input);
        }
        // The start is checked before the rest is copied, because a device may never end.
        match FileReader::new(&start[..]) {
            Err(cause) if start.is_empty() || matches!(cause, FileError::NotABackup) => {
                Err(BackupError::Read { path: path.to_owned(), cause, found: identify(&start) })
            }
            _ => {
                let file = rewindable(file, start, &caller).map_err(unreadable)?;
                Self::verify(file, reporter).map_err(|cause| BackupError::read(path, cause))
            }
        }
    }

    fn verify(mut file: File, reporter: &mut Reporter) -> Result<Self, FileError> {
        file.rewind()?;
        let summary = backup::verify(BufReader::new(reporter.watch(Stage::Verifying, &file, file.metadata()?.len())))?;
        file.rewind()?;
        let info = BackupInfo::new(summary.metadata.clone(), summary.marks, summary.last, summary.bytes);
        Ok(Self { file, summary, info })
    }
}

fn read_start(path: &Path, caller: &Caller) -> io::Result<(File, Vec<u8>)> {
    let file = pipe::open(path, File::options().read(true), caller)?;
    if file.metadata()?.is_dir() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file; name a file or a pipe"));
    }
    pipe::detached(caller, move |_| {
        let mut start = Vec::new();
        (&file).take(START_BYTES).read_to_end(&mut start)?;
        Ok((file, start))
    })
}

/// Returns `file` if it is a regular one that begins with `start`. Otherwise copies `start` and the rest to one.
fn rewindable(mut file: File, start: Vec<u8>, caller: &Caller) -> io::Result<File> {
    if file.metadata()?.is_file() && file.stream_position()? == start.len() as u64 {
        return Ok(file);
    }
    let mut copy = SyncingWriter::new(pipe::scratch()?);
    pipe::detached(caller, move |caller| {
        pipe::copy(start.chain(file), |bytes| copy.write_all(bytes).map_err(pipe::in_scratch), caller)?;
        Ok(copy.into_inner())
    })
}

fn identify(start: &[u8]) -> Option<&'static str> {
    let is_at = |offset, magic| start.get(offset..).is_some_and(|rest: &[u8]| rest.starts_with(magic));
    let is_text = start.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace());
    match OTHER_KINDS.iter().find(|(offset, magic, _)| is_at(*offset, magic)) {
        Some((.., found)) => Some(found),
        None if start.is_empty() => Some("it is empty; check the command that wrote it"),
        None => is_text.then_some("it is text; check the path, and the command that wrote it"),
    }
}
