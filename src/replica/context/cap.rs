//! The node's rate cap: one token bucket for the bytes that it sends to ZooKeeper, and one for its transactions.
//!
//! A request is sent first and paid for afterwards, so one of any size can pass. Each kind of request has a [`Lane`]
//! with a debt of its own, and the lanes in debt share the rate. A large write thus delays neither reads nor snapshots.
//! Groups take turns within a lane.
//!
//! The time that a request waits for the cap does not count as a stalled append or as ZooKeeper's latency, so a cap
//! neither causes a failover nor lengthens timeouts. Group time keeps running during the wait. A leader that transfers
//! its leadership refuses the writes that are still waiting in its backlog, instead of sending them first. The appends
//! of several groups count as separate transactions, even if the client then combines them into one.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::replica::{GroupNumber, Now, RateCap};

/// A lane may send while its debt is at most what the cap allows in this time.
const BURST: Duration = Duration::from_millis(500);
/// Bounds the time for which a long recovery slows the node down.
const URGENT_DEBT_MAX: Duration = Duration::from_secs(60);
/// A cap counts as reached for this long after it has delayed a request, so that the status does not flap.
const REACHED_FOR: Duration = Duration::from_secs(3);
const WAIT_MIN: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Writes,
    /// Read checks, and ticks of the group time.
    Checks,
    /// Snapshots and trimming.
    Snapshots,
    /// Everything else, including all that a failover needs. It never waits.
    Urgent,
}

/// The lanes that wait. Writes go first, because an append also confirms reads and carries a tick.
const QUEUED: [Lane; 3] = [Lane::Writes, Lane::Checks, Lane::Snapshots];
/// The shares of the rate, by lane. Urgent requests cannot be slowed down, so they get at least half.
const SHARES: [u32; 4] = [1, 1, 1, 3];

#[derive(Debug, Default)]
struct Bucket {
    /// By lane: the time that the whole rate would need to pay for what has been sent.
    debts: [Duration; 4],
    /// For how long this bucket has delayed requests, and when it last did.
    delayed: Duration,
    delayed_at: Option<Now>,
}

impl Bucket {
    /// Divides the elapsed `time` among the lanes in debt, by their shares.
    fn repay(&mut self, mut time: Duration) {
        loop {
            let owing = || self.debts.iter().zip(SHARES).filter(|(debt, _)| !debt.is_zero());
            let Some(share) = time.checked_div(owing().map(|(_, shares)| shares).sum()) else { return };
            // What a lane does not need goes to the others in the next round.
            time = owing().map(|(debt, shares)| (share * shares).saturating_sub(*debt)).sum();
            for (debt, shares) in self.debts.iter_mut().zip(SHARES) {
                *debt = debt.saturating_sub(share * shares);
            }
            if time.is_zero() {
                return;
            }
        }
    }

    fn excess(&self, lane: Lane) -> Duration {
        self.debts[lane as usize].saturating_sub(BURST)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Cap {
    rates: RateCap,
    /// For bytes and for transactions.
    buckets: [Bucket; 2],
    now: Now,
    queues: [VecDeque<GroupNumber>; 3],
    queued: BTreeSet<(GroupNumber, Lane)>,
    turn: Option<(GroupNumber, Lane)>,
    turn_is_used: bool,
}

impl Cap {
    pub(super) fn new(rates: RateCap) -> Self {
        Self { rates, ..Self::default() }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.rates.is_on()
    }

    pub(crate) fn rates(&self) -> RateCap {
        self.rates
    }

    pub(crate) fn advance(&mut self, now: Now) {
        let elapsed = now.since(self.now);
        self.now = now;
        for bucket in &mut self.buckets {
            let is_delayed = |lane: Lane| !self.queues[lane as usize].is_empty() && !bucket.excess(lane).is_zero();
            if QUEUED.into_iter().any(is_delayed) {
                bucket.delayed += elapsed;
                bucket.delayed_at = Some(now);
            }
            bucket.repay(elapsed);
        }
    }

    /// Adds a [cost](RateCap::cost) to the lane's debt.
    pub(crate) fn charge(&mut self, lane: Lane, cost: [Duration; 2]) {
        let max = if lane == Lane::Urgent { URGENT_DEBT_MAX } else { Duration::MAX };
        for (bucket, time) in self.buckets.iter_mut().zip(cost) {
            bucket.debts[lane as usize] = bucket.debts[lane as usize].saturating_add(time).min(max);
        }
    }

    /// Returns whether the group may send one request now. If not, it is queued, and stepped again on its turn.
    pub(crate) fn take_turn(&mut self, group: GroupNumber, lane: Lane) -> bool {
        if !self.is_on() {
            return true;
        }
        if self.turn == Some((group, lane)) && !self.turn_is_used {
            self.turn_is_used = true;
            return true;
        }
        if self.queued.insert((group, lane)) {
            self.queues[lane as usize].push_back(group);
        }
        false
    }

    /// Ends the current turn, and returns the group that gets the next one, if any lane may send. Writes get no turn
    /// while ZooKeeper has no room for an append.
    pub(crate) fn next_turn(&mut self, can_append: bool) -> Option<GroupNumber> {
        let lane = self.waiting().find(|lane| self.wait(*lane).is_zero() && (can_append || *lane != Lane::Writes));
        self.turn = lane.and_then(|lane| Some((self.queues[lane as usize].pop_front()?, lane)));
        self.turn_is_used = false;
        let (group, lane) = self.turn?;
        let was_queued = self.queued.remove(&(group, lane));
        was_queued.then_some(group)
    }

    /// The lane in which the group has the current turn.
    pub(crate) fn turn_of(&self, group: GroupNumber) -> Option<Lane> {
        let (holder, lane) = self.turn?;
        (holder == group).then_some(lane)
    }

    /// The bytes of proposals that one turn should not exceed.
    pub(crate) fn turn_bytes(&self) -> u64 {
        self.rates.bytes_per_second.map_or(u64::MAX, |rate| rate / 4)
    }

    /// The earliest time at which a lane that is in debt may send again.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        let wait = self.waiting().map(|lane| self.wait(lane)).filter(|wait| !wait.is_zero()).min()?;
        Some(self.now + wait.max(WAIT_MIN))
    }

    /// The rate and the unit of a cap that has recently delayed a request.
    pub(crate) fn reached(&self) -> Option<(u64, &'static str)> {
        let caps = [(self.rates.bytes_per_second, "bytes"), (self.rates.transactions_per_second, "transactions")];
        let is_recent = |bucket: &Bucket| bucket.delayed_at.is_some_and(|at| self.now.since(at) < REACHED_FOR);
        let (rate, unit) = caps[self.buckets.iter().position(is_recent)?];
        Some((rate?, unit))
    }

    /// For how long the caps on bytes and on transactions have delayed requests.
    pub(crate) fn delays(&self) -> [Duration; 2] {
        self.buckets.each_ref().map(|bucket| bucket.delayed)
    }

    /// The lanes in which a group is queued.
    fn waiting(&self) -> impl Iterator<Item = Lane> + '_ {
        QUEUED.into_iter().filter(|lane| !self.queues[*lane as usize].is_empty())
    }

    /// The shortest time after which both buckets could let the lane send.
    fn wait(&self, lane: Lane) -> Duration {
        let [bytes, transactions] = &self.buckets;
        bytes.excess(lane).max(transactions.excess(lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_share_the_rate_and_none_of_it_is_wasted() {
        let mut bucket = Bucket { debts: [9_000, 100, 9_000, 600].map(Duration::from_millis), ..Bucket::default() };
        bucket.repay(Duration::from_millis(300));
        assert_eq!(bucket.debts.map(|debt| debt.as_millis()), [8_950, 50, 8_950, 450]);
        bucket.repay(Duration::from_millis(2_400));
        assert_eq!(bucket.debts.map(|debt| debt.as_millis()), [8_000, 0, 8_000, 0]);
    }
}
