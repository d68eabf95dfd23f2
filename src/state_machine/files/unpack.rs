//! Writes the stream of a file snapshot to disk as it arrives.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use bequest_storage::SyncingWriter;
use bytes::Buf;

use super::{DIRECTORY, END, ENTRY_HEADER_BYTES, FILE, FORMAT, MAGIC, Result, failed};

pub(super) struct Unpacker {
    root: PathBuf,
    has_root: bool,
    expected: Part,
    /// What has arrived of the expected part, unless that is a file's data.
    partial: Vec<u8>,
    crc: u32,
}

enum Part {
    Magic,
    Header,
    Name {
        kind: u8,
        name_bytes: usize,
        data_bytes: u64,
    },
    Data {
        file: SyncingWriter,
        path: PathBuf,
        missing: u64,
    },
    Nothing,
    /// An earlier call failed.
    Failed,
}

impl Unpacker {
    /// `root` must not exist.
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, has_root: false, expected: Part::Magic, partial: Vec::new(), crc: 0 }
    }

    pub(super) fn write(&mut self, mut input: &[u8]) -> Result<()> {
        while !input.is_empty() {
            let expected = std::mem::replace(&mut self.expected, Part::Failed);
            self.expected = self.read(expected, &mut input)?;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        match self.expected {
            Part::Nothing => Ok(()),
            _ => Err("file snapshot is incomplete".into()),
        }
    }

    /// Consumes what `input` has of the `expected` part, and returns what is expected next.
    fn read(&mut self, expected: Part, input: &mut &[u8]) -> Result<Part> {
        match expected {
            Part::Magic => {
                let Some(bytes) = self.accumulate(input, MAGIC.len() + 1) else { return Ok(expected) };
                self.magic(&bytes)
            }
            Part::Header => {
                let Some(bytes) = self.accumulate(input, ENTRY_HEADER_BYTES) else { return Ok(expected) };
                self.header(&bytes)
            }
            Part::Name { kind, name_bytes, data_bytes } => {
                let Some(name) = self.accumulate(input, name_bytes) else { return Ok(expected) };
                self.create(kind, &name, data_bytes)
            }
            Part::Data { mut file, path, missing } => {
                let data = take(input, usize::try_from(missing).unwrap_or(usize::MAX));
                self.crc = crc32c::crc32c_append(self.crc, data);
                file.write_all(data).map_err(failed("write", &path))?;
                let missing = missing - data.len() as u64;
                Ok(if missing == 0 { Part::Header } else { Part::Data { file, path, missing } })
            }
            Part::Nothing => Err("file snapshot continues after its end".into()),
            Part::Failed => Err("file snapshot continues after an error".into()),
        }
    }

    /// Returns a part of `bytes` bytes once all of it has arrived.
    fn accumulate(&mut self, input: &mut &[u8], bytes: usize) -> Option<Vec<u8>> {
        self.partial.extend_from_slice(take(input, bytes - self.partial.len()));
        if self.partial.len() < bytes {
            return None;
        }
        Some(std::mem::take(&mut self.partial))
    }

    fn magic(&mut self, bytes: &[u8]) -> Result<Part> {
        self.crc = crc32c::crc32c(bytes);
        match bytes.strip_prefix(MAGIC) {
            Some([FORMAT]) => Ok(Part::Header),
            Some([format]) => {
                Err(format!("file snapshot has format={format}, expected {FORMAT}; run a newer release").into())
            }
            _ => Err(format!(
                "not a file snapshot: found \"{}\"; run the state machine that wrote it",
                bytes.escape_ascii()
            )
            .into()),
        }
    }

    fn header(&mut self, bytes: &[u8]) -> Result<Part> {
        let mut fields = bytes;
        let computed = u64::from(self.crc);
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        match (fields.get_u8(), usize::from(fields.get_u16_le()), fields.get_u64_le()) {
            (END, 0, found) if found != computed => {
                Err(format!("file snapshot is corrupt: crc found={found:08x} computed={computed:08x}").into())
            }
            (END, 0, _) if self.has_root => Ok(Part::Nothing),
            (kind @ FILE, name_bytes, data_bytes) | (kind @ DIRECTORY, name_bytes, data_bytes @ 0) => {
                Ok(Part::Name { kind, name_bytes, data_bytes })
            }
            _ => Err(format!("file snapshot is corrupt: entry header \"{}\"", bytes.escape_ascii()).into()),
        }
    }

    fn create(&mut self, kind: u8, name: &[u8], data_bytes: u64) -> Result<Part> {
        self.crc = crc32c::crc32c_append(self.crc, name);
        let is_below_root = |name: &str| name.split('/').all(|part| !["", ".", ".."].contains(&part));
        let is_first = !self.has_root;
        self.has_root = true;
        let path = match std::str::from_utf8(name) {
            Ok("") if is_first => self.root.clone(),
            Ok(name) if !is_first && is_below_root(name) => self.root.join(name),
            _ => {
                let name = name.escape_ascii().to_string();
                return Err(format!("file snapshot has a name that is not below its root: \"{name:.200}\"").into());
            }
        };
        if kind == DIRECTORY {
            return fs::create_dir(&path).map(|()| Part::Header).map_err(failed("create", &path));
        }
        let file = SyncingWriter::new(File::create_new(&path).map_err(failed("create", &path))?);
        Ok(if data_bytes == 0 { Part::Header } else { Part::Data { file, path, missing: data_bytes } })
    }
}

/// Splits off at most `bytes` bytes.
fn take<'a>(input: &mut &'a [u8], bytes: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(bytes.min(input.len()));
    *input = rest;
    taken
}
