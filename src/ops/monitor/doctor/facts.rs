//! Parses what a ZooKeeper server says about itself. Anything unexpected reads as absent.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// A ZooKeeper release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(pub(crate) [u32; 3]);

impl Version {
    /// Reads the start of a text such as `3.9.5-1a2b, built on 2026-01-01`.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.').next()?.split('.');
        let mut next = || numbers.next()?.parse().ok();
        Some(Self([next()?, next()?, next()?]))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// The `name=value`, `name: value` and `name<TAB>value` lines of a four-letter command or of `/zookeeper/config`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts(BTreeMap<String, String>);

impl Facts {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once(['=', ':', '\t']));
        // Values are quoted in findings, which go to a terminal.
        Self(pairs.map(|(name, value)| (name.to_owned(), value.trim().replace(char::is_control, "?"))).collect())
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// ZooKeeper's Prometheus provider prints every metric as a floating-point number.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        let text = self.text(name)?;
        let rounded = || text.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0);
        text.parse().ok().or_else(|| rounded().map(|value| value as u64))
    }

    /// From `srvr`.
    pub(crate) fn version(&self) -> Option<Version> {
        Version::parse(self.text("Zookeeper version")?)
    }

    /// From `envi`.
    pub(crate) fn heap_bytes(&self) -> Option<u64> {
        self.text("os.memory.max")?.strip_suffix("MB")?.parse::<u64>().ok()?.checked_mul(1 << 20)
    }

    /// From `conf` or `/zookeeper/config`: how each server is listed, by ID, without its address for clients.
    pub(crate) fn servers(&self) -> BTreeMap<u64, &str> {
        let servers =
            self.0.iter().filter_map(|(name, spec)| Some((name.strip_prefix("server.")?.parse().ok()?, spec)));
        servers.map(|(id, spec)| (id, spec.split_once(';').map_or(spec.as_str(), |(quorum, _)| quorum))).collect()
    }

    /// From `conf` or `/zookeeper/config`: the only host on which a server takes clients, if its entry names one.
    pub(crate) fn client_host(&self, id: u64) -> Option<&str> {
        let (_, client) = self.text(&format!("server.{id}"))?.split_once(';')?;
        Listing::parse(client).hosts().next().filter(|host| *host != client)
    }

    /// From `conf` or `/zookeeper/config`: whether the servers are divided into groups.
    pub(crate) fn has_groups(&self) -> bool {
        self.0.keys().any(|name| name.starts_with("group."))
    }

    /// From `/zookeeper/config`: the number of servers, and how many of them vote.
    pub(crate) fn members(&self) -> (usize, usize) {
        let servers = self.0.iter().filter(|(name, _)| name.starts_with("server."));
        (servers.clone().count(), servers.filter(|(_, spec)| !spec.contains(":observer")).count())
    }
}

/// One of [`Facts::servers`]: `HOST:PORT:PORT[|HOST:PORT:PORT...][:ROLE]`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Listing<'a> {
    /// Each host, without brackets, and its ports.
    pub(crate) addresses: Vec<(&'a str, &'a str)>,
    pub(crate) votes: bool,
}

impl<'a> Listing<'a> {
    pub(crate) fn parse(entry: &'a str) -> Self {
        let split = |address: &'a str| match address.strip_prefix('[') {
            Some(rest) => rest.split_once("]:").unwrap_or((rest, "")),
            None => address.split_once(':').unwrap_or((address, "")),
        };
        let addresses = entry.trim_end_matches(":participant").trim_end_matches(":observer");
        Self { addresses: addresses.split('|').map(split).collect(), votes: !entry.ends_with(":observer") }
    }

    /// Omits the wildcard address, with which a server often lists itself.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &'a str> + '_ {
        let hosts = self.addresses.iter().map(|(host, _)| *host);
        hosts.filter(|host| !host.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const SAMPLE: &str = "Zookeeper version: 3.9.5-1a2b, built on 2026-01-01 10:00 UTC\nMode: follower\n\
        zk_synced_followers\t2\nos.memory.max=247MB\nserver.1=a:1:2:participant;0.0.0.0:3\nserver.2=b:1:2:observer\n";

    #[test]
    fn every_line_format_is_read() {
        let facts = Facts::parse(SAMPLE);
        assert_eq!((facts.version(), facts.text("Mode")), (Some(Version([3, 9, 5])), Some("follower")));
        assert_eq!((facts.number("zk_synced_followers"), facts.heap_bytes()), (Some(2), Some(247 << 20)));
        assert_eq!(facts.members(), (2, 1));
        assert_eq!(facts.servers(), [(1, "a:1:2:participant"), (2, "b:1:2:observer")].into());
        let floats = Facts::parse("a\t1.5E7\nb\tNaN\nc\t-1");
        assert_eq!(["a", "b", "c"].map(|name| floats.number(name)), [Some(15_000_000), None, None]);
        assert_eq!(Facts::parse("envi is not executed because it is not in the whitelist.\n"), Facts::default());
    }

    #[test]
    fn a_listing_gives_its_hosts_and_its_vote() {
        for (entry, hosts, votes) in [
            ("a:1:2", &["a"][..], true),
            ("a:1:2|[fd00::1]:3:4:observer", &["a", "fd00::1"], false),
            ("[0:0:0:0:0:0:0:0]:1:2:participant", &[], true),
        ] {
            let listing = Listing::parse(entry);
            assert_eq!((&Vec::from_iter(listing.hosts())[..], listing.votes), (hosts, votes), "{entry}");
        }
    }

    #[test]
    fn any_text_gives_printable_values_and_versions_that_parse_again() {
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut bytes = SAMPLE.as_bytes().to_vec();
            for _ in 0..random.random_range(1..20) {
                let at = random.random_range(0..bytes.len());
                bytes[at] = if random.random() { random.random() } else { b'9' };
            }
            let facts = Facts::parse(&String::from_utf8_lossy(&bytes));
            assert!(facts.0.values().all(|value| !value.contains(char::is_control)), "seed={seed}");
            assert!(facts.servers().len() <= facts.members().0, "seed={seed}");
            let is_quoted = |entry: &&str| Listing::parse(entry).hosts().all(|host| entry.contains(host));
            assert!(facts.servers().values().all(is_quoted), "seed={seed}");
            assert!(facts.version().is_none_or(|version| Version::parse(&version.to_string()) == Some(version)));
            assert!(facts.heap_bytes().is_none_or(|bytes| bytes.is_multiple_of(1 << 20)), "seed={seed}");
        }
    }
}
