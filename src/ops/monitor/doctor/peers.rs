//! Judges whether any two ZooKeeper servers could form a quorum without the third. Nothing here does I/O.
//!
//! A server can follow the present leader although the others have a wrong address for it, or cannot reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::report::{Check, Finding};
use super::server::Answers;

/// The names of the servers that hold each opinion.
type Opinions<'a> = BTreeMap<String, Vec<&'a str>>;

pub(super) fn check(servers: &[(String, &Answers)]) -> Vec<Finding> {
    let lists = servers.iter().map(|(name, answers)| (name.as_str(), members(answers)));
    let lists: Vec<_> = lists.filter(|(_, list)| !list.is_empty()).collect();
    let ids: BTreeSet<u64> = lists.iter().flat_map(|(_, list)| list.keys().copied()).collect();
    let mut findings = Vec::from_iter(ids.iter().filter_map(|id| different_entries(&lists, *id)));
    // Different entries lead to different addresses, and their remedy comes first.
    if findings.is_empty() && ids.len() > 1 {
        findings = routes(servers, &ids);
    }
    findings
}

/// Without `reconfig`, each server has its own version of `/zookeeper/config` too.
fn members(answers: &Answers) -> BTreeMap<u64, &str> {
    let listed = answers.conf.servers();
    match &answers.config {
        Some(config) if listed.is_empty() => config.servers(),
        _ => listed,
    }
}

fn different_entries(lists: &[(&str, BTreeMap<u64, &str>)], id: u64) -> Option<Finding> {
    let mut opinions = Opinions::new();
    for (name, list) in lists {
        let entry = list.get(&id).map_or("missing", |entry| entry.trim_end_matches(":participant"));
        // That is how a server often lists itself.
        let is_wildcard = ["0.0.0.0:", "[::]:", "[0:0:0:0:0:0:0:0]:"].iter().any(|host| entry.starts_with(host));
        if !is_wildcard {
            opinions.entry(entry.to_lowercase()).or_default().push(name);
        }
    }
    (opinions.len() > 1).then(|| {
        Check::new("ensemble").warning(
            format!("the servers list different members: server.{id} is {}", describe(&opinions)),
            "give every zoo.cfg the same server lines, and restart one server at a time; see \
             docs/guides/three-hosts.md#change-a-hosts-address",
        )
    })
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
                None if members(answers).get(id).is_some_and(|entry| entry.ends_with(":observer")) => {}
                None => _ = unknown.insert(name.as_str()),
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
    fn the_members_are_compared_without_four_letter_commands() {
        let config = Some(Facts::parse(&GOOD.replace("=b:", "=c:")));
        assert!(found(&Answers { config, ..Answers::default() })[0].contains("different members"));
    }
}
