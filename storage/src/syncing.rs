//! Writes large files without stalling the other users of the disk.

use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, Read, Write};

/// A file that is synced after every 8 MiB.
///
/// One sync of several GiB delays every other sync on that disk for seconds, including those of ZooKeeper and the node's
/// log. This does not sync the end of the file, so do that yourself if the file must be durable. It has no buffer.
#[derive(Debug)]
#[non_exhaustive]
pub struct SyncingWriter<F = File> {
    file: F,
    unsynced_bytes: u64,
}

impl SyncingWriter {
    /// The bytes that are written between two syncs.
    pub const STEP_BYTES: u64 = 8 << 20;
}

impl<F: Borrow<File>> SyncingWriter<F> {
    /// Wraps a regular file, or a reference to one.
    pub fn new(file: F) -> Self {
        Self { file, unsynced_bytes: 0 }
    }

    /// Writes all of `from`, and returns its size. Unlike [`io::copy`] to this writer, it lets the kernel copy a file.
    ///
    /// # Errors
    /// If a read, a write or a sync fails.
    pub fn copy_from(&mut self, mut from: impl Read) -> io::Result<u64> {
        let mut total = 0;
        loop {
            let room = self.make_room()?;
            let bytes = io::copy(&mut from.by_ref().take(room), &mut self.file.borrow())?;
            self.unsynced_bytes += bytes;
            total += bytes;
            if bytes < room {
                return Ok(total);
            }
        }
    }

    /// Counts bytes that were written through another handle, such as that of a database engine, and syncs if that is due.
    ///
    /// # Errors
    /// If the sync fails.
    pub fn add_written(&mut self, bytes: u64) -> io::Result<()> {
        self.unsynced_bytes = self.unsynced_bytes.saturating_add(bytes);
        self.make_room().map(drop)
    }

    /// Returns the file.
    pub fn into_inner(self) -> F {
        self.file
    }

    /// Syncs if that is due, and returns how many bytes may be written before the next sync.
    fn make_room(&mut self) -> io::Result<u64> {
        if self.unsynced_bytes >= SyncingWriter::STEP_BYTES {
            self.file.borrow().sync_data()?;
            self.unsynced_bytes = 0;
        }
        Ok(SyncingWriter::STEP_BYTES - self.unsynced_bytes)
    }
}

impl<F: Borrow<File>> Write for SyncingWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The sync comes first, because a call that fails must not have written anything.
        let room = self.make_room()? as usize;
        let written = self.file.borrow().write(&bytes[..bytes.len().min(room)])?;
        self.unsynced_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use super::*;

    const STEP: usize = SyncingWriter::STEP_BYTES as usize;

    #[test]
    fn writes_and_copies_of_any_size_arrive_whole() -> io::Result<()> {
        let data: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(3 * STEP / 251 + 1);
        for (written, copied) in [(0, 0), (0, STEP), (STEP, 1), (STEP + 1, 2 * STEP - 1), (5, 2 * STEP)] {
            let mut writer = SyncingWriter::new(tempfile::tempfile()?);
            writer.write_all(&data[..written])?;
            assert_eq!(writer.copy_from(&data[written..][..copied])?, copied as u64);
            let mut file = writer.into_inner();
            let mut found = Vec::new();
            file.rewind()?;
            file.read_to_end(&mut found)?;
            assert!(found == data[..written + copied], "written={written} copied={copied}");
        }
        Ok(())
    }

    /// Linux refuses to sync `/dev/null`, which makes a sync visible.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_sync_follows_each_step_however_it_was_written() -> io::Result<()> {
        type Add = fn(&mut SyncingWriter, usize) -> io::Result<()>;
        let ways: [Add; 3] = [
            |writer, bytes| writer.write_all(&vec![0; bytes]),
            |writer, bytes| writer.copy_from(&vec![0; bytes][..]).map(drop),
            |writer, bytes| writer.add_written(bytes as u64),
        ];
        for add in ways {
            let mut writer = SyncingWriter::new(File::options().write(true).open("/dev/null")?);
            add(&mut writer, STEP - 1)?;
            assert_eq!(add(&mut writer, 2).map_err(|error| error.kind()), Err(io::ErrorKind::InvalidInput));
        }
        Ok(())
    }
}
