//! Parses `/zookeeper/config`, the ensemble's list of its servers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Server;
use super::parse::parse_server;

/// The servers of an ensemble. A standalone server lists none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Each server's address for clients, if it has a usable one. The key is the low byte of its ID, which is also the
    /// first byte of the sessions that it opens.
    pub servers: BTreeMap<u8, Option<Server>>,
    /// Whether the list is the result of a `reconfig`.
    pub is_reconfigured: bool,
}

impl Members {
    /// Reads lines of `server.ID=HOST:PORT:PORT[:ROLE][;HOST:PORT[;TLS_HOST:TLS_PORT]]`, and skips others.
    ///
    /// `known` is a configured server. Its port applies where a line has none for this kind of connection.
    pub fn parse(text: &str, known: &Server, uses_tls: bool) -> Self {
        let mut members = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            if let Some(Ok(id)) = key.strip_prefix("server.").map(str::parse::<i64>) {
                members.servers.insert(id as u8, client_address(value, known, uses_tls));
            } else if key == "version" {
                // The version is a zxid. That of an initial list has the counter 0.
                members.is_reconfigured = u64::from_str_radix(value, 16).is_ok_and(|zxid| zxid as u32 != 0);
            }
        }
        members
    }

    /// Returns the usable addresses.
    pub fn addresses(&self) -> impl Iterator<Item = &Server> {
        self.servers.values().flatten()
    }

    /// Returns the server that is listed with exactly this address.
    pub fn id_of(&self, server: &Server) -> Option<u8> {
        self.servers.iter().find(|(_, address)| address.as_ref() == Some(server)).map(|(id, _)| *id)
    }

    /// Returns whether `other` lacks one of these servers, or has it at another address. An unknown address is no
    /// difference, because each server may list itself as a wildcard.
    pub fn has_server_not_in(&self, other: &Self) -> bool {
        self.servers.iter().any(|(id, address)| match (address, other.servers.get(id)) {
            (_, None) => true,
            (Some(address), Some(Some(other_address))) => address != other_address,
            _ => false,
        })
    }
}

fn client_address(line: &str, known: &Server, uses_tls: bool) -> Option<Server> {
    let mut parts = line.split(';');
    let quorum = parts.next()?;
    let host_end = if quorum.starts_with('[') { quorum.find(']')? + 1 } else { quorum.find(':')? };
    let [quorum, plain, secure] =
        [Some(&quorum[..host_end]), parts.next(), parts.next()].map(|part| parse_server(part?).ok());
    let listed = if uses_tls { &secure } else { &plain };
    let port = listed.as_ref().unwrap_or(known).port;
    let is_loopback = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_wildcard = |host: &str| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let mut hosts = [listed, &plain, &quorum].into_iter().flatten().map(|server| &server.host);
    // A remote server's loopback address would lead to some other process on this host.
    let host = hosts.find(|host| !is_wildcard(host) && (!is_loopback(host) || is_loopback(&known.host)))?;
    Some(Server { host: host.clone(), port })
}

#[cfg(all(test, not(planted)))]
mod tests {
    use rand::prelude::*;

    use super::*;

    fn parse(text: &str, uses_tls: bool) -> Members {
        Members::parse(text, &Server { host: "known".to_owned(), port: 7 }, uses_tls)
    }

    #[test]
    fn wildcards_loopback_and_plaintext_ports_are_not_taken_for_client_addresses() {
        for (line, plain, secure) in [
            ("a:1:2:participant;b:3", "b:3", "b:7"),
            ("a:1:2:observer;0.0.0.0:3", "a:3", "a:7"),
            ("a:1:2|b:1:2:participant", "a:7", "a:7"),
            ("[fd00::1]:1:2:participant;[0:0:0:0:0:0:0:0]:3", "[fd00::1]:3", "[fd00::1]:7"),
            ("a:1:2:participant;;0.0.0.0:4", "a:7", "a:4"),
            ("0.0.0.0:1:2:participant;0.0.0.0:3", "", ""),
            ("localhost:1:2:participant;127.0.0.1:3", "", ""),
        ] {
            let read = |tls| parse(&format!("server.1={line}"), tls).addresses().map(Server::to_string).collect();
            let found: [String; 2] = [false, true].map(read);
            assert_eq!(found, [plain, secure], "{line}");
        }
    }

    #[test]
    fn only_another_id_or_address_is_a_change() {
        let first = parse("server.1=0.0.0.0:1:2\nserver.2=b:1:2\nversion=100000000", false);
        assert!(!first.is_reconfigured && parse("version=10000000a", false).is_reconfigured);
        assert!(!first.has_server_not_in(&parse("server.1=a:1:2\nserver.2=0.0.0.0:1:2", false)));
        assert!(first.has_server_not_in(&parse("server.1=a:1:2\nserver.2=c:1:2", false)));
        assert!(first.has_server_not_in(&parse("server.1=a:1:2\nserver.3=b:1:2", false)));
    }

    #[test]
    fn random_text_yields_only_valid_addresses() {
        let words = ["\nserver.1=", "\nserver.300=", "a", ":", ":1", ";", "|", "[", "]", "[::]", "0.0.0.0", "é", "@"];
        let mut found = 0;
        for seed in 0..5_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let text: String = (0..20).map(|_| words[random.random_range(0..words.len())]).collect();
            for server in parse(&text, random.random()).addresses() {
                assert_eq!(parse_server(&server.to_string()).as_ref(), Ok(server), "seed={seed}");
                assert!(!["0.0.0.0", "::"].contains(&server.host.as_str()), "seed={seed}");
                found += 1;
            }
        }
        assert!(found > 50, "{found}");
    }
}
