//! The state of a run, and its event loop.

use std::collections::BTreeMap;

use bequest::unstable::replica::{GroupInput, GroupNumber, Input, LinkEvent, LinkProgress, NodeId, Token};
use bequest_recovery::keeper::{Request, RequestId};
use bequest_recovery::model::{Delivery, SessionId, ZooModel};
use bequest_recovery::store;
use bytes::Bytes;
use rand::RngExt;

use crate::checkers::coverage::Counts;
use crate::checkers::group_time::Timeline;
use crate::checkers::history::History;
use crate::checkers::wal::Mirror;
use crate::environment::admin::{ADMINS, Operations};
use crate::environment::bootstrap;
use crate::environment::clients::Clients;
use crate::environment::disk::Disk;
use crate::environment::network::Network;
use crate::environment::process::Process;
use crate::environment::rng::{RngStreams, StreamId};
use crate::environment::store::Store;
use crate::environment::trace::Trace;
use crate::faults::decisions::Decisions;
use crate::faults::effects::{DelayedFault, EffectFaults};
use crate::faults::hold::Held;
use crate::faults::infrastructure::InfrastructureFaults;
use crate::faults::inject::LastingFault;
use crate::faults::mix::{Administration, MILLI, Machines, Micros, Mix};
use crate::faults::rollback::Rollback;
use crate::faults::targeted::TargetedFaults;
use crate::suites::golden::transcript::Transcript;

// A gap between two events counts as busy time only up to this length.
const IDLE: Micros = MILLI;

/// Identifies a process within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pid(pub u64);

/// A node and the host that it runs on. Host 0 is its own, and a duplicate process is started on host 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    pub node: u64,
    pub host: u8,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{}{}", self.node, if self.host == 0 { "" } else { "b" })
    }
}

impl Place {
    /// The peer address of a process at this place.
    pub fn address(self) -> String {
        format!("node{}-{}:7000", self.node, self.host)
    }
}

/// An event in the simulation's queue.
#[derive(Debug)]
pub enum SimEvent {
    /// A process is started.
    Start(Place),
    /// A core handles the inputs in its inbox.
    Step(Pid),
    /// A core's timer fires.
    Wake(Pid, u64),
    /// An event arrives in a process's inbox.
    Deliver(Pid, Input),
    /// An application calls one of a process's groups.
    DeliverToGroup(Pid, usize, GroupInput),
    /// An administrator sends a request.
    Admin(usize),
    /// A request is served after its administrator has given up on it.
    LateAdminRequest(SessionId, Request),
    /// The oldest write of a process reaches its disk.
    DiskWrite(Pid, usize),
    /// A disk is synced.
    DiskSync(Place),
    /// A state machine runs its oldest job.
    MachineJob(Pid, usize),
    /// A slow snapshot may send more chunks.
    Credit { pid: Pid, group: GroupNumber, upload: u64, credit: u32 },
    /// A process joins a group.
    Join(Pid, usize),
    /// A group that was left is joined again.
    Rejoin(Pid, usize),
    /// A ZooKeeper client tries to connect.
    Reconnect(Pid, u64),
    /// ZooKeeper serves the oldest request of a connection.
    Serve(Pid, u64),
    /// A response or notification from ZooKeeper reaches its client.
    Arrive(Pid, u64, Delivery),
    /// A request times out.
    Deadline(Pid, RequestId),
    /// A ZooKeeper client notices that its connection is dead.
    Notice(Pid, u64),
    /// The ensemble checks whether a session has expired.
    SessionClock(SessionId),
    /// A ZooKeeper server applies transactions that others have committed.
    Advance(usize),
    /// A request left in a broken connection's socket is served.
    Late,
    /// A process dials a peer.
    Dial(Pid, NodeId, u64),
    /// A handshake completes on one side.
    LinkUp(Pid, NodeId, u64),
    /// A process learns how far its attempt to connect has got.
    LinkProgress(Pid, NodeId, LinkProgress),
    /// One side notices that its link has ended.
    LinkDown(Pid, NodeId, u64),
    /// A message arrives.
    Message { to: Pid, from: NodeId, link: u64, bytes: Bytes },
    /// A copy of an old message arrives, regardless of its link.
    Stale { to: NodeId, from: NodeId, bytes: Bytes },
    /// A request arrives at the snapshot store.
    StoreRequest(u64),
    /// A reply arrives from the snapshot store.
    StoreReply(Pid, u64, store::Reply),
    /// A client starts an operation.
    Client(usize, u64),
    /// The next weighted fault is due.
    Fault,
    /// The next leave or rebuild is due.
    Disturb,
    /// A fault ends.
    End(LastingFault),
    /// A process that was asked to shut down must have exited by now.
    Overdue(Pid),
    /// A process whose disk has failed exits. After a failed sync, only this many unsynced writes survive.
    DiskFailed(Pid, Option<usize>),
    /// The delayed part of a fault at an effect.
    DelayedFault(Pid, DelayedFault),
    /// Does nothing but advance the time.
    Moment,
}

/// One group's clients and checkers.
pub struct Group {
    pub mirror: Mirror,
    pub clients: Clients,
    pub history: History,
    pub timeline: Timeline,
}

impl Group {
    pub fn new(group: usize, mix: &Mix, zoo: &ZooModel) -> Self {
        Self {
            mirror: Mirror::new(group, zoo),
            clients: Clients::new(mix.clients),
            history: History::default(),
            timeline: Timeline::default(),
        }
    }
}

/// The whole state of one run.
pub struct World {
    pub mix: &'static Mix,
    pub rng_streams: RngStreams,
    pub decisions: Decisions,
    /// The number of processes that have started at each place.
    pub start_counts: BTreeMap<Place, u64>,
    pub now: Micros,
    /// The simulated time without idle periods.
    pub busy: Micros,
    /// The number of steps that the cores have taken.
    pub steps: u64,
    pub durable: bool,
    pub zoo: ZooModel,
    pub store: Store,
    pub disks: BTreeMap<Place, Disk>,
    pub processes: BTreeMap<Pid, Process>,
    pub network: Network,
    pub ensemble: crate::environment::zookeeper::Ensemble,
    pub groups: Vec<Group>,
    pub service: crate::environment::releases::Service,
    pub balancer: crate::checkers::balancer::Balancer,
    pub operations: Operations,
    pub counts: Counts,
    pub trace: Trace,
    /// All faults have ended.
    pub healing: bool,
    /// When the faults ended.
    pub healed_at: Option<Micros>,
    /// Groups and nodes may stop without failing the run. The test checks the stops itself.
    pub expects_stops: bool,
    /// The errors with which processes have stopped a group.
    pub stops: Vec<(Pid, bequest::GroupError)>,
    /// The errors with which processes have stopped their node.
    pub node_stops: Vec<(Pid, bequest::NodeError)>,
    /// The faults at numbered effects.
    pub effect_faults: EffectFaults,
    /// The places of dead processes.
    pub last_places: BTreeMap<Pid, Place>,
    /// The latest duplicate process of each node that has had one.
    pub twins: BTreeMap<u64, Pid>,
    /// The faults of disks, single ZooKeeper servers and ACLs.
    pub infrastructure: InfrastructureFaults,
    /// Set once ZooKeeper has been rolled back.
    pub rollback: Option<Rollback>,
    /// The faults that wait for a protocol step.
    pub waiting: TargetedFaults,
    /// Only the test starts processes.
    pub is_manual: bool,
    /// The events that are held back.
    pub held: Held,
    /// The transcript, if a golden script needs one.
    pub transcript: Option<Transcript>,
    /// Which states and snapshots are really faulty, in runs that corrupt them.
    pub corruption: Option<crate::checkers::corruption::CorruptionChecker>,
    pub copies: crate::checkers::copies::Copies,
    // The events by time and serial number. They are boxed, because a B-tree moves its entries.
    queue: BTreeMap<(Micros, u64), Box<SimEvent>>,
    serial: u64,
}

impl World {
    pub fn new(seed: u64, mix: &'static Mix, keep_trace: bool) -> Self {
        let mut world = Self::empty(RngStreams::seeded(seed), mix, keep_trace);
        world.place_zookeeper_leader(seed as usize / 7 % mix.servers);
        for place in world.places() {
            let delay = world.rng(StreamId::Starts(place)).random_range(0..20 * MILLI);
            world.after(delay, SimEvent::Start(place));
        }
        for group in 0..mix.groups {
            for client in 0..mix.clients {
                world.after(100 * MILLI, SimEvent::Client(group, client));
            }
        }
        if mix.administration != Administration::Off {
            (0..ADMINS).for_each(|admin| world.after(150 * MILLI, SimEvent::Admin(admin)));
        }
        if mix.disturbs_replicas {
            world.after(200 * MILLI, SimEvent::Disturb);
        }
        let mut rng = world.rng(StreamId::Faults);
        let fault_interval = world.draw_duration(&mut rng, mix.fault_interval);
        world.after(200 * MILLI + fault_interval, SimEvent::Fault);
        world
    }

    /// Creates the cluster and its groups, and schedules no event.
    pub fn empty(mut rng_streams: RngStreams, mix: &'static Mix, keep_trace: bool) -> Self {
        let durable = match mix.machines {
            Machines::Volatile => false,
            Machines::Durable => true,
            Machines::Any => rng_streams.rng(StreamId::World).random_bool(0.5),
        };
        let mut zoo = ZooModel::new(mix.servers);
        bootstrap::create(&mut zoo, mix);
        Self {
            mix,
            now: 0,
            busy: 0,
            steps: 0,
            durable,
            groups: (0..mix.groups).map(|group| Group::new(group, mix, &zoo)).collect(),
            zoo,
            store: Store::default(),
            disks: BTreeMap::new(),
            processes: BTreeMap::new(),
            network: Network::default(),
            ensemble: crate::environment::zookeeper::Ensemble::default(),
            operations: Operations::new(),
            counts: Counts::default(),
            trace: Trace::new(keep_trace),
            healing: false,
            healed_at: None,
            expects_stops: false,
            stops: Vec::new(),
            node_stops: Vec::new(),
            effect_faults: EffectFaults::default(),
            last_places: BTreeMap::new(),
            twins: BTreeMap::new(),
            infrastructure: InfrastructureFaults::default(),
            rollback: None,
            waiting: TargetedFaults::default(),
            is_manual: false,
            service: Default::default(),
            balancer: Default::default(),
            held: Held::default(),
            transcript: None,
            corruption: None,
            copies: Default::default(),
            queue: BTreeMap::new(),
            serial: 0,
            rng_streams,
            decisions: Decisions::default(),
            start_counts: BTreeMap::new(),
        }
    }

    /// Returns a number that is unique within this run.
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Returns a token that is unique within this run.
    pub fn next_token(&mut self) -> Token {
        Token(self.next_serial())
    }

    /// Schedules an event.
    pub fn after(&mut self, delay: Micros, event: SimEvent) {
        let serial = self.next_serial();
        self.queue.insert((self.now + delay, serial), Box::new(event));
    }

    /// Dispatches events, and runs the checkers after each, until the cores have taken `steps` more steps or `done`
    /// returns `true`.
    ///
    /// Returns `false` if no event is left up to the time `until`.
    pub fn run(&mut self, steps: u64, until: Micros, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.steps.saturating_add(steps);
        while self.steps < end {
            let Some(first) = self.queue.first_entry().filter(|first| first.key().0 <= until) else { return false };
            let ((now, _), event) = first.remove_entry();
            self.busy += (now - self.now).min(IDLE);
            self.now = now;
            self.dispatch(*event);
            for group in &mut self.groups {
                group.mirror.follow(&self.zoo, &mut self.counts);
            }
            self.check_publications();
            self.check_balancer();
            self.transcribe_transactions();
            self.check_corruption();
            self.check_copies();
            if done(self) {
                return true;
            }
        }
        true
    }

    pub fn dispatch(&mut self, event: SimEvent) {
        let Some(event) = self.hold_back(event) else { return };
        match event {
            SimEvent::Start(place) => self.start_process(place),
            SimEvent::Step(pid) => self.step(pid),
            SimEvent::Wake(pid, serial) => self.wake(pid, serial),
            SimEvent::Deliver(pid, event) => self.enqueue(pid, event),
            SimEvent::DeliverToGroup(pid, group, input) => self.send_group_input(pid, group, input),
            SimEvent::Admin(admin) => self.admin_acts(admin),
            SimEvent::LateAdminRequest(session, request) => self.late_admin_request(session, &request),
            SimEvent::DiskWrite(pid, group) => self.disk_write(pid, group),
            SimEvent::DiskSync(place) => self.disk_sync(place),
            SimEvent::MachineJob(pid, group) => self.machine_job(pid, group),
            SimEvent::Credit { pid, group, upload, credit } => self.grant_credit(pid, group, upload, credit),
            SimEvent::Join(pid, group) => self.join(pid, group),
            SimEvent::Rejoin(pid, group) => self.rejoin(pid, group),
            SimEvent::Reconnect(pid, serial) => self.reconnect(pid, serial),
            SimEvent::Serve(pid, connection) => self.serve(pid, connection),
            SimEvent::Arrive(pid, connection, delivery) => self.arrive(pid, connection, delivery),
            SimEvent::Deadline(pid, id) => self.give_up(pid, id),
            SimEvent::Notice(pid, connection) => self.notice(pid, connection),
            SimEvent::SessionClock(session) => self.session_clock(session),
            SimEvent::Advance(server) => self.advance(server),
            SimEvent::Late => self.serve_late(),
            SimEvent::Dial(pid, peer, serial) => self.dial(pid, peer, serial),
            SimEvent::LinkProgress(pid, peer, progress) => {
                self.enqueue(pid, Input::Link(peer, LinkEvent::Progress(progress)));
            }
            SimEvent::LinkUp(pid, peer, link) => self.link_up(pid, peer, link),
            SimEvent::LinkDown(pid, peer, link) => self.link_down(pid, peer, link),
            SimEvent::Message { to, from, link, bytes } => self.message(to, from, link, bytes),
            SimEvent::Stale { to, from, bytes } => self.stale_message(to, from, bytes),
            SimEvent::StoreRequest(serial) => self.serve_store(serial),
            SimEvent::StoreReply(pid, id, reply) => self.store_replied(pid, id, reply),
            SimEvent::Client(group, client) => self.client_acts(group, client),
            SimEvent::Fault => self.inject_next_fault(),
            SimEvent::Disturb => self.disturb_replica(),
            SimEvent::End(fault) => self.end(fault),
            SimEvent::Overdue(pid) => self.overdue(pid),
            SimEvent::DiskFailed(pid, kept) => self.disk_failed(pid, kept),
            SimEvent::DelayedFault(pid, delayed_fault) => self.delayed_fault(pid, delayed_fault),
            SimEvent::Moment => {}
        }
    }

    /// The running process at a place.
    pub fn at(&self, place: Place) -> Option<Pid> {
        self.processes.values().find(|process| process.place == place).map(|process| process.pid)
    }

    /// Adds an entry to the trace.
    pub fn note(&mut self, key: impl std::hash::Hash, text: impl FnOnce() -> String) {
        self.trace.note(self.now, key, text);
    }

    /// All running processes, in order.
    pub fn pids(&self) -> Vec<Pid> {
        self.processes.keys().copied().collect()
    }

    /// The place of each node on its own host.
    pub fn places(&self) -> Vec<Place> {
        (1..=self.mix.nodes).map(|node| Place { node, host: 0 }).collect()
    }
}
