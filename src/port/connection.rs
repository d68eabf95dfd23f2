//! Serves one connection, over HTTP/1.1 or HTTP/2 as its client chooses, and applies the port's limits to its requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::http::{HeaderValue, Request, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use bequest_security::accept_opened;
use http_body_util::BodyExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use super::admission::{Place, Verdict};
use super::batching::Streams;
use super::heads::{self, Meter};
use super::label::Label;
use super::overload::Overload;
use super::preface::Scanned;
use super::reconnect::Registration;
use super::request_body::RequestBody;
use super::socket::{IdleExemption, Socket};
use super::unread::{Limit, STREAM_BYTES, Unread};
use super::{NOTICE_TIME, Phase, Shared, etcd};
use crate::client::admission::Flow;
use crate::security::guard::forbid;
use crate::security::pages::Site;
use crate::security::{Access, Caller, is_health_check};

/// Pings keep a quiet HTTP/2 connection from reaching the idle timeout, and detect a dead client.
const PING_INTERVAL: Duration = Duration::from_secs(45);
const PING_TIMEOUT: Duration = Duration::from_secs(60);
/// Above the limits of the APIs, because a client opens all its watches and calls on one connection.
const STREAMS_MAX: u32 = 65_536;
/// Calls that a client may cancel before they are read. hyper closes the connection after 20, which a busy client reaches.
const CANCELLED_STREAMS_MAX: usize = 4096;
/// h2 counts each buffered DATA frame as 256 bytes or more, and closes the connection at half of its window. With this
/// ratio, flow control first stops a stream of the smallest gRPC messages, such as a burst of lease renewals.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 128 * STREAM_WINDOW_BYTES;
/// A larger response can still be refused, if its request had no effect.
const SMALL_RESPONSE_BYTES_MAX: usize = 4 << 10;
/// The APIs limit the number of requests. A larger HTTP/2 head is therefore charged while its request is served.
const SMALL_HEAD_BYTES_MAX: usize = 4 << 10;
/// Like the health checks, these are served on a port that is full.
const OPERATOR_PATHS: [&str; 6] = ["/metrics", "/status", "/ui", "/version", "/leader/transfer", "/rebuild"];
/// The only error after which etcd's Go client repeats a write, on its next node.
const RETRY_ELSEWHERE: &str = "there is no connection available";

/// Where a connection comes from and has arrived.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    pub(super) from: SocketAddr,
    /// The listener's address, if that is a loopback address.
    pub(super) loopback: Option<SocketAddr>,
}

struct Connection {
    port: Arc<Shared>,
    router: Router,
    caller: Caller,
    loopback: Option<SocketAddr>,
    place: Place,
    reconnect: Registration,
    etcd: etcd::Connection,
    meter: Arc<Meter>,
    unread: Arc<Unread>,
    exemption: IdleExemption,
}

pub(super) async fn serve(port: Arc<Shared>, router: Router, stream: TcpStream, ends: Ends, place: Place) {
    let abort = place.abort.clone();
    let etcd = etcd::Connection::default();
    let streams = Streams::default();
    tokio::select! {
        () = streams.clone().batch(Box::pin(run(port, router, stream, ends, place, etcd.clone(), streams))) => {}
        () = abort.notified() => {}
        () = etcd.evicted() => {}
    }
}

async fn run(
    port: Arc<Shared>,
    router: Router,
    stream: TcpStream,
    Ends { from, loopback }: Ends,
    place: Place,
    etcd: etcd::Connection,
    streams: Streams,
) {
    let number = Flow::unique_number();
    let reconnect = port.connections.register(number, from.ip());
    let exemption = IdleExemption::default();
    let unread = Unread::new(port.unread_bytes.clone());
    let opening = async {
        let stream = take_label(&port, stream, &reconnect).await?;
        Some(Socket::new(stream, port.idle_max, exemption.clone(), unread.clone(), streams.clone()))
    };
    let Some(accepted) = accept_opened(&port.security, opening, from).await else { return };
    let meter = Meter::new(port.clone(), from.ip(), place.abort.clone());
    let mut stream = Scanned::new(accepted.stream, meter.clone());
    tokio::select! {
        biased;
        // A port that drains serves one request on a new connection, which is usually a load balancer's check.
        () = port.reached(Phase::Closing) => if timeout(NOTICE_TIME, stream.opens_with_request()).await != Ok(true) { return },
        () = port.reached(Phase::Ready) => {}
        starts_request = stream.starts_request() => if !starts_request { return },
    }

    let mut builder = Builder::new(streams);
    builder.http1().max_buf_size(heads::HTTP1_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_header_list_size(heads::HTTP2_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let caller = accepted.caller;
    let state =
        Arc::new(Connection { port, router, caller, loopback, place, reconnect, etcd, meter, unread, exemption });
    let service = service_fn(|request| {
        let request = RequestBody::wrap(request, state.unread.clone(), &state.meter);
        Flow::serve_request(number, state.clone().respond(request))
    });
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let serving = async {
        tokio::select! {
            // A request that has already arrived is still served.
            biased;
            outcome = connection.as_mut() => outcome,
            () = state.must_close() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    tokio::select! {
        biased;
        () = accepted.withdrawal => tracing::info!(%from, "closing a connection whose client's CA has been removed"),
        outcome = serving => if let Err(error) = outcome {
            tracing::trace!(%error, "client connection failed");
        },
    }
}

/// Waits for the client's first bytes, and registers its label if it has one. Returns `None` if the connection must end.
async fn take_label(port: &Shared, mut stream: TcpStream, reconnect: &Registration) -> Option<TcpStream> {
    let closing = async {
        port.reached(Phase::Closing).await;
        sleep(NOTICE_TIME).await;
    };
    let label = tokio::select! {
        biased;
        read = timeout(port.idle_max, Label::read(&mut stream)) => read.ok()?.ok()?,
        () = closing => return None,
    };
    if let Some(label) = label {
        reconnect.set_label(label);
    }
    Some(stream)
}

impl Connection {
    async fn must_close(&self) {
        tokio::select! {
            () = self.port.reached(Phase::Closing) => {}
            () = self.reconnect.go_away() => {}
        }
    }

    fn should_reconnect(&self) -> bool {
        self.reconnect.is_asked() || *self.port.phase.borrow() >= Phase::Leaving
    }

    /// Serves one request within the port's limits. Responses that the client has not read yet are *charged* to the
    /// connection and the node, and the limits apply at three points:
    ///
    /// | When | Condition | Consequence |
    /// |---|---|---|
    /// | Before the request is served | The port is full, too much is unread, or a long head has no room. | The request is refused. |
    /// | Once the response is known | A large response of the HTTP API has no room, and its request had no effect. | A refusal replaces the response. |
    /// | Once the response is charged | Far too much is unread. | The connection is aborted. |
    async fn respond(self: Arc<Self>, mut request: Request<RequestBody>) -> Result<Response, Infallible> {
        request.extensions_mut().insert(self.caller);
        request.extensions_mut().insert(self.etcd.clone());
        let api = Api::of(&request);
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            self.reconnect.record_http2();
        }
        if let Some(refusal) = self.refuse_page(&request, api) {
            return Ok(refusal);
        }
        if !self.port.gate.is_open() {
            request.extensions_mut().insert(self.port.gate.clone());
            if matches!(api, Api::Grpc | Api::Gateway)
                && let Some(refusal) = self.port.gate.refuse(api == Api::Grpc).await
            {
                return Ok(refusal);
            }
        }
        let is_read = request.method().is_safe();
        let checked = self.check(&request, api);

        // Four guards last while the request is served. A streamed response keeps the first two until it ends.
        //
        // The gateway's watches and locks, and a rebuild, may be silent for any length of time. HTTP/1.1 has no pings.
        let may_be_silent = api == Api::Gateway || request.uri().path() == "/rebuild";
        let exemption = (may_be_silent && !is_http2).then(|| self.exemption.clone().hold());
        // The APIs limit only the requests of admitted connections.
        let charge = (!self.place.is_admitted()).then(|| self.unread.charge(STREAM_BYTES));
        let head_bytes = if is_http2 { heads::parsed_bytes(&request) } else { 0 };
        let _head = (head_bytes > SMALL_HEAD_BYTES_MAX).then(|| self.unread.charge(head_bytes));
        let is_brief = api != Api::Operator && !etcd::waits_for_others(request.uri().path());
        let _call = is_brief.then(|| self.reconnect.begin_call());
        let mut response = match checked {
            Ok(()) => self.router.clone().oneshot(request).await?,
            Err(overload) => self.refuse(overload, api),
        };

        // A streamed response has no size.
        let size = response.body().size_hint().exact().map(|size| size as usize);
        let is_large = size.is_some_and(|size| size > SMALL_RESPONSE_BYTES_MAX);
        let had_no_effect = is_read || response.status().is_client_error();
        let may_refuse = is_large && had_no_effect && api == Api::Http;
        if may_refuse && !self.unread.has_room(size.unwrap_or(0), self.limit()) {
            response = self.refuse(Overload::UnreadResponses, api);
        }

        let (mut head, body) = response.into_parts();
        // An operator's request is meant for this very node, so its client is not asked to reconnect. Nor is the client
        // of a streamed response, because Python's clients cannot cancel a stream that has `Connection: close`.
        let may_ask_to_reconnect = !is_http2 && api != Api::Operator && size.is_some();
        // Only the end of the connection frees the buffer of a long head.
        let frees_head = !is_http2 && size.is_some() && self.meter.is_charged();
        if frees_head || (may_ask_to_reconnect && self.should_reconnect()) {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }

        let body = match size {
            // etcd's server has its own budget for its results.
            Some(_) if is_large && matches!(api, Api::Grpc | Api::Gateway) => body,
            Some(1..) => self.unread.charge_body(to_bytes(body, usize::MAX).await.unwrap_or_default()).into(),
            None if exemption.is_some() || charge.is_some() => holding(body, (exemption, charge)),
            _ => body,
        };
        if is_http2 {
            self.unread.charge_headers();
        }
        if self.unread.is_far_over_limit(self.limit()) {
            self.port.overloads.record(Overload::NotReading, format_args!("from={}", self.caller.address));
            self.place.abort.notify_one();
        }
        Ok(Response::from_parts(head, body))
    }

    fn refuse_page(&self, request: &Request<RequestBody>, api: Api) -> Option<Response> {
        let Shared { security, own_names, .. } = &*self.port;
        if !security.admits_anonymous() {
            return None;
        }
        let site =
            Site { listed: security.names(), own: own_names, loopback: self.loopback, is_tls: self.caller.is_tls };
        let refusal = site.check(request).err()?.into();
        security.refusals().record(&refusal, self.caller.address);
        Some(forbid(&refusal, api == Api::Grpc))
    }

    fn check(&self, request: &Request<RequestBody>, api: Api) -> Result<(), Overload> {
        // A request without valid credentials goes on to the guard, which refuses it.
        if !self.place.is_writer()
            && api != Api::Operator
            && let Ok(access) = self.port.security.authenticate(&self.caller, request.headers())
        {
            self.admit(access)?;
        }
        if self.place.is_writer() && request.version() != Version::HTTP_2 && !self.meter.protect() {
            return Err(Overload::LongHeadRefused);
        }
        if !self.unread.has_room(0, self.limit()) {
            return Err(Overload::UnreadResponses);
        }
        Ok(())
    }

    fn admit(&self, access: Access) -> Result<(), Overload> {
        match self.place.admit(access) {
            Verdict::Admitted => {}
            Verdict::Replaced(address) => {
                let limit = self.port.admission.admitted_max;
                self.port.overloads.record(Overload::ReaderEvicted, format_args!("from={address} limit={limit}"));
            }
            Verdict::Refused => return Err(Overload::ConnectionLimit),
        }
        self.meter.record_admission();
        if self.place.is_writer() {
            self.unread.record_writer();
        }
        Ok(())
    }

    fn limit(&self) -> Limit {
        if self.place.is_admitted() { Limit::ADMITTED } else { Limit::PROVISIONAL }
    }

    fn refuse(&self, overload: Overload, api: Api) -> Response {
        let (reason, limit) = match overload {
            Overload::ConnectionLimit => {
                ("too many connections", format!("limit={}", self.port.admission.admitted_max))
            }
            Overload::LongHeadRefused => ("long headers in flight", format!("limit={}", heads::BUDGET_BYTES)),
            _ => {
                let Limit { connection_bytes, node_bytes } = self.limit();
                let limit = format!("connection_limit={connection_bytes} node_limit={node_bytes}");
                ("responses that clients have not read", limit)
            }
        };
        self.port.overloads.record(overload, format_args!("from={} {limit}", self.caller.address));
        let message = format!("{reason}: {limit}; retry later, or use another node");
        // The code is Unavailable, because any other ends the watches of etcd's Go client for good.
        let body = match api {
            Api::Grpc => {
                let text = if matches!(overload, Overload::ConnectionLimit) { RETRY_ELSEWHERE } else { &message };
                let status = [("grpc-status", "14"), ("grpc-message", text), ("bequest-reason", &message)];
                return (status, [(header::CONTENT_TYPE, "application/grpc")]).into_response();
            }
            Api::Gateway => json!({ "error": message, "code": 14, "message": message }),
            Api::Http | Api::Operator => json!({ "error": "busy", "reason": reason, "message": message }),
        };
        let headers = [(header::RETRY_AFTER, "1"), (header::CACHE_CONTROL, "no-store")];
        (StatusCode::SERVICE_UNAVAILABLE, headers, Json(body)).into_response()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    Operator,
    Grpc,
    Gateway,
    Http,
}

impl Api {
    fn of<B>(request: &Request<B>) -> Self {
        let is_grpc = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/grpc");
        match request.uri().path() {
            path if is_health_check(request.method(), path) || OPERATOR_PATHS.contains(&path) => Self::Operator,
            path if !etcd::is_call(path) => Self::Http,
            _ if request.headers().get(header::CONTENT_TYPE).is_some_and(is_grpc) => Self::Grpc,
            _ => Self::Gateway,
        }
    }
}

/// Keeps `held` until the body is dropped.
pub(crate) fn holding(body: Body, held: impl Send + 'static) -> Body {
    Body::new(body.map_frame(move |frame| {
        let _ = &held;
        frame
    }))
}
