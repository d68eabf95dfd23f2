//! What a proposal costs the core: from the event until it is to be applied, without threads, disk and network.
//!
//! `cargo bench --no-default-features --bench core`
//!
//! A group of one node is founded in the model of ZooKeeper and led by the core. From then on every transaction is
//! answered as done without being looked at, so that the model is no part of what is measured.

use std::hint::black_box;
use std::time::Duration;

use bequest::limits::default_limits;
use bequest::unstable::command::Command;
use bequest::unstable::replica::status::ReplicaRole;
use bequest::unstable::replica::{
    Answer, Apply, Config, Core, DiskEffect, DiskEvent, Effect, GroupEffect, GroupInput, GroupNumber, Input, Join,
    KeeperEffect, MachineEffect, MachineEvent, NodeEffect, NodeId, Now, PeerEffect, Token,
};
use bequest_recovery::genesis::{NewGroup, cluster_parents, cluster_record};
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Reply, Request, SessionNumber};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::record::{Addresses, Limits, Uuid};
use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput};

const GROUP: GroupNumber = GroupNumber(1);
const NAME: &str = "measured";
const SESSION: SessionNumber = SessionNumber(1);
const STEP: Duration = Duration::from_millis(10);
/// Steps until a group that nobody contests is led.
const STEPS_MAX: usize = 1000;
/// More than a processor's caches hold.
const OTHERS_BYTES: usize = 32 << 20;

/// The core, and what answers it at once.
struct Rig {
    core: Core,
    zoo: ZooModel,
    session: SessionId,
    now: Now,
    leads: bool,
    tokens: u64,
    applied: usize,
}

impl Rig {
    /// A core that leads.
    fn leading() -> Self {
        let mut zoo = ZooModel::new(1);
        let session = zoo.connect(0);
        // No snapshot is ever due: there is no machine to take it of.
        let limits = Limits { wal_bytes: 1 << 50, wal_segments: 1 << 50, state_bytes: 1 << 50 };
        let record = cluster_record(Uuid([0xc1; 16]));
        let mut cluster = vec![Op::Create { path: "/".to_owned(), data: record, ephemeral: false }];
        cluster.extend(cluster_parents());
        let group = NewGroup::new(Uuid([7; 16]), &[1], limits);
        for request in [cluster, group.transaction(NAME)].map(Request::Multi) {
            let outcome = zoo.execute(session, &request);
            assert!(matches!(outcome, Outcome::Ok(_)), "founding was refused: {outcome:?}");
        }
        let addresses = Addresses { peer: "localhost:7001".to_owned(), client: String::new() };
        let core = Core::new(Config { addresses, nonce: 7, seed: 7, ..Config::new(NodeId(1)) });
        let mut rig = Self { core, zoo, session, now: Now::default(), leads: false, tokens: 0, applied: 0 };
        rig.turn(vec![Input::Keeper(KeeperEvent::Connected { session: SESSION, timeout_ms: 6000 })]);
        rig.turn(vec![Input::Join(Box::new(Join {
            group: GROUP,
            name: NAME.to_owned(),
            uuid: Uuid([7; 16]),
            limits: default_limits(),
            local: None,
            applied: 0,
            versions: 1..=1,
            uses_time: false,
            is_candidate: true,
            report: None,
        }))]);
        let mut steps = 0;
        while !rig.leads {
            steps += 1;
            assert!(steps < STEPS_MAX, "nobody leads after {:?}", rig.now);
            rig.now = rig.now + STEP;
            rig.turn(vec![Input::Tick]);
        }
        rig
    }

    /// Gives events, and what they bring about, until nothing is left to be done.
    fn turn(&mut self, mut events: Vec<Input>) {
        while !events.is_empty() {
            let output = self.core.step(self.now, events.drain(..));
            for effect in output.effects {
                events.extend(self.carry_out(effect));
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Keeper(KeeperEffect::Submit { id, urgency: _, request }) => {
                let outcome = match &request {
                    Request::Multi(_) if self.leads => Outcome::Ok(Reply::Done),
                    _ => self.zoo.execute(self.session, &request),
                };
                Some(Input::Keeper(KeeperEvent::Outcome { id, session: SESSION, outcome }))
            }
            Effect::Disk(DiskEffect::Persist(group, persist)) => {
                Some(Input::Disk(group, DiskEvent::Persisted(persist.number)))
            }
            Effect::Machine(group, MachineEffect::Apply(entries)) => {
                self.applied += entries.iter().filter(|apply| apply.token.is_some()).count();
                let index = entries.last().map(|Apply { entry, .. }| entry.index)?;
                Some(Input::Machine(group, MachineEvent::Applied { index, ready_to_lead: true }))
            }
            Effect::Peer(PeerEffect::Probe { .. }) => Some(Input::Probed { nonce: None }),
            Effect::Group(_, GroupEffect::Status(update)) => {
                let status = update.status;
                self.leads = status.role == ReplicaRole::Leader;
                assert!(status.stopped.is_none(), "stopped: {status:?}");
                None
            }
            Effect::Node(NodeEffect::Stop(error)) => panic!("stopped: {error}"),
            Effect::Answer(_, Answer::ProposalFailed(error)) => panic!("refused: {error}"),
            _ => None,
        }
    }

    /// Proposes so many commands at once; returns when all of them are to be applied.
    fn propose(&mut self, count: usize, data: &Bytes) {
        let wanted = self.applied + count;
        let proposals = (0..count).map(|_| {
            self.tokens += 1;
            Input::Group(GROUP, GroupInput::Propose { token: Token(self.tokens), data: data.clone() })
        });
        let proposals = proposals.collect();
        self.turn(proposals);
        assert_eq!(self.applied, wanted, "not everything was committed");
    }
}

fn proposals(criterion: &mut Criterion) {
    for (count, bytes) in [(1, 100), (256, 100), (16, 64 * 1024)] {
        let data = Command::Plain(vec![0x5a; bytes].into()).encode();
        let mut group = criterion.benchmark_group("core");
        group.throughput(Throughput::Elements(count as u64));
        let mut rig = Rig::leading();
        group.bench_function(format!("propose {count} of {bytes} B"), |bencher| {
            bencher.iter(|| rig.propose(count, &data));
        });
        if count == 1 {
            // As between two writes of a lone client, when other programs have the processor.
            let mut others = vec![0_u8; OTHERS_BYTES];
            let mut evict = || others.iter_mut().step_by(64).for_each(|byte| *byte = black_box(byte.wrapping_add(1)));
            group.bench_function("propose 1 with cold caches", |bencher| {
                bencher.iter_batched(&mut evict, |()| rig.propose(count, &data), BatchSize::PerIteration);
            });
        }
        group.finish();
    }
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    proposals(&mut criterion);
    criterion.final_summary();
}
