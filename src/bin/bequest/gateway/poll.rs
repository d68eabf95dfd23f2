//! Polls one node's `/status` and `/health?balancer`, over one connection.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bequest::security::{ClientCredentials, ClientTls};
use bequest::unstable::Label;
use bequest_security::Stream;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::address::{self, Address};
use super::identity::Answer;
use super::report::{Check, Claim, Report, Status, is_shutting_down};

/// The time between two polls of a node. On average, half of it is added to the clients' downtime in a failover.
pub(super) const INTERVAL: Duration = Duration::from_millis(30);
/// The time until the next poll after one that failed. Each dial also costs the name server a lookup.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two health checks of a node that serves. A node that shuts down gives 250 ms of notice.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a dial, and of a request. After it, the poller opens a new connection, which escapes TCP's back-off
/// and finds a changed address.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// The time before an unusable `/status` is requested again. Each refused request costs the node a connection, and
/// counts as a security event.
const STATUS_RETRY: Duration = Duration::from_secs(2);
/// How often the name of a refused endpoint is searched for another address.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The time before a label that did not get through is tried again.
const LABEL_RETRY: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 256 << 10;

/// The result of one poll.
pub(super) struct Poll {
    /// The last ticket that was issued before it began.
    pub(super) ticket: u64,
    /// Whether the poll was due or has failed. An extra poll that succeeded for a new client is not regular.
    pub(super) is_regular: bool,
    /// The address that answered.
    pub(super) source: Option<SocketAddr>,
    /// `None` if nothing answered.
    pub(super) answer: Option<Answer>,
    /// `None` if the poll failed.
    pub(super) report: Option<Report>,
    /// The label for connections to `source`, if it is known to get through.
    pub(super) label: Option<Label>,
}

/// What the router asks of a [`Poller`].
#[derive(Clone, Default)]
pub(super) struct Requests {
    tickets: watch::Sender<u64>,
    is_refused: Arc<AtomicBool>,
}

pub(super) struct Poller {
    port: Port,
    requests: Requests,
    searched_at: Instant,
    status_path: String,
    check_path: String,
    reconnect_path: String,
    label: Label,
    label_trial: Option<LabelTrial>,
    /// When the node last passed its check, unless it has failed since.
    passed_at: Option<Instant>,
    /// When `/status` was last unusable, and why.
    refusal: Option<(Instant, String)>,
    /// The connection on which the refusals began, if every poll since has succeeded. The node closes a connection
    /// that it refuses, so later ones stand for that one.
    refused_on: Option<u64>,
}

/// The outcome of a request on a connection with a label.
#[derive(Clone, Copy)]
struct LabelTrial {
    /// The status connection that was open. The next one may reach another process.
    connection: u64,
    at: Instant,
    has_passed: bool,
}

/// A node's HTTP port.
struct Port {
    address: Address,
    credentials: ClientCredentials,
    tls: Option<ClientTls>,
    connection: Option<Connection>,
    /// The last connection that was opened.
    origin: Option<Origin>,
    /// An address that the next connection tries last.
    avoided: Option<SocketAddr>,
}

#[derive(Clone, Copy)]
struct Origin {
    number: u64,
    address: SocketAddr,
}

struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    /// Closes the socket when it is dropped.
    _task: JoinSet<hyper::Result<()>>,
}

impl Requests {
    /// Asks for a poll at once. Returns a ticket: only a poll that begins from now on has that ticket or a higher one.
    pub(super) fn ask_for_poll(&self) -> u64 {
        self.tickets.send_modify(|ticket| *ticket += 1);
        *self.tickets.borrow()
    }

    pub(super) fn set_refused(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }
}

impl Poller {
    pub(super) fn new(
        address: Address,
        requests: Requests,
        label: Label,
        group: Option<&str>,
        credentials: ClientCredentials,
        tls: Option<ClientTls>,
    ) -> Self {
        let group = group.map(|name| format!("group={}", utf8_percent_encode(name, NON_ALPHANUMERIC)));
        let with = |separator| group.as_ref().map(|group| format!("{separator}{group}")).unwrap_or_default();
        Self {
            port: Port { address, credentials, tls, connection: None, origin: None, avoided: None },
            requests,
            searched_at: Instant::now(),
            status_path: format!("/status{}", with('?')),
            check_path: format!("/health?balancer{}", with('&')),
            // The second parameter covers the connections without a label, if the gateway's credentials allow that.
            reconnect_path: format!("/status?reconnect={label}&reconnect{}", with('&')),
            label,
            label_trial: None,
            passed_at: None,
            refusal: None,
            refused_on: None,
        }
    }

    /// Sends the result of each poll.
    pub(super) async fn run(mut self, node: usize, polls: mpsc::Sender<(usize, Poll)>) {
        let mut tickets = self.requests.tickets.subscribe();
        let mut failure = None;
        let mut due = Instant::now();
        loop {
            self.leave_refused_address();
            let began = Instant::now();
            let ticket = *tickets.borrow_and_update();
            let mut heard = None;
            let polled = self.poll(&mut heard).await;
            let status = polled.as_ref().ok().and_then(|report| report.status.as_ref());
            let label =
                if status.is_some_and(|status| status.accepts_labels) { self.tried_label().await } else { None };
            if polled.is_err() || self.refusal.is_none() {
                self.refused_on = None;
            }
            if polled.as_ref().is_err_and(is_tls_failure) {
                heard = self.heard(Claim::Hidden, None);
            }
            let address = &self.port.address;
            let cause = polled.as_ref().err().map(|error| format!("{error:#}"));
            if cause != failure {
                match &cause {
                    Some(cause) => {
                        tracing::warn!(node = %address, cause, "cannot poll a node, so cannot fail over to it");
                    }
                    None => tracing::info!(node = %address, "a node answers again"),
                }
            }
            failure = cause;
            let is_regular = failure.is_some() || Instant::now() >= due;
            if is_regular {
                due = if failure.is_none() { began.max(due) + INTERVAL } else { began + RETRY_INTERVAL };
            }
            let (source, answer) = heard.unzip();
            let poll = Poll { ticket, is_regular, source, answer, report: polled.ok(), label };
            if polls.send((node, poll)).await.is_err() {
                return;
            }
            let _ = timeout_at(due, tickets.changed()).await;
        }
    }

    /// Asks the node to end the gateway's connections between their requests, and returns once their calls are complete.
    pub(super) async fn ask_to_reconnect(mut self) {
        if let Err(error) = self.port.get(&self.reconnect_path).await {
            tracing::debug!(node = %self.port.address, %error, "cannot ask a node to end the connections");
        }
    }

    /// Returns the label if a request with it has reached the node. A proxy on the way that reads HTTP or TLS would
    /// reject the label, and with it every client.
    async fn tried_label(&mut self) -> Option<Label> {
        let origin = self.port.origin?;
        let is_current = |trial: &LabelTrial| trial.connection == origin.number;
        let has_passed = match self.label_trial.filter(is_current) {
            Some(trial) if trial.has_passed || trial.at.elapsed() < LABEL_RETRY => trial.has_passed,
            earlier => {
                let request = Box::pin(self.port.get_with_label(origin.address, self.label, &self.status_path));
                let has_passed = matches!(timeout(TIMEOUT, request).await, Ok(Ok(200)));
                if !has_passed && earlier.is_none() {
                    tracing::info!(
                        node = %self.port.address,
                        "cannot label connections to a node, so a stop needs write access to end them between calls"
                    );
                }
                self.label_trial = Some(LabelTrial { connection: origin.number, at: Instant::now(), has_passed });
                has_passed
            }
        };
        has_passed.then_some(self.label)
    }

    /// Closes the status connection of a refused endpoint if its name has another address, and tries that one first.
    ///
    /// A foreign node keeps the connection open, so the poller would otherwise never find the group's node at the other
    /// or new address.
    fn leave_refused_address(&mut self) {
        if !self.requests.is_refused.load(Ordering::Relaxed) || self.searched_at.elapsed() < SEARCH_INTERVAL {
            return;
        }
        self.searched_at = Instant::now();
        self.port.address.refresh();
        let refused = self.port.origin.map(|origin| origin.address);
        if self.port.address.known().into_iter().any(|address| Some(address) != refused) {
            self.port.avoided = refused;
            self.port.connection = None;
            self.refusal = None;
            self.refused_on = None;
        }
    }

    /// Attributes a claim to the last connection, and returns it with that connection's address. Returns `None` if no
    /// connection has been opened yet.
    fn heard(&self, claim: Claim, status: Option<Status>) -> Option<(SocketAddr, Answer)> {
        let origin = self.port.origin?;
        let connection = match (&claim, self.refused_on) {
            (Claim::Hidden, Some(first)) => first,
            _ => origin.number,
        };
        Some((origin.address, Answer { connection, claim, status }))
    }

    /// Sets `heard` as soon as something has answered, even if the poll then fails.
    async fn poll(&mut self, heard: &mut Option<(SocketAddr, Answer)>) -> Result<Report> {
        let passed_at = self.passed_at.take();
        let mut status = None;
        if self.refusal.as_ref().is_none_or(|(at, _)| at.elapsed() >= STATUS_RETRY) {
            let (code, body) = self.port.get(&self.status_path).await?;
            if is_shutting_down(&body) {
                *heard = self.heard(Claim::Pending, None);
                return Ok(Report { check: Check::ShuttingDown, status: None });
            }
            status = self.usable(Status::parse(code, &body));
            if self.refusal.is_none() {
                let claim = status.as_ref().map_or(Claim::Pending, |status| status.claim.clone());
                *heard = self.heard(claim, status.clone());
            } else if self.refused_on.is_none() {
                self.refused_on = self.port.origin.map(|origin| origin.number);
            }
        }
        let serves = status.as_ref().is_some_and(|status| status.serves);
        if serves && passed_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL) {
            self.passed_at = passed_at;
            return Ok(Report { check: Check::Passes, status });
        }
        // The check comes second, so a status that a shutdown has changed is never taken for a failure.
        let asked_at = Instant::now();
        let (code, body) = self.port.get(&self.check_path).await?;
        if self.refusal.is_some() {
            *heard = self.heard(Claim::Hidden, None);
        }
        let check = Check::parse(code, &body).map_err(anyhow::Error::msg)?;
        self.passed_at = (check == Check::Passes).then_some(asked_at);
        Ok(Report { check, status })
    }

    /// Returns the parsed status, if there is one. If it is unusable, records why in `refusal`, and logs each cause
    /// once.
    fn usable(&mut self, parsed: Result<Option<Status>, String>) -> Option<Status> {
        let known = self.refusal.take().map(|(_, cause)| cause);
        let cause = match parsed {
            Ok(status) => return status,
            Err(cause) => cause,
        };
        if known.as_ref() != Some(&cause) {
            let node = &self.port.address;
            tracing::warn!(%node, cause, "cannot read /status, so the node's group and role are unknown");
        }
        self.refusal = Some((Instant::now(), cause));
        None
    }
}

/// Returns whether TLS itself has failed. rustls reports its own errors and the node's alerts as `InvalidData`, and a
/// broken connection with other kinds.
fn is_tls_failure(error: &anyhow::Error) -> bool {
    error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|it| it.kind() == ErrorKind::InvalidData)
}

impl Port {
    /// Returns the status code and the body. A body above the limit is returned as empty.
    async fn get(&mut self, path: &str) -> Result<(u16, Bytes)> {
        let no_response = || format!("no response within {TIMEOUT:?}");
        if let Some(connection) = self.connection.take() {
            // If the exchange fails, retry on a new connection. The node may have closed the idle one, which says
            // nothing about its health.
            if let Ok(response) =
                timeout(TIMEOUT, self.exchange(connection, path)).await.ok().with_context(no_response)?
            {
                return Ok(response);
            }
        }
        let connection = timeout(TIMEOUT, self.open()).await.ok().with_context(no_response)??;
        timeout(TIMEOUT, self.exchange(connection, path)).await.ok().with_context(no_response)?
    }

    /// Returns the status code of a request on a connection of its own, which has `label`.
    async fn get_with_label(&self, to: SocketAddr, label: Label, path: &str) -> Result<u16> {
        let mut stream = address::dial(&[to]).await?;
        stream.write_all(&label.preamble()).await?;
        let mut connection = self.handshake(stream).await?;
        connection.sender.ready().await?;
        Ok(connection.sender.send_request(self.request(path)?).await?.status().as_u16())
    }

    async fn open(&mut self) -> Result<Connection> {
        let stream = self.address.connect(self.avoided).await?;
        let number = self.origin.map_or(0, |origin| origin.number + 1);
        self.origin = Some(Origin { number, address: stream.peer_addr()? });
        self.handshake(stream).await
    }

    async fn handshake(&self, stream: TcpStream) -> Result<Connection> {
        let stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(self.address.host().to_owned())?;
                let secured = Box::pin(TlsConnector::from(tls.config()).connect(name, stream)).await;
                Box::new(secured.map_err(|error| {
                    let explained = tls.refusal(&error).map(|refusal| format!("TLS failed: {refusal}"));
                    let text = explained.unwrap_or_else(|| "TLS failed; check that the node uses it".to_owned());
                    anyhow::Error::new(error).context(text)
                })?)
            }
            None => Box::new(stream),
        };
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        Ok(Connection { sender, _task: JoinSet::from_iter([connection]) })
    }

    fn request(&self, path: &str) -> Result<Request<Empty<Bytes>>> {
        // Without TLS, a node can take a name that it does not know for DNS rebinding.
        let host = match self.origin {
            Some(origin) if self.tls.is_none() => origin.address.to_string(),
            _ => self.address.to_string(),
        };
        let mut request = Request::get(path).header(HOST, host);
        if let Some(token) = self.credentials.current_token() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        Ok(request.body(Empty::new())?)
    }

    /// Keeps the connection only if the exchange completes.
    async fn exchange(&mut self, mut connection: Connection, path: &str) -> Result<(u16, Bytes)> {
        connection.sender.ready().await?;
        let (head, body) = connection.sender.send_request(self.request(path)?).await?.into_parts();
        let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => return Ok((head.status.as_u16(), Bytes::new())),
            Err(error) => return Err(anyhow!(error)),
        };
        self.connection = Some(connection);
        Ok((head.status.as_u16(), body))
    }
}
