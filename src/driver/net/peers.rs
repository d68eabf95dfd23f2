//! The links to other nodes: dialing them, accepting them, and reporting their end.
//!
//! Each pair of nodes has one link. The higher ID dials at once. The lower ID dials after a second without a link,
//! because its own name may not resolve until it is linked and ready.
//!
//! When a link ends, both sides check at once whether the peer's address still accepts connections. If not, its process
//! is dead, and the core receives [`LinkEvent::Refused`], at most once per completed handshake. A peer's lifeline may
//! show that the process is dead while the link still seems alive. The link is then closed, and the core receives the
//! same event. It also receives one if the peer's address refuses connections before their first link.
//!
//! The core also learns how far an attempt to connect has got, so that it can wait for a distant leader's link.
//!
//! Each peer's events are delivered in order: up, messages, down. All are sent under the table's lock, so no message
//! can follow the end of its link.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bequest_recovery::admin::AdminError;
use bequest_recovery::backoff::Backoff;
use bytes::Bytes;
use tokio::net::lookup_host;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::counters::Counters;
use super::handshake::greet;
use super::lifeline;
use super::link::{self, SendQueue};
use super::reconnect::{CONNECT_LIMIT, FAST_RETRIES_MAX, GOOD_LINK_MIN, connect, was_reset};
use super::stream::Stream;
use super::trust::{ENDED, Registered, Trust};
use crate::driver::inbox::{Delivery, Inbox};
use crate::replica::{Incarnation, Input, LinkEvent, LinkProgress, NodeId};
use crate::wire::frame::{FRAME_BYTES_MAX, FrameError};
use crate::wire::handshake::{HandshakeError, Hello, Identity, Lifeline};

const BACK_OFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_secs(1));
/// The lower ID waits this long before each attempt. Two links that cross replace each other, and the higher ID then wins.
const DIAL_BACK_DELAY: Duration = Duration::from_secs(1);
const LOOKUP_LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOOK_UP_LIMIT: Duration = Duration::from_secs(15);
const PROBE_LIMIT: Duration = Duration::from_secs(1);
// How long after a link's end the peer's port is probed for a refusal.
const SUSPICION_LIMIT: Duration = Duration::from_secs(2);
pub(crate) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
// A bound on the per-peer state. It is far more than a cluster with groups of seven needs.
const PEERS_MAX: usize = 256;

/// All links of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) me: NodeId,
    pub(crate) nonce: u64,
    /// The port of this process's lifeline, if it has one.
    pub(crate) lifeline: Option<u16>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) trust: Trust,
    inbox: Inbox,
    runtime: Handle,
    identity: watch::Sender<Option<Identity>>,
    table: Mutex<HashMap<NodeId, Peer>>,
}

struct Peer {
    target: watch::Sender<Option<DialTarget>>,
    link: Option<Link>,
    // The last incarnation that runs an outdated release.
    outdated: Option<Incarnation>,
    // Number of the newest link, counted from 1.
    links: u64,
    // The peer's end of the newest link.
    linked_ip: Option<IpAddr>,
    // Whether the task that keeps dialling the peer has been started.
    has_dialer: bool,
    // Whether to report a refused connection. That is done once before the first handshake, and once after each.
    may_report_refusal: bool,
    // The task that checks, after the newest link has ended, whether the peer's process is dead.
    suspicion: Option<AbortHandle>,
}

// The incarnation, address and key to link to, from the core's latest `Dial`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DialTarget {
    incarnation: Incarnation,
    address: String,
    key: Bytes,
}

struct Link {
    number: u64,
    incarnation: Incarnation,
    queue: SendQueue,
    task: AbortHandle,
    /// Never sends. Its receivers notice when the link is dropped.
    lifetime: watch::Sender<()>,
}

impl Peers {
    /// Until [`identify`](Self::identify) is called, only probes are answered.
    pub(crate) fn new(
        me: NodeId,
        nonce: u64,
        lifeline: Option<u16>,
        inbox: Inbox,
        runtime: Handle,
        counters: Arc<Counters>,
        trust: Trust,
    ) -> Self {
        let identity = watch::Sender::new(None);
        let shared = Shared { me, nonce, lifeline, counters, trust, inbox, runtime, identity, table: Mutex::default() };
        Self { shared: Arc::new(shared) }
    }

    /// Sets the identity that this node presents in handshakes.
    pub(crate) fn identify(&self, identity: Identity) {
        self.shared.identity.send_replace(Some(identity));
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        *self.shared.identity.borrow()
    }

    /// Keeps a link to this incarnation of the peer, or a later one, at this address.
    pub(crate) fn dial(&self, peer: NodeId, incarnation: Incarnation, address: String, key: Bytes) {
        let mut table = self.table();
        let Some(entry) = entry(&mut table, peer) else {
            tracing::warn!(peer = peer.0, limit = PEERS_MAX, "too many peers, not connecting");
            return;
        };
        entry.target.send_replace(Some(DialTarget { incarnation, address, key }));
        if entry.link.as_ref().is_some_and(|link| link.incarnation < incarnation) {
            self.close(peer, entry);
        }
        if self.shared.me != peer && !entry.has_dialer {
            entry.has_dialer = true;
            let targets = entry.target.subscribe();
            self.shared.runtime.spawn(self.clone().keep_dialling(peer, targets));
        }
    }

    /// Returns what the core's latest `Dial` has said of the peer.
    pub(super) fn registered(&self, peer: NodeId) -> Option<Registered> {
        let DialTarget { incarnation, key, .. } = self.table().get(&peer)?.target.borrow().clone()?;
        Some(Registered { incarnation, key })
    }

    /// Ends the link to this incarnation of the peer, stops dialling it, and accepts only later incarnations.
    pub(crate) fn refuse(&self, peer: NodeId, incarnation: Incarnation) {
        tracing::warn!(peer = peer.0, "not linking to a peer: {}", AdminError::OlderRelease { node: peer.0 });
        let mut table = self.table();
        let Some(entry) = entry(&mut table, peer) else { return };
        entry.outdated = Some(incarnation);
        // The dialer ends with its channel.
        entry.target = watch::Sender::new(None);
        entry.has_dialer = false;
        if entry.link.as_ref().is_some_and(|link| link.incarnation <= incarnation) {
            self.close(peer, entry);
        }
    }

    /// Stops dialling a peer, unless a link has come up. The core then forgets it again after that link's end.
    pub(crate) fn forget(&self, peer: NodeId) {
        let mut table = self.table();
        if table.get(&peer).is_some_and(|entry| entry.link.is_none())
            && let Some(suspicion) = table.remove(&peer).and_then(|entry| entry.suspicion)
        {
            suspicion.abort();
        }
    }

    /// Queues a message on the peer's link. Drops it if there is no link, or its queue is full.
    pub(crate) fn send(&self, peer: NodeId, message: Bytes) {
        if message.len() > FRAME_BYTES_MAX || message.is_empty() {
            // The core's limits keep messages far smaller. Dropping one is safe, because the network may do so too.
            tracing::error!(bytes = message.len(), limit = FRAME_BYTES_MAX, "dropped a peer message of invalid size");
            return;
        }
        let table = self.table();
        let sent = table.get(&peer).and_then(|peer| peer.link.as_ref()).is_some_and(|link| link.queue.push(message));
        if !sent {
            self.shared.counters.count_message_dropped();
        }
    }

    /// Finds out which process answers at the address, and reports it as [`Input::Probed`].
    pub(crate) fn probe(&self, address: String) {
        let peers = self.clone();
        self.shared.runtime.spawn(async move {
            let nonce = peers.ask(&address, None, || ()).await.ok();
            peers.shared.inbox.input(Input::Probed { nonce });
        });
    }

    /// Asks the process at the address for its nonce.
    ///
    /// Probes never use TLS, so that a duplicate process is found whatever its certificate. The nonce is no secret.
    async fn ask(
        &self,
        address: &str,
        linked_ip: Option<IpAddr>,
        on_accepted: impl FnOnce(),
    ) -> Result<u64, HandshakeError> {
        let found = look_up(address).await?;
        let asked = async {
            let mut stream = connect(found, linked_ip).await.map_err(FrameError::Ended)?;
            on_accepted();
            greet(&mut stream, &Hello::probe(self.shared.me, self.shared.nonce)).await
        };
        let welcome = timeout(PROBE_LIMIT, asked).await.map_err(|_| HandshakeError::Deadline)??;
        Ok(welcome.nonce())
    }

    /// Finds out whether a process runs at the address of a peer with a higher ID, which would then dial this node.
    async fn ask_peer(&self, peer: NodeId, target: &DialTarget) -> Result<(), HandshakeError> {
        let on_accepted = || self.report_progress(peer, LinkProgress::Accepted);
        let asked = self.ask(&target.address, self.linked_ip(peer), on_accepted).await;
        self.report_progress(peer, if asked.is_ok() { LinkProgress::Answered } else { LinkProgress::Failed });
        asked.map(drop)
    }

    async fn keep_dialling(self, peer: NodeId, mut targets: watch::Receiver<Option<DialTarget>>) {
        let mut identities = self.shared.identity.subscribe();
        let mut back_off = BACK_OFF.min;
        let mut failures = FailureLog::default();
        let is_lower = self.shared.me < peer;
        // The remaining retries without back-off.
        let mut fast_retries = 0;
        let first_target = targets.borrow().clone();
        if let (true, Some(target)) = (is_lower, first_target) {
            self.shared.runtime.spawn(self.clone().check_before_first_link(peer, target));
        }
        while targets.has_changed().is_ok() {
            if is_lower {
                tokio::time::sleep(DIAL_BACK_DELAY).await;
            }
            let identity = match identities.wait_for(Option::is_some).await {
                Ok(identity) => *identity,
                Err(_) => return,
            };
            let target = targets.borrow_and_update().clone();
            let (Some(identity), Some(target)) = (identity, target) else { return };
            let began = Instant::now();
            match self.link_to(peer, identity, &target).await {
                Ok(mut link) => {
                    failures.last = None;
                    let began = Instant::now();
                    // Wait until the link ends, whether it fails or a newer link or `Dial` replaces it.
                    let _ = link.changed().await;
                    if began.elapsed() >= GOOD_LINK_MIN {
                        back_off = BACK_OFF.min;
                        fast_retries = FAST_RETRIES_MAX;
                        continue;
                    }
                }
                Err(error) => {
                    self.report_progress(peer, LinkProgress::Failed);
                    if is_refused(&error)
                        && !is_lower
                        && let Some(entry) = self.table().get_mut(&peer)
                    {
                        self.report_refused(peer, entry);
                    }
                    if fast_retries > 0 && is_reset(&error) {
                        fast_retries -= 1;
                        continue;
                    }
                    tracing::debug!(peer = peer.0, address = target.address, %error, after = ?began.elapsed(), "peer connection attempt failed");
                    failures.record(peer, &target.address, &error);
                }
            }
            tokio::select! {
                () = tokio::time::sleep(back_off) => back_off = BACK_OFF.after(back_off),
                changed = targets.changed() => match changed {
                    Ok(()) => back_off = BACK_OFF.min,
                    Err(_) => return,
                },
            }
        }
    }

    /// Returns the lifetime of the peer's link, and dials if there is none.
    async fn link_to(
        &self,
        peer: NodeId,
        identity: Identity,
        target: &DialTarget,
    ) -> Result<watch::Receiver<()>, HandshakeError> {
        let existing = || Some(self.table().get(&peer)?.link.as_ref()?.lifetime.subscribe());
        if let Some(link) = existing() {
            return Ok(link);
        }
        let found = look_up(&target.address).await?;
        // The peer may have dialed during a slow lookup.
        if let Some(link) = existing() {
            return Ok(link);
        }
        let connecting = timeout(CONNECT_LIMIT, connect(found, self.linked_ip(peer)));
        let stream = connecting.await.map_err(|_| HandshakeError::Deadline)?.map_err(FrameError::Ended)?;
        self.report_progress(peer, LinkProgress::Accepted);
        stream.set_nodelay(true).map_err(FrameError::Ended)?;
        let hello = Hello::link(self.shared.me, self.shared.nonce, identity, peer).with_lifeline(self.shared.lifeline);
        let greeted = timeout(HANDSHAKE_LIMIT, Stream::greet(stream, &self.shared.trust, (peer, &target.key), &hello));
        let (stream, welcome) = greeted.await.map_err(|_| HandshakeError::Deadline)??;
        let incarnation = welcome.accept(peer, identity)?;
        // Plaintext proves nothing, and the claim of a later incarnation would keep that one's real process out.
        if matches!(stream, Stream::Plain(_)) && incarnation != target.incarnation {
            return Err(HandshakeError::OtherProcess);
        }
        let link = self.establish(peer, incarnation, welcome.lifeline(), stream);
        link.ok_or(HandshakeError::Stranger(ENDED))
    }

    /// Why a link to this incarnation would be refused now, if it would. [`establish`](Self::establish) checks again.
    pub(crate) fn objection(&self, peer: NodeId, incarnation: Incarnation) -> Option<&'static str> {
        entry(&mut self.table(), peer).map_or(Some("too many peers"), |entry| entry.objection(incarnation))
    }

    /// Makes a connection the peer's link after its handshake, replacing any other. Returns `None` if it is rejected.
    pub(crate) fn establish(
        &self,
        peer: NodeId,
        incarnation: Incarnation,
        lifeline: Option<Lifeline>,
        stream: Stream,
    ) -> Option<watch::Receiver<()>> {
        let mut table = self.table();
        let entry = entry(&mut table, peer).filter(|entry| entry.objection(incarnation).is_none())?;
        self.close(peer, entry);
        if let Some(suspicion) = entry.suspicion.take() {
            suspicion.abort();
        }
        entry.may_report_refusal = true;
        entry.links += 1;
        entry.linked_ip = stream.peer_addr().ok().map(|address| address.ip());
        let number = entry.links;
        let (queue, queued) = link::queue();
        let peers = self.clone();
        // The task needs the lock to deliver a message, so none can precede the `Up` event.
        let task = self.shared.runtime.spawn(async move {
            let deliver = |message, permit| peers.deliver(peer, number, message, permit);
            let crash = lifeline::crash(&stream, lifeline);
            let withdrawal = peers.shared.trust.withdrawal(&stream);
            tokio::select! {
                // Deliver a dead process's last messages first. Most of them have already arrived.
                biased;
                error = link::run(stream, queued, deliver) => peers.ended(peer, number, &error),
                () = crash => peers.crashed(peer, number),
                () = withdrawal => {
                    let cause = std::io::Error::other("the CA of the peer's certificate has been removed");
                    peers.ended(peer, number, &FrameError::Ended(cause));
                }
            }
        });
        let (lifetime, watcher) = watch::channel(());
        entry.link = Some(Link { number, incarnation, queue, task: task.abort_handle(), lifetime });
        self.report(peer, LinkEvent::Up { incarnation });
        tracing::debug!(peer = peer.0, incarnation = incarnation.0, "peer connected");
        Some(watcher)
    }

    /// Passes a message to the event loop. Returns `false` if its link is no longer current, or the event loop has
    /// exited.
    fn deliver(&self, peer: NodeId, number: u64, message: Bytes, permit: tokio::sync::OwnedSemaphorePermit) -> bool {
        let table = self.table();
        let current = table.get(&peer).and_then(|peer| peer.link.as_ref()).is_some_and(|link| link.number == number);
        current && self.shared.inbox.put(Delivery::Message { peer, message, permit })
    }

    fn ended(&self, peer: NodeId, number: u64, error: &FrameError) {
        if error.is_bad_frame() {
            self.shared.counters.count_bad_frame();
        }
        let mut table = self.table();
        let Some(entry) = table.get_mut(&peer) else { return };
        if entry.link.take_if(|link| link.number == number).is_none() {
            return;
        }
        tracing::debug!(peer = peer.0, %error, "peer disconnected");
        self.report(peer, LinkEvent::Down);
        let target = entry.target.borrow().clone();
        // The node with the higher ID dials again at once, which shows whether the peer is dead. The other one must
        // probe.
        let is_lower = self.shared.me < peer;
        if !is_lower {
            return;
        }
        if let Some(target) = target {
            let suspicion = self.shared.runtime.spawn(self.clone().suspect(peer, number, target));
            entry.suspicion = Some(suspicion.abort_handle());
        }
    }

    /// Handles a crash that the lifeline has shown, although the link may still seem alive.
    fn crashed(&self, peer: NodeId, number: u64) {
        let mut table = self.table();
        let current = |entry: &&mut Peer| entry.link.as_ref().is_some_and(|link| link.number == number);
        let Some(entry) = table.get_mut(&peer).filter(current) else { return };
        tracing::debug!(peer = peer.0, "peer process exited");
        self.close(peer, entry);
        self.report_refused(peer, entry);
    }

    /// The lower ID dials late, but a starting node should learn at once that nothing listens at the leader's address.
    async fn check_before_first_link(self, peer: NodeId, target: DialTarget) {
        let is_new = |entry: &Peer| entry.links == 0;
        if !self.table().get(&peer).is_some_and(is_new) {
            return;
        }
        if self.ask_peer(peer, &target).await.is_err_and(|error| is_refused(&error))
            && let Some(entry) = self.table().get_mut(&peer).filter(|entry| is_new(entry))
        {
            self.report_refused(peer, entry);
        }
    }

    /// Probes a peer with a higher ID after its link has ended, to find out whether its process is dead.
    async fn suspect(self, peer: NodeId, number: u64, target: DialTarget) {
        let began = Instant::now();
        let mut pause = BACK_OFF.min;
        let mut fast_retries = FAST_RETRIES_MAX;
        while began.elapsed() < SUSPICION_LIMIT {
            match self.ask_peer(peer, &target).await {
                Err(error) if is_refused(&error) => {
                    let mut table = self.table();
                    let Some(entry) = table.get_mut(&peer) else { return };
                    let incarnation = entry.target.borrow().as_ref().map(|now| now.incarnation);
                    if entry.links == number && incarnation == Some(target.incarnation) {
                        self.report_refused(peer, entry);
                    }
                    return;
                }
                Ok(()) => return,
                Err(error) if fast_retries > 0 && is_reset(&error) => {
                    fast_retries -= 1;
                    continue;
                }
                Err(_) => {}
            }
            tokio::time::sleep(pause).await;
            pause = BACK_OFF.after(pause);
        }
    }

    fn linked_ip(&self, peer: NodeId) -> Option<IpAddr> {
        self.table().get(&peer)?.linked_ip
    }

    fn report_refused(&self, peer: NodeId, entry: &mut Peer) {
        // A link that has come up meanwhile shows that the peer is alive.
        if entry.link.is_none() && entry.may_report_refusal {
            entry.may_report_refusal = false;
            tracing::debug!(peer = peer.0, "connection refused");
            self.report(peer, LinkEvent::Refused);
        }
    }

    fn close(&self, peer: NodeId, entry: &mut Peer) {
        if let Some(link) = entry.link.take() {
            link.task.abort();
            self.report(peer, LinkEvent::Down);
        }
    }

    fn report(&self, peer: NodeId, event: LinkEvent) {
        self.shared.inbox.input(Input::Link(peer, event));
    }

    fn report_progress(&self, peer: NodeId, progress: LinkProgress) {
        self.shared.inbox.input(Input::Link(peer, LinkEvent::Progress(progress)));
    }

    fn table(&self) -> MutexGuard<'_, HashMap<NodeId, Peer>> {
        // No code panics while the table is half updated, so a poisoned lock is safe to use.
        self.shared.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Peer {
    /// Refuses an incarnation that runs an outdated release, or precedes the one that is dialed or linked.
    fn objection(&self, incarnation: Incarnation) -> Option<&'static str> {
        if self.outdated >= Some(incarnation) {
            return Some("its release links only to 0.1.8 or later; upgrade this node");
        }
        let dialed = self.target.borrow().as_ref().map_or(Incarnation(0), |target| target.incarnation);
        let linked = self.link.as_ref().map_or(Incarnation(0), |link| link.incarnation);
        (incarnation < dialed.max(linked)).then_some(ENDED)
    }
}

/// Returns the peer's entry, and creates it if necessary. Returns `None` if the table has no room for it.
fn entry(table: &mut HashMap<NodeId, Peer>, peer: NodeId) -> Option<&mut Peer> {
    if table.len() >= PEERS_MAX && !table.contains_key(&peer) {
        return None;
    }
    let target = || watch::Sender::new(None);
    let new = || Peer {
        target: target(),
        link: None,
        outdated: None,
        links: 0,
        linked_ip: None,
        has_dialer: false,
        may_report_refusal: true,
        suspicion: None,
    };
    Some(table.entry(peer).or_insert_with(new))
}

/// Logs why dialing one peer fails: a failed lookup once a minute, and any other cause when it changes.
#[derive(Default)]
struct FailureLog {
    last: Option<String>,
    lookup_logged_at: Option<Instant>,
}

impl FailureLog {
    fn record(&mut self, NodeId(peer): NodeId, address: &str, error: &HandshakeError) {
        let cause = error.to_string();
        let is_new = self.last.as_ref() != Some(&cause);
        self.last = Some(cause);
        match error {
            HandshakeError::Lookup(_) => {
                if self.lookup_logged_at.is_none_or(|at| at.elapsed() >= LOOKUP_LOG_INTERVAL) {
                    self.lookup_logged_at = Some(Instant::now());
                    tracing::warn!(peer, address, %error, "cannot connect to peer, retrying");
                }
            }
            _ if !is_new => {}
            HandshakeError::Tls(_) => tracing::warn!(peer, address, %error, "TLS handshake with peer failed, retrying"),
            _ => tracing::info!(peer, address, %error, "cannot connect to peer, retrying"),
        }
    }
}

/// Whether the peer's host refused the connection. Only such a closed port shows that a process is dead. A failed TLS
/// handshake shows that one is running.
fn is_refused(error: &HandshakeError) -> bool {
    matches!(error, HandshakeError::Frame(FrameError::Ended(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Whether the connection was accepted and then reset.
fn is_reset(error: &HandshakeError) -> bool {
    matches!(error, HandshakeError::Frame(FrameError::Ended(error)) if was_reset(error))
}

/// Resolves a peer's address. If the first of two name servers is down, this takes longer than the connect timeout.
async fn look_up(address: &str) -> Result<Vec<SocketAddr>, HandshakeError> {
    let found = timeout(LOOK_UP_LIMIT, lookup_host(address)).await.unwrap_or_else(|late| Err(late.into()));
    Ok(found.map_err(HandshakeError::Lookup)?.collect())
}

#[cfg(test)]
mod tests;
