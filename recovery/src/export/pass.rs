//! Runs a read pass over a transport, and yields its entries as they are verified.

use std::future::Future;

use futures::stream::{FuturesOrdered, StreamExt};

use super::Session;
use crate::admin::AdminError;
use crate::format::catalog::Catalog;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::record::Manifest;
use crate::wal::reader::{Ask, End, Pass, Reader};
use crate::zk::keeper::{Outcome, SessionNumber};

/// Narrows the reader's window for small segments to 64, which is 32 MiB if large ones follow unexpectedly.
const WINDOW_UNUSED: usize = 48;

type Answer = Result<(u64, SessionNumber, Outcome), AdminError>;

/// The manifest that a pass has chosen.
pub(super) struct Chosen {
    pub(super) base: Position,
    pub(super) manifest: Manifest,
    pub(super) catalog: Option<Catalog>,
}

/// What one reply has added.
pub(super) struct Batch {
    /// The snapshot that the entries follow. Reported once, and only if the pass needs one.
    pub(super) snapshot: Option<Chosen>,
    pub(super) entries: Vec<(Entry, EntryHash)>,
    pub(super) end: Option<End>,
}

/// Bounds the writes that were acknowledged before an export began, from the names of segments alone.
#[derive(Clone, Copy)]
pub(super) enum Horizon {
    Unknown,
    /// Those writes end in the segment that begins at this index, or earlier.
    InSegment(u64),
    /// Those writes end before this index.
    Before(u64),
}

impl Horizon {
    /// Takes the first index of the last segment in a listing.
    pub(super) fn observe(&mut self, last_listed: Option<u64>) {
        match (*self, last_listed) {
            (Self::Unknown, Some(index)) => *self = Self::InSegment(index),
            (Self::InSegment(first), Some(index)) if index > first => *self = Self::Before(index),
            _ => {}
        }
    }

    /// Whether the log up to `index` is known to contain all of those writes.
    pub(super) fn is_covered_by(self, index: u64) -> bool {
        matches!(self, Self::Before(next) if index + 1 >= next)
    }
}

/// A pass whose requests `request` sends.
pub(super) struct RunningPass<R, F: Future> {
    request: R,
    reader: Reader,
    in_flight: FuturesOrdered<F>,
    has_reported_snapshot: bool,
}

impl<R: Fn(Ask) -> F, F: Future<Output = Answer>> RunningPass<R, F> {
    pub(super) fn start(request: R, pass: Pass) -> Self {
        let (reader, asks) = Reader::new(pass, None);
        let mut running = Self { request, reader, in_flight: FuturesOrdered::new(), has_reported_snapshot: false };
        running.send(asks);
        running
    }

    /// Waits for the next reply. Must not be called once the pass has ended.
    pub(super) async fn next(&mut self) -> Result<Batch, AdminError> {
        let answer = self.in_flight.next().await;
        let (tag, session, outcome) = answer.expect("a pass that has not ended awaits a reply")?;
        self.reader.widen(self.in_flight.len() + 1 + WINDOW_UNUSED);
        let (asks, mut end) = self.reader.take(tag, session, outcome);
        self.send(asks);
        let (entries, snapshot) = match &mut end {
            Some(End::Done(tail)) => {
                (std::mem::take(&mut tail.entries), tail.snapshot.as_ref().map(|manifest| (tail.base, manifest)))
            }
            _ => (self.reader.take_verified(), self.reader.snapshot()),
        };
        let snapshot = match snapshot {
            Some((base, manifest)) if !self.has_reported_snapshot => {
                self.has_reported_snapshot = true;
                Some(Chosen { base, manifest: manifest.clone(), catalog: manifest.catalog() })
            }
            _ => None,
        };
        Ok(Batch { snapshot, entries, end })
    }

    pub(super) fn last_listed(&self) -> Option<u64> {
        self.reader.last_listed()
    }

    fn send(&mut self, asks: Vec<Ask>) {
        for ask in asks {
            self.in_flight.push_back((self.request)(ask));
        }
    }
}

/// Sends a request, and names the session that carried it.
pub(super) async fn request(zk: &impl Session, Ask { tag, request }: Ask) -> Answer {
    let session = zk.session();
    let outcome = zk.request(request).await?;
    let is_same = zk.session() == session;
    Ok((tag, session, if is_same { outcome } else { Outcome::Unknown("the session changed".into()) }))
}
