//! Decides whether a new backup may replace a file: only if it continues the history that the file holds.

use std::io::{Read, Seek};

use super::outline::Outline;
use super::reader::{FileError, FileReader, Item};
use crate::format::entry::Entry;
use crate::format::epoch::first_index;

/// Why a backup must not replace a file unasked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The new backup's group is neither the file's nor a restore of it.
    #[error("it is the backup of another group")]
    OtherGroup,
    /// The file ends after the new backup.
    #[error("it is a later backup, so the source has gone backwards or a concurrent backup has finished first")]
    Later,
    /// Both are of one group, but one has only a revision and the other only an index.
    #[error("an import and a backup of the log cannot be compared")]
    Incomparable,
    /// The two logs contradict each other.
    #[error("it holds another history of the group, as after a rollback of ZooKeeper: they differ by index {index}")]
    Forked {
        /// An index at which they are known to differ.
        index: u64,
    },
}

/// A backup, and its outline.
#[derive(Debug)]
pub struct Outlined<R> {
    input: R,
    outline: Outline,
}

impl<R: Read + Seek> Outlined<R> {
    /// Reads the outline of `input`.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn read(mut input: R) -> Result<Self, FileError> {
        let outline = Outline::read(&mut input)?;
        Ok(Self { input, outline })
    }

    /// The backup's identity and extent.
    pub fn outline(&self) -> &Outline {
        &self.outline
    }

    /// Returns why this backup must not replace `old`, if there is a reason. It reads no snapshot.
    ///
    /// # Errors
    /// If the entries of either file cannot be read.
    pub fn conflict_with(&mut self, old: &mut Outlined<impl Read + Seek>) -> Result<Option<Conflict>, FileError> {
        Ok(match relation(&old.outline, &self.outline) {
            Ok(Relation::Succeeds) => None,
            Ok(Relation::SharesLog) => self.find_fork(old)?.map(|index| Conflict::Forked { index }),
            Err(conflict) => Some(conflict),
        })
    }

    /// Returns an index by which the log of `old` differs from this one, which is at least as long.
    ///
    /// A rollback of ZooKeeper repeats indexes and terms, so every entry that both files hold is compared.
    fn find_fork(&mut self, old: &mut Outlined<impl Read + Seek>) -> Result<Option<u64>, FileError> {
        let end = old.outline.last;
        let end_term = old.outline.metadata.last_term;
        let shared_after = old.outline.base.max(self.outline.base);
        let mut old_log = Log::new(old)?;
        let last_term = self.outline.metadata.last_term;
        let mut new_log = Log::new(self)?;
        while let Some(entry) = new_log.next()? {
            if entry.index > end {
                // Terms never fall along a log.
                return Ok((entry.term < end_term).then_some(entry.index));
            }
            let is_different = entry.index > shared_after && old_log.find(entry.index)?.as_ref() != Some(&entry);
            if is_different || (entry.index == end && entry.term != end_term) {
                return Ok(Some(entry.index));
            }
        }
        let last = new_log.last;
        let continues = if last == end { last_term == end_term } else { last_term >= end_term };
        Ok((!continues).then_some(last))
    }
}

/// What the outlines show in favour of a replacement.
enum Relation {
    Succeeds,
    /// It is the same group, and the new log is at least as long.
    SharesLog,
}

fn relation(old: &Outline, new: &Outline) -> Result<Relation, Conflict> {
    let have_other_kinds = old.metadata.kind().zip(new.metadata.kind()).is_some_and(|(old, new)| old != new);
    let is_same_uuid = old.metadata.uuid == new.metadata.uuid;
    if old.metadata.name != new.metadata.name {
        return Err(Conflict::OtherGroup);
    }
    match (old.etcd, new.etcd) {
        (None, None) if is_same_uuid && new.last < old.last => Err(Conflict::Later),
        (None, None) if is_same_uuid => Ok(Relation::SharesLog),
        (Some(old), Some(new)) if old.cluster == new.cluster && new.revision < old.revision => Err(Conflict::Later),
        (Some(old), Some(new)) if old.cluster == new.cluster => Ok(Relation::Succeeds),
        // A restore keeps the name, the API and the kind, and raises the epoch.
        _ if old.metadata.api != new.metadata.api || have_other_kinds => Err(Conflict::OtherGroup),
        _ if new.epoch() > old.epoch() && have_other_origins(old, new) => Err(Conflict::OtherGroup),
        _ if new.epoch() > old.epoch() => Ok(Relation::Succeeds),
        _ if new.epoch() < old.epoch() => Err(Conflict::Later),
        // An import of release 0.1.8 records neither its cluster nor its revision.
        (None, Some(_)) if may_be_import(old) => Ok(Relation::Succeeds),
        _ if is_same_uuid => Err(Conflict::Incomparable),
        _ => Err(Conflict::OtherGroup),
    }
}

/// Whether both files know where their histories began, and disagree.
fn have_other_origins(old: &Outline, new: &Outline) -> bool {
    let origin = &new.metadata.origin_uuid;
    let is_old_known = !may_be_import(old) && (old.epoch() == 0 || !old.metadata.origin_uuid.is_empty());
    is_old_known && !origin.is_empty() && ![&old.metadata.uuid, old.metadata.origin()].contains(&origin)
}

/// An import has only a snapshot, at the second index of its epoch.
fn may_be_import(file: &Outline) -> bool {
    let index = first_index(file.epoch()) + 1;
    file.metadata.api.is_some() && file.metadata.survivor.is_none() && (file.base, file.last) == (index, index)
}

/// The entries of a file, with one frame in memory.
struct Log<R> {
    reader: FileReader<R>,
    frame: std::vec::IntoIter<Entry>,
    reached: u64,
    last: u64,
}

impl<'a, R: Read + Seek> Log<&'a mut R> {
    fn new(file: &'a mut Outlined<R>) -> Result<Self, FileError> {
        let Outline { base, last, .. } = file.outline;
        file.input.rewind()?;
        Ok(Self { reader: FileReader::new(&mut file.input)?, frame: Vec::new().into_iter(), reached: base, last })
    }

    fn next(&mut self) -> Result<Option<Entry>, FileError> {
        if self.reached >= self.last {
            return Ok(None);
        }
        if self.frame.as_slice().is_empty() {
            let Item::Entries(entries) = self.reader.read()? else {
                return Err(self.reader.corrupt("entries missing"));
            };
            self.frame = entries.into_iter();
        }
        self.reached += 1;
        Ok(self.frame.next())
    }

    /// Skips to the entry at `index`.
    fn find(&mut self, index: u64) -> Result<Option<Entry>, FileError> {
        while let Some(entry) = self.next()? {
            if entry.index == index {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}
