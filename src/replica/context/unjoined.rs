//! The groups that a peer serves while this node, although a member, runs no replica of them.
//!
//! Only the check of load balancers uses this. It tells a node that starts whether clients are better off on the peer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::replica::Now;
use crate::replica::message::ReplicaReport;

/// When the peer last reported each such group, on the current link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unjoined(BTreeMap<[u8; 16], Now>);

impl Unjoined {
    /// Records a report of the peer. This node does not know the group's leader, so the peer counts as serving the
    /// group only if it could lead.
    pub(crate) fn received(&mut self, now: Now, report: &ReplicaReport, runs_here: bool) {
        let Ok(group) = report.group[..].try_into() else { return };
        let could_lead = report.stopped.is_none() && report.standing.unready.is_none();
        if could_lead && !runs_here {
            self.0.insert(group, now);
        } else {
            self.0.remove(&group);
        }
    }

    /// Forgets the groups without a recent report. The peer repeats its reports for as long as this node is a member.
    pub(crate) fn expire(&mut self, now: Now, timeout: Duration) {
        self.0.retain(|_, at| now.since(*at) < timeout);
    }

    pub(crate) fn count(&self) -> u32 {
        self.0.len() as u32
    }
}
