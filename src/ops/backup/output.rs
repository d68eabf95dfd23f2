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
use super::{pipe, replace};

pub(super) type Writer = FileWriter<BufWriter<SyncingWriter>>;

/// A temporary file, readable only by its owner. Dropping it deletes it.
#[derive(Debug)]
pub(super) struct Output {
    file: File,
    destination: Destination,
    path: PathBuf,
    directory: PathBuf,
    overwrites: bool,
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
        Ok(Self { file, destination, path: path.to_owned(), directory, overwrites: false })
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

    /// Sets whether the backup replaces any file, instead of only one that it supersedes.
    pub(super) fn overwrite(self, overwrites: bool) -> Self {
        Self { overwrites, ..self }
    }

    /// Durably replaces the destination or fills the pipe, and returns the backup's size.
    pub(super) fn commit(self, caller: &Caller) -> Result<u64, BackupError> {
        let Self { mut file, destination, path, directory, overwrites } = self;
        let unwritable = |cause| BackupError::write(&path, cause);
        let bytes = file.metadata().map_err(unwritable)?.len();
        match destination {
            Destination::File(name) => {
                file.sync_all().map_err(unwritable)?;
                if overwrites {
                    name.persist(&path).map_err(|failed| unwritable(failed.error))?;
                } else {
                    replace::unless_better(&file, name, &path, caller)?;
                }
                File::open(directory).and_then(|directory| directory.sync_all()).map_err(unwritable)?;
            }
            Destination::Pipe(pipe) => {
                file.rewind().map_err(unwritable)?;
                pipe::send(file, pipe, caller).map_err(unwritable)?;
            }
        }
        Ok(bytes)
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
