//! A backup that reaches its file or pipe only once it is complete.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Seek};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use bequest_recovery::backup::FileWriter;
use bequest_storage::SyncingWriter;
use tempfile::TempPath;

use super::background::Caller;
use super::error::BackupError;
use super::pipe;

pub(super) type Writer = FileWriter<BufWriter<SyncingWriter>>;

/// A temporary file, readable only by its owner. Dropping it deletes it.
#[derive(Debug)]
pub(super) struct Output {
    file: File,
    destination: Destination,
    path: PathBuf,
    directory: PathBuf,
}

#[derive(Debug)]
enum Destination {
    /// The temporary file has this name beside the destination, and is renamed.
    File(TempPath),
    /// The temporary file has no name, and is copied here.
    Pipe(File),
}

impl Output {
    pub(super) fn create(path: &Path, caller: &Caller) -> Result<Self, BackupError> {
        let directory = Self::directory_for(path);
        let create = || {
            if is_pipe(path) {
                let pipe = pipe::open(path, File::options().append(true), caller)?;
                return Ok((pipe::scratch()?, Destination::Pipe(pipe)));
            }
            // The rename would replace a disk or a link, instead of writing to it.
            if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) || path.to_string_lossy().ends_with('/') {
                return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file; name a file or a pipe"));
            }
            let (file, name) = temporary().tempfile_in(&directory)?.into_parts();
            Ok((file, Destination::File(name)))
        };
        let (file, destination) = create().map_err(|cause| BackupError::write(path, cause))?;
        Ok(Self { file, destination, path: path.to_owned(), directory })
    }

    /// Returns where a backup to `path` keeps temporary files: beside it if possible, because the system's temporary
    /// directory may be in memory.
    pub(super) fn directory_for(path: &Path) -> PathBuf {
        if is_pipe(path) {
            return std::env::temp_dir();
        }
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Describes the failure of a temporary file.
    pub(super) fn error(&self, cause: io::Error) -> BackupError {
        match self.destination {
            Destination::File(_) => BackupError::write(&self.path, cause),
            Destination::Pipe(_) => BackupError::write(&self.path, pipe::in_scratch(cause)),
        }
    }

    /// Begins the content, and discards any earlier one. An earlier writer must have been dropped.
    pub(super) fn start(&self, base: u64) -> io::Result<Writer> {
        let mut file = self.file.try_clone()?;
        file.set_len(0)?;
        file.rewind()?;
        FileWriter::new(BufWriter::new(SyncingWriter::new(file)), base)
    }

    /// Durably replaces the destination or fills the pipe, and returns the backup's size.
    pub(super) fn commit(self, caller: &Caller) -> Result<u64, BackupError> {
        let Self { mut file, destination, path, directory } = self;
        let commit = || {
            let bytes = file.metadata()?.len();
            match destination {
                Destination::File(name) => {
                    file.sync_all()?;
                    name.persist(&path)?;
                    File::open(directory)?.sync_all()?;
                }
                Destination::Pipe(pipe) => {
                    file.rewind()?;
                    pipe::send(file, pipe, caller)?;
                }
            }
            Ok(bytes)
        };
        commit().map_err(|cause| BackupError::write(&path, cause))
    }
}

fn is_pipe(path: &Path) -> bool {
    let kind = fs::metadata(path).map(|found| found.file_type());
    pipe::is_descriptor(path) || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device())
}

/// Names what a killed process leaves behind, so that an operator can recognize it.
pub(super) fn temporary() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".bequest-backup-").suffix(".partial");
    builder
}
