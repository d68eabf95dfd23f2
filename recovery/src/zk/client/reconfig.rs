//! Follows changes of the ensemble's membership, and warns when the configured address is out of date.
//!
//! An address may use other names, a subset of the servers or a proxy, so differing from the member list means nothing.
//! A configured server is therefore judged by the ID of a session opened on it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use zookeeper_client::Client;

use super::search::Ensemble;
use crate::zk::address::{Address, Members, Server};

/// Lets the election after a change finish, and a short command end without extra sessions.
const REVIEW_DELAY: Duration = Duration::from_secs(1);
const REVIEW_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Watches the member list on a session until the future is dropped. The first read is sent before this returns.
pub(super) fn follow(ensemble: Ensemble, client: Arc<Client>) -> impl Future<Output = ()> + Send {
    let mut read = client.get_and_watch_config();
    let mut states = client.state_watcher();
    states.state();
    async move {
        let configured = &ensemble.address().servers;
        let Some(known) = configured.first() else { return };
        loop {
            let changed = async {
                let Ok((text, _, watcher)) = read.await else { return sleep(RETRY_DELAY).await };
                let members = Members::parse(&String::from_utf8_lossy(&text), known, ensemble.uses_tls());
                if members.is_reconfigured
                    && let Some(cluster) = ensemble.read_cluster(&client).await
                {
                    ensemble.learned().cluster = Some(cluster);
                }
                ensemble.learned().update(members, server_id(&client), configured);
                tokio::select! {
                    _ = watcher.changed() => {}
                    () = keep_reviewing(&ensemble) => {}
                }
            };
            tokio::select! {
                () = changed => {}
                // The znode has no real zxid, so a restored watch can miss a change.
                _ = states.changed() => {}
            }
            read = client.get_and_watch_config();
        }
    }
}

async fn keep_reviewing(ensemble: &Ensemble) {
    sleep(REVIEW_DELAY).await;
    let mut is_due = ensemble.learned().needs_review;
    loop {
        if is_due {
            review(ensemble).await;
        }
        sleep(REVIEW_INTERVAL).await;
        is_due = !ensemble.learned().outdated.is_empty();
    }
}

async fn review(ensemble: &Ensemble) {
    let address = ensemble.address();
    let members = ensemble.learned().members.clone();
    let outdated = find_outdated(ensemble, &members).await;
    if !outdated.is_empty() {
        let list = |servers| Address { servers, ..address.clone() }.servers();
        let when = if ensemble.fallback().is_empty() {
            "and restart before the last old server stops"
        } else {
            "before the next restart"
        };
        tracing::warn!(
            "the ZooKeeper address is out of date, because the ensemble was reconfigured: address={address} \
             outdated={} current={}; make --zk or BEQUEST_ZK lead to the current servers {when}",
            list(outdated.clone()),
            list(members.addresses().cloned().collect()),
        );
    }
    let mut learned = ensemble.learned();
    learned.outdated = outdated;
    learned.needs_review = false;
}

/// Returns the configured servers that lead to no member, unless the others lead to every member.
async fn find_outdated(ensemble: &Ensemble, members: &Members) -> Vec<Server> {
    let targets = ensemble.look_up().await.targets;
    let sessions = join_all(targets.into_iter().map(|target| ensemble.open(target))).await;
    let mut outdated = Vec::new();
    let mut unreached = members.servers.clone();
    for server in &ensemble.address().servers {
        let own = sessions.iter().flatten().filter(|opened| opened.server.belongs_to(server));
        let mut ids: Vec<u8> = own.map(|opened| server_id(&opened.client)).collect();
        if ids.is_empty() {
            // A member may simply be down.
            ids.extend(members.id_of(server));
        }
        unreached.retain(|id, _| !ids.contains(id));
        if !ids.iter().any(|id| members.servers.contains_key(id)) {
            outdated.push(server.clone());
        }
    }
    if unreached.is_empty() {
        outdated.clear();
    }
    outdated
}

fn server_id(client: &Client) -> u8 {
    client.session_id().0.to_be_bytes()[0]
}
