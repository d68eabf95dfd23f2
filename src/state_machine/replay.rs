//! Loads a snapshot. The first one of a restored group also holds the entries that followed the backup's own snapshot.
//!
//! Such a *tail* is applied with its original indexes and sessions, so every command has the effect that it had in the
//! source. The applier then jumps to the index at which the new group begins. If the source was itself a restored group
//! that had not taken a snapshot yet, its tail is nested inside, and is applied first.
//!
//! A tail may be larger than memory, so the backup's snapshot is installed and the entries are applied as they arrive.
//! Unlike any other restore, this replaces the state before the core orders the finish. Only the last jump waits for
//! that order, and every index before it is below the start of the new group's log. A state that a crash or a
//! cancellation leaves there can therefore take no entry of that log, and is restored again.

use bequest_recovery::entry::Entry;
use bequest_recovery::replay::{ReplayChunk, ReplayHeader, ReplayPart};
use bytes::Bytes;

use super::applier::{Applier, Restoring};
use super::traits::MachineError;
use crate::replica::Apply;

/// The next part of a snapshot.
pub(crate) enum Piece {
    Chunk(Bytes),
    /// The snapshot is complete, and has this index. Nothing follows.
    Finish(u64),
}

/// Why a snapshot was not loaded.
#[derive(Debug)]
pub(crate) enum Interruption {
    Cancelled,
    Failed(MachineError),
}

impl From<MachineError> for Interruption {
    fn from(error: MachineError) -> Self {
        Self::Failed(error)
    }
}

/// Replaces the state with the snapshot that `next` yields. `next` returns `None` to cancel.
///
/// # Errors
/// The old state then remains, unless the applied index has changed. In that case only another restore may follow.
pub(crate) fn load(applier: &mut Applier, next: &mut dyn FnMut() -> Option<Piece>) -> Result<(), Interruption> {
    let mut source = Source { next, finished_at: None };
    let mut restoring = applier.restore().map_err(failure)?;
    let Front { tails, has_snapshot } = Front::read(&mut source, &mut restoring)?;
    let (Some(newest), Some(oldest)) = (tails.first(), tails.last()) else {
        return Ok(restoring.finish(source.finish()?)?);
    };
    let resume_at = newest.resume_at;
    if source.finished_at.is_some() {
        source.finish_at(resume_at)?;
    }
    if has_snapshot || oldest.after > 0 {
        // A saved copy of a state has no entries, and stands for whatever that state had reached.
        let is_saved_copy = oldest.last == oldest.after && !oldest.is_cut;
        let last = if is_saved_copy { u64::MAX } else { oldest.last };
        restoring.finish_up_to(oldest.after, last)?;
    } else {
        // The source had no snapshot, so the old state remains. It is empty, or what an interrupted replay left.
        drop(restoring);
        check_replay_passes(&tails, applier.applied())?;
    }
    for mut tail in tails.into_iter().rev() {
        tail.apply(applier, &mut source)?;
        if tail.resume_at == resume_at {
            source.finish_at(resume_at)?;
        }
        if applier.applied() < tail.resume_at {
            applier.jump_to(tail.resume_at, tail.may_lack_writes).map_err(failure)?;
        }
    }
    Ok(())
}

/// Fails unless replaying the tails passes through the index `applied`, so that the replay can continue from there.
fn check_replay_passes(tails: &[Tail], applied: u64) -> Result<(), MachineError> {
    if tails.iter().any(|tail| (tail.after..=tail.last).contains(&applied) || tail.resume_at == applied) {
        return Ok(());
    }
    Err(MachineError::new(format!(
        "cannot rewind the state to the start of a restored group: applied={applied}; delete the state machine's data \
         to rebuild it"
    )))
}

struct Source<'a> {
    next: &'a mut dyn FnMut() -> Option<Piece>,
    finished_at: Option<u64>,
}

impl Source<'_> {
    /// Returns `None` at the end of the snapshot.
    fn chunk(&mut self) -> Result<Option<Bytes>, Interruption> {
        if self.finished_at.is_none() {
            match (self.next)().ok_or(Interruption::Cancelled)? {
                Piece::Chunk(chunk) => return Ok(Some(chunk)),
                Piece::Finish(index) => self.finished_at = Some(index),
            }
        }
        Ok(None)
    }

    fn announced_chunk(&mut self) -> Result<Bytes, Interruption> {
        Ok(self.chunk()?.ok_or_else(|| MachineError::new("restored snapshot ends before its header says"))?)
    }

    /// Waits for the end, and returns the snapshot's index.
    fn finish(&mut self) -> Result<u64, Interruption> {
        self.chunk()?;
        Ok(self.finished_at.ok_or_else(|| MachineError::new("restored snapshot is longer than its header says"))?)
    }

    fn finish_at(&mut self, found: u64) -> Result<(), Interruption> {
        match self.finish()? {
            expected if expected == found => Ok(()),
            expected => {
                Err(MachineError::new(format!("snapshot of another index: found={found} expected={expected}")).into())
            }
        }
    }
}

/// A snapshot up to the first entry that is streamed.
#[derive(Default)]
struct Front {
    /// Newest first.
    tails: Vec<Tail>,
    has_snapshot: bool,
}

impl Front {
    /// Passes the innermost snapshot to `restoring`.
    fn read(source: &mut Source<'_>, restoring: &mut Restoring<'_>) -> Result<Self, Interruption> {
        let mut front = Self::default();
        // The number of chunks that the innermost header has announced, and that have not arrived yet.
        let mut announced = None::<u64>;
        while announced != Some(0) {
            let chunk = if announced.is_some() { Some(source.announced_chunk()?) } else { source.chunk()? };
            let Some(chunk) = chunk else { break };
            announced = announced.map(|count| count - 1);
            let part = if front.has_snapshot { None } else { ReplayPart::open(&chunk).map_err(failure)? };
            match part {
                Some(ReplayPart::Header(ReplayHeader { after, last, resume_at, chunks, may_lack_writes, is_cut })) => {
                    front.nest(Tail { after, last, resume_at, may_lack_writes, is_cut, buffered: None })?;
                    announced = Some(chunks);
                }
                Some(ReplayPart::Entries(chunk)) => front.buffer(chunk)?,
                None => {
                    front.has_snapshot = true;
                    restoring.write(chunk)?;
                }
            }
        }
        Ok(front)
    }

    fn buffer(&mut self, ReplayChunk { after, entries, resume_at }: ReplayChunk) -> Result<(), MachineError> {
        let last = after + entries.len() as u64;
        match self.tails.last_mut().filter(|tail| (tail.resume_at, tail.last) == (resume_at, after)) {
            Some(Tail { last: reached, buffered: Some(batches), .. }) => {
                *reached = last;
                batches.push(entries);
                Ok(())
            }
            _ => self.nest(Tail { after, last, resume_at, buffered: Some(vec![entries]), ..Tail::default() }),
        }
    }

    fn nest(&mut self, inner: Tail) -> Result<(), MachineError> {
        if self.tails.last().is_some_and(|outer| outer.after != inner.resume_at) {
            return Err(gap(inner.after));
        }
        self.tails.push(inner);
        Ok(())
    }
}

/// The entries of one backup.
#[derive(Default)]
struct Tail {
    after: u64,
    last: u64,
    resume_at: u64,
    may_lack_writes: bool,
    is_cut: bool,
    /// One batch for each chunk, if they preceded the snapshot.
    buffered: Option<Vec<Vec<Entry>>>,
}

impl Tail {
    fn apply(&mut self, applier: &mut Applier, source: &mut Source<'_>) -> Result<(), Interruption> {
        if let Some(batches) = self.buffered.take() {
            for batch in batches {
                apply_new(applier, batch)?;
            }
            return Ok(());
        }
        let mut reached = self.after;
        while reached < self.last {
            let entries = match ReplayPart::open(&source.announced_chunk()?).map_err(failure)? {
                Some(ReplayPart::Entries(ReplayChunk { after, entries, resume_at }))
                    if (after, resume_at) == (reached, self.resume_at) && entries.len() as u64 <= self.last - after =>
                {
                    entries
                }
                _ => return Err(gap(reached).into()),
            };
            reached += entries.len() as u64;
            apply_new(applier, entries)?;
        }
        Ok(())
    }
}

/// Applies the entries, except those that an interrupted replay has already applied.
fn apply_new(applier: &mut Applier, entries: Vec<Entry>) -> Result<(), MachineError> {
    let applied = applier.applied();
    let entries = entries.into_iter().filter(|entry| entry.index > applied);
    let entries: Vec<_> = entries.map(|entry| Apply { entry, token: None }).collect();
    if !entries.is_empty() {
        applier.apply(entries).map_err(failure)?;
    }
    Ok(())
}

fn gap(index: u64) -> MachineError {
    MachineError::new(format!("restored snapshot has a gap: index={index}"))
}

fn failure(error: impl std::error::Error) -> MachineError {
    MachineError::new(error.to_string())
}

#[cfg(test)]
mod tests;
