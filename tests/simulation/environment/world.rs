//! Everything there is in one run, and the order in which it happens.

use std::collections::BTreeMap;

use bequest::replica::event::{Event, NodeId, Token};
use bequest::replica::input::GroupInput;
use bequest_recovery::keeper::{Request, RequestId};
use bequest_recovery::model::{Delivery, SessionId, ZooModel};
use bequest_recovery::store;
use bytes::Bytes;
use rand::Rng;

use crate::checkers::coverage::Counts;
use crate::checkers::group_time::Timeline;
use crate::checkers::history::History;
use crate::checkers::wal::Mirror;
use crate::environment::admin::{Operations, ADMINS};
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
use crate::faults::mix::{Administration, Machines, Micros, Mix, MILLI};
use crate::faults::rollback::Rollback;
use crate::faults::targeted::TargetedFaults;
use crate::suites::golden::transcript::Transcript;

// Where nothing happens for longer, time is skipped and not counted.
const IDLE: Micros = MILLI;

/// One process, counted over the whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pid(pub u64);

/// A host that a node's process runs on: 0 is its own, 1 the one a twin is started on by mistake.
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
    /// The address a process there listens at.
    pub fn address(self) -> String {
        format!("node{}-{}:7000", self.node, self.host)
    }
}

/// Something to happen at a moment.
#[derive(Debug)]
pub enum SimEvent {
    /// A process is started.
    Start(Place),
    /// A core is given what is in its inbox.
    Step(Pid),
    /// A core's timer.
    Wake(Pid, u64),
    /// Something comes to a process' inbox.
    Deliver(Pid, Event),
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
    /// The oldest job of a process' machine.
    MachineJob(Pid, usize),
    /// The group is joined.
    Join(Pid, usize),
    /// A group that was left is joined again.
    Rejoin(Pid, usize),
    /// A client of ZooKeeper tries to get a connection.
    Reconnect(Pid, u64),
    /// ZooKeeper serves the oldest request of a connection.
    Serve(Pid, u64),
    /// Something from ZooKeeper reaches its client.
    Arrive(Pid, u64, Delivery),
    /// A request has waited long enough.
    Deadline(Pid, RequestId),
    /// A client of ZooKeeper finds its connection dead.
    Notice(Pid, u64),
    /// The ensemble looks whether a session is over.
    SessionClock(SessionId),
    /// A ZooKeeper server applies what others committed.
    Advance(usize),
    /// A request left in a broken connection's socket is served.
    Late,
    /// A process tries to get a link to a peer.
    Dial(Pid, NodeId, u64),
    /// A handshake completes on one side.
    LinkUp(Pid, NodeId, u64),
    /// One side finds its link ended.
    LinkDown(Pid, NodeId, u64),
    /// A message arrives.
    Message { to: Pid, from: NodeId, link: u64, bytes: Bytes },
    /// A copy of a message arrives that is older than its link.
    Stale { to: NodeId, from: NodeId, bytes: Bytes },
    /// A request arrives at the snapshot store.
    StoreRequest(u64),
    /// The reply to a call arrives from there.
    StoreReply(Pid, u64, store::Reply),
    /// A client does something.
    Client(usize, u64),
    /// The next fault.
    Fault,
    /// The next leave or rebuild.
    Disturb,
    /// A fault ends.
    End(LastingFault),
    /// A process that was asked to shut down should be gone by now.
    Overdue(Pid),
    /// A process whose disk failed ends; of what was not synced, so much is there.
    DiskFailed(Pid, Option<usize>),
    /// What an effect that was struck leads to.
    DelayedFault(Pid, DelayedFault),
    /// A moment somebody waits for.
    Moment,
}

/// One group, as everybody outside of its replicas sees it.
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

/// One run.
pub struct World {
    pub mix: &'static Mix,
    pub rng_streams: RngStreams,
    pub decisions: Decisions,
    /// Processes born so far, by place.
    pub start_counts: BTreeMap<Place, u64>,
    pub now: Micros,
    /// How long something was going on, at least once a millisecond.
    pub busy: Micros,
    /// How many steps cores have done.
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
    /// Faults are over.
    pub healing: bool,
    /// Since when.
    pub healed_at: Option<Micros>,
    /// Stops are wanted: a scenario looks at them itself.
    pub expects_stops: bool,
    /// Groups stopped, by the process that did.
    pub stops: Vec<(Pid, bequest::GroupError)>,
    /// Nodes stopped.
    pub node_stops: Vec<(Pid, bequest::NodeError)>,
    /// What becomes of effects, by their numbers.
    pub effect_faults: EffectFaults,
    /// Where processes lived that are dead.
    pub last_places: BTreeMap<Pid, Place>,
    /// Since when a second process of a node may have been about, by node.
    pub twins: BTreeMap<u64, Pid>,
    /// What is wrong with disks, and with single servers.
    pub infrastructure: InfrastructureFaults,
    /// Set once ZooKeeper went back.
    pub rollback: Option<Rollback>,
    /// Faults that wait for their moment.
    pub waiting: TargetedFaults,
    /// Processes are started by hand alone.
    pub is_manual: bool,
    /// What waits at places that are held back.
    pub held: Held,
    /// What happens, told in the protocol's words, where somebody listens.
    pub transcript: Option<Transcript>,
    /// Which states and snapshots are really faulty, in runs that corrupt them.
    pub corruption: Option<crate::checkers::corruption::CorruptionChecker>,
    // Boxed, since a tree moves its entries about.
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

    /// Cluster and groups are founded; nothing will happen by itself.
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
            queue: BTreeMap::new(),
            serial: 0,
            rng_streams,
            decisions: Decisions::default(),
            start_counts: BTreeMap::new(),
        }
    }

    /// A number that was never given before in this run.
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// A token that was never given before in this run.
    pub fn next_token(&mut self) -> Token {
        Token(self.next_serial())
    }

    /// Lets something happen later.
    pub fn after(&mut self, delay: Micros, event: SimEvent) {
        let serial = self.next_serial();
        self.queue.insert((self.now + delay, serial), Box::new(event));
    }

    /// Runs until the cores have done this many steps more, or `done` says so; `false` if nothing is left to happen
    /// before `until`.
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
            SimEvent::Deliver(pid, event) => self.send_event(pid, event),
            SimEvent::DeliverToGroup(pid, group, input) => self.send_group_input(pid, group, input),
            SimEvent::Admin(admin) => self.admin_acts(admin),
            SimEvent::LateAdminRequest(session, request) => self.late_admin_request(session, &request),
            SimEvent::DiskWrite(pid, group) => self.disk_write(pid, group),
            SimEvent::DiskSync(place) => self.disk_sync(place),
            SimEvent::MachineJob(pid, group) => self.machine_job(pid, group),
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

    /// The live process at a place.
    pub fn at(&self, place: Place) -> Option<Pid> {
        self.processes.values().find(|process| process.place == place).map(|process| process.pid)
    }

    /// A line in the trace.
    pub fn note(&mut self, key: impl std::hash::Hash, text: impl FnOnce() -> String) {
        self.trace.note(self.now, key, text);
    }

    /// All live processes, in order.
    pub fn pids(&self) -> Vec<Pid> {
        self.processes.keys().copied().collect()
    }

    /// The places of all nodes' own hosts.
    pub fn places(&self) -> Vec<Place> {
        (1..=self.mix.nodes).map(|node| Place { node, host: 0 }).collect()
    }
}
