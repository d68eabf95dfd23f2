//! Dials a node by its name, which may change its address, disappear or resolve slowly.

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest_security::dial::race;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// How long a dial waits for a lookup before it uses the name's previous addresses. The lookup continues, for the next
/// dial.
const LOOKUP_WAIT: Duration = Duration::from_millis(20);
const OWN_ADDRESS: &str = "it is this gateway's own address; name the nodes instead";

/// The addresses of the name server's last answer, or else why there are none.
type Resolved = Result<Vec<SocketAddr>, String>;

/// A `HOST:PORT`. Clones share one lookup at a time, so a dead name server blocks only one thread.
#[derive(Clone)]
pub(super) struct Address {
    text: Arc<str>,
    /// Notifying this requests a lookup. `None` for an IP address, which needs no lookup.
    wanted: Option<Arc<Notify>>,
    resolved: watch::Receiver<Resolved>,
}

impl Address {
    /// Refuses an address that reaches `own`, where the gateway listens: a connection to it would be relayed without
    /// end.
    pub(super) fn new(text: &str, own: SocketAddr) -> Result<Self> {
        if let Ok(address) = text.parse() {
            ensure!(!reaches(address, own), "cannot use {text}: {OWN_ADDRESS}");
            let (_, resolved) = watch::channel(Ok(vec![address]));
            return Ok(Self { text: text.into(), wanted: None, resolved });
        }
        let (results, resolved) = watch::channel(Err("the lookup has not ended".to_owned()));
        let wanted = Arc::new(Notify::new());
        tokio::spawn(resolve(text.to_owned(), own, Arc::clone(&wanted), results));
        Ok(Self { text: text.into(), wanted: Some(wanted), resolved })
    }

    /// The host, without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        let (host, _) = split(&self.text);
        host
    }

    pub(super) fn port(&self) -> u16 {
        let (_, port) = split(&self.text);
        port.parse().unwrap_or_default()
    }

    /// The addresses of the last lookup that succeeded.
    pub(super) fn known(&self) -> Vec<SocketAddr> {
        self.resolved.borrow().clone().unwrap_or_default()
    }

    /// Begins a lookup, and does not wait for it.
    pub(super) fn refresh(&self) {
        if let Some(wanted) = &self.wanted {
            wanted.notify_one();
        }
    }

    /// Resolves the name and connects, beginning with the address after `last`. The caller sets the time limit.
    pub(super) async fn connect(&self, last: Option<SocketAddr>) -> io::Result<TcpStream> {
        let mut resolved = self.resolved.clone();
        if let Some(wanted) = &self.wanted {
            let wait = if resolved.borrow_and_update().is_ok() { LOOKUP_WAIT } else { Duration::MAX };
            wanted.notify_one();
            let _ = timeout(wait, resolved.changed()).await;
        }
        let mut addresses = resolved.borrow().clone().map_err(io::Error::other)?;
        if let Some(position) = addresses.iter().position(|address| Some(*address) == last) {
            addresses.rotate_left(position + 1);
        }
        dial(&addresses).await
    }
}

pub(super) async fn dial(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = race(addresses, TcpStream::connect, sleep).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

async fn resolve(name: String, own: SocketAddr, wanted: Arc<Notify>, results: watch::Sender<Resolved>) {
    let mut was_failing = false;
    loop {
        wanted.notified().await;
        let text = name.clone();
        let Ok(found) = tokio::task::spawn_blocking(move || look_up(&text)).await else { return };
        match (&found, &*results.borrow()) {
            (Err(cause), Ok(addresses)) if !was_failing => {
                tracing::warn!(name, %cause, ?addresses, "cannot resolve a name; using its previous addresses");
            }
            (Ok(_), _) if was_failing => tracing::info!(name, "a name resolves again"),
            _ => {}
        }
        was_failing = found.is_err();
        results.send_modify(|known| update(known, found, own));
    }
}

fn split(text: &str) -> (&str, &str) {
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    (host.trim_matches(['[', ']']), port)
}

fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
    name.to_socket_addrs().map(Vec::from_iter)
}

/// Stores the result of a lookup in `known`.
///
/// A failed lookup keeps the previous addresses, whatever its error: an outage of the name server must not become one
/// of the group, and some resolvers report such an outage as a missing name. The polls show whether the addresses still
/// belong to the group.
fn update(known: &mut Resolved, found: io::Result<Vec<SocketAddr>>, own: SocketAddr) {
    *known = match found {
        Ok(all) if all.iter().any(|address| reaches(*address, own)) => Err(OWN_ADDRESS.to_owned()),
        Err(_) if known.is_ok() => return,
        found => found.map_err(|error| error.to_string()),
    };
}

/// Whether a connection to `address` would arrive at the socket that listens on `own`.
fn reaches(address: SocketAddr, own: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let listening = own.ip().to_canonical();
    let listens_everywhere = listening.is_unspecified() && (listening.is_ipv6() || ip.is_ipv4());
    // Only an address of this host can be bound.
    let is_local = || UdpSocket::bind((ip, 0)).is_ok();
    // A connection to the wildcard address goes to the loopback interface.
    let is_same = ip == listening || (ip.is_unspecified() && listening.is_loopback());
    address.port() == own.port() && (is_same || (listens_everywhere && is_local()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_answer_replaces_the_addresses() {
        let [node, moved, own] = [8101, 8102, 2379].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut known = Err(String::new());
        update(&mut known, Err(io::Error::other("no such name")), own);
        assert_eq!(known, Err("no such name".to_owned()));
        update(&mut known, look_up("127.0.0.1:8101"), own);
        update(&mut known, Err(io::Error::other("no such name")), own);
        assert_eq!(known, Ok(vec![node]));
        update(&mut known, Ok(vec![moved]), own);
        assert_eq!(known, Ok(vec![moved]));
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
