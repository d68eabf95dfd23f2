//! Before a leader stops, it gives a lagging standby time to catch up, and transfers its leadership.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::client::group::Group;
use crate::driver::monitor::health::Observations;
use crate::driver::runtime;
use crate::ops::monitor::printable::Printable;
use crate::replica::MemberLink;
use crate::replica::status::ReplicaRole;
use crate::replica::status::{Need, Readiness};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer that takes longer continues while the node stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until no group that this node leads has only lagging standbys, for at most [`TIMEOUT`] from `since`.
///
/// A stop cannot be refused, so the timeout only causes a warning. The leadership returns once this node is back.
pub(super) async fn wait_for_all(groups: Vec<(String, watch::Receiver<Observations>)>, since: Instant) {
    let deadline = since + TIMEOUT;
    for (group, status) in groups {
        let lag = || shortest_lag(&status.borrow());
        while lag().is_some() && Instant::now() < deadline {
            runtime::sleep(POLL_INTERVAL).await;
        }
        if let Some(takeover_time) = lag() {
            tracing::warn!(
                group,
                ?takeover_time,
                "stopping although the standby lags; writes wait for it or for this node"
            );
        }
    }
}

/// Transfers the leadership if this node has it and a standby is ready, so that a slow client of the stopping node
/// cannot delay the others. If that fails, the node's shutdown still gives the leadership up.
pub async fn transfer_before_stop(group: &Group) {
    let status = group.client().status();
    if status.role != ReplicaRole::Leader {
        return;
    }
    let Some(own) = status.leader else { return };
    let election = group.client().election();
    let transfer = async {
        let links = election.links().await?;
        let is_ready = |link: &MemberLink| link.readiness().is_some_and(|peer| peer.meets(Need::Transfer));
        let standbys = links.iter().filter(|link| link.node != own.node && is_ready(link));
        match standbys.min_by_key(|link| Reverse(link.priority)) {
            Some(standby) => election.transfer_to(standby.node.0).await,
            None => Ok(()),
        }
    };
    if let Ok(Err(error)) = runtime::timeout(TRANSFER_TIMEOUT, transfer).await {
        tracing::warn!(group = group.name(), error = %Printable(&error), "cannot transfer the leadership before the client port closes");
    }
}

/// The takeover time of the best standby, if this node leads and all of them lag.
fn shortest_lag(seen: &Observations) -> Option<Duration> {
    if seen.role() != ReplicaRole::Leader {
        return None;
    }
    let own = seen.status().leader?.node;
    let peers = seen
        .statistics
        .members
        .iter()
        .filter(|link| link.node != own && !link.is_copy())
        .filter_map(|link| link.readiness());
    let standbys: Vec<_> = peers.filter(|peer| peer.meets(Need::LastResort)).collect();
    // Waiting helps only against lag, so any other reason why a standby is unready is ignored.
    let has_caught_up = |standby: &Readiness| Readiness { unready: None, ..*standby }.meets(Need::Transfer);
    if standbys.iter().any(has_caught_up) {
        return None;
    }
    standbys.iter().map(|standby| standby.takeover_time).min()
}
