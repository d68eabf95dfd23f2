//! Locates the entries in a backup file.
//!
//! A *tail* is the entries that follow a snapshot. The file has one of its own. If its group was restored and has taken
//! no snapshot since, the file's snapshot is again a snapshot and a tail, in a [layout](crate::format::replay) that can
//! nest further.

use std::ops::Range;

use bytes::Bytes;

use crate::format::replay::{ReplayChunk, ReplayHeader, ReplayPart};

/// Stands for the end of the file until that is known.
const FILE_END: usize = usize::MAX;

/// Where one tail and its snapshot are in the file. Frames with entries or chunks are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tail {
    /// The index of the snapshot, or 0 without one.
    pub(super) after: u64,
    pub(super) last: u64,
    /// The index at which the next tail's group began. `None` for the file's own tail.
    pub(super) resume_at: Option<u64>,
    pub(super) entry_frames: Range<usize>,
    pub(super) snapshot_frames: Range<usize>,
}

/// Finds the tails within a snapshot. Like a node, it examines only the leading chunks.
#[derive(Debug, Default)]
pub(super) struct Nesting {
    /// The tails found so far, newest first.
    tails: Vec<Tail>,
    is_complete: bool,
}

impl Nesting {
    /// Takes the next chunk of the snapshot at index `base`. Returns `None` if no node could load it.
    pub(super) fn push(&mut self, base: u64, frame: usize, chunk: &Bytes) -> Option<()> {
        let (index, end) = self.tails.last().map_or((base, FILE_END), |outer| (outer.after, outer.snapshot_frames.end));
        if self.is_complete || frame >= end {
            return Some(());
        }
        let next = frame + 1;
        let tail = match ReplayPart::open(chunk).ok()? {
            Some(ReplayPart::Header(ReplayHeader { after, last, resume_at, chunks, .. })) => {
                let split = next.checked_add(chunks.try_into().ok()?).filter(|split| *split <= end)?;
                Tail { after, last, resume_at: Some(resume_at), entry_frames: split..end, snapshot_frames: next..split }
            }
            Some(ReplayPart::Entries(ReplayChunk { after, entries, resume_at })) => {
                let last = after + entries.len() as u64;
                let resume_at = Some(resume_at);
                let continues =
                    |tail: &&mut Tail| (tail.entry_frames.end, tail.last, tail.resume_at) == (frame, after, resume_at);
                if let Some(tail) = self.tails.last_mut().filter(continues) {
                    tail.last = last;
                    tail.entry_frames.end = next;
                    tail.snapshot_frames.start = next;
                    return Some(());
                }
                Tail { after, last, resume_at, entry_frames: frame..next, snapshot_frames: next..end }
            }
            None => {
                self.is_complete = true;
                return Some(());
            }
        };
        if tail.resume_at != Some(index) {
            return None;
        }
        self.tails.push(tail);
        Some(())
    }

    /// Returns all tails of the file, oldest first, or `None` if one of them lacks its snapshot.
    pub(super) fn finish(self, own: Tail) -> Option<Vec<Tail>> {
        let frames = own.snapshot_frames.end;
        let mut tails = self.tails;
        for tail in &mut tails {
            if tail.entry_frames.start > frames {
                return None;
            }
            tail.entry_frames.end = tail.entry_frames.end.min(frames);
            tail.snapshot_frames.end = tail.snapshot_frames.end.min(frames);
        }
        tails.reverse();
        tails.push(own);
        tails.iter().all(|tail| (tail.after == 0) == tail.snapshot_frames.is_empty()).then_some(tails)
    }
}
