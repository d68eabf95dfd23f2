//! The clients' connections to one endpoint.
//!
//! An address can change hands between a poll and a dial. A connection therefore gets its client's bytes only after a
//! poll that began when it was already open, and that found the group at the same address.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bequest::unstable::Label;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::address::{self, Address};
use super::identity::Verdict;
use super::poll::{Poll, Requests};
use super::relay::Upstream;

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Target {
    endpoint: Address,
    /// Where clients are sent. Without `--targets`, it is the endpoint.
    address: Address,
    requests: Requests,
    checked: watch::Sender<Checked>,
    /// Where the group last answered.
    home: Mutex<Option<SocketAddr>>,
    /// Each connection holds a receiver. A change announces a shutdown, and dropping the sender closes them.
    connections: Mutex<watch::Sender<()>>,
    /// Whether it has sent bytes to a client since the last decision.
    has_sent: Arc<AtomicBool>,
}

/// The outcome of the last poll.
#[derive(Clone, Copy, Default)]
struct Checked {
    ticket: u64,
    source: Option<SocketAddr>,
    is_admitted: bool,
    label: Option<Label>,
}

impl Target {
    pub(super) fn new(endpoint: Address, address: Address, requests: Requests) -> Self {
        Self {
            endpoint,
            address,
            requests,
            checked: watch::Sender::default(),
            home: Mutex::default(),
            connections: Mutex::default(),
            has_sent: Arc::default(),
        }
    }

    pub(super) fn endpoint(&self) -> &Address {
        &self.endpoint
    }

    /// Releases or rejects the connections that have waited for this poll.
    pub(super) fn publish(&self, poll: &Poll, verdict: &Verdict) {
        if let (Verdict::Own, Some(source)) = (verdict, poll.source) {
            let previous = self.home.lock().unwrap_or_else(PoisonError::into_inner).replace(source);
            // Close the connections to an address that the name has left. A host that has vanished does not reset them,
            // and the decision does not close them, because the endpoint answers again.
            if previous.is_some_and(|previous| previous != source && !self.endpoint.known().contains(&previous)) {
                self.close("its name has a new address");
            }
        }
        self.requests.set_refused(matches!(verdict, Verdict::Refused(_)));
        let Poll { ticket, source, label, .. } = *poll;
        self.checked.send_replace(Checked { ticket, source, is_admitted: verdict.admits(), label });
    }

    pub(super) fn take_has_sent(&self) -> bool {
        self.has_sent.swap(false, Ordering::Relaxed)
    }

    pub(super) fn announce_shutdown(&self) {
        self.connections().send_replace(());
    }

    /// Closes the clients' connections to this endpoint, by dropping the sender that they watch.
    pub(super) fn close(&self, reason: impl fmt::Display) {
        let count = std::mem::take(&mut *self.connections()).receiver_count();
        if count > 0 {
            tracing::warn!(to = %self, count, %reason, "closing connections");
        }
    }

    fn connections(&self) -> MutexGuard<'_, watch::Sender<()>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a connection for a client. Returns `None` if the dial fails, no poll finds the group there, or the
    /// endpoint's connections are closed meanwhile.
    ///
    /// Calls `connected` when the node has accepted, and only the poll remains.
    pub(super) async fn dial(&self, connected: impl FnOnce()) -> Option<Upstream> {
        let closing = self.connections().subscribe();
        let mut watched = closing.clone();
        let dialled = tokio::select! {
            biased;
            _ = watched.wait_for(|()| false) => return None,
            dialled = timeout(DIAL_TIMEOUT, self.connect_checked(connected)) => dialled,
        };
        match dialled.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(node) => Some(Upstream { node, closing, has_sent: Arc::clone(&self.has_sent) }),
            Err(error) => {
                tracing::debug!(to = %self, %error, "cannot connect a client");
                None
            }
        }
    }

    async fn connect_checked(&self, connected: impl FnOnce()) -> io::Result<TcpStream> {
        // A target on another host has no address that a poll could check.
        let is_polled_host = self.address.host().eq_ignore_ascii_case(self.endpoint.host());
        let polled = self.checked.borrow().source;
        let mut stream = match polled {
            // Dial the address that was polled. The name may have other addresses, which no poll has checked.
            Some(mut polled) if is_polled_host => {
                self.endpoint.refresh();
                polled.set_port(self.address.port());
                address::dial(&[polled]).await?
            }
            _ => self.address.connect(None).await?,
        };
        connected();
        let ticket = self.requests.ask_for_poll();
        let mut checks = self.checked.subscribe();
        let checked = *checks.wait_for(|checked| checked.ticket >= ticket).await.map_err(io::Error::other)?;
        let dialled = stream.peer_addr()?;
        let has_moved = is_polled_host && checked.source.is_some_and(|source| source.ip() != dialled.ip());
        if has_moved || !checked.is_admitted {
            return Err(io::Error::other("no poll has found the group at this address"));
        }
        // A service's own port knows no labels.
        if checked.source == Some(dialled)
            && let Some(label) = checked.label
        {
            stream.write_all(&label.preamble()).await?;
        }
        Ok(stream)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(formatter)
    }
}
