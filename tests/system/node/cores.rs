//! Two bare cores with many groups on the ZooKeeper model, in virtual time. Everything takes one step to answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bequest::command::Command;
use bequest::replica::event::{
    Config, Effect, Event, GroupNumber, Incarnation, LinkEvent, MachineEvent, NodeId, Now, Persist, Token,
};
use bequest::replica::input::{Input, StoreCall};
use bequest::replica::{Core, Options};
use bequest::{default_limits, GroupStatus, ProposeError, Role};
use bequest_recovery::entry::Entry;
use bequest_recovery::genesis::{cluster_parents, cluster_record, found_group, found_group_with_store};
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Request, SessionNumber};
use bequest_recovery::model::{frame_bytes, Delivery, Served, SessionId, ZooModel};
use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::record::{Addresses, Limits, Uuid};
use bequest_recovery::store::{self, Location, Reply};
use bytes::Bytes;

pub(crate) const STEP: Duration = Duration::from_millis(5);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
const SESSION: SessionNumber = SessionNumber(1);

/// What a group's disk and state machine have seen.
#[derive(Default)]
pub(crate) struct Replica {
    log: BTreeMap<u64, Entry>,
    queued: u64,
    status: Option<GroupStatus>,
    pub(crate) applied: u64,
    pub(crate) snapshots: Vec<Now>,
    /// The chunks of the current snapshot that wait for credit.
    chunks: VecDeque<Bytes>,
    pub(crate) restores: usize,
    pub(crate) disk_compactions: usize,
}

impl Replica {
    pub(crate) fn status(&self) -> &GroupStatus {
        self.status.as_ref().expect("the replica has started")
    }

    pub(crate) fn is(&self, role: Role) -> bool {
        self.status.as_ref().is_some_and(|status| status.role == role)
    }

    fn send_chunks(&mut self, upload: u64, credit: u32) -> Vec<MachineEvent> {
        let chunks = self.chunks.drain(..self.chunks.len().min(credit as usize));
        let mut events: Vec<_> = chunks.map(|chunk| MachineEvent::SnapshotChunk { upload, chunk }).collect();
        if self.chunks.is_empty() && !events.is_empty() {
            events.push(MachineEvent::SnapshotEnd { upload });
        }
        events
    }

    fn persist(&mut self, persist: Persist) {
        self.log.extend(persist.entries.into_iter().map(|(entry, _)| (entry.index, entry)));
        self.disk_compactions += usize::from(persist.compact.is_some());
    }
}

/// A snapshot store.
#[derive(Default)]
pub(crate) struct Store {
    objects: BTreeMap<ObjectName, Pack>,
    pub(crate) latency: Duration,
    pub(crate) is_down: bool,
    /// The packs written, without probes.
    pub(crate) puts: usize,
}

impl Store {
    fn execute(&mut self, request: store::Request) -> Reply {
        match request {
            _ if self.is_down => return Reply::Failed("connection refused".to_owned()),
            store::Request::Get(name) => return self.objects.get(&name).cloned().map_or(Reply::Missing, Reply::Pack),
            store::Request::List(_) => return Reply::Names(self.objects.keys().copied().collect()),
            store::Request::Delete(names) => self.objects.retain(|name, _| !names.contains(name)),
            store::Request::Put(name, pack) => {
                self.puts += usize::from(name.upload.term != u64::MAX);
                self.objects.insert(name, pack);
            }
            other => panic!("unknown request: {other:?}"),
        }
        Reply::Done
    }
}

pub(crate) struct Host {
    core: Core,
    pub(crate) groups: Vec<Replica>,
    /// The groups whose state machine applies nothing.
    pub(crate) hung: BTreeSet<usize>,
    pub(crate) is_paused: bool,
    /// The size of every chunk, or `None` if snapshots fail.
    pub(crate) state_bytes: Option<usize>,
    /// The chunks of a snapshot. A single one never changes, and several all differ from those of any other index.
    pub(crate) state_chunks: usize,
    /// When each chunk was sent to ZooKeeper.
    pub(crate) chunk_writes: Vec<Now>,
    /// Snapshots begin, and then send nothing.
    pub(crate) snapshots_hang: bool,
    pub(crate) store_reads: usize,
    store_calls: VecDeque<(Now, StoreCall)>,
    pub(crate) used_bytes: u64,
    pub(crate) peak_bytes: u64,
    pub(crate) refusals: Vec<ProposeError>,
    pub(crate) queries: usize,
    /// The bytes and the transactions that it has sent to ZooKeeper.
    pub(crate) sent: [u64; 2],
    session: SessionId,
    incarnation: Option<Incarnation>,
    has_dialed: bool,
    inbox: Vec<Event>,
}

impl Host {
    fn step(&mut self, now: Now, zoo: &mut ZooModel, store: &mut Store) -> Vec<Bytes> {
        self.inbox.extend(zoo.deliveries(self.session).into_iter().map(|delivery| match delivery {
            Delivery::Outcome { id, outcome } => Event::Keeper(KeeperEvent::Outcome { id, session: SESSION, outcome }),
            Delivery::Changed { path } => Event::Keeper(KeeperEvent::Changed { path }),
        }));
        let mut messages = Vec::new();
        let due = self.store_calls.partition_point(|(sent, _)| now.since(*sent) >= store.latency);
        let replies = self.store_calls.drain(..due).map(|(_, call)| {
            self.store_reads += usize::from(matches!(call.request, store::Request::Get(_)));
            Input::Store { id: call.id, reply: store.execute(call.request) }
        });
        let output = self.core.handle(now, self.inbox.drain(..).map(Into::into).chain(replies));
        self.store_calls.extend(output.store_calls.into_iter().map(|call| (now, call)));
        for effect in output.effects {
            match effect {
                Effect::Keeper { id, request, .. } => {
                    self.sent[0] += frame_bytes(&request, 0) as u64;
                    self.sent[1] += u64::from(matches!(request, Request::Multi(_)));
                    let is_chunk = |op: &Op| matches!(op, Op::Create { path, .. } if path.contains("/chunks/"));
                    if matches!(&request, Request::Multi(ops) if ops.iter().any(is_chunk)) {
                        self.chunk_writes.push(now);
                    }
                    zoo.submit(self.session, id, request);
                }
                Effect::Send { message, .. } => messages.push(message),
                effect => self.carry_out(now, effect),
            }
        }
        while zoo.serve(self.session) == Served::Answered {}
        for (at, replica) in self.groups.iter_mut().enumerate() {
            if replica.applied < replica.queued && !self.hung.contains(&at) {
                replica.applied = replica.queued;
                let applied = MachineEvent::Applied { index: replica.applied, ready_to_lead: true };
                self.inbox.push(Event::Machine(GroupNumber(at as u32), applied));
            }
        }
        self.used_bytes = output.log_memory_used;
        self.peak_bytes = self.peak_bytes.max(self.used_bytes);
        messages
    }

    fn carry_out(&mut self, now: Now, effect: Effect) {
        let Self { groups, inbox, .. } = self;
        match effect {
            Effect::Registered { incarnation, .. } => self.incarnation = Some(incarnation),
            Effect::Dial { .. } => self.has_dialed = true,
            Effect::Persist(group, persist) => {
                inbox.push(Event::Persisted { group, number: persist.number });
                groups[group.0 as usize].persist(*persist);
            }
            Effect::FetchLog { group, low, high } => {
                let entries = groups[group.0 as usize].log.range(low..high).map(|(_, entry)| entry.clone());
                inbox.push(Event::LogFetched { group, entries: entries.take(64).collect() });
            }
            Effect::Apply(group, entries) => {
                for apply in entries {
                    let queued = &mut groups[group.0 as usize].queued;
                    *queued += 1;
                    assert_eq!(apply.entry.index, *queued, "{group:?}");
                }
            }
            Effect::SnapshotTake { group, upload, credit } => {
                let replica = &mut groups[group.0 as usize];
                replica.snapshots.push(now);
                let events = match self.state_bytes {
                    _ if self.snapshots_hang => vec![MachineEvent::SnapshotTaken { upload, applied: replica.applied }],
                    None => vec![MachineEvent::SnapshotFailed { upload, message: "unsupported".to_owned() }],
                    Some(bytes) => {
                        let (applied, count) = (replica.applied, self.state_chunks);
                        let name = |at| if count > 1 { format!("{applied} {at}") } else { String::new() };
                        replica.chunks =
                            (0..count).map(|at| format!("{}{}", name(at), "-".repeat(bytes)).into()).collect();
                        let taken = MachineEvent::SnapshotTaken { upload, applied };
                        [taken].into_iter().chain(replica.send_chunks(upload, credit)).collect()
                    }
                };
                inbox.extend(events.into_iter().map(|event| Event::Machine(group, event)));
            }
            Effect::SnapshotCredit { group, upload, credit } => {
                let events = groups[group.0 as usize].send_chunks(upload, credit);
                inbox.extend(events.into_iter().map(|event| Event::Machine(group, event)));
            }
            Effect::RestoreChunk { group, restore, .. } => {
                inbox.push(Event::Machine(group, MachineEvent::RestoreTook { restore }));
            }
            Effect::RestoreFinish { group, restore, applied } => {
                let replica = &mut groups[group.0 as usize];
                (replica.queued, replica.applied, replica.restores) = (applied, applied, replica.restores + 1);
                inbox.push(Event::Machine(group, MachineEvent::Restored { restore }));
            }
            Effect::Status(group, status) => groups[group.0 as usize].status = Some(*status),
            Effect::RefuseProposal(_, error) => self.refusals.push(error),
            Effect::Query(..) => self.queries += 1,
            Effect::StopGroup(_, error) => panic!("{error}"),
            Effect::StopNode(error) => panic!("{error}"),
            _ => {}
        }
    }
}

pub(crate) struct Cores {
    pub(crate) hosts: Vec<Host>,
    pub(crate) now: Now,
    pub(crate) zoo: ZooModel,
    pub(crate) store: Store,
    groups: usize,
    is_linked: bool,
}

impl Cores {
    /// Starts the first node, which leads every group.
    pub(crate) fn new(groups: usize, configure: impl FnOnce(&mut Options)) -> Self {
        Self::create(groups, configure, |name, uuid| found_group(name, uuid, &[1, 2], default_limits()))
    }

    /// Like [`Self::new`], for one group with these limits.
    pub(crate) fn with_limits(limits: Limits, configure: impl FnOnce(&mut Options)) -> Self {
        Self::create(1, configure, |name, uuid| found_group(name, uuid, &[1, 2], limits.clone()))
    }

    /// Like [`Self::new`], for one group with a snapshot store.
    pub(crate) fn with_store(wal_bytes: u64, configure: impl FnOnce(&mut Options)) -> Self {
        let (limits, store) =
            (Limits { wal_bytes, ..default_limits() }, Location::parse("file:///mock").expect("valid"));
        Self::create(1, configure, |name, uuid| {
            found_group_with_store(name, uuid, &[1, 2], limits.clone(), None, &store)
        })
    }

    fn create(groups: usize, configure: impl FnOnce(&mut Options), found: impl Fn(&str, Uuid) -> Request) -> Self {
        let mut zoo = ZooModel::new(1);
        let session = zoo.connect(0);
        let root = Op::Create { path: "/".to_owned(), data: cluster_record(Uuid([0xc1; 16])), ephemeral: false };
        let cluster = Request::Multi([root].into_iter().chain(cluster_parents()).collect());
        let group = |at| found(&format!("g{at}"), Uuid((at as u128 + 1).to_be_bytes()));
        for request in [cluster].into_iter().chain((0..groups).map(group)) {
            assert!(matches!(zoo.execute(session, &request), Outcome::Ok(_)));
        }
        let mut cores =
            Self { hosts: Vec::new(), now: Now::default(), zoo, store: Store::default(), groups, is_linked: false };
        cores.start_node(configure);
        cores.run_until("the first node leads", |cores| cores.all_are(0, Role::Leader));
        cores
    }

    /// Starts the next node with an empty disk.
    pub(crate) fn start_node(&mut self, configure: impl FnOnce(&mut Options)) {
        let mut options = Options::standard();
        configure(&mut options);
        let core = Core::with_options(config(self.hosts.len() as u64 + 1), &options);
        let join = |at| Event::Join { group: GroupNumber(at as u32), name: format!("g{at}"), local: None, applied: 0 };
        let connected = Event::Keeper(KeeperEvent::Connected { session: SESSION, timeout_ms: 6000 });
        self.hosts.push(Host {
            core,
            groups: (0..self.groups).map(|_| Replica::default()).collect(),
            hung: BTreeSet::new(),
            is_paused: false,
            state_bytes: Some(100),
            state_chunks: 1,
            chunk_writes: Vec::new(),
            snapshots_hang: false,
            store_reads: 0,
            store_calls: VecDeque::new(),
            used_bytes: 0,
            peak_bytes: 0,
            refusals: Vec::new(),
            queries: 0,
            sent: [0; 2],
            session: self.zoo.connect(0),
            incarnation: None,
            has_dialed: false,
            inbox: [connected].into_iter().chain((0..self.groups).map(join)).collect(),
        });
    }

    pub(crate) fn start_follower(&mut self, configure: impl FnOnce(&mut Options)) {
        self.start_node(configure);
        self.run_until("the second node follows", |cores| cores.all_are(1, Role::Follower) && cores.all_caught_up());
    }

    pub(crate) fn all_are(&self, host: usize, role: Role) -> bool {
        self.hosts[host].groups.iter().all(|replica| replica.is(role))
    }

    pub(crate) fn is_caught_up(&self, group: usize) -> bool {
        self.hosts[1].groups[group].applied >= self.hosts[0].groups[group].applied
    }

    pub(crate) fn all_caught_up(&self) -> bool {
        (0..self.groups).all(|group| self.is_caught_up(group))
    }

    /// Gives the first node that is not paused `count` commands of `bytes` each.
    pub(crate) fn propose(&mut self, group: usize, count: usize, bytes: usize) {
        let (group, data) = (GroupNumber(group as u32), Command::Plain(vec![7; bytes].into()).encode());
        let host = self.hosts.iter_mut().find(|host| !host.is_paused).expect("a node runs");
        host.inbox.extend((0..count).map(|_| Event::Propose { group, token: Token(0), data: data.clone() }));
    }

    /// Gives the first node a linearizable read.
    pub(crate) fn read(&mut self, group: usize) {
        self.hosts[0].inbox.push(Event::Read { group: GroupNumber(group as u32), token: Token(0) });
    }

    /// A paused node takes no steps, and loses the messages that are sent to it.
    fn step(&mut self) {
        self.now = self.now + STEP;
        for at in 0..self.hosts.len() {
            let messages = if self.hosts[at].is_paused {
                continue;
            } else {
                self.hosts[at].step(self.now, &mut self.zoo, &mut self.store)
            };
            if let Some(peer) = self.hosts.get_mut(1 - at).filter(|peer| !peer.is_paused) {
                let event = |message| Event::Link(NodeId(at as u64 + 1), LinkEvent::Message(message));
                peer.inbox.extend(messages.into_iter().map(event));
            }
        }
        if !self.is_linked && self.hosts.len() == 2 && self.hosts.iter().all(|host| host.has_dialed) {
            self.is_linked = true;
            for at in 0..2 {
                let incarnation = self.hosts[at].incarnation.expect("it has registered");
                self.hosts[1 - at].inbox.push(Event::Link(NodeId(at as u64 + 1), LinkEvent::Up { incarnation }));
            }
        }
    }

    pub(crate) fn run(&mut self, time: Duration) {
        (0..time.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    /// Returns how long it took.
    pub(crate) fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now;
        while !is_done(self) {
            assert!(self.now.since(start) < 120 * SECOND, "timed out until {what}");
            self.step();
        }
        self.now.since(start)
    }
}

fn config(node: u64) -> Config {
    Config {
        node: NodeId(node),
        addresses: Addresses { peer: format!("node-{node}.invalid:1"), client: String::new() },
        nonce: node,
        seed: node,
        cluster: None,
        beat: Duration::from_millis(30),
        election_timeout: Duration::from_millis(150),
        poll: 2 * SECOND,
        segment_bytes: 16 << 10,
        segments_in_flight: 8,
        appends_in_flight: 64,
        proposal_bytes_in_flight: 16 << 20,
        proposals_in_flight: 8192,
        reads_in_flight: 8192,
        log_cache_bytes: 8 << 20,
    }
}
