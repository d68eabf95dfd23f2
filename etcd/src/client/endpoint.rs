//! One endpoint and its HTTP/2 connection.
//!
//! tonic runs directly on hyper's connection. Its `Channel` would add a queue and a task to every request.

use std::net::Ipv6Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use http::StatusCode;
use http::uri::{PathAndQuery, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::error::Error;
use super::token::Token;

const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// etcd closes connections that ping more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

pub(super) type Connector = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Transport>>> + Send + Sync>;

/// Splits an endpoint into whether it starts with `https://`, and its `HOST:PORT`. Resolves no name.
///
/// # Errors
/// [`Error::Invalid`] if it is not `HOST:PORT`, optionally after `http://` or `https://`.
pub fn parse_endpoint(text: &str) -> Result<(bool, &str), Error> {
    if text.contains('@') {
        return Err(Error::invalid("an endpoint cannot contain credentials; expected HOST:PORT"));
    }
    let (scheme, address) = text.split_once("://").unwrap_or(("http", text));
    let address = address.strip_suffix('/').unwrap_or(address);
    // `http::Uri` checks neither the host nor the port.
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => host.parse::<Ipv6Addr>().is_ok(),
        None => (1..=253).contains(&host.len()) && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    let is_port = !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port != 0);
    let is_tls = scheme.eq_ignore_ascii_case("https");
    if is_host && is_port && (is_tls || scheme.eq_ignore_ascii_case("http")) {
        Ok((is_tls, address))
    } else {
        Err(Error::invalid(format!(
            "invalid endpoint {text:?}; expected HOST:PORT, http://HOST:PORT or https://HOST:PORT"
        )))
    }
}

/// What all endpoints of a client share.
pub(super) struct Dialer {
    connector: Option<Connector>,
    token: Option<Token>,
}

impl Dialer {
    pub(super) fn new(connector: Option<Connector>, token: Option<Token>) -> Result<Self, Error> {
        token.as_ref().map(Token::headers).transpose()?;
        Ok(Self { connector, token })
    }

    pub(super) fn has_rotating_token(&self) -> bool {
        matches!(self.token, Some(Token::Rotating(_)))
    }

    async fn dial(&self, address: &str) -> io::Result<SendRequest<Body>> {
        let stream = match &self.connector {
            Some(connect) => connect(address.to_owned()).await?,
            None => {
                let stream = bequest_security::dial::connect(address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // The requests on a connection report its errors.
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Dialer").finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) address: String,
    origin: Uri,
    dialer: Arc<Dialer>,
    sender: Mutex<Option<SendRequest<Body>>>,
    /// Held while connecting, so that concurrent calls share one connection.
    dialing: tokio::sync::Mutex<()>,
}

impl Endpoint {
    pub(super) fn new(text: &str, dialer: Arc<Dialer>) -> Result<Self, Error> {
        let (is_tls, address) = parse_endpoint(text)?;
        if is_tls && dialer.connector.is_none() {
            return Err(Error::invalid(format!("endpoint {text} needs TLS; pass its CA certificate (--cacert)")));
        }
        let origin = format!("{}://{address}", if is_tls { "https" } else { "http" }).parse();
        let origin = origin.map_err(|error| Error::invalid(format!("invalid endpoint {text:?}: {error}")))?;
        Ok(Self { address: address.to_owned(), origin, dialer, sender: Mutex::default(), dialing: Default::default() })
    }

    /// Returns the open connection, or opens one.
    pub(super) async fn connect(self: &Arc<Self>) -> io::Result<Connection> {
        let open = || self.sender().clone().filter(|sender| !sender.is_closed());
        if let Some(sender) = open() {
            return Ok(Connection { sender, endpoint: self.clone() });
        }
        let _dialing = self.dialing.lock().await;
        let sender = match open() {
            Some(sender) => sender,
            None => self.dialer.dial(&self.address).boxed().await?,
        };
        *self.sender() = Some(sender.clone());
        Ok(Connection { sender, endpoint: self.clone() })
    }

    /// Makes the next call connect again. Calls in flight continue.
    pub(super) fn disconnect(&self) {
        self.sender().take();
    }

    fn sender(&self) -> MutexGuard<'_, Option<SendRequest<Body>>> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open connection, for one call.
pub(super) struct Connection {
    sender: SendRequest<Body>,
    pub(super) endpoint: Arc<Endpoint>,
}

impl Connection {
    pub(super) fn unary<Q: Message + 'static, R: Message + Default + 'static>(
        self,
        path: &'static str,
        request: Q,
    ) -> BoxFuture<'static, Result<R, Status>> {
        let opened = self.stream(path, Request::new(futures::stream::iter([request])));
        Box::pin(async move {
            let mut responses = opened.await?;
            let response = responses.message().await?.ok_or_else(|| Status::internal("the response is missing"))?;
            // Dropping a stream before its end would reset it.
            responses.trailers().await?;
            Ok(response)
        })
    }

    pub(super) fn stream<Q: Message + 'static, R: Message + Default + 'static>(
        self,
        path: &'static str,
        requests: Request<impl Stream<Item = Q> + Send + 'static>,
    ) -> BoxFuture<'static, Result<Streaming<R>, Status>> {
        let Self { mut sender, endpoint } = self;
        let origin = endpoint.origin.clone();
        let headers = match endpoint.dialer.token.as_ref().map(Token::headers).transpose() {
            Ok(headers) => headers.unwrap_or_default(),
            Err(error) => return Box::pin(std::future::ready(Err(Status::unauthenticated(error.to_string())))),
        };
        let transport = tower::service_fn(move |mut request: http::Request<Body>| {
            request.headers_mut().extend(headers.clone());
            sender.send_request(request).map(check_http_status)
        });
        let mut grpc = Grpc::with_origin(transport, origin).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Box::pin(async move {
            Ok(grpc.streaming(requests, PathAndQuery::from_static(path), ProstCodec::default()).await?.into_inner())
        })
    }
}

/// The server has not begun a call, because it was closing the connection.
#[derive(Debug, thiserror::Error)]
#[error("the connection was closing")]
pub(super) struct Unprocessed;

/// hyper cancels only requests that it has not sent. An orderly GOAWAY fails only the streams that the server ignores.
fn mark_unprocessed(error: hyper::Error) -> tower::BoxError {
    let is_ignored =
        |cause: &h2::Error| cause.is_go_away() && cause.is_remote() && cause.reason() == Some(h2::Reason::NO_ERROR);
    let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref());
    if error.is_canceled() || cause.is_some_and(is_ignored) { Unprocessed.into() } else { error.into() }
}

/// A proxy or another API answers in plain HTTP, whose body tonic would report as a corrupt message.
fn check_http_status<B>(result: hyper::Result<http::Response<B>>) -> Result<http::Response<B>, tower::BoxError> {
    let response = result.map_err(mark_unprocessed)?;
    let code = match response.status() {
        StatusCode::OK => return Ok(response),
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::Unimplemented,
        _ => Code::Unavailable,
    };
    Err(Status::new(code, format!("HTTP status {}; check the endpoint and the credentials", response.status())).into())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_a_port() {
        for good in ["a:1", "10.0.0.1:2379", "[::1]:65535", "my_host.example.:80"] {
            assert_eq!(parse_endpoint(good), Ok((false, good)));
            assert_eq!(parse_endpoint(&format!("HTTPS://{good}/")), Ok((true, good)));
        }
        for bad in ["", "a", ":1", "a:", "a:0", "a:+1", "a:65536", "::1:1", "[a]:1", "a b:1", "a:1/v3", "zk://a:1"] {
            assert!(parse_endpoint(bad).is_err_and(|error| error.to_string().contains("HOST:PORT")), "{bad}");
        }
        assert!(parse_endpoint("http://u:secret@a:1").is_err_and(|error| !error.to_string().contains("secret")));
    }

    #[test]
    fn a_valid_uri_can_be_an_invalid_endpoint() {
        for text in ["http://:1", "http://a:+1", "http://a:65536", "http://[a]:1", "http://$(POD_IP):1"] {
            assert_eq!(text.parse::<Uri>().expect(text).scheme_str(), Some("http"));
            assert!(parse_endpoint(text).is_err_and(|error| error.to_string().contains("HOST:PORT")), "{text}");
        }
    }

    #[test]
    fn an_http_refusal_is_final_and_a_gateway_error_is_not() {
        let refusal = |status: u16| {
            let response = http::Response::builder().status(status).body(()).expect("valid");
            Error::refusal(&Status::from_error(check_http_status(Ok(response)).expect_err("not 200")))
        };
        assert!(matches!(refusal(401), Some(Error::Refused { code: Code::Unauthenticated, .. })));
        assert_eq!(refusal(502), None);
    }

    #[test]
    fn an_accepted_endpoint_means_the_same_in_a_url() {
        let pieces = ["http://", "https://", "a", "a", ":1", ":1", ":", "/", "[::1]", "[", "?", "#", "%", "é", "."];
        let mut rng = StdRng::seed_from_u64(1);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let text: String = (0..rng.random_range(0..6)).map(|_| *pieces.choose(&mut rng).expect("some")).collect();
            let Ok((_, address)) = parse_endpoint(&text) else { continue };
            let uri: Uri = format!("http://{address}").parse().expect(&text);
            assert_eq!(format!("{}:{}", uri.host().expect(&text), uri.port().expect(&text)), address);
            accepted += 1;
        }
        assert!(accepted > 0);
    }
}
