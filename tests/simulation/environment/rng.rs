//! Random numbers. Each component of the simulation draws from a stream of its own.
//!
//! A draw depends only on the seed, the stream's name, and how often the stream was used before. What one component
//! does, or is kept from doing, therefore changes no other component's draws. Each use of a stream gets a new
//! generator, so removing one fault does not change the next one either.
//!
//! The `Display` strings in this file seed the streams. Changing one changes the run of every seed, and invalidates the
//! saved replay scripts.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::rc::Rc;

use rand::{Rng, RngExt, TryRng};

use crate::environment::world::Place;

/// Identifies a process by its place, and by the number of that start at the place, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessInstance {
    pub place: Place,
    pub count: u64,
}

/// A part of a process that has its own random stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    /// The delay before the core's next step.
    Inbox,
    /// Crashes during a step of the core.
    Core,
    /// When the process joins a group, and how much of the local log it loads.
    Join(usize),
    /// A group's writes to the disk.
    Disk(usize),
    /// A group's state machine.
    Machine(usize),
    /// Requests on their way to ZooKeeper.
    Requests,
    /// Responses and watch notifications on their way from ZooKeeper.
    Replies,
    /// Reports of requests whose outcome is unknown.
    Unknown,
    /// The loss and recovery of the ZooKeeper connection.
    Connection,
    /// Messages to a node.
    Link(u64),
    /// Attempts to connect to a node.
    Dial(u64),
    /// What a crash leaves behind.
    Termination,
    /// Calls to the snapshot store.
    Store,
}

/// Identifies a random stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamId {
    World,
    /// The weighted faults of the mix.
    Faults,
    /// The test that drives the run.
    Driver,
    /// The process starts at a place.
    Starts(Place),
    /// The syncs of a place's disk.
    Syncs(Place),
    Process(ProcessInstance, Component),
    /// Which side notices a broken path from one node to another, and when.
    Path(u64, u64),
    /// A ZooKeeper server.
    Server(usize),
    /// The expiry of a ZooKeeper session.
    Session(u64),
    /// Requests that are left in the sockets of broken connections.
    Sockets,
    /// A group's client.
    Client(usize, u64),
    /// The keys that a group's clients write and read.
    Keys(usize),
    /// A targeted fault.
    FaultTarget(usize),
    /// The faults of a place's disk.
    DiskFault(Place),
    /// An administrator.
    Admin(usize),
    /// The faults of the snapshot store.
    Store,
}

impl fmt::Display for ProcessInstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.place, self.count)
    }
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inbox => f.write_str("inbox"),
            Self::Core => f.write_str("core"),
            Self::Join(group) => write!(f, "join-g{group}"),
            Self::Disk(group) => write!(f, "disk-g{group}"),
            Self::Machine(group) => write!(f, "machine-g{group}"),
            Self::Requests => f.write_str("requests"),
            Self::Replies => f.write_str("replies"),
            Self::Unknown => f.write_str("unknown"),
            Self::Connection => f.write_str("connection"),
            Self::Link(node) => write!(f, "link-n{node}"),
            Self::Dial(node) => write!(f, "dial-n{node}"),
            Self::Termination => f.write_str("death"),
            Self::Store => f.write_str("store"),
        }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World => f.write_str("world"),
            Self::Faults => f.write_str("faults"),
            Self::Driver => f.write_str("driver"),
            Self::Starts(place) => write!(f, "{place}/births"),
            Self::Syncs(place) => write!(f, "{place}/syncs"),
            Self::Process(instance, component) => write!(f, "{instance}/{component}"),
            Self::Path(from, to) => write!(f, "n{from}-n{to}"),
            Self::Server(server) => write!(f, "server{server}"),
            Self::Session(session) => write!(f, "session{session}"),
            Self::Sockets => f.write_str("sockets"),
            Self::Client(group, client) => write!(f, "g{group}/client{client}"),
            Self::Keys(group) => write!(f, "g{group}/keys"),
            Self::Admin(admin) => write!(f, "admin{admin}"),
            Self::Store => f.write_str("store"),
            Self::FaultTarget(target) => write!(f, "aim{target}"),
            Self::DiskFault(place) => write!(f, "{place}/trouble"),
        }
    }
}

/// All random streams of a run.
#[derive(Debug)]
pub struct RngStreams {
    source: Source,
    streams: BTreeMap<StreamId, Stream>,
}

#[derive(Debug)]
enum Source {
    /// Pseudorandom numbers from this seed.
    Seeded(u64),
    /// No randomness: each range yields its middle, and only events that are more likely than not occur. Whole `u64`
    /// draws still differ in their last bits, so that nonces are unique.
    Even(Rc<Cell<u64>>),
}

#[derive(Debug)]
struct Stream {
    key: u64,
    occasions: u64,
}

/// The generator for one use of a stream. Uses are numbered from 1.
#[derive(Debug)]
pub struct SimRng {
    pub stream_id: StreamId,
    pub ordinal: u64,
    draws: Draws,
}

#[derive(Debug)]
enum Draws {
    Seeded(u64),
    Even(Rc<Cell<u64>>),
}

const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// SplitMix64's finalizer (Steele et al. 2014). Its results depend on neither the host nor a crate's version.
fn mixed(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

impl RngStreams {
    pub fn seeded(seed: u64) -> Self {
        Self { source: Source::Seeded(mixed(seed.wrapping_add(GOLDEN))), streams: BTreeMap::new() }
    }

    /// Creates streams without randomness, for scripted runs.
    pub fn even() -> Self {
        Self { source: Source::Even(Rc::default()), streams: BTreeMap::new() }
    }

    /// Returns the next generator of a stream.
    pub fn rng(&mut self, stream_id: StreamId) -> SimRng {
        let seed = match &self.source {
            Source::Seeded(seed) => *seed,
            Source::Even(_) => 0,
        };
        let named =
            || stream_id.to_string().bytes().fold(seed, |key, byte| mixed(key.wrapping_add(GOLDEN) ^ u64::from(byte)));
        let stream = self.streams.entry(stream_id).or_insert_with(|| Stream { key: named(), occasions: 0 });
        stream.occasions += 1;
        let draws = match &self.source {
            Source::Seeded(_) => Draws::Seeded(mixed(stream.key ^ mixed(stream.occasions))),
            Source::Even(drawn) => Draws::Even(Rc::clone(drawn)),
        };
        SimRng { stream_id, ordinal: stream.occasions, draws }
    }
}

impl SimRng {
    /// Picks an element at random, or `None` if there is none.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| from[self.random_range(0..from.len())])
    }

    /// Picks an element by rendezvous hashing, so that adding or removing other candidates rarely changes the choice.
    pub fn pick_stable<T: Copy>(&mut self, from: impl IntoIterator<Item = (Place, T)>) -> Option<T> {
        let salt: u64 = self.random();
        let rank = |place: &Place| mixed(salt ^ mixed(place.node << 8 | u64::from(place.host)));
        from.into_iter().max_by_key(|(place, _)| rank(place)).map(|(_, one)| one)
    }
}

impl TryRng for SimRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(match self.draws {
            Draws::Seeded(_) => (self.next_u64() >> 32) as u32,
            Draws::Even(_) => 1 << 31,
        })
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(match &mut self.draws {
            Draws::Seeded(state) => {
                *state = state.wrapping_add(GOLDEN);
                mixed(*state)
            }
            Draws::Even(drawn) => {
                drawn.set(drawn.get() + 1);
                1 << 63 | drawn.get()
            }
        })
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for chunk in bytes.chunks_mut(8) {
            let drawn = self.next_u64().to_le_bytes();
            chunk.copy_from_slice(&drawn[..chunk.len()]);
        }
        Ok(())
    }
}

#[test]
fn random_streams_are_independent() {
    let place = Place { node: 1, host: 0 };
    let stream_ids = [
        StreamId::Faults,
        StreamId::Driver,
        StreamId::Starts(place),
        StreamId::Server(1),
        StreamId::Path(1, 2),
        StreamId::Path(2, 1),
    ];
    let alone = stream_ids.map(|stream_id| {
        let mut rng_streams = RngStreams::seeded(7);
        [(); 3].map(|()| rng_streams.rng(stream_id).next_u64())
    });
    let mut rng_streams = RngStreams::seeded(7);
    let mut together = stream_ids.map(|_| Vec::new());
    for _ in 0..3 {
        for (place, stream_id) in stream_ids.into_iter().enumerate() {
            let mut rng = rng_streams.rng(stream_id);
            together[place].push(rng.next_u64());
            // The number of draws from one generator does not affect the next generator.
            let more: Vec<u64> = (0..place).map(|_| rng.next_u64()).collect();
            assert!(together[place].iter().all(|drawn| !more.contains(drawn)), "{stream_id}: {more:?}");
        }
    }
    assert_eq!(together, alone.map(Vec::from));
    let mut all: Vec<u64> = alone.into_iter().flatten().collect();
    all.extend(stream_ids.map(|stream_id| RngStreams::seeded(8).rng(stream_id).next_u64()));
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), count, "no two of them draw alike");
}
