//! The state machine. Its file is a sequence of frames, one for each committed batch:
//!
//! ```text
//! frame = length:u32 crc32c:u32 batch        little-endian integers, and a `Batch` in MessagePack
//! ```
//!
//! A frame holds the batch's records together with the library's rows, so a crash keeps both or neither. Rows in a
//! second file could disagree with the records after a crash. `commit` need not sync: if a crash loses the last frames,
//! the remaining rows hold an older applied index, so the library applies the missing entries again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bequest::durable::{self, CopyJob, CopyOpener, DurableStateMachine, Received};
use bequest::{RowChange, Stamp};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

const HEADER_BYTES: u64 = 8;

/// The command. Each producer numbers its own records from 0, without gaps.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) producer: String,
    pub(crate) sequence: u64,
    pub(crate) record: ByteBuf,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Appended,
    /// The log already has the producer's record of this number.
    Duplicate,
    /// The record was not appended, because the log lacks an earlier one of its producer.
    OutOfOrder {
        expected: u64,
    },
}

#[derive(Serialize, Deserialize)]
struct Batch {
    appends: Vec<Append>,
    rows: Vec<(ByteBuf, Option<ByteBuf>)>,
}

pub(crate) struct Log {
    path: PathBuf,
    file: File,
    /// The position after the last whole frame.
    end: u64,
    /// For each record, the position of its frame and its place in that frame.
    places: Vec<(u64, usize)>,
    next_sequences: BTreeMap<String, u64>,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The records that the next commit writes.
    uncommitted: Vec<Append>,
}

impl Log {
    /// Opens or creates the file, and cuts it before the first frame that is incomplete or corrupt.
    ///
    /// That loses no write. The rows that remain tell the library which entries it must apply again.
    pub(crate) fn open(path: &Path) -> durable::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut log = Self {
            path: path.to_owned(),
            file,
            end: 0,
            places: Default::default(),
            next_sequences: Default::default(),
            rows: Default::default(),
            uncommitted: Default::default(),
        };
        while let Some((batch, end)) = read_frame(&log.file, log.end)? {
            log.remember(batch, end);
        }
        log.file.set_len(log.end)?;
        // Otherwise a power loss could bring the removed frames back, behind newer ones.
        log.file.sync_all()?;
        Ok(log)
    }

    /// Updates the tables in memory with the frame that lies between `self.end` and `end`.
    fn remember(&mut self, batch: Batch, end: u64) {
        for (place, append) in batch.appends.into_iter().enumerate() {
            self.places.push((self.end, place));
            self.next_sequences.insert(append.producer, append.sequence + 1);
        }
        for (key, value) in batch.rows {
            match value {
                Some(value) => self.rows.insert(key.into_vec(), value.into_vec()),
                None => self.rows.remove(key.as_slice()),
            };
        }
        self.end = end;
    }
}

impl DurableStateMachine for Log {
    type Command = Append;
    type Answer = Outcome;
    /// The offset of a record, counted from 0 over all producers.
    type Query = usize;
    /// The error describes a wrong checksum. The method's own error is a failed read, which proves no corruption.
    type QueryAnswer = Option<Result<ByteBuf, String>>;

    fn apply(&mut self, _index: u64, append: Append, _stamp: Stamp) -> durable::Result<Outcome> {
        let expected = self.next_sequences.get(&append.producer).copied().unwrap_or(0);
        if append.sequence < expected {
            return Ok(Outcome::Duplicate);
        }
        if append.sequence > expected {
            return Ok(Outcome::OutOfOrder { expected });
        }
        self.next_sequences.insert(append.producer.clone(), expected + 1);
        self.uncommitted.push(append);
        Ok(Outcome::Appended)
    }

    fn commit(&mut self, rows: &[RowChange]) -> durable::Result<()> {
        let rows = rows.iter().map(|(key, value)| (ByteBuf::from(&key[..]), value.as_deref().map(ByteBuf::from)));
        let batch = Batch { appends: std::mem::take(&mut self.uncommitted), rows: rows.collect() };
        let body = rmp_serde::to_vec(&batch)?;
        let length = u32::try_from(body.len())?;
        let checksum = crc32c::crc32c(&body);
        let frame = [&length.to_le_bytes()[..], &checksum.to_le_bytes(), &body].concat();
        self.file.write_all_at(&frame, self.end)?;
        self.remember(batch, self.end + frame.len() as u64);
        Ok(())
    }

    fn rows(&self) -> durable::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(self.rows.clone().into_iter().collect())
    }

    fn has_data(&self) -> durable::Result<Option<bool>> {
        Ok(Some(!self.places.is_empty()))
    }

    fn query(&self, offset: usize) -> durable::Result<Self::QueryAnswer> {
        let Some(&(position, place)) = self.places.get(offset) else { return Ok(None) };
        let frame = read_frame(&self.file, position)?.ok_or_else(|| corrupt(position));
        Ok(Some(frame.map(|(mut batch, _)| batch.appends.swap_remove(place).record)))
    }

    fn snapshot(&mut self, to: PathBuf) -> durable::Result<CopyJob> {
        // Later commits write only behind this part of the file, and a restore replaces the file instead of changing it.
        let view = File::open(&self.path)?.take(self.end);
        Ok(Box::new(move || Ok(durable::SyncingWriter::new(File::create(to)?).copy_from(view).map(drop)?)))
    }

    fn verify_copy(path: &Path) -> durable::Result<()> {
        let file = File::open(path)?;
        let mut position = 0;
        while position < file.metadata()?.len() {
            (_, position) = read_frame(&file, position)?.ok_or_else(|| corrupt(position))?;
        }
        Ok(())
    }

    fn copy_opener(&self) -> Option<CopyOpener<Self>> {
        Some(Box::new(Self::open))
    }

    fn restore(&mut self, copy: Received) -> durable::Result<()> {
        copy.move_to(&self.path)?;
        *self = Self::open(&self.path)?;
        Ok(())
    }

    fn state_size_bytes(&self) -> Option<u64> {
        Some(self.end)
    }
}

/// Returns the batch at `position` and the position after it, or `None` if no whole and intact frame begins there.
fn read_frame(file: &File, position: u64) -> durable::Result<Option<(Batch, u64)>> {
    let Some(available) = file.metadata()?.len().checked_sub(position + HEADER_BYTES) else { return Ok(None) };
    let mut header = [[0; 4]; 2];
    file.read_exact_at(header.as_flattened_mut(), position)?;
    let [length, checksum] = header.map(u32::from_le_bytes);
    // A power loss can leave zeros, which would pass as an empty frame with the right checksum.
    if length == 0 || u64::from(length) > available {
        return Ok(None);
    }
    let mut body = vec![0; length as usize];
    file.read_exact_at(&mut body, position + HEADER_BYTES)?;
    if crc32c::crc32c(&body) != checksum {
        return Ok(None);
    }
    Ok(Some((rmp_serde::from_slice(&body)?, position + HEADER_BYTES + u64::from(length))))
}

fn corrupt(position: u64) -> String {
    format!("corrupt frame in the log's file: position={position}")
}
