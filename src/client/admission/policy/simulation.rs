//! Runs callers, an admission and a model of the group in simulated time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::driver::ticket::{Applied, Batch};

pub(super) const MAX: Load = Load { calls: 8192, bytes: 16 << 20 };

/// The group: a server that works on one batch at a time, and then a delay. All times are in seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// A link or a disk needs this time for each byte.
    pub(super) per_byte: f64,
    /// The state machine needs this time for each command.
    pub(super) per_call: f64,
    pub(super) per_batch: f64,
    /// The part of `per_batch` that the state machine reports as its commit. The rest is ZooKeeper's.
    pub(super) commit_share: f64,
    /// A batch takes no further call once its calls and bytes cost this much.
    pub(super) batch_max: f64,
    /// The first commit from this time on takes this much longer. As on a node, the next batch may then last ten times
    /// as long as that, up to a second.
    pub(super) slow_commit: Option<(f64, f64)>,
    /// This share of all commits, chosen at random, is slower by this time, with the same effect on the next batch.
    pub(super) uneven_commits: (f64, f64),
    /// Chooses those commits.
    pub(super) seed: u64,
    pub(super) delay: f64,
    /// Points in time, with a factor for `per_batch` and `delay`. It is interpolated between them, and 1 without any.
    pub(super) slowness: Vec<(f64, f64)>,
    pub(super) outages: Vec<Range<f64>>,
    /// During this time the WAL is nearly full, which holds up the large calls.
    pub(super) full: Range<f64>,
    /// What the wall clock of each node shows at the start.
    pub(super) clocks: [f64; 2],
}

impl Group {
    fn slowness(&self, now: f64) -> f64 {
        let next = self.slowness.partition_point(|(at, _)| *at <= now);
        match (next.checked_sub(1).map(|last| self.slowness[last]), self.slowness.get(next).copied()) {
            (Some((from, before)), Some((to, after))) => before + (after - before) * (now - from) / (to - from),
            (last, next) => last.or(next).map_or(1.0, |(_, factor)| factor),
        }
    }

    pub(super) fn time_for(&self, bytes: usize) -> f64 {
        self.per_call + self.per_byte * bytes as f64
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    /// This many calls are open, and each is repeated when it ends.
    Closed(usize),
    /// This many calls arrive together at each interval, whatever became of the earlier ones.
    Open(usize, f64),
}

#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) pace: Pace,
    pub(super) active: Range<f64>,
    /// Each call takes one of these sizes at random.
    pub(super) sizes: Vec<usize>,
    pub(super) timeout: f64,
    /// Its calls are spread over this many handles.
    pub(super) handles: u64,
    /// It hangs up on each call after this time.
    pub(super) patience: Option<f64>,
    /// Each node has its own admission.
    pub(super) node: usize,
}

impl Caller {
    pub(super) fn new(pace: Pace, bytes: usize, active: Range<f64>) -> Self {
        Self { pace, active, sizes: vec![bytes], timeout: 5.0, handles: 1, patience: None, node: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Open,
    Served,
    Refused,
    /// It had started when its time ran out.
    Unknown,
    Cancelled,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) caller: usize,
    pub(super) flow: Flow,
    pub(super) bytes: usize,
    pub(super) arrived: f64,
    /// Its position in the order of starts.
    pub(super) start: Option<usize>,
    /// When it started, when the group answered it, and when its caller stopped waiting.
    pub(super) started: f64,
    pub(super) answered: f64,
    pub(super) ended: f64,
    pub(super) outcome: Outcome,
    place: Option<Place>,
    admitted: Option<Admitted>,
}

impl Call {
    pub(super) fn took(&self) -> f64 {
        self.ended - self.arrived
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Answer { call: usize, commands: u32, commit_time: Duration },
    Arrive(usize),
    Enqueue(usize),
    Leave(usize),
    Serve,
}

struct World<'a> {
    group: &'a Group,
    callers: &'a [Caller],
    /// Without any, calls pass a plain queue.
    policies: Vec<Policy<usize>>,
    origin: Instant,
    now: f64,
    events: BinaryHeap<Reverse<(Duration, usize, Event)>>,
    scheduled: usize,
    random: Vec<StdRng>,
    calls: Vec<Call>,
    started: usize,
    unserved: VecDeque<usize>,
    is_serving: bool,
    /// The slow commit, until it has happened.
    slow_commit: Option<(f64, f64)>,
    /// How much longer than usual the last commit took.
    commit_delay: f64,
    commit_random: StdRng,
    answered_at: f64,
    applied: Applied,
}

/// Returns all calls, in the order of their arrival.
pub(super) fn run(group: &Group, callers: &[Caller]) -> Vec<Call> {
    World::new(group, callers, 2).run()
}

pub(super) fn run_plain_queue(group: &Group, callers: &[Caller]) -> Vec<Call> {
    World::new(group, callers, 0).run()
}

impl<'a> World<'a> {
    fn new(group: &'a Group, callers: &'a [Caller], nodes: usize) -> Self {
        let origin = Instant::now() + Duration::from_secs_f64(group.clocks[0].max(group.clocks[1]));
        let policy = |node: usize| Policy::new(Some(origin - Duration::from_secs_f64(group.clocks[node])), origin, MAX);
        Self {
            group,
            callers,
            policies: (0..nodes).map(policy).collect(),
            origin,
            now: 0.0,
            events: Default::default(),
            scheduled: 0,
            random: (0..callers.len() as u64).map(StdRng::seed_from_u64).collect(),
            calls: Default::default(),
            started: 0,
            unserved: Default::default(),
            is_serving: false,
            slow_commit: group.slow_commit,
            commit_delay: 0.0,
            commit_random: StdRng::seed_from_u64(group.seed),
            answered_at: 0.0,
            applied: Applied::default(),
        }
    }

    fn run(mut self) -> Vec<Call> {
        for (number, caller) in self.callers.iter().enumerate() {
            self.schedule(caller.active.start, Event::Arrive(number));
            if let Pace::Closed(calls) = caller.pace {
                for _ in 1..calls {
                    self.schedule(caller.active.start, Event::Arrive(number));
                }
            }
        }
        while let Some(Reverse((at, _, event))) = self.events.pop() {
            self.now = at.as_secs_f64();
            let now = self.origin + at;
            match event {
                Event::Arrive(caller) => self.arrive(now, caller),
                Event::Leave(call) => self.leave(call),
                Event::Enqueue(call) => self.enqueue(call),
                Event::Serve => self.serve(),
                Event::Answer { call, commands, commit_time } => {
                    let node = self.callers[self.calls[call].caller].node;
                    self.applied.add(self.calls[call].bytes);
                    if let Some(admitted) = self.calls[call].admitted {
                        let command_time = Duration::from_secs_f64(self.group.per_call);
                        let batch = Batch { commands, command_time, commit_time };
                        let served = Served { batch, applied: Some(self.applied) };
                        self.policies[node].finish(now, admitted, Some(served));
                    }
                    self.calls[call].answered = self.now;
                    self.end(call, Outcome::Served);
                }
            }
            while let Some(turn) = self.policies.iter_mut().find_map(|policy| policy.next(now)) {
                match turn {
                    Turn::Start(call, admitted) => self.start(call, Some(admitted)),
                    Turn::Late(call, _) => self.end(call, Outcome::Refused),
                }
            }
        }
        assert!(self.calls.iter().all(|call| call.outcome != Outcome::Open));
        self.calls
    }

    fn schedule(&mut self, at: f64, event: Event) {
        self.scheduled += 1;
        self.events.push(Reverse((Duration::from_secs_f64(at), self.scheduled, event)));
    }

    fn arrive(&mut self, now: Instant, number: usize) {
        let caller = &self.callers[number];
        if self.now >= caller.active.end {
            return;
        }
        let count = match caller.pace {
            Pace::Closed(_) => 1,
            Pace::Open(count, interval) => {
                self.schedule(self.now + interval, Event::Arrive(number));
                count
            }
        };
        for _ in 0..count {
            let random = &mut self.random[number];
            let call = self.calls.len();
            let bytes = caller.sizes[random.random_range(0..caller.sizes.len())];
            let flow = Flow::Handle((number as u64) << 32 | random.random_range(0..caller.handles));
            let arrived = self.now;
            let outcome = Outcome::Open;
            let place = Default::default();
            let admitted = Default::default();
            self.calls.push(Call {
                caller: number,
                flow,
                bytes,
                arrived,
                start: Default::default(),
                started: Default::default(),
                answered: Default::default(),
                ended: Default::default(),
                outcome,
                place,
                admitted,
            });
            self.schedule(self.now + caller.patience.unwrap_or(caller.timeout), Event::Leave(call));
            let timeout = Some(Duration::from_secs_f64(caller.timeout));
            let request = Request { flow, bytes, arrived: now, timeout, fails_fast: false };
            match self.policies.get_mut(caller.node).map(|policy| policy.arrive(request, call, false)) {
                None => self.start(call, None),
                Some(Arrival::Start(_, admitted)) => self.start(call, Some(admitted)),
                Some(Arrival::Wait(place)) => self.calls[call].place = Some(place),
                Some(Arrival::Full(_)) => self.end(call, Outcome::Refused),
            }
        }
    }

    fn start(&mut self, call: usize, admitted: Option<Admitted>) {
        self.started += 1;
        self.calls[call].start = Some(self.started);
        self.calls[call].admitted = admitted;
        self.calls[call].started = self.now;
        self.enqueue(call);
    }

    fn enqueue(&mut self, call: usize) {
        if self.group.full.contains(&self.now) && !is_small(self.calls[call].bytes) {
            self.schedule(self.group.full.end + 1e-6, Event::Enqueue(call));
            return;
        }
        self.unserved.push_back(call);
        if !self.is_serving {
            self.is_serving = true;
            self.serve();
        }
    }

    fn serve(&mut self) {
        let group = self.group;
        let mut batch = Vec::new();
        let mut work = 0.0;
        let batch_max = group.batch_max.max((10.0 * self.commit_delay).min(1.0));
        while let Some(call) = self.unserved.pop_front() {
            batch.push(call);
            work += group.time_for(self.calls[call].bytes);
            if work >= batch_max {
                break;
            }
        }
        self.is_serving = !batch.is_empty();
        if self.is_serving {
            let begin = group.outages.iter().find(|outage| outage.contains(&self.now)).map_or(self.now, |it| it.end);
            let per_batch = group.per_batch * group.slowness(begin);
            self.commit_delay = self.slow_commit.take_if(|(from, _)| *from <= begin).map_or(0.0, |(_, delay)| delay);
            let (share, delay) = group.uneven_commits;
            if self.commit_random.random_bool(share) {
                self.commit_delay += delay;
            }
            let end = begin + work + per_batch + self.commit_delay;
            let commit_time = Duration::from_secs_f64(per_batch * group.commit_share + self.commit_delay);
            self.answered_at = self.answered_at.max(end + group.delay * group.slowness(end));
            let commands = batch.len() as u32;
            for call in batch {
                self.schedule(self.answered_at, Event::Answer { call, commands, commit_time });
            }
            self.schedule(end, Event::Serve);
        }
    }

    fn leave(&mut self, call: usize) {
        let Call { caller, place, .. } = self.calls[call];
        let caller = &self.callers[caller];
        let was_waiting = place.and_then(|place| self.policies[caller.node].withdraw(place)).is_some();
        let outcome = if was_waiting { Outcome::Refused } else { Outcome::Unknown };
        self.end(call, caller.patience.map_or(outcome, |_| Outcome::Cancelled));
    }

    fn end(&mut self, call: usize, outcome: Outcome) {
        let call = &mut self.calls[call];
        if call.outcome == Outcome::Open {
            call.outcome = outcome;
            call.ended = self.now;
            let caller = call.caller;
            if let Pace::Closed(_) = self.callers[caller].pace {
                self.schedule(self.now + if outcome == Outcome::Refused { 0.05 } else { 0.0 }, Event::Arrive(caller));
            }
        }
    }
}
