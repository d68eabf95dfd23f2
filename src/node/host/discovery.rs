//! Finds the groups that a node is to host: all of them once, and then each one that is announced.
//!
//! Its reads may be stale, but the session then sees a later announcement too. The join decides with a transaction.

use std::sync::Arc;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::announcement::News;
use bequest_recovery::keeper::{Outcome, Reply, Request, Stat};
use bequest_recovery::path::GROUPS;
use futures::{StreamExt, stream};
use tokio::sync::Notify;

use super::Host;
use crate::driver::runtime;
use crate::node::cluster::check_membership;
use crate::ops::monitor::printable::Printable;

/// The client combines these reads into a few requests.
const GROUPS_AT_ONCE: usize = 256;

pub(super) async fn run(host: Arc<Host>) {
    let zk = &host.node.requester;
    let changed = Arc::<Notify>::default();
    let mut seen = None::<Stat>;
    loop {
        zk.notify_on_change(GROUPS, &changed);
        let read = zk.request(Request::Get { path: GROUPS.to_owned(), watch: true }).await;
        if let Outcome::Ok(Reply::Data(Some((data, stat)))) = read {
            let connection = zk.connection_changes();
            let found = match News::since(seen, &data, stat) {
                News::None => Ok(()),
                News::Group(name) => {
                    consider(&host, name).await;
                    Ok(())
                }
                News::Unknown => consider_all(&host).await,
            };
            // Another session may have reached a server that lags behind the announcement.
            let is_complete = found.is_ok() && zk.connection_changes() == connection;
            seen = is_complete.then_some(stat);
            if let Err(error) = found {
                tracing::warn!(api = host.api, error = %Printable(&error), "cannot list the groups to host, retrying");
            }
        }
        // The poll makes up for a lost watch, and for a cluster that does not exist yet.
        drop(runtime::timeout(host.node.settings.poll, changed.notified()).await);
    }
}

async fn consider_all(host: &Arc<Host>) -> Result<(), AdminError> {
    let names = admin::group_names(&host.node.requester).await?;
    // A node that was opened before its cluster existed is not ready until its event loop runs. A join reports a failure.
    drop(host.node.start_threads());
    stream::iter(names).for_each_concurrent(GROUPS_AT_ONCE, |name| consider(host, name)).await;
    host.node.monitor.end_listing();
    Ok(())
}

/// Starts to supervise a group if it has the label, and this node is one of its members.
async fn consider(host: &Arc<Host>, name: String) {
    if host.notify(&name) {
        return;
    }
    let view = match admin::read_unconfirmed(&host.node.requester, &name).await {
        // The name was reused between two reads, which is announced too.
        Ok(None) => return,
        Ok(Some(view)) => view,
        Err(error) => {
            tracing::warn!(group = name, error = %Printable(&error), "cannot tell whether to host a group");
            return;
        }
    };
    let is_member = check_membership(&view, host.node.settings.id, None).is_ok();
    if is_member && view.genesis.api.as_ref() == Some(&host.api) {
        host.supervise(&name);
    }
}
