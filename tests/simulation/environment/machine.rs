//! The simulated application's state machine. It has accounts, leases, and a list of values for each key. The lists
//! reveal any write that is repeated, lost or reordered.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest::unstable::CopyIndex;
use bequest::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};
use bytes::Bytes;

use crate::checkers::accounts::{ACCOUNTS, Accounts, between};
use crate::checkers::group_time::{Advance, ttl};

/// The number of lists.
pub const KEYS: u64 = 7;
/// Commands and chunks are small, so compression begins at this size. Smaller ones stay plain, as in production.
pub const COMPRESSION_BYTES_MIN: usize = 64;

// A reserved key: all lists and accounts in a query, and the accounts in a snapshot.
const EVERYTHING: u64 = u64::MAX;
// A reserved key for the leases in a snapshot.
const LEASES: u64 = u64::MAX - 1;
// A reserved key for the number of upgrades in a snapshot.
const UPGRADES: u64 = u64::MAX - 2;
/// A reserved key for [`State::side`] in a snapshot or a query.
pub const SIDE: u64 = u64::MAX - 3;
/// A reserved key for [`State::is_faulty`] in a snapshot or a query. A query also returns the state's origin.
pub const FAULT: u64 = u64::MAX - 4;
// A reserved key for the index and the rows in a late copy.
const ROWS: u64 = u64::MAX - 5;

/// Expiries in group time, by the value that granted them.
type Leases = BTreeMap<u64, Duration>;

/// The state as of an index, with the library's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub applied: u64,
    pub lists: BTreeMap<u64, Vec<u64>>,
    pub accounts: Accounts,
    pub leases: Leases,
    pub upgrades: u64,
    /// Names the last injected divergence that this state descends from. Only an odd one changes the state's digest.
    pub side: u64,
    /// The state is corrupt, although its answers, its digest and its copies pass every check.
    pub is_faulty: bool,
    /// The index of the last snapshot that it has restored.
    pub origin: u64,
    pub rows: BTreeMap<Bytes, Bytes>,
}

/// Records which value was written to which key at which index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedWrite {
    pub index: u64,
    pub key: u64,
    pub value: u64,
}

/// Shared with the simulator, which observes and manipulates the state machine through it.
#[derive(Debug, Default)]
pub struct MachineProbe {
    /// The writes that were applied since the simulator last looked.
    pub took: Vec<AppliedWrite>,
    pub advances: Vec<Advance>,
    /// Versions reached, with their indexes.
    pub upgrades: Vec<(u32, u64)>,
    /// Makes the next answer differ from the other replicas'.
    pub spoils_answer: bool,
    /// Makes the next command move the state to this side.
    pub next_side: Option<u64>,
    /// Makes the next command leave a faulty state.
    pub corrupts_silently: bool,
    /// The durable state to write, if a batch has ended since the simulator last looked.
    pub committed: Option<State>,
    /// Whether the state machine reports that it is ready to lead.
    pub ready: bool,
    /// Makes snapshots empty, because the simulator adds [`late_copy`] to them.
    pub copies_late: bool,
    /// The state as of the last commit, if copies are late.
    pub latest: State,
}

/// The chunks of a copy that has its own index and rows.
pub fn late_copy(state: &State) -> Vec<Bytes> {
    let mut rows = bytes_of(&[ROWS, state.applied]).to_vec();
    for part in state.rows.iter().flat_map(|(key, value)| [key, value]) {
        rows.extend_from_slice(&(part.len() as u64).to_le_bytes());
        rows.extend_from_slice(part);
    }
    let mut chunks = vec![rows.into()];
    let mut collect = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    Box::new(View::of(state)).write_to(&mut collect).expect("nothing fails");
    chunks
}

fn decode_rows(mut bytes: Bytes) -> Vec<(Bytes, Bytes)> {
    let mut part = || {
        let length = number(&bytes, 0)? as usize;
        Some(bytes.split_to(8 + length).slice(8..))
    };
    std::iter::from_fn(|| part().zip(part())).collect()
}

/// The state machine.
#[derive(Debug)]
pub struct Lists {
    state: State,
    durable: bool,
    uses_time: bool,
    version_max: u32,
    /// The last index that the library has applied.
    index: std::cell::Cell<u64>,
    /// Not stored, because the library repeats it before each command.
    now: Duration,
    probe: Arc<Mutex<MachineProbe>>,
}

/// Encodes a padded command that appends `value` to the list of `key`, or makes the transfer that `key` encodes.
pub fn command(key: u64, value: u64, padding: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(16 + padding);
    bytes.extend_from_slice(&key.to_le_bytes());
    bytes.extend_from_slice(&value.to_le_bytes());
    // Long padding varies, so that swapped parts of a large command show.
    bytes.extend((0..padding).map(|place| (value as usize + place.saturating_sub(120) % 251) as u8));
    bytes.into()
}

fn number(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// Decodes a command.
pub fn key_and_value(command: &[u8]) -> Option<(u64, u64)> {
    Some((number(command, 0)?, number(command, 8)?))
}

/// Decodes a command's reply, which is the index at which it was applied.
pub fn answered_index(answer: &[u8]) -> Option<u64> {
    number(answer, 0)
}

/// The query for all accounts and lists.
pub fn scan() -> [u8; 8] {
    EVERYTHING.to_le_bytes()
}

/// Decodes the reply to [`scan`]: the accounts, and the lists in the order of their keys.
pub fn decode_scan(answer: &[u8]) -> (Accounts, Vec<Vec<u64>>) {
    let mut numbers = decode_list(answer).into_iter();
    let accounts = std::array::from_fn(|_| numbers.next().expect("every account is told") as i64);
    let mut lists = Vec::new();
    while let Some(length) = numbers.next() {
        lists.push(numbers.by_ref().take(length as usize).collect());
    }
    (Accounts(accounts), lists)
}

/// Decodes the reply to a query for one list.
pub fn decode_list(answer: &[u8]) -> Vec<u64> {
    answer.as_chunks::<8>().0.iter().filter_map(|chunk| number(chunk, 0)).collect()
}

impl Lists {
    /// Opens a state machine on the disk's state. A volatile one starts empty.
    pub fn new(durable: bool, uses_time: bool, version_max: u32, disk: &State) -> (Self, Arc<Mutex<MachineProbe>>) {
        let probe = Arc::new(Mutex::new(MachineProbe { ready: true, ..MachineProbe::default() }));
        let state = if durable { disk.clone() } else { State::default() };
        let index = state.applied.into();
        (Self { state, durable, uses_time, version_max, index, now: Duration::ZERO, probe: Arc::clone(&probe) }, probe)
    }

    fn record_commit(&self) {
        let mut probe = self.probe();
        if self.durable {
            probe.committed = Some(self.state.clone());
        }
        if probe.copies_late {
            probe.latest = self.state.clone();
        }
    }

    fn probe(&self) -> std::sync::MutexGuard<'_, MachineProbe> {
        self.probe.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl StateMachine for Lists {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let rows = self.state.rows.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
        Ok(Recovered { applied: self.state.applied, rows })
    }

    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        let (key, value) = key_and_value(command).expect("clients send well-formed commands");
        assert!(*command == self::command(key, value, command.len() - 16), "I6: the command at {index} is garbled");
        if self.uses_time {
            self.state.leases.insert(value, self.now + ttl(value));
        }
        match between(key) {
            Some(between) => {
                self.state.accounts.transfer(between, value);
            }
            None => self.state.lists.entry(key).or_default().push(value),
        }
        self.probe().took.push(AppliedWrite { index, key, value });
        let next_side = self.probe().next_side.take();
        self.state.side = next_side.unwrap_or(self.state.side);
        let corrupts_silently = std::mem::take(&mut self.probe().corrupts_silently);
        self.state.is_faulty |= corrupts_silently;
        let is_spoiled = std::mem::take(&mut self.probe().spoils_answer);
        bytes_of(&[index, 0][..1 + usize::from(is_spoiled)])
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=self.version_max
    }

    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        self.state.upgrades += 1;
        assert_eq!(u64::from(version), self.state.upgrades + 1, "I4: an upgrade is repeated or skipped");
        self.probe().upgrades.push((version, self.index.get() + 1));
        Ok(())
    }

    fn state_digest(&self, index: u64) -> Option<u64> {
        self.index.set(index);
        let State { lists, leases, upgrades, side, .. } = &self.state;
        Some(
            lists.values().filter_map(|list| list.last()).sum::<u64>()
                ^ (leases.len() as u64) << 32
                ^ (side % 2 * side) << 44
                ^ upgrades << 56,
        )
    }

    fn uses_time(&self) -> bool {
        self.uses_time
    }

    fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), MachineError> {
        self.now = now;
        let leases = &mut self.state.leases;
        let expired = leases.iter().filter(|(_, expiry)| **expiry <= now).map(|(value, _)| *value).collect();
        leases.retain(|_, expiry| *expiry > now);
        self.probe().advances.push(Advance { index, now, expired });
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state.leases.values().min().copied()
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.state.applied = applied;
        for (key, value) in rows {
            match value {
                Some(value) => self.state.rows.insert(key.clone(), value.clone()),
                None => self.state.rows.remove(key),
            };
        }
        self.record_commit();
        Ok(())
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        let key = number(query, 0).ok_or_else(|| MachineError::new("no key"))?;
        let list = |key: u64| self.state.lists.get(&key).map(Vec::as_slice).unwrap_or_default();
        let mut numbers = Vec::new();
        if key == EVERYTHING {
            numbers.extend(self.state.accounts.0.map(|change| change as u64));
            for key in 0..KEYS {
                numbers.push(list(key).len() as u64);
                numbers.extend(list(key));
            }
        } else if key == SIDE {
            numbers.push(self.state.side);
        } else if key == FAULT {
            numbers.extend([self.state.is_faulty.into(), self.state.origin]);
        } else {
            numbers.extend(list(key));
        }
        Ok(bytes_of(&numbers))
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        let mut probe = self.probe();
        if probe.copies_late {
            probe.latest = self.state.clone();
            let rows = self.state.rows.clone().into_iter().collect();
            return Ok(Box::new(LateView(Recovered { applied: self.state.applied, rows })));
        }
        Ok(Box::new(View::of(&self.state)))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Incoming {
            machine: self,
            lists: BTreeMap::new(),
            accounts: Accounts::default(),
            leases: Leases::new(),
            upgrades: 0,
            side: 0,
            is_faulty: false,
            own: None,
        }))
    }

    fn ready_to_lead(&self) -> bool {
        self.probe().ready
    }
}

fn bytes_of(numbers: &[u64]) -> Bytes {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>().into()
}

struct View(BTreeMap<u64, Vec<u64>>, Accounts, Leases, u64, u64, bool);

impl View {
    fn of(state: &State) -> Self {
        Self(state.lists.clone(), state.accounts, state.leases.clone(), state.upgrades, state.side, state.is_faulty)
    }
}

// Values per chunk. It is small, so that a snapshot has many chunks, and those of a list's unchanged part stay the
// same.
const CHUNK_VALUES: usize = 16;

impl Snapshot for View {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        for (key, list) in self.0 {
            for (part, values) in list.chunks(CHUNK_VALUES).enumerate() {
                let head = [key, (part * CHUNK_VALUES) as u64];
                chunk(bytes_of(&[&head, values].concat()))?;
            }
        }
        if !self.2.is_empty() {
            let leases = self.2.iter().flat_map(|(value, expiry)| [*value, expiry.as_nanos() as u64]);
            chunk(bytes_of(&Vec::from_iter([LEASES, 0].into_iter().chain(leases))))?;
        }
        if self.3 > 0 {
            chunk(bytes_of(&[UPGRADES, self.3]))?;
        }
        if self.4 > 0 {
            chunk(bytes_of(&[SIDE, self.4]))?;
        }
        if self.5 {
            chunk(bytes_of(&[FAULT, 1]))?;
        }
        if self.1.untouched() {
            return Ok(());
        }
        chunk(bytes_of(&[&[EVERYTHING, 0], &self.1.0.map(|change| change as u64)[..]].concat()))
    }
}

/// The snapshot of a state that is copied late. It has the earliest index and rows that the copy can have.
struct LateView(Recovered);

impl Snapshot for LateView {
    fn write_to(self: Box<Self>, _: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        Ok(())
    }

    fn take_copy_reader(&mut self) -> Option<Box<dyn FnOnce() -> Result<CopyIndex, MachineError> + Send>> {
        let own = std::mem::take(&mut self.0);
        Some(Box::new(|| Ok(CopyIndex::Late(own))))
    }
}

struct Incoming<'a> {
    machine: &'a mut Lists,
    lists: BTreeMap<u64, Vec<u64>>,
    accounts: Accounts,
    leases: Leases,
    upgrades: u64,
    side: u64,
    is_faulty: bool,
    /// The index and the rows of a late copy.
    own: Option<Recovered>,
}

impl Restore for Incoming<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        let (Some(key), Some(from)) = (number(&chunk, 0), number(&chunk, 8)) else {
            return Err(MachineError::new("chunk cut short"));
        };
        if key == ROWS {
            self.own = Some(Recovered { applied: from, rows: decode_rows(chunk.slice(16..)) });
            return Ok(());
        }
        if key == UPGRADES {
            self.upgrades = from;
            return Ok(());
        }
        if key == SIDE {
            self.side = from;
            return Ok(());
        }
        if key == FAULT {
            self.is_faulty = true;
            return Ok(());
        }
        if key == LEASES {
            self.leases =
                decode_list(&chunk[16..]).chunks(2).map(|pair| (pair[0], Duration::from_nanos(pair[1]))).collect();
            return Ok(());
        }
        if key == EVERYTHING {
            let changes: Result<[u64; ACCOUNTS], _> = decode_list(&chunk[16..]).try_into();
            let changes = changes.map_err(|_| MachineError::new("not all accounts"))?;
            self.accounts = Accounts(changes.map(|change| change as i64));
            return Ok(());
        }
        let list = self.lists.entry(key).or_default();
        if list.len() as u64 != from {
            return Err(MachineError::new(format!("chunk out of order: from={from} length={}", list.len())));
        }
        list.extend(decode_list(&chunk[16..]));
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        let machine = self.machine;
        let rows = rows.iter().cloned().collect();
        machine.state = State {
            applied,
            lists: self.lists,
            accounts: self.accounts,
            leases: self.leases,
            upgrades: self.upgrades,
            side: self.side,
            is_faulty: self.is_faulty,
            origin: applied,
            rows,
        };
        machine.index.set(applied);
        machine.record_commit();
        Ok(())
    }

    fn finish_choosing(
        mut self: Box<Self>,
        choose: &mut (dyn FnMut(CopyIndex) -> Result<Recovered, MachineError> + '_),
    ) -> Result<(), MachineError> {
        let Recovered { applied, rows } = choose(self.own.take().map_or(CopyIndex::Unknown, CopyIndex::Late))?;
        self.finish(applied, &rows)
    }
}
