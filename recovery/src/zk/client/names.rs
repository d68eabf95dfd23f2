//! Resolves the servers' host names.
//!
//! The client library resolves a name and tries all its addresses within one connection timeout. That fails in two
//! cases. If the first DNS server is down, resolution alone can exceed the timeout on every attempt. If a name has
//! several addresses, one that drops packets uses up the whole timeout.
//!
//! When a search takes long, this module therefore resolves the names itself, with a longer timeout. If that is slow,
//! fails or finds several addresses for a name, the next attempts dial the known addresses instead of the names.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::log_limit::LogLimit;
use super::transport::Target;
use crate::zk::address::Server;

/// How long to wait for a lookup if no address is known, so that no attempt is possible without it.
const LOOK_UP_MAX: Duration = Duration::from_secs(15);

/// A longer lookup counts as slow, because it would leave little time for an attempt by name.
const SLOW: Duration = Duration::from_secs(1);

/// How long resolved addresses stay valid. After that, they may belong to other hosts.
const FRESH: Duration = Duration::from_secs(60);

/// The result of the lookup for each server, and the total time.
type Found = (Vec<io::Result<Vec<SocketAddr>>>, Duration);

/// Decides whether to dial the servers by name or by address.
pub(super) struct Names {
    servers: Vec<Server>,
    /// The last known addresses of each server.
    known: Vec<Vec<SocketAddr>>,
    /// The lookup in progress, and when it started.
    looking: Option<(JoinHandle<Found>, Instant)>,
    /// The first failure of the last lookup.
    first_failure: Option<String>,
    by_address: bool,
    /// When the last lookup finished or timed out.
    looked_up: Option<Instant>,
    log: LogLimit,
}

impl Names {
    pub(super) fn new(servers: Vec<Server>) -> Self {
        let address = |Server { host, port }: &Server| host.parse().map(|ip: IpAddr| SocketAddr::new(ip, *port));
        let known = servers.iter().map(|server| address(server).into_iter().collect()).collect();
        Self {
            servers,
            known,
            looking: None,
            first_failure: None,
            by_address: false,
            looked_up: None,
            log: LogLimit::default(),
        }
    }

    /// The servers for the next attempt.
    pub(super) fn targets(&self) -> Vec<Target> {
        let each = self.servers.iter().zip(&self.known).flat_map(|(server, known)| match self.by_address {
            true if !known.is_empty() => {
                known.iter().map(|address| Target { address: address.to_string(), ..server.into() }).collect()
            }
            _ => vec![server.into()],
        });
        each.collect()
    }

    /// Whether the next attempt would use stale addresses, which must be resolved again first.
    pub(super) fn are_old(&self) -> bool {
        self.by_address && self.looked_up.is_some_and(|at| at.elapsed() >= FRESH)
    }

    /// Decides how to make the next attempts. Returns the first name that cannot be resolved, and why. Cancel safe.
    pub(super) async fn look_up(&mut self) -> Option<String> {
        self.look_up_with(|Server { host, port }| async move {
            tokio::net::lookup_host((host, port)).await.map(Iterator::collect)
        })
        .await
    }

    async fn look_up_with<F>(&mut self, look_up: impl Fn(Server) -> F) -> Option<String>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        if self.servers.iter().all(|server| server.host.parse::<IpAddr>().is_ok()) {
            return None;
        }
        if self.looking.as_ref().is_some_and(|(_, began)| began.elapsed() >= FRESH) {
            self.looking = None;
        }
        let (looking, _) = self.looking.get_or_insert_with(|| {
            let began = Instant::now();
            let each: Vec<_> = self.servers.iter().cloned().map(|server| tokio::spawn(look_up(server))).collect();
            let all = tokio::spawn(async move {
                let mut found = Vec::new();
                for one in each {
                    found.push(one.await.unwrap_or_else(|error| Err(io::Error::other(error))));
                }
                (found, began.elapsed())
            });
            (all, began)
        });
        let wait_max = if self.known.iter().all(Vec::is_empty) { LOOK_UP_MAX } else { SLOW };
        self.by_address = match timeout(wait_max, looking).await {
            Ok(found) => {
                self.looking = None;
                let (found, took) = found.unwrap_or_default();
                self.record(found);
                took > SLOW || self.first_failure.is_some() || self.known.iter().any(|known| known.len() > 1)
            }
            Err(_) => {
                let hosts: Vec<_> = self.servers.iter().map(|server| server.host.as_str()).collect();
                self.warn(&format!("hosts={} cause=no answer within {wait_max:?}", hosts.join(",")));
                true
            }
        };
        self.looked_up = Some(Instant::now());
        self.first_failure.clone()
    }

    /// Records a lookup's results. A name that failed keeps its old addresses, which may still be right.
    fn record(&mut self, found: Vec<io::Result<Vec<SocketAddr>>>) {
        let mut failures = Vec::new();
        for ((server, known), found) in self.servers.iter().zip(&mut self.known).zip(found) {
            match found {
                Ok(addresses) => *known = addresses,
                Err(error) => failures.push(format!("host={} cause={error}", server.host)),
            }
        }
        if !failures.is_empty() {
            self.warn(&failures.join(", "));
        }
        self.first_failure = failures.into_iter().next();
    }

    fn warn(&mut self, failures: &str) {
        if self.log.admits(failures, Instant::now()) {
            tracing::warn!("cannot resolve a ZooKeeper server's name: {failures}; check the address and DNS");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Names {
        fn servers(&self) -> String {
            self.targets().into_iter().map(|target| target.address).collect::<Vec<_>>().join(",")
        }
    }

    fn names(hosts: &[&str]) -> Names {
        Names::new(hosts.iter().map(|host| Server { host: (*host).to_owned(), port: 2181 }).collect())
    }

    fn addresses(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 2181))]
    }

    #[tokio::test]
    async fn what_takes_longer_to_look_up_than_an_attempt_has_is_reached_by_its_address() {
        let mut names = names(&["one", "two"]);
        assert_eq!(names.servers(), "one:2181,two:2181");
        let slowly = |last: u8| {
            move |_| async move {
                tokio::time::sleep(SLOW * 11 / 10).await;
                Ok(addresses(last))
            }
        };
        assert_eq!(names.look_up_with(slowly(1)).await, None);
        assert_eq!(names.servers(), "10.0.0.1:2181,10.0.0.1:2181");
        // The known addresses are used while the next lookup is in progress.
        assert_eq!(names.look_up_with(slowly(2)).await, None);
        assert_eq!(names.servers(), "10.0.0.1:2181,10.0.0.1:2181");
        assert_eq!(names.look_up_with(slowly(3)).await, None);
        assert_eq!(names.servers(), "10.0.0.2:2181,10.0.0.2:2181");
    }

    #[tokio::test]
    async fn a_name_is_used_where_it_is_known_at_once_and_the_last_address_where_it_is_not_known_any_more() {
        let mut names = names(&["one"]);
        assert_eq!(names.look_up_with(|_| async { Ok(addresses(1)) }).await, None);
        assert_eq!(names.servers(), "one:2181", "it may mean something else the next time");
        let unknown = names.look_up_with(|_| async { Err(io::Error::other("nobody knows")) }).await;
        assert_eq!(unknown.as_deref(), Some("host=one cause=nobody knows"));
        assert_eq!(names.servers(), "10.0.0.1:2181");
        assert_eq!(names.look_up_with(|_| async { Ok(addresses(2)) }).await, None);
        assert_eq!(names.servers(), "one:2181");
    }

    #[tokio::test]
    async fn each_address_of_a_name_is_tried_by_itself() {
        let mut names = names(&["one"]);
        assert_eq!(names.look_up_with(|_| async { Ok([addresses(1), addresses(2)].concat()) }).await, None);
        assert_eq!(names.servers(), "10.0.0.1:2181,10.0.0.2:2181");
        assert!(names.targets().iter().all(|target| target.host == "one"), "TLS verifies the name");
    }

    #[tokio::test]
    async fn addresses_found_long_ago_are_looked_up_again_before_they_are_used() {
        let mut names = names(&["one"]);
        names.look_up_with(|_| async { Ok([addresses(1), addresses(2)].concat()) }).await;
        assert_eq!(names.servers(), "10.0.0.1:2181,10.0.0.2:2181", "for a session that ends soon");
        assert!(!names.are_old());
        names.looked_up = Instant::now().checked_sub(FRESH);
        assert!(names.are_old());
        names.look_up_with(|_| async { Ok([addresses(3), addresses(4)].concat()) }).await;
        assert_eq!((names.are_old(), names.servers()), (false, "10.0.0.3:2181,10.0.0.4:2181".to_owned()));
    }

    #[tokio::test]
    async fn every_name_that_fails_is_logged_once() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().expect("a file")).finish();
        let _logging = tracing::subscriber::set_default(subscriber);
        // With a single subscriber, `tracing` would cache the disinterest of another test's thread.
        let _second = tracing::Dispatch::new(tracing_subscriber::registry());
        let mut names = names(&["one", "two"]);
        for _ in 0..3 {
            names.look_up_with(|_| async { Err(io::Error::other("unknown")) }).await;
        }
        let log = std::fs::read_to_string(file).expect("a file");
        assert_eq!(log.matches("host=one cause=unknown, host=two cause=unknown; check").count(), 1, "{log}");
    }

    #[tokio::test]
    async fn addresses_are_not_looked_up() {
        let mut names = names(&["::1"]);
        assert_eq!(names.look_up_with(|_| async { panic!("asked for an address") }).await, None);
        assert_eq!(names.servers(), "[::1]:2181");
    }
}
