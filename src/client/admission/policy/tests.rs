//! Runs the policy in simulated time, against a bottleneck that serves calls in order.

use super::*;

const MILLI: Duration = Duration::from_millis(1);
const TIMEOUT: u32 = 5_000;
const BUSY: Flow = Flow::Handle(1);
const QUIET: Flow = Flow::Handle(2);

#[derive(Clone, Copy, Debug)]
struct Link {
    cost_per_second: usize,
    delay_ms: u32,
    bytes: usize,
}

const BULK: Link = Link { cost_per_second: 10 << 20, delay_ms: 2, bytes: 64 << 10 };
const LINKS: [Link; 6] = [
    BULK,
    Link { cost_per_second: 1 << 20, ..BULK },
    Link { delay_ms: 150, ..BULK },
    Link { bytes: 1 << 20, ..BULK },
    Link { cost_per_second: 1 << 20, bytes: 100, ..BULK },
    // A state machine that takes 50 ms per command.
    Link { cost_per_second: 7_120, bytes: 100, ..BULK },
];

impl Link {
    /// The calls that arrive in this millisecond, at a percentage of the capacity.
    fn offer(self, millis: u32, percent: usize) -> Vec<(Flow, usize)> {
        let until = |millis: u32| millis as usize * self.cost_per_second * percent / (cost(self.bytes) * 100_000);
        vec![(BUSY, self.bytes); until(millis + 1) - until(millis)]
    }

    fn calls_in(self, seconds: usize) -> usize {
        self.cost_per_second * seconds / cost(self.bytes)
    }

    /// Runs for 30 s. Nothing is served during `pause`.
    fn run(self, pause: std::ops::Range<u32>, arrivals: impl Fn(u32) -> Vec<(Flow, usize)>) -> Vec<Outcome> {
        let (began, mut policy) = (Instant::now(), Policy::new(Load { calls: 8192, bytes: 16 << 20 }));
        let (mut free_at, mut in_flight, mut outcomes) = (began, VecDeque::new(), Vec::new());
        for millis in 0..30_000 {
            let now = began + MILLI * millis;
            let mut verdicts = Vec::new();
            while let Some(&(_, (flow, arrived), admitted)) = in_flight.front().filter(|(end, _, _)| *end <= now) {
                in_flight.pop_front();
                policy.finish(now, admitted, true);
                outcomes.push(Outcome { flow, arrived, took: millis - arrived, is_served: true });
            }
            for (flow, bytes) in arrivals(millis) {
                let request = Request { flow, bytes, arrived: now, timeout: Some(MILLI * TIMEOUT), fails_fast: false };
                verdicts.extend(policy.arrive(request, (flow, millis)));
            }
            for verdict in verdicts.into_iter().chain(std::iter::from_fn(|| policy.next(now))) {
                match verdict {
                    Verdict::Start(call, admitted) => {
                        let start = if pause.contains(&millis) { began + MILLI * pause.end } else { now };
                        let seconds = cost(admitted.bytes) as f64 / self.cost_per_second as f64;
                        free_at = free_at.max(start) + Duration::from_secs_f64(seconds);
                        in_flight.push_back((free_at + MILLI * self.delay_ms, call, admitted));
                    }
                    Verdict::Refuse((flow, arrived)) => {
                        outcomes.push(Outcome { flow, arrived, took: millis - arrived, is_served: false });
                    }
                }
            }
        }
        assert!(in_flight.is_empty() && !policy.has_waiting(), "{self:?}");
        outcomes
    }
}

#[derive(Debug)]
struct Outcome {
    flow: Flow,
    arrived: u32,
    took: u32,
    is_served: bool,
}

#[test]
fn an_overload_keeps_the_capacity_refuses_at_once_and_spares_a_quiet_flow() {
    for link in LINKS {
        let outcomes = link.run(0..0, |millis| {
            let quiet = (millis % 500 == 0 && millis < 25_000).then_some((QUIET, 100));
            link.offer(millis, if millis < 20_000 { 300 } else { 0 }).into_iter().chain(quiet).collect()
        });
        let useful = outcomes.iter().filter(|it| it.is_served && (10_000..20_000).contains(&(it.arrived + it.took)));
        assert!(useful.count() >= link.calls_in(9), "{link:?}");
        for it in outcomes {
            let is_right = match it {
                Outcome { flow: QUIET, .. } => it.is_served && it.took < 700,
                Outcome { is_served: true, .. } => it.took <= TIMEOUT && it.arrived + it.took < 22_000,
                _ => it.took == 0 || it.arrived < TIMEOUT,
            };
            assert!(is_right, "{link:?} {it:?}");
        }
    }
}

#[test]
fn a_burst_that_fits_its_timeout_is_not_refused() {
    for link in LINKS {
        let at_once = link.run(0..0, |millis| vec![(BUSY, link.bytes); if millis == 0 { link.calls_in(4) } else { 0 }]);
        let gradual = link.run(0..0, |millis| link.offer(millis, if millis < 3_500 { 200 } else { 0 }));
        let failed = at_once.iter().chain(&gradual).find(|it| !it.is_served || it.took > TIMEOUT);
        assert!(failed.is_none(), "{link:?} {failed:?}");
    }
}

#[test]
fn calls_wait_through_a_pause() {
    for link in LINKS {
        let outcomes = link.run(5_000..8_000, |millis| link.offer(millis, if millis < 20_000 { 60 } else { 0 }));
        let failed = outcomes.iter().find(|it| !it.is_served || it.took > TIMEOUT);
        assert!(failed.is_none(), "{link:?} {failed:?}");
    }
}

#[test]
fn a_flood_starves_neither_the_largest_command_nor_another_flood() {
    let link = Link { bytes: 4_000, ..BULK };
    let outcomes = link.run(0..0, |millis| {
        let writes = link.offer(millis, if millis < 20_000 { 100 } else { 0 });
        let renewals = vec![(Flow::Renewals(1), link.bytes); 3 * writes.len()];
        writes.into_iter().chain(renewals).chain((millis == 15_000).then_some((QUIET, 8 << 20))).collect()
    });
    let served = |flow| outcomes.iter().filter(|it| it.flow == flow && it.is_served).count();
    assert_eq!(served(QUIET), 1);
    assert!(served(BUSY).min(served(Flow::Renewals(1))) >= link.calls_in(8));
}

#[test]
fn a_small_call_passes_the_large_ones_of_many_connections() {
    let outcomes = BULK.run(0..0, |millis| {
        let busy = if millis == 0 { 500 } else { BULK.offer(millis, if millis < 20_000 { 100 } else { 0 }).len() };
        let busy = (0..busy as u64).map(|number| (Flow::Http(u64::from(millis) * 500 + number), BULK.bytes));
        busy.chain((millis % 500 == 0 && millis < 20_000).then_some((QUIET, 100))).collect()
    });
    let failed = outcomes.iter().find(|it| !it.is_served || (it.flow == QUIET && it.took > 700));
    assert!(failed.is_none(), "{failed:?}");
}
