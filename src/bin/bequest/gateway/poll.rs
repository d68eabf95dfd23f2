//! Polls one node's `/status` and `/health?balancer`, over one connection.

use std::time::Duration;

use anyhow::{anyhow, Context, Result};
use bequest::security::{ClientCredentials, ClientTls};
use bequest_security::Stream;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::client::conn::http1::{handshake, SendRequest};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::Request;
use hyper_util::rt::TokioIo;
use percent_encoding::{utf8_percent_encode, NON_ALPHANUMERIC};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout, Instant};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::address::Address;
use super::report::{is_shutting_down, Check, Report, Status};

/// Half of this is added to a failover, on average.
pub(super) const INTERVAL: Duration = Duration::from_millis(30);
/// After a poll that failed. Each dial also costs the name server a lookup.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// For the check of a node that serves. A node that shuts down gives 250 ms of notice.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// For a dial, and for a request. A new connection then escapes TCP's back-off, and finds a changed address.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// A refused `/status` costs the node a connection, and counts as a security event.
const STATUS_RETRY: Duration = Duration::from_secs(2);
const BODY_BYTES_MAX: usize = 256 << 10;

pub(super) struct Poller {
    port: Port,
    status_path: String,
    check_path: String,
    /// When the node last passed its check, unless it has failed since.
    passed_at: Option<Instant>,
    /// When `/status` was last unusable, and why.
    refusal: Option<(Instant, String)>,
}

/// A node's HTTP port.
struct Port {
    address: Address,
    credentials: ClientCredentials,
    tls: Option<ClientTls>,
    connection: Option<Connection>,
}

struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    /// Closes the socket when it is dropped.
    _task: JoinSet<hyper::Result<()>>,
}

impl Poller {
    pub(super) fn new(
        address: Address,
        group: Option<&str>,
        credentials: ClientCredentials,
        tls: Option<ClientTls>,
    ) -> Self {
        let group = group.map(|name| format!("group={}", utf8_percent_encode(name, NON_ALPHANUMERIC)));
        let with = |separator| group.as_ref().map(|group| format!("{separator}{group}")).unwrap_or_default();
        Self {
            port: Port { address, credentials, tls, connection: None },
            status_path: format!("/status{}", with('?')),
            check_path: format!("/health?balancer{}", with('&')),
            passed_at: None,
            refusal: None,
        }
    }

    /// Sends the result of each poll, which is `None` if it failed.
    pub(super) async fn run(mut self, node: usize, polls: mpsc::Sender<(usize, Option<Report>)>) {
        let mut failure = None;
        loop {
            let began = Instant::now();
            let polled = self.poll().await;
            let (address, cause) = (&self.port.address, polled.as_ref().err().map(|error| format!("{error:#}")));
            match &cause {
                _ if cause == failure => {}
                Some(cause) => tracing::warn!(node = %address, cause, "cannot poll a node"),
                None => tracing::info!(node = %address, "a node answers again"),
            }
            failure = cause;
            if polls.send((node, polled.ok())).await.is_err() {
                return;
            }
            sleep_until(began + if failure.is_none() { INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    async fn poll(&mut self) -> Result<Report> {
        let (passed_at, mut status) = (self.passed_at.take(), None);
        if self.refusal.as_ref().is_none_or(|(at, _)| at.elapsed() >= STATUS_RETRY) {
            let (code, body) = self.port.get(&self.status_path).await?;
            if is_shutting_down(&body) {
                return Ok(Report { check: Check::ShuttingDown, status: None });
            }
            status = self.usable(Status::parse(code, &body));
        }
        self.passed_at =
            passed_at.filter(|at| status.as_ref().is_some_and(|it| it.serves) && at.elapsed() < CHECK_INTERVAL);
        if self.passed_at.is_some() {
            return Ok(Report { check: Check::Passes, status });
        }
        // The check comes second, so a status that a shutdown has changed is never taken for a failure.
        let asked_at = Instant::now();
        let (code, body) = self.port.get(&self.check_path).await?;
        let check = Check::parse(code, &body).map_err(anyhow::Error::msg)?;
        self.passed_at = (check == Check::Passes).then_some(asked_at);
        Ok(Report { check, status })
    }

    /// Logs why a status is unusable, once for each cause.
    fn usable(&mut self, parsed: Result<Option<Status>, String>) -> Option<Status> {
        let known = self.refusal.take().map(|(_, cause)| cause);
        parsed.unwrap_or_else(|cause| {
            if known.as_ref() != Some(&cause) {
                let node = &self.port.address;
                tracing::warn!(%node, cause, "cannot read /status, so the leader is unknown and a failover takes 5 s");
            }
            self.refusal = Some((Instant::now(), cause));
            None
        })
    }
}

impl Port {
    /// Returns the status code and the body. A body above the limit is returned as empty.
    async fn get(&mut self, path: &str) -> Result<(u16, Bytes)> {
        let no_response = || format!("no response within {TIMEOUT:?}");
        if let Some(connection) = self.connection.take() {
            // The node may have closed it in between, which says nothing about the node.
            if let Ok(response) =
                timeout(TIMEOUT, self.exchange(connection, path)).await.ok().with_context(no_response)?
            {
                return Ok(response);
            }
        }
        let connection = timeout(TIMEOUT, self.open()).await.ok().with_context(no_response)??;
        timeout(TIMEOUT, self.exchange(connection, path)).await.ok().with_context(no_response)?
    }

    async fn open(&self) -> Result<Connection> {
        let stream = self.address.connect().await?;
        let stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(self.address.host().to_owned())?;
                let secured = Box::pin(TlsConnector::from(tls.config()).connect(name, stream)).await;
                Box::new(secured.context("TLS failed; check --cacert, and the names in the node's certificate")?)
            }
            None => Box::new(stream),
        };
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        Ok(Connection { sender, _task: JoinSet::from_iter([connection]) })
    }

    /// Keeps the connection only if the exchange completes.
    async fn exchange(&mut self, mut connection: Connection, path: &str) -> Result<(u16, Bytes)> {
        let mut request = Request::get(path).header(HOST, self.address.to_string());
        if let Some(token) = self.credentials.current_token() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        connection.sender.ready().await?;
        let (head, body) = connection.sender.send_request(request.body(Empty::new())?).await?.into_parts();
        let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => return Ok((head.status.as_u16(), Bytes::new())),
            Err(error) => return Err(anyhow!(error)),
        };
        self.connection = Some(connection);
        Ok((head.status.as_u16(), body))
    }
}
