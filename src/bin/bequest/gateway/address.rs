//! Dials a node by its name, which may change its address, disappear or resolve slowly.

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{ensure, Result};
use bequest_security::unstable::dial;
use dns_lookup::{getaddrinfo, AddrInfoHints, LookupError, LookupErrorKind, SockType};
use tokio::net::TcpStream;
use tokio::sync::{watch, Notify};
use tokio::time::{sleep, timeout};

/// After this, a dial uses the name's previous addresses. The lookup continues, for the next dial.
const LOOKUP_WAIT: Duration = Duration::from_millis(20);
const OWN_ADDRESS: &str = "it is this gateway's own address; name the nodes instead";

/// The addresses of the name server's last answer, or else why there are none.
type Resolved = Result<Vec<SocketAddr>, String>;

/// A `HOST:PORT`. Clones share one lookup at a time, so a dead name server blocks only one thread.
#[derive(Clone)]
pub(super) struct Address {
    text: Arc<str>,
    /// Requests a lookup. An IP address needs none.
    wanted: Option<Arc<Notify>>,
    resolved: watch::Receiver<Resolved>,
}

impl Address {
    /// `own` is where the gateway listens. A connection to it would be relayed without end.
    pub(super) fn new(text: &str, own: SocketAddr) -> Result<Self> {
        if let Ok(address) = text.parse() {
            ensure!(!reaches(address, own), "cannot use {text}: {OWN_ADDRESS}");
            return Ok(Self { text: text.into(), wanted: None, resolved: watch::channel(Ok(vec![address])).1 });
        }
        let (results, resolved) = watch::channel(Err("the lookup has not ended".to_owned()));
        let wanted = Arc::new(Notify::new());
        tokio::spawn(resolve(text.to_owned(), own, Arc::clone(&wanted), results));
        Ok(Self { text: text.into(), wanted: Some(wanted), resolved })
    }

    /// The host, without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        split(&self.text).0
    }

    /// Resolves the name and connects. The caller sets the time limit.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let mut resolved = self.resolved.clone();
        if let Some(wanted) = &self.wanted {
            let wait = if resolved.borrow_and_update().is_ok() { LOOKUP_WAIT } else { Duration::MAX };
            wanted.notify_one();
            let _ = timeout(wait, resolved.changed()).await;
        }
        let addresses = resolved.borrow().clone().map_err(io::Error::other)?;
        let stream = dial::race(&addresses, TcpStream::connect, sleep).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

async fn resolve(name: String, own: SocketAddr, wanted: Arc<Notify>, results: watch::Sender<Resolved>) {
    loop {
        wanted.notified().await;
        let name = name.clone();
        let Ok(found) = tokio::task::spawn_blocking(move || look_up(&name)).await else { return };
        results.send_modify(|known| update(known, found, own));
    }
}

fn split(text: &str) -> (&str, &str) {
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    (host.trim_matches(['[', ']']), port)
}

/// Unlike the standard library's lookup, this tells a name that does not exist from a name server that does not answer.
fn look_up(name: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let ((host, port), hints) =
        (split(name), AddrInfoHints { socktype: SockType::Stream.into(), ..Default::default() });
    Ok(getaddrinfo(Some(host), Some(port), Some(hints))?.flatten().map(|found| found.sockaddr).collect())
}

/// An outage of the name server must not become one of the group. The address of a name that no longer exists, however,
/// may already belong to a node of another cluster.
fn update(known: &mut Resolved, found: Result<Vec<SocketAddr>, LookupError>, own: SocketAddr) {
    let is_answer = |error: &LookupError| matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData);
    *known = match found {
        Ok(all) if all.iter().any(|address| reaches(*address, own)) => Err(OWN_ADDRESS.to_owned()),
        Err(error) if known.is_ok() && !is_answer(&error) => return,
        found => found.map_err(|error| error.to_string()),
    };
}

/// Whether a connection to `address` would arrive at the socket that listens on `own`.
fn reaches(address: SocketAddr, own: SocketAddr) -> bool {
    let (ip, listening) = (address.ip().to_canonical(), own.ip().to_canonical());
    let covers = || listening.is_unspecified() && (listening.is_ipv6() || ip.is_ipv4());
    // A connection to the wildcard address goes to the loopback interface.
    let is_same = ip == listening || (ip.is_unspecified() && listening.is_loopback());
    address.port() == own.port() && (is_same || (covers() && UdpSocket::bind((ip, 0)).is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_outlives_the_name_server_but_not_its_name() {
        let [node, own] = [8101, 2379].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut known = Err(String::new());
        update(&mut known, look_up("127.0.0.1:8101"), own);
        update(&mut known, Err(io::Error::other("no answer").into()), own);
        assert_eq!(known, Ok(vec![node]));
        // With this flag, AI_NUMERICHOST, a name is unknown without a question to any server.
        let hints = AddrInfoHints { flags: 4, ..Default::default() };
        update(&mut known, getaddrinfo(Some("name"), None, Some(hints)).map(|_| Vec::new()), own);
        assert!(known.is_err(), "{known:?}");
    }

    #[test]
    fn only_the_gateways_own_socket_counts_as_its_address() {
        for (address, own, expected) in [
            ("127.0.0.1:2379", "127.0.0.1:2379", true),
            ("[::ffff:127.0.0.1]:2379", "127.0.0.1:2379", true),
            ("0.0.0.0:2379", "127.0.0.1:2379", true),
            ("127.0.0.1:2379", "0.0.0.0:2379", true),
            ("127.0.0.1:2379", "[::]:2379", true),
            ("127.0.0.1:8101", "0.0.0.0:2379", false),
            ("127.0.0.2:2379", "127.0.0.1:2379", false),
            ("[::1]:2379", "0.0.0.0:2379", false),
        ] {
            let parse = |text: &str| text.parse().expect(text);
            assert_eq!(reaches(parse(address), parse(own)), expected, "{address} {own}");
        }
    }
}
