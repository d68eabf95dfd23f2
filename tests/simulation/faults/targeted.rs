//! Targeted faults, which wait until a replica is in a chosen protocol step.
//!
//! Faults at random times would mostly hit the long steps. These hit short steps as often as long ones, and make rare
//! faults as likely as frequent ones.

use crate::checkers::fault_coverage::FaultHit;
use crate::checkers::protocol_steps::Step;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::world::{Pid, Place, World};
use crate::faults::mix::{Fault, Micros, Mix, SECOND};

/// A fault that is injected as soon as some replica is in `step`.
#[derive(Debug)]
struct TargetedFault {
    fault_hit: FaultHit,
    step: Step,
    // The fault is abandoned at this time.
    until: Micros,
    rng: SimRng,
}

// How long a fault waits for its step.
const TIMEOUT: Micros = 2 * SECOND;

// The sets from which steps are drawn: all steps, the short ones, and the rare ones.
const STEPS: [&[Step]; 4] = [
    &Step::ALL,
    &[
        Step::Restoring,
        Step::Probing,
        Step::Sealing,
        Step::Reading,
        Step::Campaigning,
        Step::Snapshotting,
        Step::Trimming,
    ],
    &[Step::SteppingDown, Step::Restoring, Step::Probing],
    &[Step::SteppingDown, Step::Restoring, Step::Probing, Step::Sealing, Step::Reading],
];

// The last set is for faults whose preconditions seldom hold during a rare step.
const RARE: usize = STEPS.len() - 1;
const RARE_FAULTS: [Fault; 9] = [
    Fault::DiskWrite,
    Fault::DiskSync,
    Fault::DiskFull,
    Fault::Member,
    Fault::Older,
    Fault::Twin,
    Fault::SilentServer,
    Fault::SilentLeader,
    Fault::SiteLoss,
];

/// The pending targeted faults, one for each set of steps.
#[derive(Debug, Default)]
pub struct TargetedFaults([Option<TargetedFault>; STEPS.len()]);

impl World {
    /// Draws replacements for the targeted faults that were injected or abandoned.
    pub fn draw_targeted_faults(&mut self) {
        let fault_hits = self.mix.fault_hits();
        for (place, steps) in STEPS.into_iter().enumerate() {
            if self.waiting.0[place].as_ref().is_some_and(|wait| self.now < wait.until) {
                continue;
            }
            let (mut rng, until) = (self.rng(StreamId::FaultTarget(place)), self.now + TIMEOUT);
            let mut fault_hits = fault_hits.clone();
            fault_hits.retain(|fault_hit| {
                place != RARE || matches!(fault_hit, FaultHit::Drawn(fault) if RARE_FAULTS.contains(fault))
            });
            let drawn = rng.pick(&fault_hits).zip(rng.pick(steps));
            self.waiting.0[place] = drawn.map(|(fault_hit, step)| TargetedFault { fault_hit, step, until, rng });
        }
    }

    /// Removes and returns a pending fault that matches `kind` and targets a step that the process is in.
    fn take_targeted_fault(&mut self, pid: Pid, kind: impl Fn(FaultHit) -> bool) -> Option<(FaultHit, SimRng)> {
        let now = self.now;
        let waits = |wait: &TargetedFault| now < wait.until && kind(wait.fault_hit);
        if self.healing || !self.waiting.0.iter().flatten().any(waits) {
            return None;
        }
        let steps = self.steps_of(pid);
        let hit = |wait: &mut TargetedFault| waits(wait) && steps.contains(&wait.step);
        let TargetedFault { fault_hit, step, until: _, rng } =
            self.waiting.0.iter_mut().find_map(|wait| wait.take_if(hit))?;
        let allowed = self.try_inject(&rng, fault_hit.word(), || format!("{pid:?} in {step}"));
        if allowed {
            self.note(("aimed", fault_hit, step), || format!("fault: {fault_hit} for {pid:?} in {step}"));
        }
        allowed.then_some((fault_hit, rng))
    }

    /// Injects a fault that targets the process's protocol step. Runs after each step of its core.
    pub fn inject_targeted(&mut self, pid: Pid) {
        let place = self.processes.get(&pid).map(|process| process.place);
        let synced = place.and_then(|place| self.disks.get(&place)).is_none_or(|disk| disk.unsynced() == 0);
        let connection = self.processes.get(&pid).and_then(|process| process.zk_client.connection);
        let connected = connection.is_some() && self.infrastructure.servers.is_empty();
        let is_ensemble_whole = !self.ensemble.down && self.infrastructure.servers.is_empty();
        let kind = |fault_hit| match fault_hit {
            FaultHit::Drawn(Fault::DiskWrite | Fault::DiskFull) => false,
            FaultHit::Drawn(Fault::DiskSync) => !synced,
            FaultHit::Drawn(Fault::Member) => connected,
            FaultHit::Drawn(Fault::SilentServer | Fault::SilentLeader | Fault::SiteLoss) => is_ensemble_whole,
            FaultHit::Drawn(_) => true,
            _ => false,
        };
        let (Some((FaultHit::Drawn(fault), mut rng)), Some(place)) = (self.take_targeted_fault(pid, kind), place)
        else {
            return;
        };
        let mut target = self.target(&mut rng);
        if let Some(connection) = connection {
            target.server = connection.server;
        }
        if target.from != place.node {
            (target.from, target.to) = (place.node, target.from);
        }
        target.victim = Some((place, pid));
        self.inject(&mut rng, fault, target);
    }

    /// Injects a targeted disk fault, if one is pending for a process that is about to write.
    pub fn inject_targeted_write(&mut self, pid: Pid, place: Place) {
        let kind = |fault_hit| matches!(fault_hit, FaultHit::Drawn(Fault::DiskWrite | Fault::DiskFull));
        match self.take_targeted_fault(pid, kind) {
            Some((FaultHit::Drawn(Fault::DiskFull), mut rng)) => {
                let fault_duration = self.draw_duration(&mut rng, self.mix.fault_duration);
                self.fill_disk(place, 0, fault_duration);
            }
            Some((_, mut rng)) => self.break_disk(&mut rng, place),
            None => {}
        }
    }

    /// Whether this fault hits the process now, either at random or because it was targeted at its step.
    pub fn draw_hit(&mut self, pid: Pid, rng: &mut SimRng, fault_hit: FaultHit, in_10_000: u32) -> bool {
        self.draw_fault(rng, fault_hit.word(), in_10_000)
            || self.take_targeted_fault(pid, |waits| waits == fault_hit).is_some()
    }
}

impl Mix {
    /// The faults of this mix that can be targeted at a step.
    fn fault_hits(&self) -> Vec<FaultHit> {
        let drawn = self.weights.list().into_iter().filter(|(_, weight)| *weight > 0);
        let others = [
            (FaultHit::MessageDropped, self.dropped),
            (FaultHit::MessageTwice, self.duplicated),
            (FaultHit::MessageLate, self.reordered),
            (FaultHit::MessageFromThePast, self.stale),
            (FaultHit::GivenUp, self.given_up),
            (FaultHit::BetweenEffects, self.killed_in_step),
        ];
        let others = others.into_iter().filter(|(_, rate)| *rate > 0);
        drawn.map(|(fault, _)| FaultHit::Drawn(fault)).chain(others.map(|(fault_hit, _)| fault_hit)).collect()
    }
}
