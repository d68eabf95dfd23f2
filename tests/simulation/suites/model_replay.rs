//! Replays runs of the model (`tests/model`) against the real core, in a world without randomness. Both must reach the
//! same state.
//!
//! A run is a random sequence of episodes, such as a leader that dies while its last append is lost. Each episode has
//! actions, which the model must allow, and commands that cause the same in the simulator. After each episode, the test
//! compares the ballot, the log in ZooKeeper, the acknowledged writes and what each node has applied.

use bequest::unstable::command::Command;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use stateright::Model;

use crate::environment::machine::{KEYS, key_and_value};
use crate::environment::world::{Place, World};
use crate::failover::state::Phase;
use crate::failover::{Action, Answer, Bounds, FailoverModel, Occurrence, State};
use crate::suites::golden::stage;

const RUNS: u64 = 300;
const EPISODES: usize = 12;

const BOUNDS: Bounds = Bounds {
    terms: 3,
    proposals: 3,
    window: 2,
    kills: 99,
    wipes: 99,
    breaks: 99,
    late: 2,
    twins: 0,
    lags: 0,
    snapshots: 0,
};

/// What happens to the last append of a leader that dies. The other node does not have its entries, because a leader
/// replicates only what it knows to be in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppendOutcome {
    /// ZooKeeper never receives it.
    Lost,
    /// ZooKeeper applies it, but the response is lost.
    Unanswered,
    /// ZooKeeper applies it after the process has died.
    Adrift,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Episode {
    /// A write is acknowledged.
    Write,
    /// All nodes are dead, and this one starts.
    Restart(usize),
    /// The dead node starts beside the leader.
    Join,
    /// The follower dies, and may lose its disk.
    FollowerDies { wiped: bool },
    /// The leader dies, and may lose its disk.
    LeaderDies { wiped: bool },
    /// The leader dies with an append in flight.
    LeaderDiesAppending(AppendOutcome),
    /// An append is served from a broken connection's socket, before or after its retry.
    Late { first: bool },
    /// The leader is paused and replaced, may receive a write, and resumes.
    Paused { asked: bool },
}

struct Replay {
    model: FailoverModel,
    state: State,
    world: World,
    steps: Vec<String>,
    rng: StdRng,
}

fn value(bytes: &bytes::Bytes) -> Option<u64> {
    match Command::decode(bytes) {
        Ok(Command::Plain(command)) => key_and_value(&command).map(|(_, value)| value),
        _ => None,
    }
}

impl Replay {
    fn new(seed: u64) -> Self {
        let model = FailoverModel::new(BOUNDS, &[]);
        let state = model.init_states()[0];
        let rng = StdRng::seed_from_u64(seed);
        let mut replay = Self { model, state, world: stage::empty(), steps: Vec::new(), rng };
        replay.execute("start n1");
        replay.execute("until n1 leads");
        replay.succeed(0);
        replay.execute("start n2");
        replay.execute("until n2 follows");
        replay.sync();
        replay
    }

    /// Takes a step in the model, which must allow it.
    fn act(&mut self, action: Action) {
        let mut allowed = Vec::new();
        self.model.actions(&self.state, &mut allowed);
        assert!(allowed.contains(&action), "the model allows {allowed:?}, not {action:?}\n{}", self.steps.join("\n"));
        self.steps.push(format!("  {action:?}"));
        let next = self.model.next_state(&self.state, action);
        self.state = next.unwrap_or_else(|| panic!("{action:?} leads nowhere\n{}", self.steps.join("\n")));
        for property in self.model.properties() {
            assert!((property.condition)(&self.model, &self.state), "{}\n{}", property.name, self.steps.join("\n"));
        }
    }

    /// Executes a command in the simulator.
    fn execute(&mut self, command: &str) {
        self.steps.push(command.to_owned());
        let command = command.parse().expect("a command");
        if let Err(what) = self.world.execute(&command) {
            panic!("{what}\n{}", self.steps.join("\n"));
        }
    }

    fn phase(&self, node: usize) -> Phase {
        self.state.processes[node].phase
    }

    fn leader(&self) -> Option<usize> {
        let term = self.state.zookeeper.ballot.term;
        (0..2).find(|node| self.phase(*node) == Phase::Leader && self.state.processes[*node].term == term)
    }

    fn asked(&self) -> usize {
        self.state.answers.iter().filter(|answer| **answer != Answer::Unasked).count()
    }

    /// Lets a node of the model seal, read, campaign and commit its first append.
    fn succeed(&mut self, node: usize) {
        for action in [Action::Seal(node), Action::Serve(node), Action::Receive(node)] {
            self.act(action);
        }
        for _ in 0..self.state.zookeeper.ballot.term {
            self.act(Action::Read(node));
        }
        self.act(Action::Campaign(node));
        self.append(node);
    }

    fn append(&mut self, node: usize) {
        self.act(Action::Append(node));
        self.act(Action::Serve(node));
        self.act(Action::Receive(node));
    }

    fn replicate(&mut self) {
        let Some(from) = self.leader() else { return };
        let action = Action::Replicate { from, to: 1 - from };
        let mut allowed = Vec::new();
        self.model.actions(&self.state, &mut allowed);
        if allowed.contains(&action) {
            self.act(action);
        }
    }

    /// Lets the follower catch up, and compares the model with the simulator.
    fn sync(&mut self) {
        self.replicate();
        self.execute("until answered");
        self.execute("until quiet");
        self.compare();
    }

    fn episodes(&self) -> Vec<Episode> {
        let another_term = self.state.zookeeper.ballot.term < BOUNDS.terms;
        let another_write = self.asked() < usize::from(BOUNDS.proposals);
        let Some(leader) = self.leader() else {
            return if another_term { vec![Episode::Restart(0), Episode::Restart(1)] } else { Vec::new() };
        };
        let other = self.phase(1 - leader) != Phase::Dead;
        let mut episodes = Vec::new();
        if another_write {
            episodes.extend([
                Episode::Write,
                Episode::Write,
                Episode::Late { first: true },
                Episode::Late { first: false },
            ]);
        }
        if other {
            episodes.extend([Episode::FollowerDies { wiped: false }, Episode::FollowerDies { wiped: true }]);
        } else {
            episodes.push(Episode::Join);
        }
        if another_term {
            episodes.extend([Episode::LeaderDies { wiped: false }, Episode::LeaderDies { wiped: true }]);
            if other {
                episodes.push(Episode::Paused { asked: false });
            }
            if another_write {
                let fates = [AppendOutcome::Lost, AppendOutcome::Unanswered, AppendOutcome::Adrift];
                episodes.extend(fates.map(Episode::LeaderDiesAppending));
                episodes.extend(other.then_some(Episode::Paused { asked: true }));
            }
        }
        episodes
    }

    fn kill(&mut self, node: usize, wiped: bool) {
        self.execute(&format!("kill n{}", node + 1));
        if wiped {
            self.execute(&format!("wipe n{}", node + 1));
            self.act(Action::Wipe { process: node, late: false });
        } else {
            self.act(Action::Kill { process: node, torn: false, late: false });
        }
    }

    /// Lets the survivor take over from a dead leader, if it is running.
    fn fail_over(&mut self, survivor: usize) {
        if self.phase(survivor) != Phase::Dead {
            self.execute(&format!("until n{} leads", survivor + 1));
            self.succeed(survivor);
            self.sync();
        }
    }

    fn play(&mut self, episode: Episode) {
        self.steps.push(format!("{episode:?}"));
        match (episode, self.leader()) {
            (Episode::Restart(node), None) => {
                self.execute(&format!("start n{}", node + 1));
                self.act(Action::Start(node));
                self.execute(&format!("until n{} leads", node + 1));
                self.succeed(node);
                self.sync();
            }
            (Episode::Write, Some(leader)) => {
                self.execute(&format!("propose n{}", leader + 1));
                self.act(Action::Propose(leader));
                self.append(leader);
                self.sync();
            }
            (Episode::Join, Some(leader)) => {
                self.execute(&format!("start n{}", 2 - leader));
                self.execute(&format!("until n{} follows", 2 - leader));
                self.act(Action::Start(1 - leader));
                self.sync();
            }
            (Episode::FollowerDies { wiped }, Some(leader)) => {
                self.kill(1 - leader, wiped);
                self.sync();
            }
            (Episode::LeaderDies { wiped }, Some(leader)) => {
                self.kill(leader, wiped);
                self.fail_over(1 - leader);
            }
            (Episode::LeaderDiesAppending(outcome), Some(leader)) => self.leader_dies_appending(leader, outcome),
            (Episode::Late { first }, Some(leader)) => self.late(leader, first),
            (Episode::Paused { asked }, Some(leader)) => self.paused(leader, asked),
            (episode, leader) => panic!("{episode:?} with {leader:?}"),
        }
    }

    fn leader_dies_appending(&mut self, leader: usize, outcome: AppendOutcome) {
        let (one, other) = (leader + 1, 2 - leader);
        if outcome == AppendOutcome::Adrift {
            // The other node must not seal before the append is served.
            self.execute(&format!("cut n{one} n{other}"));
        }
        self.execute(&format!("mute n{one}{}", if outcome == AppendOutcome::Unanswered { " replies" } else { "" }));
        self.execute(&format!("propose n{one}"));
        // Long enough for everything that is not blocked, and too short to suspect the leader.
        self.execute("pass 20ms");
        self.act(Action::Propose(leader));
        self.act(Action::Append(leader));
        if outcome == AppendOutcome::Unanswered {
            self.act(Action::Serve(leader));
        }
        if outcome == AppendOutcome::Adrift {
            self.execute(&format!("kill n{one}"));
            self.act(Action::Kill { process: leader, torn: false, late: true });
            self.act(Action::Late(0));
            self.execute("pass 20ms");
            self.execute(&format!("heal n{one} n{other}"));
        } else {
            // Breaking the connection discards the request in its socket.
            self.execute(&format!("break n{one}"));
            self.kill(leader, false);
        }
        self.fail_over(1 - leader);
    }

    fn late(&mut self, leader: usize, first: bool) {
        let one = leader + 1;
        self.execute(&format!("mute n{one}"));
        self.execute(&format!("propose n{one}"));
        self.execute("pass 20ms");
        self.execute(&format!("break n{one} leaving 1"));
        self.act(Action::Propose(leader));
        self.act(Action::Append(leader));
        self.act(Action::Break { process: leader, late: true, lagging: false });
        if first {
            self.act(Action::Late(0));
        }
        self.act(Action::Serve(leader));
        self.act(Action::Receive(leader));
        if !first {
            self.act(Action::Late(0));
        }
        self.sync();
    }

    fn paused(&mut self, leader: usize, asked: bool) {
        let (one, other) = (leader + 1, 2 - leader);
        self.execute(&format!("pause n{one}"));
        self.execute(&format!("until n{other} leads"));
        self.succeed(1 - leader);
        self.execute("until quiet");
        if asked {
            self.execute(&format!("propose n{one}"));
            self.act(Action::Propose(leader));
            self.append(leader);
        } else {
            self.act(Action::StepDown(leader));
        }
        self.execute(&format!("continue n{one}"));
        self.execute(&format!("until n{one} follows"));
        self.sync();
    }

    /// Checks that the model and the simulator are in the same state.
    fn compare(&self) {
        let same = |what: &str, model: String, world: String| {
            assert_eq!(model, world, "{what}: the model (left), the world (right)\n{}", self.steps.join("\n"));
        };
        let (group, zookeeper) = (&self.world.groups[0], &self.state.zookeeper);
        let (ballot, version) = (&group.mirror.ballot.0, group.mirror.ballot.1);
        let holder = zookeeper.ballot;
        same(
            "ballot (term, node, version)",
            format!("{:?}", (holder.term, holder.node + 1, holder.term)),
            format!("{:?}", (ballot.term, ballot.node, version)),
        );
        let log = zookeeper.tree.recoverable().expect("whole");
        let model: Vec<_> = log.entries().map(|(index, entry)| (index, entry.term, entry.proposal)).collect();
        let entries = group.mirror.log.iter();
        let world: Vec<_> =
            entries.map(|(entry, _)| (entry.index, entry.term, value(&entry.data).unwrap_or(0))).collect();
        same("the log in zookeeper (index, term, proposal)", format!("{model:?}"), format!("{world:?}"));
        let model: Vec<_> = self.state.acknowledged.entries().map(|(index, entry)| (entry.proposal, index)).collect();
        let acknowledged = group.history.writes.iter();
        let world: Vec<_> = acknowledged.filter_map(|(value, write)| Some((*value, write.acknowledged?))).collect();
        same("acknowledged (proposal, index)", format!("{model:?}"), format!("{world:?}"));
        for node in 0..2 {
            let place = Place { node: node as u64 + 1, host: 0 };
            let process = &self.state.processes[node];
            let here = self.world.at(place);
            same(&format!("n{}", node + 1), format!("{}", process.phase != Phase::Dead), format!("{}", here.is_some()));
            let Some(pid) = here else { continue };
            let applied = process.log.prefix(process.commit).entries();
            let mut model: Vec<u64> =
                applied.map(|(_, entry)| u64::from(entry.proposal)).filter(|proposal| *proposal > 0).collect();
            let machine = &self.world.processes[&pid].replicas[0].machine;
            let mut world: Vec<u64> = (0..KEYS).flat_map(|key| machine.list(key)).collect();
            model.sort_unstable();
            world.sort_unstable();
            same(
                &format!("applied by n{}", node + 1),
                format!("{} {model:?}", process.commit),
                format!("{} {world:?}", machine.applied()),
            );
        }
    }
}

#[test]
fn runs_of_the_model_end_alike_in_the_real_core() {
    let mut reached = vec![0; Occurrence::ALL.len()];
    let mut episodes = 0;
    for seed in 0..RUNS {
        let mut replay = Replay::new(seed);
        for _ in 0..EPISODES {
            let next = replay.episodes();
            if next.is_empty() {
                break;
            }
            let episode = next[replay.rng.random_range(0..next.len())];
            replay.play(episode);
            episodes += 1;
        }
        for (sum, occurrence) in reached.iter_mut().zip(Occurrence::ALL) {
            *sum += replay.model.occurrences.count(*occurrence);
        }
    }
    println!("{RUNS} runs, {episodes} chapters");
    for (count, occurrence) in reached.iter().zip(Occurrence::ALL) {
        println!("{count:>8}  {}", occurrence.text());
    }
    for must in [
        Occurrence::SuffixKept,
        Occurrence::SuffixDropped,
        Occurrence::Acknowledged,
        Occurrence::AppendFenced,
        Occurrence::LateAppendApplied,
        Occurrence::AppliedBefore,
        Occurrence::UnknownAdopted,
        Occurrence::UnknownDropped,
        Occurrence::BothDisksLost,
        Occurrence::Deposed,
        Occurrence::LastTermServes,
    ] {
        assert!(reached[must as usize] > 0, "never: {}", must.text());
    }
}
