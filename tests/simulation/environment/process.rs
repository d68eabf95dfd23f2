//! A node's process, in place of the real driver: it starts the core, steps it, and executes its effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bequest::limits::default_limits;
use bequest::unstable::Service;
use bequest::unstable::replica::status::{Divergence, ReasonCode, ReplicaRole, Status, StatusUpdate, StoreStatus};
use bequest::unstable::replica::{
    Answer, Config, Core, DiskEffect, DiskEvent, Effect, GroupEffect, GroupInput, GroupNumber, Incarnation, Input,
    Join, KeeperEffect, MachineEffect, NodeEffect, NodeId, Output, PeerEffect, Phase, ReportCustody, Token,
};
use bequest_recovery::keeper::KeeperEvent;
use bequest_recovery::record::{Addresses, Uuid};
use rand::RngExt;

use crate::checkers::balancer::Backend;
use crate::checkers::fault_coverage::FaultHit;
use crate::checkers::meter::Meter;
use crate::checkers::protocol_steps::PendingRequests;
use crate::environment::admin::NEW_UUID;
use crate::environment::apply_thread::{ApplyThread, Job};
use crate::environment::bootstrap;
use crate::environment::clock::Clock;
use crate::environment::forwarding::CallChecker;
use crate::environment::machine::COMPRESSION_BYTES_MIN;
use crate::environment::network::Links;
use crate::environment::releases::omit_release;
use crate::environment::rng::{Component, ProcessInstance, SimRng, StreamId};
use crate::environment::world::{Group, Pid, Place, SimEvent, World};
use crate::environment::zookeeper::Client;
use crate::faults::crash::Termination;
use crate::faults::effects::Verdict;
use crate::faults::lifecycle::{Lifecycle, renumber};
use crate::faults::mix::{MILLI, Micros, SECOND};

/// The step by which a group's number rises when its replica is replaced.
pub const GROUPS_MAX: u32 = 1 << 16;

/// A group's first number in every process. An input with it goes to the group's current replica.
pub fn number(group: usize) -> GroupNumber {
    GroupNumber(1 + group as u32)
}

pub fn group_of(number: GroupNumber) -> usize {
    (number.0 % GROUPS_MAX) as usize - 1
}

/// A running process of a node.
#[derive(Debug)]
pub struct Process {
    pub pid: Pid,
    pub place: Place,
    pub instance: ProcessInstance,
    pub nonce: u64,
    pub started_at: Micros,
    pub clock: Clock,
    pub core: Core,
    pub inbox: Vec<Input>,
    pub calls: CallChecker,
    pub meter: Meter,
    pub backend: Backend,
    /// The revision of group 0 when the process started.
    pub first_revision: u64,
    pub step_due: bool,
    pub wake_serial: u64,
    /// The process is paused, and its events wait in `frozen`.
    pub paused: bool,
    /// When its last pause ended.
    pub resumed_at: Micros,
    pub frozen: Vec<SimEvent>,
    pub incarnation: Option<Incarnation>,
    pub zk_client: Client,
    pub asked: PendingRequests,
    pub ends: Links,
    pub replicas: Vec<Replica>,
    pub shutting_down: bool,
}

/// A process's replica of one group.
#[derive(Debug)]
pub struct Replica {
    pub number: GroupNumber,
    pub joined: bool,
    /// The index of its state at the join.
    pub joined_at: u64,
    pub lifecycle: Lifecycle,
    pub machine: ApplyThread,
    pub machine_busy: bool,
    /// Work for the group's disk thread.
    pub writes: VecDeque<DiskJob>,
    /// The tokens that the core has not answered yet.
    pub tokens: BTreeSet<Token>,
    /// Its last status.
    pub update: Option<Box<StatusUpdate>>,
    /// The chunks of its last snapshot are to be compressed.
    pub compresses: bool,
    pub reports: ReportCustody,
}

impl Replica {
    pub fn new(number: GroupNumber, machine: ApplyThread) -> Self {
        Self {
            number,
            lifecycle: Lifecycle::default(),
            joined: false,
            joined_at: 0,
            machine,
            machine_busy: false,
            writes: VecDeque::new(),
            tokens: BTreeSet::new(),
            update: None,
            compresses: false,
            reports: ReportCustody::default(),
        }
    }

    pub fn status(&self) -> Option<&Status> {
        Some(&self.update.as_ref()?.status)
    }

    pub fn role(&self) -> ReplicaRole {
        self.status().map_or(ReplicaRole::Starting, |status| status.role)
    }

    pub fn reason_code(&self) -> Option<ReasonCode> {
        Some(self.status()?.reason_code)
    }

    pub fn divergence(&self) -> Option<Divergence> {
        self.status()?.divergence
    }

    pub fn store(&self) -> Option<&StoreStatus> {
        self.status()?.store.as_ref()
    }

    pub fn service(&self) -> Service {
        self.update.as_ref().map(|update| update.service).unwrap_or_default()
    }
}

/// A job for the disk thread.
#[derive(Debug)]
pub enum DiskJob {
    Persist(Box<bequest::unstable::replica::Persist>),
    Fetch { low: u64, high: u64 },
    EndReport(u64),
}

impl World {
    pub fn start_process(&mut self, place: Place) {
        if self.at(place).is_some() || (self.healing && (place.host != 0 || !self.is_member(place.node))) {
            return;
        }
        if !self.open_disk(place) {
            return;
        }
        let pid = Pid(self.next_serial());
        let disk = self.disks.entry(place).or_default().clone();
        let instance = self.next_instance(place);
        let mut rng = self.rng(StreamId::Starts(place));
        let config = self.config(&mut rng, place, disk.written.identity);
        let nonce = config.nonce;
        let machine = |group| {
            ApplyThread::new(
                self.durable,
                self.mix.uses_time,
                self.installed_release(place.node),
                &disk.group(group).machine,
            )
            .sized_for(self.mix)
        };
        let replicas: Vec<Replica> =
            (0..self.groups.len()).map(|group| Replica::new(number(group), machine(group))).collect();
        let window = [4, 16, 128][rng.random_range(0..3)];
        let core = Core::new(config);
        let process = Process {
            pid,
            place,
            instance,
            nonce,
            started_at: self.now,
            clock: Clock::showing(rng.random_range(0..100 * SECOND), self.now),
            core,
            inbox: Vec::new(),
            calls: CallChecker::default(),
            meter: Meter::default(),
            backend: Backend::default(),
            first_revision: self.groups[0].mirror.configurations.current().revision,
            step_due: false,
            wake_serial: 0,
            paused: false,
            resumed_at: 0,
            frozen: Vec::new(),
            incarnation: None,
            zk_client: Client::new(window, self.mix.shared),
            asked: PendingRequests::default(),
            ends: Links::default(),
            replicas,
            shutting_down: false,
        };
        self.processes.insert(pid, process);
        if let Some(transcript) = &mut self.transcript {
            transcript.process_started(pid, place, nonce);
        }
        self.counts.one("born");
        self.note(("birth", pid.0), || {
            format!(
                "{place:?} is born as {pid:?}, its disk {}",
                if disk.written.groups.is_empty() { "empty" } else { "used" }
            )
        });
        self.after_connection_lost(pid);
        for group in 0..self.groups.len() {
            let join = self.rng(StreamId::Process(instance, Component::Join(group))).random_range(0..30 * MILLI);
            self.after(join, SimEvent::Join(pid, group));
        }
        self.enqueue(pid, Input::Tick);
        let sync = self.rng(StreamId::Syncs(place)).random_range(MILLI..200 * MILLI);
        self.after(sync, SimEvent::DiskSync(place));
    }

    fn config(&self, rng: &mut SimRng, place: Place, cluster: Option<Uuid>) -> Config {
        let mix = self.mix;
        let mut config = Config {
            addresses: Addresses { peer: place.address(), client: format!("http://node{}", place.node) },
            nonce: rng.random(),
            seed: rng.random(),
            host_locks: vec![place.host.into()],
            cluster,
            fast_timeout: mix.fast_timeout.map(Duration::from_micros),
            poll: Duration::from_millis(1_000),
            lead_near_zookeeper: mix.lead_near_zookeeper && !self.network.unplaced.contains(&place.node),
            spread_leaders: mix.spreading_nodes.contains(&place.node),
            takeover_bound: mix.takeover_bound.map(Duration::from_micros),
            has_store_client: mix.store.is_some(),
            segment_bytes: mix.segment_bytes,
            segments_in_flight: mix.segments_in_flight,
            appends_in_flight: mix.appends_in_flight,
            proposal_bytes_in_flight: mix.proposals_in_flight.1,
            proposals_in_flight: mix.proposals_in_flight.0,
            reads_in_flight: 8,
            // A node without a key counts as release 0.1.8.
            peer_key: "key".into(),
            log_cache_bytes: mix.log_cache_bytes,
            compression_bytes_min: Some(COMPRESSION_BYTES_MIN),
            ..Config::new(NodeId(place.node))
        };
        if let Some(interval) = mix.early_snapshots {
            config.early_snapshot_interval = Some(Duration::from_micros(interval));
            config.early_snapshot_floor_bytes = 16 << 10;
        }
        config.log_memory = mix.log_memory.unwrap_or(config.log_memory);
        (config.rate_cap.bytes_per_second, config.rate_cap.transactions_per_second) = mix.rate_cap.unzip();
        config.entry_bytes_max = mix.entry_bytes_max.unwrap_or(config.entry_bytes_max);
        config.pack_bytes = mix.store.map_or(config.pack_bytes, |store| store.pack_bytes.min(config.pack_bytes));
        (mix.adjust)(&mut config);
        config
    }

    pub fn join(&mut self, pid: Pid, group: usize) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if self.balancer.unjoined.contains(&(process.place.node, group)) {
            return;
        }
        if process.paused {
            process.frozen.push(SimEvent::Join(pid, group));
            return;
        }
        let mut rng = self.rng_streams.rng(StreamId::Process(process.instance, Component::Join(group)));
        let replica = &mut process.replicas[group];
        let applied = replica.machine.applied();
        let mut local = self.disks.entry(process.place).or_default().group(group).log;
        replica.joined = true;
        replica.joined_at = applied;
        // The payloads of applied entries need not be loaded from the disk.
        if let Some(local) = &mut local
            && rng.random_bool(0.5)
        {
            local.entries.shrink(applied.min(local.commit), 0);
        }
        self.note(("join", pid.0, applied), || {
            let log = local
                .as_ref()
                .map(|local| (local.entries.base().index, local.entries.last().index, local.term, local.commit));
            format!("{pid:?} joins with applied={applied} log (base, last, term, commit)={log:?}")
        });
        let mirror = &self.groups[group].mirror;
        let join = Join {
            group: number(group),
            name: bootstrap::name(group),
            uuid: if mirror.is_reused { NEW_UUID } else { mirror.uuid },
            limits: default_limits(),
            local,
            applied,
            versions: self.replica_mut(pid, group).machine.supported_versions(),
            uses_time: self.mix.uses_time,
            is_candidate: true,
            report: self.find_report_file(pid, group),
        };
        self.enqueue(pid, Input::Join(Box::new(join)));
        self.report_version(pid, group);
    }

    /// Puts an input into a process's inbox, and schedules a step of its core.
    pub fn enqueue(&mut self, pid: Pid, mut input: Input) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        renumber(&mut input, &process.replicas);
        if let Input::Keeper(KeeperEvent::Outcome { id, .. }) = &input {
            process.asked.answered(*id);
        }
        process.inbox.push(input);
        if !process.step_due {
            process.step_due = true;
            let delay =
                self.rng_streams.rng(StreamId::Process(process.instance, Component::Inbox)).random_range(1..200);
            self.after(delay, SimEvent::Step(pid));
        }
    }

    pub fn wake(&mut self, pid: Pid, serial: u64) {
        if self.processes.get(&pid).is_some_and(|process| process.wake_serial == serial) {
            self.enqueue(pid, Input::Tick);
        }
    }

    pub fn step(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Step(pid));
            return;
        }
        let mut rng = self.rng_streams.rng(StreamId::Process(process.instance, Component::Core));
        process.step_due = false;
        process.wake_serial += 1;
        let serial = process.wake_serial;
        let inputs = std::mem::take(&mut process.inbox);
        let now = bequest::unstable::replica::Now(Duration::from_micros(process.clock.reading(self.now)));
        if self.trace.keeps() {
            for input in &inputs {
                let text = crate::environment::trace_format::input(input);
                self.trace.add_line(self.now, || format!("{pid:?} <- {text}"));
            }
        }
        if let Some(transcript) = &mut self.transcript {
            transcript.record_inputs(self.now, pid, &inputs);
        }
        let process = self.processes.get_mut(&pid).expect("still there");
        process.calls.before_step(now, &inputs);
        // A store's state and the version change without a status.
        let is_due = process.backend.take_sample(self.now) || self.mix.store.is_some() || self.mix.has_releases;
        let inspected = process.replicas.iter().filter(|_| is_due);
        let inputs =
            inputs.into_iter().chain(inspected.map(|replica| Input::Group(replica.number, GroupInput::Inspect)));
        // The driver's timer may ask for this in any step.
        let output = process.core.step(now, inputs.chain([Input::ForgetPeers]));
        process.meter.record(self.now, &output);
        let Output { mut effects, wake_at, .. } = output;
        // Faults hit single effects only in the other phases.
        let preparation = Vec::from_iter(effects.extract_if(.., |effect| effect.phase() == Phase::Preparation));
        let background = Vec::from_iter(effects.extract_if(.., |effect| effect.phase() == Phase::Background));
        process.calls.after_step(now, &effects, self.mix.forwarding, &mut self.counts);
        if let Some(transcript) = &mut self.transcript {
            transcript.record_effects(&effects);
        }
        let wake_in = wake_at.map(|at| process.clock.until(at.since(now).as_micros() as Micros));
        assert!(wake_at.is_none_or(|at| at > now), "liveness: {pid:?} wants to be woken at once, and spins");
        for effect in preparation {
            self.carry_out(pid, effect);
        }
        self.steps += 1;
        self.note(("step", pid.0, effects.len(), wake_in), String::new);
        if let Some(wake_in) = wake_in {
            self.after(wake_in.max(1), SimEvent::Wake(pid, serial));
        }
        let killed = self.draw_hit(pid, &mut rng, FaultHit::BetweenEffects, self.mix.killed_in_step);
        let killed_at = killed.then(|| rng.random_range(0..=effects.len()));
        for (place, effect) in effects.into_iter().enumerate() {
            if killed_at == Some(place) {
                self.counts.one("killed between two effects");
                self.record_hit(FaultHit::BetweenEffects, pid);
                break;
            }
            if !self.processes.contains_key(&pid) {
                return;
            }
            match self.number_effect(pid, &effect) {
                Verdict::Proceed => {}
                Verdict::Withheld => continue,
                Verdict::Dead => return,
            }
            if self.trace.keeps() {
                let text = crate::environment::trace_format::effect(&effect);
                self.trace.add_line(self.now, || format!("{pid:?} -> {text}"));
            }
            self.carry_out(pid, effect);
        }
        let mut store_calls = Vec::new();
        for effect in background {
            match effect {
                Effect::Store(call) => store_calls.push(call),
                effect => self.carry_out(pid, effect),
            }
        }
        self.send_store_calls(pid, store_calls, killed.then_some(&mut rng));
        if killed_at.is_some() {
            self.terminate(pid, Termination::Process);
            self.schedule_restart(pid);
        }
        self.inject_targeted(pid);
    }

    fn carry_out(&mut self, pid: Pid, effect: Effect) {
        if matches!(&effect, Effect::Group(_, GroupEffect::Stop(bequest::GroupError::Denied { .. })))
            && self.was_denied(pid)
        {
            self.restart_after_denial(pid);
            return;
        }
        if matches!(&effect, Effect::Group(_, GroupEffect::Stop(error)) if self.exit_if_excluded(pid, error) || self.exit_if_damaged(pid, error))
        {
            return;
        }
        let Some(process) = self.processes.get_mut(&pid) else { return };
        match effect {
            Effect::Keeper(KeeperEffect::Submit { id, urgency, mut request }) => {
                if self.network.outdated.contains(&process.place.node) {
                    omit_release(&mut request, process.place.node);
                }
                process.asked.record(id, &request, self.now);
                self.submit(pid, id, urgency, request);
            }
            Effect::Peer(PeerEffect::Dial { peer, incarnation, address, .. }) => {
                self.order_link(pid, peer, incarnation, address);
            }
            Effect::Peer(PeerEffect::Refuse { peer, incarnation }) => self.refuse_link(pid, peer, incarnation),
            Effect::Peer(PeerEffect::Probe { address }) => self.probe(pid, &address),
            Effect::Peer(PeerEffect::Send { peer, message }) => self.send(pid, peer, message),
            Effect::Disk(DiskEffect::Identity(cluster)) => {
                self.disks.entry(process.place).or_default().identify(cluster);
            }
            Effect::Disk(DiskEffect::Persist(group, persist)) => self.push_disk(pid, group, DiskJob::Persist(persist)),
            Effect::Disk(DiskEffect::Fetch { group, low, high }) => {
                self.push_disk(pid, group, DiskJob::Fetch { low, high });
            }
            Effect::Machine(group, effect) => self.carry_out_on_machine(pid, group, effect),
            Effect::Keeper(KeeperEffect::Unwatch(_)) | Effect::Group(_, GroupEffect::Notice(_)) => {}
            Effect::Peer(PeerEffect::Forget(peer)) => self.cancel_link_order(pid, peer),
            Effect::Store(call) => self.send_store_calls(pid, vec![call], None),
            // A replica that has left may still store its notes, but knows nothing of later reports.
            Effect::Group(number, GroupEffect::Safekeeping(_))
                if process.replicas[group_of(number)].number != number => {}
            Effect::Group(group, GroupEffect::Safekeeping(facts)) => {
                self.release_report_file(pid, group_of(group), facts.needs_report_file);
            }
            Effect::Answer(token, Answer::Rebuilt(result)) => self.rebuild_ended(pid, token, result),
            Effect::Answer(token, Answer::ProposalFailed(error)) => self.proposal_refused(pid, token, &error),
            Effect::Answer(token, Answer::ReadFailed(error)) => self.read_refused(pid, token, &error),
            Effect::Group(group, GroupEffect::Status(update)) => self.status(pid, group_of(group), update),
            Effect::Group(group, GroupEffect::Stop(bequest::GroupError::Left)) => self.left(pid, group_of(group)),
            Effect::Group(_, GroupEffect::Stop(error)) => {
                let keeps_sound_state = matches!(error, bequest::GroupError::SnapshotInDoubt { .. });
                let is_justified = self.expects_stops || (keeps_sound_state && self.corruption.is_some());
                assert!(is_justified, "{pid:?} stops the group for no fault that justifies it: {error}");
                self.stops.push((pid, error));
            }
            Effect::Node(NodeEffect::Stop(error)) => self.node_stops(pid, &error),
            Effect::Node(NodeEffect::Registered { cluster: _, incarnation }) => {
                process.incarnation = Some(incarnation);
                self.note(("registered", pid.0, incarnation.0), || format!("{pid:?} registered as {incarnation:?}"));
            }
            Effect::Node(NodeEffect::AwaitsPredecessor) => self.counts.one("predecessor asked through zookeeper"),
            Effect::Node(NodeEffect::ShutDown) => {
                assert!(process.shutting_down, "{pid:?} shuts down unasked");
                self.counts.one("shut down cleanly");
                self.finish_report_removals(pid);
                self.terminate(pid, Termination::Exit);
                self.schedule_restart(pid);
            }
        }
    }

    fn carry_out_on_machine(&mut self, pid: Pid, group: GroupNumber, effect: MachineEffect) {
        let job = match effect {
            MachineEffect::Apply(entries) => Job::Apply(entries),
            MachineEffect::Query(token) => Job::Query(token),
            MachineEffect::Leadership(leading) => Job::Leadership(leading),
            MachineEffect::Flush => Job::Flush,
            MachineEffect::SnapshotTake { upload, credit, compresses } => {
                self.replica_mut(pid, group_of(group)).compresses = compresses;
                Job::Take { upload, credit }
            }
            MachineEffect::SnapshotCredit { upload, credit } if self.mix.copy_step.is_some() => {
                let Some(mut rng) = self.rng_of(pid, Component::Machine(group_of(group))) else { return };
                return self.after(self.copy_step(&mut rng), SimEvent::Credit { pid, group, upload, credit });
            }
            MachineEffect::SnapshotCredit { upload, credit } => return self.grant_credit(pid, group, upload, credit),
            MachineEffect::SnapshotAbandon { upload } => {
                return self.replica_mut(pid, group_of(group)).machine.drop_upload(upload);
            }
            MachineEffect::RestoreBegin { restore, save_first } => Job::Begin(restore, save_first),
            MachineEffect::RestoreChunk { restore, chunk } => Job::Chunk(restore, chunk),
            MachineEffect::RestoreFinish { restore, applied } => Job::Finish { restore, applied },
            MachineEffect::RestoreAbandon { restore } => Job::Abandon(restore),
        };
        self.push_machine(pid, group, job);
    }

    pub fn grant_credit(&mut self, pid: Pid, number: GroupNumber, upload: u64, credit: u32) {
        let group = group_of(number);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.replicas[group].number == number {
            let output = process.replicas[group].machine.grant(upload, credit);
            self.machine_output(pid, group, output);
        }
    }

    pub(super) fn push_disk(&mut self, pid: Pid, group: GroupNumber, job: DiskJob) {
        let group = group_of(group);
        let Some(mut rng) = self.rng_of(pid, Component::Disk(group)) else { return };
        let delay = self.draw_latency(&mut rng, self.mix.disk);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let writes = &mut process.replicas[group].writes;
        writes.push_back(job);
        if writes.len() == 1 {
            self.after(delay, SimEvent::DiskWrite(pid, group));
        }
    }

    pub fn disk_write(&mut self, pid: Pid, group: usize) {
        if self.disk_broken(pid) {
            return;
        }
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::DiskWrite(pid, group));
            return;
        }
        // Queued writes may be executed and reported together.
        let mut rng = self.rng_streams.rng(StreamId::Process(process.instance, Component::Disk(group)));
        let count = rng.random_range(1..=process.replicas[group].writes.len().max(1));
        for _ in 0..count {
            let Some(process) = self.processes.get_mut(&pid) else { return };
            let Some(job) = process.replicas[group].writes.pop_front() else { break };
            let place = process.place;
            let event = match job {
                DiskJob::Persist(persist) => {
                    let failed = self.write_fails(pid);
                    let disk = self.disks.entry(place).or_default();
                    if let Some(there) = failed {
                        if there {
                            disk.write_log(group, *persist);
                        }
                        return;
                    }
                    let number = persist.number;
                    if let Some(transcript) = &mut self.transcript {
                        transcript.wrote(self.now, pid, number);
                    }
                    disk.write_log(group, *persist);
                    if self.inject_into_write(pid, number) {
                        return;
                    }
                    Input::Disk(self::number(group), DiskEvent::Persisted(number))
                }
                DiskJob::Fetch { low, high } => {
                    if self.read_fails(pid) {
                        return;
                    }
                    self.counts.one("log fetched from disk");
                    let disk = self.disks.entry(place).or_default();
                    let mut entries = disk.entries(group, low, high);
                    assert!(
                        entries.first().is_some_and(|entry| entry.index == low),
                        "fetches entry {low}, which it dropped"
                    );
                    let most = rng.random_range(1..=entries.len());
                    entries.truncate(most);
                    Input::Disk(number(group), DiskEvent::Fetched(entries))
                }
                DiskJob::EndReport(serial) => {
                    self.remove_report_file(place, group, serial);
                    continue;
                }
            };
            self.enqueue(pid, event);
        }
        let delay = self.draw_latency(&mut rng, self.mix.disk);
        if self.processes.get(&pid).is_some_and(|process| !process.replicas[group].writes.is_empty()) {
            self.after(delay, SimEvent::DiskWrite(pid, group));
        }
    }

    pub fn disk_sync(&mut self, place: Place) {
        if self.sync_fails(place) {
            return;
        }
        if self.at(place).is_some() {
            self.disks.entry(place).or_default().sync();
            let mut rng = self.rng(StreamId::Syncs(place));
            let delay = rng.random_range(MILLI..200 * MILLI);
            self.disk_copies(&mut rng, place);
            self.after(delay, SimEvent::DiskSync(place));
        }
    }

    fn push_machine(&mut self, pid: Pid, group: GroupNumber, job: Job) {
        let group = group_of(group);
        let Some(mut rng) = self.rng_of(pid, Component::Machine(group)) else { return };
        let delay = self.draw_latency(&mut rng, self.mix.machine) + self.copy_time_of_job(&mut rng, Some(&job));
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let replica = &mut process.replicas[group];
        replica.machine.push(job);
        if !replica.machine_busy {
            replica.machine_busy = true;
            self.after(delay, SimEvent::MachineJob(pid, group));
        }
    }

    fn status(&mut self, pid: Pid, group: usize, update: Box<StatusUpdate>) {
        if !update.is_news {
            self.replica_mut(pid, group).update = Some(update);
            return;
        }
        let status = &update.status;
        self.check_no_divergence(pid, status);
        let has_one_history = self.rollback.is_none() && !self.store.has_clone;
        let finds_clone = status.reason.contains("a clone of this group");
        assert!(!(has_one_history && finds_clone), "I25: {pid:?} finds a clone that no fault made: {}", status.reason);
        let expects_damage = self.expects_stops;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let replica = &mut process.replicas[group];
        // Such a replica waits for a repair instead of stopping, which would hide a false finding.
        let finds_damage = status.reason.contains("damaged in zookeeper");
        assert!(expects_damage || !finds_damage, "I6: {pid:?} finds damage that no fault made: {}", status.reason);
        let before = replica.status().map(|before| before.role);
        if before != Some(status.role) {
            self.counts.one(&format!("role: {:?}", status.role));
            match status.role {
                ReplicaRole::Candidate if before == Some(ReplicaRole::Follower) => {
                    self.counts.one(&format!("succession: {}", status.reason));
                }
                ReplicaRole::Candidate if before == Some(ReplicaRole::Starting) => {
                    self.counts.one("ballot taken before reading");
                }
                ReplicaRole::Resigning => {
                    // The end marker is the last line of defence. Unless a test tampers with ZooKeeper, no leader may
                    // need it.
                    let short = status.reason.starts_with("the previous WAL is longer than it was read");
                    assert!(self.expects_stops || !short, "I1: {pid:?} read short: {}", status.reason);
                    // Omit the path or object, so that equal reasons are counted together.
                    let reason = status.reason.split(": path=").next().unwrap_or_default();
                    let reason = reason.split(": object=").next().unwrap_or_default();
                    self.counts.one(&format!("resignation: {reason}"));
                }
                _ => {}
            }
        }
        if status.role == ReplicaRole::Leader && self.rollback.is_none() {
            let Group { history, mirror, .. } = &mut self.groups[group];
            history.leads(process.place.node, pid, status, mirror.ballot.0.term);
        }
        replica.update = Some(update);
    }

    /// The processes that report themselves as leaders of a group, with their terms.
    pub fn leaders(&self, group: usize) -> BTreeMap<Pid, u64> {
        self.processes
            .values()
            .filter_map(|process| {
                let status = process.replicas[group].status().filter(|status| status.role == ReplicaRole::Leader)?;
                Some((process.pid, status.term))
            })
            .collect()
    }
}
