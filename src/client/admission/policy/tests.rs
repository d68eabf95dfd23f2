//! The properties of the policy, on seeded random workloads and on the loads that decided its rules.

use std::collections::HashMap;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::simulation::{Call, Caller, Group, MAX, Outcome, Pace, run, run_plain_queue};

const SEEDS: u64 = 100;
/// Bounds the duration of a test.
const CALLS_MAX: f64 = 25_000.0;

struct Draw(StdRng);

impl Draw {
    /// Every order of magnitude is equally likely.
    fn scale(&mut self, range: Range<f64>) -> f64 {
        self.0.random_range(range.start.ln()..range.end.ln()).exp()
    }

    fn or_zero(&mut self, range: Range<f64>) -> f64 {
        self.scale(range) * f64::from(self.0.random_bool(0.5))
    }

    fn group(&mut self) -> Group {
        let per_byte = self.or_zero(1e-9..1e-6);
        let per_call = self.or_zero(1e-5..0.05);
        let per_batch = self.or_zero(1e-3..0.5);
        let delay = self.scale(2e-3..1.0);
        let batch_max = self.or_zero(0.01..0.1).max(10.0 * per_batch);
        Group { per_byte, per_call, per_batch, commit_share: 1.0, batch_max, delay, ..Group::default() }
    }

    /// Adds three steps or ramps of the latency, and perhaps an outage.
    fn disturb(&mut self, group: &mut Group, seconds: f64) {
        let mut factor = self.scale(0.01..1.0);
        for quarter in 1..4 {
            let at = seconds * (f64::from(quarter) - self.0.random_range(0.0..0.5)) / 4.0;
            group.slowness.push((at, factor));
            factor = self.scale(0.01..2.0).min(1.0);
            group.slowness.push((at + 1e-6 + self.or_zero(seconds / 100.0..seconds / 8.0), factor));
        }
        let from = self.0.random_range(0.0..seconds);
        group.outages.push(from..from + self.or_zero(seconds / 1000.0..seconds / 50.0));
    }

    fn caller(&mut self, group: &Group) -> Caller {
        let sizes = Vec::from_iter((0..self.0.random_range(1..=3)).map(|_| self.scale(20.0..300e3) as usize));
        let largest = *sizes.iter().max().expect("there is a size");
        let calls = (self.scale(1.0..400.0) as usize).min(MAX.bytes / 4 / largest);
        let interval = round_trip(group) + calls as f64 * group.time_for(largest) * self.scale(1.5..10.0);
        let pace = match self.0.random_range(0..3) {
            0 => Pace::Closed(calls),
            1 => Pace::Open(1, interval / calls as f64),
            _ => Pace::Open(calls, interval * self.scale(1.0..10.0)),
        };
        Caller { sizes, handles: self.scale(1.0..100.0) as u64, ..Caller::new(pace, 0, 0.0..0.0) }
    }

    /// Returns a group, callers that begin at various times and never time out, and the time at which they stop.
    fn workload(&mut self) -> (Group, Vec<Caller>, f64) {
        let mut group = self.group();
        let mut callers = Vec::from_iter((0..self.0.random_range(1..=3)).map(|_| self.caller(&group)));
        let mut longest = round_trip(&group);
        let mut rate = 0.0;
        for Caller { pace, sizes, .. } in &callers {
            let (Pace::Closed(calls) | Pace::Open(calls, _)) = *pace;
            let times = sizes.iter().map(|it| group.time_for(*it));
            let calls = calls as f64;
            longest += calls * times.clone().fold(0.0, f64::max);
            rate += match pace {
                Pace::Closed(_) => calls / (round_trip(&group) / 10.0 + calls * times.fold(f64::MAX, f64::min)),
                Pace::Open(_, interval) => calls / interval,
            };
        }
        let seconds = (100.0 * longest).max(10.0);
        if rate * seconds > CALLS_MAX {
            return self.workload();
        }
        self.disturb(&mut group, seconds);
        let patience = Some(self.scale(seconds / 1e4..seconds / 100.0));
        callers.push(Caller { patience, ..Caller::new(Pace::Open(1, seconds / 20.0), 1_000, 0.0..0.0) });
        for caller in &mut callers {
            caller.active = self.or_zero(seconds / 100.0..seconds / 2.0)..seconds;
            caller.timeout = seconds;
        }
        (group, callers, seconds)
    }
}

fn draws() -> impl Iterator<Item = (u64, Draw)> {
    (0..SEEDS).map(|seed| (seed, Draw(StdRng::seed_from_u64(seed))))
}

fn round_trip(group: &Group) -> f64 {
    group.per_batch + group.delay
}

fn of(calls: &[Call], caller: usize) -> impl Iterator<Item = &Call> {
    calls.iter().filter(move |call| call.caller == caller)
}

fn slowest<'a>(calls: impl IntoIterator<Item = &'a Call>) -> f64 {
    calls.into_iter().map(Call::took).fold(0.0, f64::max)
}

fn served<'a>(calls: impl IntoIterator<Item = &'a Call>, during: Range<f64>) -> f64 {
    calls.into_iter().filter(|call| call.outcome == Outcome::Served && during.contains(&call.ended)).count() as f64
}

fn failed<'a>(calls: impl IntoIterator<Item = &'a Call>) -> usize {
    calls.into_iter().filter(|call| matches!(call.outcome, Outcome::Refused | Outcome::Unknown)).count()
}

/// Describes how the policy is worse than a plain queue, if it is.
fn harm(group: &Group, callers: &[Caller], plain: &[Call]) -> Option<String> {
    let calls = run(group, callers);
    let run_time = 0.0..callers[0].active.end;
    let failed = failed(&calls);
    let throughput = served(&calls, run_time.clone()) / served(plain, run_time);
    (failed > 0 || throughput < 0.9).then(|| format!("failed={failed} of {} throughput={throughput:.2}", calls.len()))
}

#[track_caller]
fn assert_harmless(group: &Group, callers: &[Caller]) {
    let plain = run_plain_queue(group, callers);
    assert!(plain.iter().all(|call| 3.0 * call.took() <= callers[call.caller].timeout), "{}", slowest(&plain));
    assert_eq!(harm(group, callers, &plain), None, "{group:?} {callers:?}");
}

#[test]
fn a_load_that_a_plain_queue_serves_in_a_third_of_its_timeouts_is_served_as_well() {
    let harmed = Vec::from_iter(draws().filter_map(|(seed, mut draw)| {
        let (group, mut callers, _) = draw.workload();
        let plain = run_plain_queue(&group, &callers);
        for (number, caller) in callers.iter_mut().enumerate() {
            let worst = caller.patience.map_or_else(|| slowest(of(&plain, number)), |_| slowest(&plain));
            caller.timeout = (3.0 * worst).max(3.0) * draw.scale(0.5..3.0).max(1.0);
        }
        harm(&group, &callers, &plain).map(|harm| format!("seed={seed} {harm}"))
    }));
    assert!(harmed.is_empty(), "{harmed:#?}");
}

#[test]
fn a_sudden_latency_of_any_kind_and_length_does_no_harm() {
    for latency in [0.05, 0.15, 0.3, 0.7, 1.5, 3.0] {
        let seconds = f64::max(30.0, 100.0 * latency);
        let fast =
            Group { delay: 0.002, batch_max: 10.0, slowness: vec![(2.0, 0.02), (2.001, 1.0)], ..Group::default() };
        let disk = Group { per_batch: latency / 2.0, ..fast.clone() };
        for group in [Group { delay: latency, ..fast }, Group { commit_share: 1.0, ..disk.clone() }, disk] {
            for (pace, bytes, from) in [
                (Pace::Open(1, 0.025), 100, 0.0),
                (Pace::Open(1, 0.025), 16 << 10, 0.0),
                (Pace::Closed(200), 4_000, 1.9),
                (Pace::Closed(200), 4_000, 3.0),
            ] {
                assert_harmless(&group, &[Caller { timeout: 10.0, ..Caller::new(pace, bytes, from..seconds) }]);
            }
        }
    }
}

#[test]
fn large_writes_are_served_beside_small_ones_that_take_long() {
    let group = Group { per_call: 0.04, batch_max: 0.1, delay: 0.002, ..Group::default() };
    for writers in [1, 5, 20] {
        let caller = |calls, bytes| Caller {
            timeout: 10.0,
            handles: 1_000,
            ..Caller::new(Pace::Closed(calls), bytes, 0.0..100.0)
        };
        assert_harmless(&group, &[caller(30, 100), caller(writers, 200_000)]);
    }
}

#[test]
fn calls_wait_through_an_outage_of_most_of_their_timeout() {
    for from in [0.0, 5.0] {
        let group = Group { outages: vec![from..from + 9.0], ..link(10) };
        let caller = Caller { timeout: 10.0, ..Caller::new(Pace::Closed(50), 16 << 10, 0.0..20.0) };
        assert_eq!(failed(&run(&group, &[caller])), 0, "from={from}");
    }
}

#[test]
fn the_backlog_of_a_stall_is_served_at_once_whenever_the_stall_ends() {
    for length in [0.3, 0.7, 2.0] {
        for end in [16.001, 16.05, 16.25, 17.05, 19.55] {
            let outages = vec![end - length..end];
            let group = Group { per_batch: 0.005, batch_max: 10.0, outages, ..link(10) };
            let calls =
                run(&group, &[Caller { timeout: 10.0, ..Caller::new(Pace::Open(1, 0.001), 100, 13.0..end + 1.0) }]);
            let last = calls.iter().filter(|call| call.arrived < end).map(|call| call.ended).fold(0.0, f64::max);
            assert!(failed(&calls) == 0 && last - end < 0.25, "length={length} end={end} last={last}");
        }
    }
}

/// Cheap reads meet this when they begin to wait behind slow commands.
#[test]
fn a_probe_that_finds_the_group_slow_without_load_restores_the_window() {
    for delay in [0.6, 0.9, 1.2] {
        for from in (0..32).map(|step| 1.0 + f64::from(step) / 2.0) {
            let group = Group { delay, slowness: vec![(from - 0.1, 0.002), (from - 0.09, 1.0)], ..Group::default() };
            let fast = Caller::new(Pace::Open(1, 1.0), 10, from - 0.2..from);
            let calls =
                run(&group, &[fast, Caller { timeout: 10.0, ..Caller::new(Pace::Closed(200), 10, from..from + 12.0) }]);
            assert_eq!(failed(&calls), 0, "delay={delay} from={from}");
        }
    }
}

#[test]
fn a_few_round_trips_after_any_load_the_policy_behaves_like_a_new_one() {
    let differing = Vec::from_iter(draws().take(SEEDS as usize / 2).filter_map(|(seed, mut draw)| {
        let (group, mut before, seconds) = draw.workload();
        before.push(Caller::new(Pace::Closed(draw.scale(1.0..100.0) as usize), 64 << 10, seconds * 0.97..seconds));
        for caller in &mut before {
            caller.timeout = draw.scale(0.1..10.0);
        }
        let next = Caller { sizes: vec![100, 100_000], ..draw.caller(&group) };
        let history = run(&group, &[vec![next.clone()], before.clone()].concat());
        let last =
            history.iter().max_by(|one, other| one.answered.total_cmp(&other.answered)).expect("there are calls");
        let drained = history.iter().map(|call| call.ended).fold(last.answered, f64::max);
        let from = drained + 4.0 * (last.answered - last.started + 0.1);
        let next = Caller { active: from..from + seconds / 10.0, ..next };
        let outcomes = |before: Vec<Caller>| {
            let calls = run(&group, &[vec![next.clone()], before].concat());
            Vec::from_iter(of(&calls, 0).map(|call| (call.outcome, call.ended)))
        };
        (outcomes(before) != outcomes(Vec::new())).then_some(seed)
    }));
    assert!(differing.is_empty(), "{differing:?}");
}

#[test]
fn a_load_that_fits_is_served_again_once_a_surge_has_drained() {
    for (group, bytes) in bottlenecks() {
        let each = group.time_for(bytes);
        let steady = Caller::new(Pace::Closed((1.0 / each) as usize), bytes, 0.0..40.0);
        let calls = run(&group, &[steady, Caller::new(Pace::Open(1, each / 3.0), bytes, 5.0..15.0)]);
        assert!(failed(&calls) > 0, "{group:?}");
        assert_eq!(failed(of(&calls, 0).filter(|call| call.arrived > 21.0)), 0, "{group:?}");
    }
}

#[test]
fn the_calls_of_one_handle_start_in_the_order_of_their_arrival() {
    let reordered = Vec::from_iter(draws().take(SEEDS as usize / 2).filter_map(|(seed, mut draw)| {
        let (group, mut callers, seconds) = draw.workload();
        callers
            .push(Caller { sizes: vec![100, 100_000], ..Caller::new(Pace::Open(100, seconds / 3.0), 0, 0.0..seconds) });
        for caller in &mut callers {
            caller.timeout = draw.scale(0.1..10.0);
        }
        let mut last = HashMap::new();
        let is_early = |call: &Call| call.start.is_some_and(|start| last.insert(call.flow, start) > Some(start));
        run(&group, &callers).iter().any(is_early).then_some(seed)
    }));
    assert!(reordered.is_empty(), "{reordered:?}");
}

fn link(megabytes_per_second: u32) -> Group {
    Group { per_byte: 1e-6 / f64::from(megabytes_per_second), delay: 0.002, ..Group::default() }
}

/// Each with the size of its busy caller's commands.
fn bottlenecks() -> [(Group, usize); 8] {
    [
        (link(10), 64 << 10),
        (link(10), 1 << 20),
        (link(1), 64 << 10),
        (Group { batch_max: 0.25, ..link(2) }, 64 << 10),
        (Group { per_batch: 0.003, commit_share: 1.0, batch_max: 0.05, ..link(10) }, 64 << 10),
        (Group { delay: 0.15, ..link(10) }, 64 << 10),
        (Group { per_call: 0.002, batch_max: 0.1, ..link(10) }, 100),
        (Group { per_call: 0.05, batch_max: 0.1, ..link(10) }, 100),
    ]
}

/// Runs busy callers beside a quiet one. Returns the useful share of the capacity, and the quiet calls.
fn surge(group: &Group, busy: &[Caller], measured: Range<f64>) -> (f64, Vec<Call>) {
    let calls = run(group, &[&[Caller::new(Pace::Open(1, 0.5), 100, 0.0..measured.end)], busy].concat());
    let useful = calls.iter().filter(|call| call.outcome == Outcome::Served && measured.contains(&call.ended));
    let work: f64 = useful.map(|call| group.time_for(call.bytes)).sum();
    (work / (measured.end - measured.start), of(&calls, 0).cloned().collect())
}

#[test]
fn a_surge_keeps_the_capacity_and_spares_a_quiet_caller() {
    for (group, bytes) in bottlenecks() {
        let busy = Caller::new(Pace::Open(1, group.time_for(bytes) / 3.0), bytes, 1.0..40.0);
        let (useful, quiet) = surge(&group, &[busy], 10.0..40.0);
        assert!(
            useful > 0.8 && failed(&quiet) == 0 && slowest(&quiet) < 0.75,
            "{group:?} {useful} {}",
            slowest(&quiet)
        );
    }
}

/// The commit delays the calls in flight, and so does the long batch after it. Neither may let a backlog start.
#[test]
fn one_slow_commit_does_not_widen_the_window_for_a_burst_of_slow_commands() {
    for per_call in [0.01, 0.05] {
        let group = Group { per_call, batch_max: 0.1, delay: 0.002, ..Group::default() };
        let busy = Caller { timeout: 3.0, ..Caller::new(Pace::Open(1_000, 10.0), 20, 1.0..2.0) };
        let quiet = Caller { timeout: 10.0, ..Caller::new(Pace::Open(1, 0.5), 20, 0.94..5.0) };
        let outcome = |group: &Group| {
            let calls = run(group, &[busy.clone(), quiet.clone()]);
            let unknown = calls.iter().filter(|call| call.outcome == Outcome::Unknown).count();
            // The seconds of work for calls whose callers had left, and the quiet caller's longest wait.
            (unknown as f64 * per_call, slowest(of(&calls, 1)))
        };
        let (usual_waste, usual_wait) = outcome(&group);
        for from in (0..30).map(|step| 0.9 + f64::from(step) / 10.0) {
            for delay in [0.02, 0.04, 0.06, 0.1, 0.2, 0.3, 0.5, 0.9] {
                let (waste, wait) = outcome(&Group { slow_commit: Some((from, delay)), ..group.clone() });
                // The commit itself, a target of two such bases until the next probe, and the longest batch.
                let allowance = 3.0 * delay + 1.0;
                assert!(
                    waste <= usual_waste + allowance && wait <= usual_wait + allowance,
                    "per_call={per_call} from={from} delay={delay} waste={waste} wait={wait}"
                );
            }
        }
    }
}

#[test]
fn fast_commits_between_slow_ones_do_not_narrow_the_window() {
    let even = Group { per_call: 1e-5, per_batch: 0.003, commit_share: 1.0, batch_max: 0.1, ..Group::default() };
    let steady = [Caller { timeout: 10.0, handles: 100, ..Caller::new(Pace::Open(1, 0.01), 16_000, 0.0..60.0) }];
    for seed in 0..16 {
        let group = Group { delay: 0.005, uneven_commits: (0.33, 1.3), seed, ..even.clone() };
        assert_eq!(failed(&run(&group, &steady)), 0, "seed={seed}");
    }
}

#[test]
fn surges_on_two_nodes_do_not_take_each_other_for_a_slow_group() {
    // With slower commands, the second node's first window alone takes over half of the timeout.
    let groups = Vec::from_iter(bottlenecks().into_iter().filter(|(group, _)| group.per_call < 0.05));
    let harmed = Vec::from_iter(draws().zip(groups.iter().cycle()).filter_map(|((seed, mut draw), (group, bytes))| {
        let clock = draw.0.random_range(1.0..65.0);
        let group = Group { clocks: [clock, clock + draw.0.random_range(-0.05..0.05)], ..group.clone() };
        let busy = [0, 1].map(|node| {
            let pace = Pace::Open(1, group.time_for(*bytes) / draw.scale(1.5..4.0));
            Caller { node, ..Caller::new(pace, *bytes, draw.0.random_range(1.0..8.0)..40.0) }
        });
        let (useful, quiet) = surge(&group, &busy, 10.0..40.0);
        let failed = failed(&quiet);
        (useful <= 0.8 || failed > 0).then(|| format!("seed={seed} useful={useful:.2} failed={failed}"))
    }));
    assert!(harmed.is_empty(), "{harmed:#?}");
}

#[test]
fn a_sudden_latency_does_no_harm_while_both_nodes_write() {
    for delay in [0.15, 0.7, 1.5] {
        let group = Group { delay, slowness: vec![(2.0, 0.02), (2.001, 1.0)], ..Group::default() };
        for (pace, bytes, from) in
            [(Pace::Open(1, 0.05), 16 << 10, 0.0), (Pace::Closed(100), 4_000, 1.9), (Pace::Closed(100), 4_000, 3.0)]
        {
            let caller =
                |node| Caller { node, timeout: 10.0, ..Caller::new(pace, bytes, from + 0.013 * node as f64..30.0) };
            assert_eq!(failed(&run(&group, &[0, 1].map(caller))), 0, "delay={delay} {pace:?} from={from}");
        }
    }
}

#[test]
fn a_flood_starves_neither_the_largest_command_nor_another_flood() {
    let group = link(2);
    let bytes = 4_000;
    let flood = |times: f64| Caller::new(Pace::Open(1, group.time_for(bytes) / times), bytes, 0.0..20.0);
    let largest = Caller { timeout: 10.0, ..Caller::new(Pace::Open(1, 20.0), 8 << 20, 15.0..20.0) };
    let calls = run(&group, &[flood(1.0), flood(3.0), largest]);
    let share = |caller| served(of(&calls, caller), 0.0..15.0) * group.time_for(bytes) / 15.0;
    assert!(share(0).min(share(1)) > 0.4, "{} {}", share(0), share(1));
    assert_eq!(failed(of(&calls, 2)), 0);
}

#[test]
fn small_calls_pass_the_large_ones_of_many_connections() {
    let busy = Caller { handles: 1 << 30, ..Caller::new(Pace::Closed(500), 64 << 10, 0.0..20.0) };
    let calls = run(&link(10), &[Caller::new(Pace::Open(1, 0.002), 100, 1.0..20.0), busy]);
    assert!(failed(&calls) == 0 && slowest(of(&calls, 0)) < 0.75, "{}", slowest(of(&calls, 0)));
}

#[test]
fn large_calls_that_a_full_wal_holds_up_delay_small_ones_neither_then_nor_afterwards() {
    let group = Group { delay: 0.02, full: 5.0..15.0, ..link(10) };
    let large = Caller::new(Pace::Open(1, 0.001), 8 << 10, 0.0..20.0);
    let calls = run(&group, &[Caller::new(Pace::Open(1, 0.002), 100, 1.0..19.0), large]);
    assert!(failed(of(&calls, 0)) == 0 && slowest(of(&calls, 0)) < 0.75, "{}", slowest(of(&calls, 0)));
}
