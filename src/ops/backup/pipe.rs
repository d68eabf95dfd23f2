//! Pipes and devices as the input or output of a job.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;

use bequest_storage::SyncingWriter;
use tokio::sync::oneshot;

use super::background::{Caller, cancelled};

/// Returns whether `path` names an open descriptor of this process, as in a shell's process substitution.
pub(super) fn is_descriptor(path: &Path) -> bool {
    ["/dev/stdin", "/dev/stdout", "/dev/fd", "/proc/self/fd"].iter().any(|name| path.starts_with(name))
}

/// Opens `path`. For a FIFO, that waits until its other end is opened.
pub(super) fn open(path: &Path, options: &OpenOptions, caller: &Caller) -> io::Result<File> {
    // Opening these again would fail for a socket or another user's pipe, and would lose a file's position.
    let file = match path.to_str() {
        Some("/dev/stdin" | "/dev/fd/0" | "/proc/self/fd/0") => io::stdin().as_fd().try_clone_to_owned()?.into(),
        Some("/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1") => io::stdout().as_fd().try_clone_to_owned()?.into(),
        _ => {
            let path = path.to_owned();
            let options = options.clone();
            detached(caller, move |_| options.open(path))?
        }
    };
    if file.is_terminal() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is a terminal; use a pipe, or name a file"));
    }
    Ok(file)
}

/// Creates a file without a name, which disappears with the process.
pub(super) fn scratch() -> io::Result<File> {
    tempfile::tempfile().map_err(in_scratch)
}

/// Explains an error of a temporary file, whose place the user did not choose.
pub(super) fn in_scratch(error: io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let remedy = "set TMPDIR to a directory with room for the backup";
    io::Error::new(error.kind(), format!("temporary file in {}: {error}; {remedy}", directory.display()))
}

/// Copies all of `from`, unless the job is cancelled.
pub(super) fn copy(
    mut from: impl Read,
    mut to: impl FnMut(&[u8]) -> io::Result<()>,
    caller: &Caller,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while !caller.has_left() {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to(&buffer[..count])?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Err(cancelled())
}

/// Sends all of `from` to a pipe or device.
pub(super) fn send(from: File, mut to: File, caller: &Caller) -> io::Result<()> {
    let sent = detached(caller, move |caller| {
        // A descriptor may be a file.
        if !to.metadata()?.is_file() {
            return copy(from, |bytes| to.write_all(bytes), caller);
        }
        let mut writer = SyncingWriter::new(&to);
        copy(from, |bytes| writer.write_all(bytes), caller)?;
        to.sync_all()
    });
    sent.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => io::Error::new(error.kind(), "broken pipe: its reader ended before the backup did"),
        _ => error,
    })
}

/// Runs `work`, which may block forever, on a thread that neither a cancelled job nor the runtime's shutdown waits for.
pub(super) fn detached<T: Send + 'static>(
    caller: &Caller,
    work: impl FnOnce(&Caller) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    let own = caller.clone();
    std::thread::Builder::new().name("bequest-pipe".to_owned()).spawn(move || drop(sender.send(work(&own))))?;
    caller.block_on(result).map_err(|_| cancelled())?.map_err(io::Error::other)?
}
