//! Decides which of a cluster's servers and nodes are on a host that an operator has named.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bequest::admin::MemberInfo;
use bequest::unstable::listen::is_local;
use futures::future::join_all;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// What `localhost` and, on Debian, a host's own name resolve to.
const OWN_LOOPBACK: [IpAddr; 3] =
    [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1))];

/// Where a server or a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    OnHost,
    Elsewhere,
    /// None of its names resolves.
    Unknown,
}

/// An address, and whether it belongs to the machine that runs this command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Location {
    ip: IpAddr,
    is_local: bool,
}

impl Location {
    /// Whether two addresses belong to the same host. All addresses of this machine do, except in a test cluster that
    /// gives each host its own loopback address.
    fn is_same_host(self, other: Self) -> bool {
        if self.ip.is_loopback() && other.ip.is_loopback() {
            return self.ip == other.ip || [self.ip, other.ip].iter().all(|ip| OWN_LOOPBACK.contains(ip));
        }
        self.ip == other.ip || (self.is_local && other.is_local)
    }
}

/// A host, and the addresses of the names that are compared with it.
pub(crate) struct Placement {
    host: BTreeSet<Location>,
    names: BTreeMap<String, Vec<Location>>,
}

impl Placement {
    /// Looks up `host` and all names in `parts`. Each part holds the names and addresses of one server or node.
    ///
    /// # Errors
    /// If `host` does not resolve.
    pub(crate) async fn resolve(host: &str, parts: &[Vec<String>]) -> Result<Self> {
        let names = BTreeSet::from_iter(parts.iter().flatten());
        let others = names.into_iter().map(async |name| (name.clone(), look_up(name).await.unwrap_or_default()));
        let (own, others) = tokio::join!(look_up(host), join_all(others));
        let own = own.map_err(|error| anyhow!("cannot resolve the host {host}: {error:#}; check its spelling"))?;
        Ok(Self::new(own, others.into_iter().collect(), parts))
    }

    fn new(host: Vec<Location>, names: BTreeMap<String, Vec<Location>>, parts: &[Vec<String>]) -> Self {
        let mut placement = Self { host: host.into_iter().collect(), names };
        // A part with addresses in two networks shows that both lead to the host.
        loop {
            let on_host = parts.iter().filter(|part| placement.side(part) == Side::OnHost);
            let found = on_host.flat_map(|part| placement.locations(part)).filter(|found| !found.ip.is_loopback());
            let new = Vec::from_iter(found.filter(|found| !placement.host.contains(found)));
            if new.is_empty() {
                return placement;
            }
            placement.host.extend(new);
        }
    }

    /// Returns where a part is. It must be one of the parts that were passed to [`Self::resolve`].
    pub(crate) fn side(&self, part: &[String]) -> Side {
        if self.locations(part).any(|found| self.host.iter().any(|own| own.is_same_host(found))) {
            Side::OnHost
        } else if self.locations(part).next().is_some() {
            Side::Elsewhere
        } else {
            Side::Unknown
        }
    }

    /// Returns whether two of those parts are known to be on the same host.
    pub(crate) fn are_together(&self, one: &[String], other: &[String]) -> bool {
        one.iter().any(|name| other.contains(name))
            || self.locations(one).any(|found| self.locations(other).any(|own| own.is_same_host(found)))
    }

    fn locations<'a>(&'a self, part: &'a [String]) -> impl Iterator<Item = Location> + 'a {
        part.iter().filter_map(|name| self.names.get(name)).flatten().copied()
    }
}

/// Returns the hosts in a node's addresses, or none if it has never started.
pub(crate) fn hosts_of(member: &MemberInfo) -> Vec<String> {
    let Some(addresses) = &member.addresses else { return Vec::new() };
    let peer = host_of(&addresses.peer);
    // A client port that only its own host can reach does not say which host that is.
    let client = host_of(&addresses.client).filter(|host| !is_loopback(host));
    [peer, client].into_iter().flatten().collect()
}

pub(crate) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the host of an address, or `None` if the address has no port. An embedded node's client address can be any
/// text.
fn host_of(address: &str) -> Option<String> {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let (host, _) = address.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_lowercase())
}

async fn look_up(name: &str) -> Result<Vec<Location>> {
    let found =
        tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 0))).await.context("timed out")??;
    let ips = found.map(|address| address.ip().to_canonical()).filter(|ip| !ip.is_unspecified());
    let locations = Vec::from_iter(ips.map(|ip| Location { ip, is_local: is_local(ip) }));
    ensure!(!locations.is_empty(), "it has no address");
    Ok(locations)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places the parts as seen from the host `zoo2`, whose addresses end in `.2`.
    fn sides(host: &str, parts: &[&str]) -> Vec<Side> {
        let locate = |name: &str| {
            let ip = match name {
                "zoo2" => "127.0.1.1",
                "suse" => "127.0.0.2",
                "zoo3" | "zoo3.example" => "10.0.0.3",
                other => other,
            };
            let location = |ip: IpAddr| Location { ip, is_local: ip.is_loopback() || ip.to_string().ends_with(".2") };
            Vec::from_iter(ip.parse().ok().map(location))
        };
        let parts = Vec::from_iter(parts.iter().map(|part| Vec::from_iter(part.split(' ').map(str::to_owned))));
        let names = parts.iter().flatten().map(|name| (name.clone(), locate(name))).collect();
        let placement = Placement::new(locate(host), names, &parts);
        parts.iter().map(|part| placement.side(part)).collect()
    }

    #[test]
    fn every_name_and_address_of_a_host_finds_its_parts() {
        use Side::{Elsewhere, OnHost, Unknown};
        let parts = ["zoo2", "10.0.0.2", "zoo3", "10.0.0.3", "gone"];
        for host in ["zoo2", "10.0.0.2", "10.1.0.2", "127.0.0.1", "::1", "suse"] {
            assert_eq!(sides(host, &parts), [OnHost, OnHost, Elsewhere, Elsewhere, Unknown], "{host}");
        }
        for host in ["zoo3", "zoo3.example", "10.0.0.3"] {
            assert_eq!(sides(host, &parts), [Elsewhere, Elsewhere, OnHost, OnHost, Unknown], "{host}");
        }
        assert_eq!(sides("10.1.0.3", &["10.0.0.3", "zoo3 10.1.0.3", "10.0.0.4"]), [OnHost, OnHost, Elsewhere]);
        assert_eq!(sides("127.0.0.3", &["127.0.0.1", "127.0.0.3", "127.0.0.4"]), [Elsewhere, OnHost, Elsewhere]);
    }

    #[test]
    fn the_host_of_an_address_has_no_scheme_port_or_brackets() {
        let found = ["Zoo2:8101", "https://zoo2:8101/", "[fd00::1]:7101", ""].map(host_of);
        assert_eq!(found.each_ref().map(Option::as_deref), [Some("zoo2"), Some("zoo2"), Some("fd00::1"), None]);
    }
}
