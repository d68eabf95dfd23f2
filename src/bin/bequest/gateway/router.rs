//! Carries out the decisions: dials the nodes in their order, and closes the connections of a failed or foreign one.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::coverage::Coverage;
use super::decision::{Observations, Standing, decide};
use super::identity::{Answer, Identities, Verdict};
use super::memory::Memory;
use super::poll::Poll;
use super::relay::Upstream;
use super::report::{Check, Report};
use super::target::Target;

/// How long a node is dialled alone, before the next one is dialled too. The wait for its poll does not count, because
/// a brief stall would leave the client on a follower.
const HEAD_START: Duration = Duration::from_millis(500);

pub(super) struct Router {
    targets: Vec<Target>,
    /// The nodes to dial, best first. `None` until every endpoint has been polled.
    routes: watch::Sender<Option<Vec<(usize, Standing)>>>,
}

/// What the polls have shown.
struct Knowledge {
    identities: Identities,
    observations: Observations,
    coverage: Coverage,
    /// The node that was last logged as the best one.
    announced: Option<usize>,
}

impl Router {
    pub(super) fn new(targets: Vec<Target>) -> Self {
        Self { targets, routes: watch::Sender::new(None) }
    }

    /// Decides after each poll.
    pub(super) async fn follow(&self, mut polls: mpsc::Receiver<(usize, Poll)>, mut memory: Memory) {
        let nodes = self.targets.len();
        let mut known = Knowledge {
            identities: memory.group().map_or(Identities::new(nodes), |group| Identities::resume(nodes, group)),
            observations: Observations::new(nodes),
            coverage: Coverage::new(nodes),
            announced: None,
        };
        while let Some((node, poll)) = polls.recv().await {
            self.identify(&mut known, node, &poll, memory.path());
            // This precedes the verdict's publication, so no client reaches a group that a restart would forget.
            if let Some(group) = known.identities.group() {
                memory.keep(group).await;
            }
            if !known.identities.are_all_polled() {
                continue;
            }
            let verdict = known.identities.verdict(node).clone();
            self.targets[node].publish(&poll, &verdict);
            check_coverage(&mut known.coverage, node, &poll, &verdict);
            // Silence is counted in answers, so the polls that clients ask for must not count.
            if poll.is_regular {
                self.observe(&mut known, node, own_report(poll.report, &verdict));
            }
            self.route(&mut known);
        }
    }

    fn identify(&self, known: &mut Knowledge, node: usize, poll: &Poll, state_file: Option<&Path>) {
        let uuid_before = known.identities.uuid().map(str::to_owned);
        let verdict_before = known.identities.verdict(node).clone();
        known.identities.record(node, poll.answer.clone());

        let uuid = known.identities.uuid();
        if uuid != uuid_before.as_deref() {
            if let Some(previous) = uuid_before {
                tracing::warn!(previous, uuid, "the endpoints have changed to another group, as after a restore");
                known.observations = Observations::new(self.targets.len());
                known.coverage = Coverage::new(self.targets.len());
            }
            tracing::info!(uuid, "serving a group");
        }
        let target = &self.targets[node];
        let verdict = known.identities.verdict(node);
        match (&verdict_before, verdict) {
            (before, now) if before == now => {}
            (_, Verdict::Refused(cause)) => {
                let group_uuid = poll.answer.as_ref().and_then(|answer| answer.claim.uuid());
                let state_file = state_file.map(|path| tracing::field::display(path.display()));
                tracing::warn!(node = %target.endpoint(), group_uuid, %cause, state_file, "refusing an endpoint");
            }
            (Verdict::Refused(_), Verdict::Own) => tracing::info!(node = %target.endpoint(), "admitting an endpoint"),
            _ => {}
        }
        if verdict.is_foreign() {
            target.close("another group answers at its address");
        }
    }

    fn observe(&self, known: &mut Knowledge, node: usize, report: Option<Report>) {
        if report.as_ref().is_some_and(|report| report.check == Check::ShuttingDown) {
            self.targets[node].announce_shutdown();
        }
        known.observations.record(node, report);
        for (node, target) in self.targets.iter().enumerate() {
            if target.take_has_sent() {
                known.observations.record_traffic(node);
            }
        }
    }

    fn route(&self, known: &mut Knowledge) {
        let mut decision = decide(&known.observations);
        decision.routes.retain(|(node, _)| !matches!(known.identities.verdict(*node), Verdict::Refused(_)));
        if let Some(&(best, standing)) = decision.routes.first() {
            let is_usable = standing != Standing::Unreachable && known.identities.verdict(best).admits();
            if is_usable && known.announced != Some(best) {
                known.announced = Some(best);
                tracing::info!(to = %self.targets[best], reason = %standing, "sending new connections");
            }
        }
        self.routes.send_replace(Some(decision.routes));
        for (node, reason) in decision.closed {
            self.targets[node].close(reason);
        }
    }

    /// Waits until every endpoint has been polled. Each poll has a time limit.
    pub(super) async fn polled_all(&self) {
        drop(self.routes.subscribe().wait_for(Option::is_some).await);
    }

    pub(super) async fn found_leader(&self) {
        self.found_other_leader(&[]).await;
    }

    /// Connects to the best node that accepts, and returns its position with the connection. Returns `None` if no node
    /// accepts. No byte of the client has been sent yet, so trying several nodes is safe.
    pub(super) async fn connect(&self) -> Option<(usize, Upstream)> {
        let mut tried = Vec::new();
        let has_connected = Vec::from_iter(self.targets.iter().map(|_| AtomicBool::new(false)));
        let mut dials = FuturesUnordered::new();
        loop {
            let next = self.routes.borrow().iter().flatten().map(|(node, _)| *node).find(|node| !tried.contains(node));
            if let Some(node) = next {
                tried.push(node);
                dials.push(self.dial(node, &has_connected[node]));
            }
            let head_start = async {
                sleep(HEAD_START).await;
                if has_connected.iter().any(|flag| flag.load(Ordering::Relaxed)) {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                ended = dials.next() => match ended {
                    Some(Some(connected)) => return Some(connected),
                    // One dial has failed, so try the next node.
                    Some(None) => {}
                    // Every dial has failed, and no node is left to try.
                    None => return None,
                },
                () = head_start => {}
                () = self.found_other_leader(&tried) => {}
            }
        }
    }

    /// Dials one node. Sets `has_connected` for as long as the connection waits for its poll.
    async fn dial(&self, node: usize, has_connected: &AtomicBool) -> Option<(usize, Upstream)> {
        let dialled = self.targets[node].dial(|| has_connected.store(true, Ordering::Relaxed)).await;
        has_connected.store(false, Ordering::Relaxed);
        Some((node, dialled?))
    }

    /// Waits until the best node leads, and is none of `tried`.
    async fn found_other_leader(&self, tried: &[usize]) {
        let is_other = |(node, standing): &(usize, Standing)| *standing == Standing::Leads && !tried.contains(node);
        drop(self.routes.subscribe().wait_for(|routes| routes.iter().flatten().next().is_some_and(is_other)).await);
    }
}

fn check_coverage(coverage: &mut Coverage, node: usize, poll: &Poll, verdict: &Verdict) {
    let unreached = match &poll.answer {
        None => coverage.record(node, None),
        Some(Answer { status: Some(status), .. }) if *verdict == Verdict::Own => coverage.record(node, Some(status)),
        Some(_) => return,
    };
    for member in unreached {
        tracing::warn!(
            member,
            "cannot fail over to a member that no endpoint reaches; give each node's own address in --endpoints, and \
             restart the gateway"
        );
    }
}

/// Returns the part of a report that may influence the decision, or `None` to treat the poll as failed.
///
/// Only the group's own nodes may cause another node's connections to be closed. A node that starts or shuts down has
/// no status that shows its group, so its report counts only if it does not pass the check.
fn own_report(report: Option<Report>, verdict: &Verdict) -> Option<Report> {
    match verdict {
        Verdict::Own => report,
        Verdict::Unknown => {
            report.filter(|report| report.check != Check::Passes).map(|report| Report { status: None, ..report })
        }
        Verdict::Unchecked | Verdict::Refused(_) => None,
    }
}
