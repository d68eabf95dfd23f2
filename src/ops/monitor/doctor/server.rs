//! Connects to one ZooKeeper server, asks it about itself, and measures its latency and request size limit.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use bequest_recovery::address::{Address, Server};
use bequest_recovery::keeper::{Fault, Op, Outcome, Reply, Request};
use bequest_recovery::segment::ENTRY_BYTES_MAX;
use bequest_recovery::zookeeper::{FRAME_BYTES_MAX, Security, accepts_request, four_letter_word};
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;

use super::facts::Facts;
use super::names;
use super::report::{Check, Finding, not_allowed};
use crate::ops::admin::AdminError;
use crate::ops::connection::Connection;
use crate::security::Credentials;

const TIMEOUT: Duration = Duration::from_secs(10);
const DOWN: [ErrorKind; 3] = [ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable, ErrorKind::NetworkUnreachable];
/// How long a server may stay silent after another one has committed a transaction.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const LATENCY_SAMPLES: usize = 11;
/// The election timeout is at least four write latencies, so from here on it exceeds its default.
const LATENCY_MAX: Duration = Duration::from_millis(40);
/// The largest segment, with room for its header, paths and checks.
const SEGMENT_REQUEST_BYTES: usize = ENTRY_BYTES_MAX + (16 << 10);

/// A server that has answered a transaction.
pub(super) struct Reached {
    pub(super) server: Server,
    /// A session on this server alone.
    pub(super) connection: Connection,
    pub(super) answers: Answers,
    security: Security,
}

/// The replies to the four-letter commands, and the ensemble's configuration. Those that were refused are empty.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) srvr: Facts,
    pub(super) conf: Facts,
    pub(super) mntr: Facts,
    pub(super) envi: Facts,
    pub(super) config: Option<Facts>,
    /// The addresses that this host finds for a member's name, if another server lists that member by its address.
    pub(super) resolved: BTreeMap<String, Vec<IpAddr>>,
}

impl Answers {
    /// The server's role, such as `leader`.
    pub(super) fn mode(&self) -> Option<&str> {
        self.srvr.text("Mode").or(self.mntr.text("zk_server_state"))
    }

    /// How the server lists each member. Without `reconfig`, it has its own version of `/zookeeper/config` too.
    pub(super) fn members(&self) -> BTreeMap<u64, &str> {
        let listed = self.conf.servers();
        match &self.config {
            Some(config) if listed.is_empty() => config.servers(),
            _ => listed,
        }
    }

    /// Whether a quorum is a majority of weighted groups, and not one of the voters.
    pub(super) fn has_quorum_groups(&self) -> bool {
        self.conf.has_groups() || self.config.as_ref().is_some_and(Facts::has_groups)
    }

    /// Whether `mntr` was answered.
    pub(super) fn has_counters(&self) -> bool {
        self.mntr.text("zk_server_state").is_some()
    }

    /// Reports a figure that `mntr` did not give.
    pub(super) fn no_counter(&self, check: &Check, what: &str) -> Finding {
        if !self.has_counters() {
            return not_allowed(check, what, "mntr");
        }
        let remedy = "look it up in ZooKeeper's own metrics; with this metricsProvider or version, mntr omits it";
        check.unchecked(format!("cannot see {what}"), remedy)
    }

    /// The same reply to every command.
    #[cfg(test)]
    pub(super) fn of(text: &str) -> Self {
        let [srvr, conf, mntr, envi, config] = [text; 5].map(Facts::parse);
        Self { srvr, conf, mntr, envi, config: Some(config), resolved: BTreeMap::new() }
    }
}

/// Connects to each server in the address, and returns the results in that order.
pub(super) async fn connect_all(address: &Address, credentials: &Credentials) -> Vec<Result<Reached, String>> {
    let any_serves = &watch::Sender::new(false);
    let overdue = || async {
        drop(any_serves.subscribe().wait_for(|serves| *serves).await);
        tokio::time::sleep(SILENCE_MAX).await;
    };
    let attempts = address.servers.iter().map(|server| async {
        let attempt = Reached::connect(address, server, credentials, overdue()).await;
        if attempt.is_ok() {
            any_serves.send_replace(true);
        }
        attempt
    });
    let mut attempts = futures::future::join_all(attempts).await;
    let members = attempts.iter().flatten().flat_map(|reached| reached.answers.members()).collect();
    let resolved = names::resolve(members).await;
    for reached in attempts.iter_mut().flatten() {
        reached.answers.resolved.clone_from(&resolved);
    }
    attempts
}

impl Reached {
    /// Returns the cause if the server cannot be used, or has not responded at all when `overdue` completes.
    async fn connect(
        address: &Address,
        server: &Server,
        credentials: &Credentials,
        overdue: impl Future<Output = ()>,
    ) -> Result<Self, String> {
        let address = Address { servers: vec![server.clone()], ..address.clone() };
        let security = credentials.for_zookeeper();
        let connection = Connection::open(&address, credentials);
        let mut reached =
            Self { server: server.clone(), connection, answers: Answers::default(), security: security.clone() };
        reached.first_transaction(&security, overdue).await?;
        let ask = |command| ask(server, command, &security);
        let (srvr, conf, mntr, envi) = tokio::join!(ask("srvr"), ask("conf"), ask("mntr"), ask("envi"));
        let config = reached.get("/zookeeper/config").await.map(|data| Facts::parse(&String::from_utf8_lossy(&data)));
        reached.answers = Answers { srvr, conf, mntr, envi, config, resolved: BTreeMap::new() };
        Ok(reached)
    }

    /// Waits for the server to answer a transaction, or returns why it does not.
    ///
    /// A session retries until the timeout, so a four-letter command runs beside it to detect a dead server sooner.
    async fn first_transaction(&self, security: &Security, overdue: impl Future<Output = ()>) -> Result<(), String> {
        let mut transaction = pin!(self.transact());
        let answered = tokio::select! {
            answered = &mut transaction => answered,
            // Even the refusal of a disabled command shows that the server runs.
            probe = four_letter_word(&self.server, "srvr", security) => match probe {
                Err(error) if DOWN.contains(&error.kind()) => return Err(error.to_string()),
                _ => transaction.await,
            },
            () = overdue => return Err("it is silent, while another server answers".to_owned()),
        };
        answered.map(drop).ok_or_else(|| match self.connection.no_answer() {
            AdminError::NoAnswer { last, .. } => last,
            other => other.to_string(),
        })
    }

    /// Times a transaction that changes nothing. Like an append, it waits for a quorum's disks, even if it is refused.
    /// Returns `None` after the timeout.
    async fn transact(&self) -> Option<Duration> {
        let started = Instant::now();
        let check = Op::Check { path: "/".to_owned(), version: 0 };
        timeout(TIMEOUT, self.connection.multi(vec![check])).await.ok().map(|_| started.elapsed())
    }

    /// Sends `mntr` again.
    pub(super) async fn counters(&self) -> Facts {
        ask(&self.server, "mntr", &self.security).await
    }

    /// Reads an absolute path. Returns `None` if it is missing or unreadable.
    pub(super) async fn get(&self, path: &str) -> Option<Bytes> {
        match self.connection.send(Request::Get { path: path.to_owned(), watch: false }).await {
            Outcome::Ok(Reply::Data(found)) => found.map(|(data, _)| data),
            _ => None,
        }
    }

    pub(super) async fn check_latency(&self) -> Finding {
        let check = Check::new("latency").server(&self.server);
        let mut samples = Vec::new();
        for _ in 0..LATENCY_SAMPLES {
            let Some(sample) = self.transact().await else {
                return check.error("the server stopped answering transactions", "check its log and its quorum");
            };
            samples.push(sample);
        }
        samples.sort_unstable();
        let median = samples[LATENCY_SAMPLES / 2];
        let max = samples[LATENCY_SAMPLES - 1];
        let message = format!("transactions from this host take {median:.1?} (median), and at most {max:.1?}");
        if median <= LATENCY_MAX {
            return check.ok(message);
        }
        check.warning(message, "give dataLogDir its own fast disk, and check the network and garbage collection")
    }

    /// Tries an ephemeral znode in a transaction that cannot succeed. ZooKeeper checks the session before the ACL.
    pub(super) async fn check_session(&self) -> Option<Finding> {
        let check = Check::new("settings").server(&self.server);
        let path = "/zookeeper".to_owned();
        let create = Op::Create { path: path.clone(), data: Bytes::new(), ephemeral: true };
        let probe = Request::Multi(vec![create, Op::Check { path, version: i32::MIN }]);
        let Outcome::Unknown(cause) = self.connection.send(probe).await else { return None };
        Some(match cause.fault {
            Some(fault @ Fault::LocalSession) => check.failed(fault),
            _ => check.unchecked(format!("cannot try an ephemeral znode: {cause}"), "run this again"),
        })
    }

    pub(super) async fn check_request_size(&self, address: &Address) -> Finding {
        let check = Check::new("request_size").server(&self.server);
        let mut rejected = None;
        let mut accepted = 0;
        for bytes in [FRAME_BYTES_MAX, SEGMENT_REQUEST_BYTES, 256 << 10, 64 << 10, 4 << 10] {
            match self.accepts(address, bytes).await {
                Ok(true) => {
                    accepted = bytes;
                    break;
                }
                Ok(false) => rejected = Some(bytes),
                Err(cause) => {
                    let message = format!("cannot test a request of {bytes} bytes: {cause}");
                    return check.unchecked(message, "check its log, its load and the network, and run this again");
                }
            }
        }
        let Some(rejected) = rejected else { return check.ok(format!("accepts requests of {accepted} bytes")) };
        let message = format!("accepts requests of {accepted} bytes, but closes the connection at {rejected}");
        let remedy = format!(
            "set jute.maxbuffer to {FRAME_BYTES_MAX} or more on every server, and do not lower largeRequestMaxBytes"
        );
        if accepted >= SEGMENT_REQUEST_BYTES {
            return check.warning(message, remedy);
        }
        check.error(format!("{message}, so large writes and snapshots fail"), remedy)
    }

    /// Returns whether the server accepts a request of this size. The request is a read, because an oversized
    /// transaction could break the link between two servers.
    async fn accepts(&self, address: &Address, bytes: usize) -> io::Result<bool> {
        let mut was_closed = false;
        let mut has_failed = false;
        loop {
            // A single lost connection or timeout may have another cause.
            match accepts_request(address, &self.server, &self.security, bytes).await {
                Ok(false) if !was_closed => was_closed = true,
                Err(_) if !has_failed => has_failed = true,
                result => return result,
            }
        }
    }
}

async fn ask(server: &Server, command: &'static str, security: &Security) -> Facts {
    let reply = timeout(TIMEOUT, four_letter_word(server, command, security)).await;
    reply.ok().and_then(Result::ok).map(|text| Facts::parse(&text)).unwrap_or_default()
}
