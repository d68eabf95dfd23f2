//! Writes a file or directory as chunks whose boundaries survive changes elsewhere.
//!
//! Each whole block of a file is a chunk of its own. Headers, small files and the ends of large ones share chunks, which
//! end after an entry that is chosen by the hash of its name. A new or resized file therefore moves only the boundaries
//! near it. A chunk below half a block is the last one or precedes a block, so chunks average at least half a block.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::{BufMut, Bytes};
use twox_hash::XxHash3_128;

use super::{END, ENTRY_HEADER_BYTES, FILE, FORMAT, MAGIC, Result, failed, walk};
use crate::state_machine::traits::{CHUNK_BYTES_MAX, MachineError};

const BLOCK_BYTES: usize = 256 * 1024;
const SHARED_BYTES_MIN: usize = BLOCK_BYTES / 2;
const _: () = assert!(BLOCK_BYTES <= CHUNK_BYTES_MAX);

type Sink<'a> = &'a mut dyn FnMut(Bytes) -> Result<(), MachineError>;

pub(super) fn pack(root: &Path, chunk: Sink<'_>) -> Result<()> {
    let mut packer = Packer { chunk, shared: Vec::new(), crc: 0 };
    packer.append(MAGIC)?;
    packer.append(&[FORMAT])?;
    walk(root, "", &mut |path, name, kind| packer.entry(path, name, kind))?;
    packer.header(END, "", packer.crc.into())?;
    packer.cut()
}

struct Packer<'a> {
    chunk: Sink<'a>,
    /// The shared chunk that is being filled.
    shared: Vec<u8>,
    crc: u32,
}

impl Packer<'_> {
    fn entry(&mut self, path: &Path, name: &str, kind: u8) -> Result<()> {
        let data_bytes = match kind {
            FILE => self.file(path, name)?,
            _ => self.header(kind, name, 0).map(|()| 0)?,
        };
        // The chance of a boundary is proportional to the entry's size.
        let entry_bytes = u128::from(data_bytes) + (ENTRY_HEADER_BYTES + name.len()) as u128;
        let is_boundary = XxHash3_128::oneshot(name.as_bytes()) % (SHARED_BYTES_MIN as u128) < entry_bytes;
        if is_boundary && self.shared.len() >= SHARED_BYTES_MIN {
            self.cut()?;
        }
        Ok(())
    }

    /// Returns the file's size.
    fn file(&mut self, path: &Path, name: &str) -> Result<u64> {
        let mut file = File::open(path).map_err(failed("read", path))?;
        let size = file.metadata().map_err(failed("read", path))?.len();
        self.header(FILE, name, size)?;
        let mut read = |bytes| {
            let mut data = vec![0; bytes];
            file.read_exact(&mut data).map(|()| data).map_err(failed("read", path))
        };
        for _ in 0..size / BLOCK_BYTES as u64 {
            self.cut()?;
            let block = read(BLOCK_BYTES)?;
            self.crc = crc32c::crc32c_append(self.crc, &block);
            (self.chunk)(block.into())?;
        }
        self.append(&read((size % BLOCK_BYTES as u64) as usize)?)?;
        if file.metadata().map_err(failed("read", path))?.len() != size {
            return Err(format!("file changed during a snapshot: path={path:?}; copy it instead of linking it").into());
        }
        Ok(size)
    }

    fn header(&mut self, kind: u8, name: &str, data_bytes: u64) -> Result<()> {
        let mut header = vec![kind];
        // Paths that the operating system accepts are far shorter.
        header.put_u16_le(name.len().try_into()?);
        header.put_u64_le(data_bytes);
        header.put_slice(name.as_bytes());
        self.append(&header)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        if self.shared.len() + bytes.len() > CHUNK_BYTES_MAX {
            self.cut()?;
        }
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.shared.extend_from_slice(bytes);
        Ok(())
    }

    fn cut(&mut self) -> Result<()> {
        if !self.shared.is_empty() {
            (self.chunk)(std::mem::take(&mut self.shared).into())?;
        }
        Ok(())
    }
}
