//! Judges whether any two ZooKeeper servers could form a quorum without the third. Nothing here does I/O.
//!
//! A server can follow the present leader although the others have a wrong address for it, or cannot reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::facts::Listing;
use super::report::{Check, Finding, Severity};
use super::server::Answers;

/// The names of the servers that hold each opinion.
type Opinions<'a> = BTreeMap<String, Vec<&'a str>>;

pub(super) fn check(servers: &[(String, &Answers)]) -> Vec<Finding> {
    let ids = servers.iter().flat_map(|(_, answers)| answers.members().into_keys()).collect();
    judge(servers, &ids)
}

/// Returns what could keep these servers, whose IDs are `ids`, from following each other.
pub(super) fn among(servers: &[(String, &Answers)], ids: &BTreeSet<u64>) -> Vec<Finding> {
    let mut findings = judge(servers, ids);
    findings.retain(|finding| finding.severity >= Severity::Warning || finding.check == "ensemble");
    findings
}

fn judge(servers: &[(String, &Answers)], ids: &BTreeSet<u64>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(ids.iter().filter_map(|id| different_entries(servers, *id)));
    // Different entries lead to different addresses, and their remedy comes first.
    if findings.is_empty() && ids.len() > 1 {
        findings = routes(servers, ids);
    }
    findings
}

fn different_entries(servers: &[(String, &Answers)], id: u64) -> Option<Finding> {
    let lists = servers.iter().map(|(name, answers)| (name.as_str(), *answers, answers.members()));
    let lists = lists.filter(|(_, _, list)| !list.is_empty());
    let mut entries = Vec::from_iter(lists.map(|(name, answers, list)| (name, answers, list.get(&id).copied())));
    // A server often lists itself with the wildcard address.
    entries.retain(|(_, _, entry)| entry.is_none_or(|entry| Listing::parse(entry).hosts().next().is_some()));
    let listings = Vec::from_iter(entries.iter().filter_map(|(_, _, entry)| entry.map(Listing::parse)));
    let hosts = listings.iter().flat_map(Listing::hosts);
    let listed = Vec::from_iter(hosts.filter_map(|host| host.parse::<IpAddr>().ok()));
    let opinions = |is_trusting: bool| {
        let mut opinions = Opinions::new();
        for (name, answers, entry) in &entries {
            let identify = |host: &str| listed_address(host, answers, id, &listed, is_trusting);
            let opinion = entry.map_or("missing".to_owned(), |entry| spell(&Listing::parse(entry), identify));
            opinions.entry(opinion).or_default().push(name);
        }
        opinions
    };
    let check = Check::new("ensemble");
    let found = opinions(false);
    if found.len() < 2 {
        return None;
    }
    if opinions(true).len() < 2 {
        return Some(check.unchecked(
            format!(
                "cannot resolve a name, so cannot see whether the servers agree: server.{id} is {}",
                describe(&found)
            ),
            "run this on the host of a server that lists the name",
        ));
    }
    Some(check.warning(
        format!("the servers list different members: server.{id} is {}", describe(&found)),
        "give every zoo.cfg the same server lines, and restart one server at a time; see \
         docs/guides/three-hosts.md#change-a-hosts-address",
    ))
}

/// Returns the address among `listed` that `host` stands for. If `is_trusting`, a name that does not resolve stands for
/// the first.
fn listed_address(host: &str, answers: &Answers, id: u64, listed: &[IpAddr], is_trusting: bool) -> Option<IpAddr> {
    if let Ok(ip) = host.parse() {
        return Some(ip);
    }
    let mut known = answers.resolved.get(host).cloned().unwrap_or_default();
    known.extend(address(answers, id).map(IpAddr::from));
    if known.is_empty() && is_trusting {
        return listed.first().copied();
    }
    known.into_iter().find(|ip| listed.contains(ip))
}

/// Writes a listing in a form that is the same for equal ones.
fn spell(listing: &Listing<'_>, identify: impl Fn(&str) -> Option<IpAddr>) -> String {
    let addresses = listing.addresses.iter().map(|(host, ports)| match identify(host) {
        Some(IpAddr::V4(ip)) => format!("{ip}:{ports}"),
        Some(IpAddr::V6(ip)) => format!("[{ip}]:{ports}"),
        None => format!("{}:{ports}", host.to_lowercase()),
    });
    let role = if listing.votes { "" } else { ":observer" };
    Vec::from_iter(BTreeSet::from_iter(addresses)).join("|") + role
}

/// Judges the gauges that `deploy/FastFailover.java` adds to `mntr`.
fn routes(servers: &[(String, &Answers)], ids: &BTreeSet<u64>) -> Vec<Finding> {
    let check = Check::new("routes");
    let mut findings = Vec::new();
    let mut unknown = BTreeSet::new();
    for id in ids {
        let mut opinions = Opinions::new();
        for (name, answers) in servers {
            let address = address(answers, *id);
            if let Some(address) = address {
                opinions.entry(address.to_string()).or_default().push(name);
            }
            match answers.mntr.number(&format!("zk_server_{id}_reachable")) {
                Some(0) => findings.push(unreachable(name, *id, address)),
                Some(_) => {}
                None if answers.members().get(id).is_some_and(|entry| entry.ends_with(":observer")) => {}
                None => {
                    unknown.insert(name.as_str());
                }
            }
        }
        if opinions.len() > 1 {
            findings.push(check.warning(
                format!("the name of server.{id} resolves to {}", describe(&opinions)),
                "correct DNS or /etc/hosts on those hosts, and allow 30 s for Java's cache. A server whose own name \
                 resolves to a loopback address needs quorumListenOnAllIPs=true",
            ));
        }
    }
    if !unknown.is_empty() {
        findings.push(check.unchecked(
            format!("cannot see whether {} can reach the other servers", Vec::from_iter(unknown).join(", ")),
            "check the names and the firewall on each host, or run this release's launcher, which reports that in mntr",
        ));
    }
    if findings.is_empty() {
        findings.push(check.ok("the servers that answered can reach every member, and agree on the addresses"));
    }
    findings
}

/// The address to which a server resolves the member `id`, if it is known and IPv4.
fn address(answers: &Answers, id: u64) -> Option<Ipv4Addr> {
    let number = u32::try_from(answers.mntr.number(&format!("zk_server_{id}_ipv4"))?).ok()?;
    (number != 0).then(|| number.into())
}

fn unreachable(name: &str, id: u64, address: Option<Ipv4Addr>) -> Finding {
    let place = address.map(|address| format!(" at {address}")).unwrap_or_default();
    Check::new("routes").server(name).warning(
        format!("it cannot reach server.{id}{place}, so it could not follow that server"),
        "start that host, correct its name in DNS or in this server's /etc/hosts, or open its quorum port in the firewall",
    )
}

fn describe(opinions: &Opinions) -> String {
    let parts = opinions.iter().map(|(opinion, names)| format!("{opinion} on {}", names.join(" and ")));
    Vec::from_iter(parts).join(", but ")
}

#[cfg(test)]
mod tests {
    use super::super::facts::Facts;
    use super::*;

    const GOOD: &str = "server.1=a:1:2:participant\nserver.2=b:1:2:participant;0.0.0.0:3\n\
        zk_server_1_ipv4\t167772161\nzk_server_1_reachable\t1\nzk_server_2_ipv4\t167772162\nzk_server_2_reachable\t1";

    /// The findings if the second server differs from the first.
    fn found(second: &Answers) -> Vec<String> {
        let findings = check(&[("a".to_owned(), &Answers::of(GOOD)), ("b".to_owned(), second)]);
        findings.iter().map(|found| format!("{} {}: {}", found.severity.as_str(), found.check, found.message)).collect()
    }

    #[test]
    fn each_difference_between_the_servers_is_named() {
        for (from, to, expected) in [
            ("=b:", "=B:", "ok routes"),
            ("=b:", "=0.0.0.0:", "ok routes"),
            ("0.0.0.0:3", "b:4", "ok routes"),
            ("167772162", "1.67772162E8", "ok routes"),
            ("167772162", "0", "ok routes"),
            (
                "=b:",
                "=c:",
                "warning ensemble: the servers list different members: server.2 is b:1:2 on a, but c:1:2 on b",
            ),
            ("a:1:2", "a:1:9", "server.1 is a:1:2 on a, but a:1:9 on b"),
            ("participant;", "observer;", "but b:1:2:observer on b"),
            ("server.1=a", "server.3=c:1:2\nserver.1=a", "server.3 is c:1:2 on b, but missing on a"),
            (
                "167772162",
                "2130706689",
                "warning routes: the name of server.2 resolves to 10.0.0.2 on a, but 127.0.1.1",
            ),
            ("1_reachable\t1", "1_reachable\t0", "warning routes: it cannot reach server.1 at 10.0.0.1"),
            ("zk_server", "zk_other", "unchecked routes: cannot see whether b can reach"),
        ] {
            let found = found(&Answers::of(&GOOD.replace(from, to)));
            assert!(found.len() == 1 && found[0].contains(expected), "{to}: {found:?}");
        }
    }

    #[test]
    fn a_name_is_the_member_at_an_address_only_if_it_resolves_to_that_address() {
        for (first, second, resolved, expected) in [
            ("10.0.0.2:1:2", "b:1:2", "10.0.0.2", ""),
            ("[fd00:0:0:0:0:0:0:2]:1:2", "b:1:2", "fd00::2", ""),
            ("10.0.0.2:1:2|10.1.0.2:1:2", "10.1.0.2:1:2|b:1:2", "10.0.0.2", ""),
            ("10.0.0.2:1:2", "b:1:2\nzk_server_2_ipv4\t167772162", "", ""),
            ("10.0.0.2:1:2", "b:1:2", "10.0.0.9", "warning"),
            ("10.0.0.2:1:2", "b:1:2\nzk_server_2_ipv4\t167772169", "", "warning"),
            ("10.0.0.2:1:2", "b:1:9", "10.0.0.2", "warning"),
            ("10.0.0.2:1:2", "b:1:2:observer", "10.0.0.2", "warning"),
            ("10.0.0.2:1:2", "10.0.0.9:1:2", "", "warning"),
            ("10.0.0.2:1:2", "b:1:9", "", "warning"),
            ("10.0.0.2:1:2", "b:1:2", "", "unchecked"),
        ] {
            let [one, mut other] = [first, second].map(|entry| Answers::of(&format!("server.2={entry}")));
            other.resolved.insert("b".to_owned(), Vec::from_iter(resolved.parse().ok()));
            let finding = different_entries(&[("a".to_owned(), &one), ("b".to_owned(), &other)], 2);
            assert_eq!(finding.map_or("", |found| found.severity.as_str()), expected, "{second} {resolved}");
        }
    }

    #[test]
    fn the_members_are_compared_without_four_letter_commands() {
        let config = Some(Facts::parse(&GOOD.replace("=b:", "=c:")));
        assert!(found(&Answers { config, ..Answers::default() })[0].contains("different members"));
    }
}
