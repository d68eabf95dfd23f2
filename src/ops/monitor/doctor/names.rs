//! Recognises a member that one ZooKeeper server lists by its address, and another by a name.
//!
//! That happens with identical files too. To verify a certificate, Java looks the address up in reverse DNS, and from
//! then on prints the name that it has found.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::facts::Listing;
use crate::node::listen::is_local;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the addresses of the names that stand beside an address for the same ID in `members`, which has the entries
/// of all servers. If the servers agree, nothing is looked up.
pub(super) async fn resolve(members: Vec<(u64, &str)>) -> BTreeMap<String, Vec<IpAddr>> {
    let mut hosts = BTreeMap::<u64, BTreeSet<String>>::new();
    for (id, entry) in members {
        hosts.entry(id).or_default().extend(Listing::parse(entry).hosts().map(str::to_owned));
    }
    let mut lookups = Vec::new();
    for hosts in hosts.values() {
        let listed = Vec::from_iter(hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok()));
        let names = hosts.iter().filter(|host| !listed.is_empty() && host.parse::<IpAddr>().is_err());
        lookups.extend(names.map(|name| look_up(name, listed.clone())));
    }
    let mut resolved = BTreeMap::<String, Vec<IpAddr>>::new();
    for (name, addresses) in join_all(lookups).await {
        resolved.entry(name.to_owned()).or_default().extend(addresses);
    }
    resolved
}

async fn look_up(name: &str, listed: Vec<IpAddr>) -> (&str, Vec<IpAddr>) {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await.ok().and_then(Result::ok);
    let mut addresses = Vec::from_iter(found.into_iter().flatten().map(|address| address.ip().to_canonical()));
    // This host's own name can resolve to a loopback address here, and to its real one elsewhere.
    if addresses.iter().any(IpAddr::is_loopback) {
        addresses.extend(listed.into_iter().filter(|ip| !ip.is_loopback() && is_local(*ip)));
    }
    (name, addresses)
}
