//! Authentication on the client port: the handshake of each connection, and the credentials of each request.

use std::borrow::Borrow;
use std::future::{ready, Future};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use http::header::{AUTHORIZATION, ORIGIN};
use http::HeaderMap;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::cause::Cause;
use crate::client::Stream;
use crate::handshake::{self, is_tls, Handshakes};
use crate::refusal::{Refusal, Refusals};
use crate::server::{access_of, ServerTls};
use crate::tokens::{Access, Tokens};

const HANDSHAKES_MAX: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The header in which etcd's gRPC clients send their token.
const ETCD_TOKEN: &str = "token";
const USE_TLS: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
    {\"error\":\"tls_required\",\"reason\":\"this port requires TLS; use https://\"}";

/// The security of a client port. The default is plaintext, with write access for everybody. Clones share everything.
///
/// A server calls [`accept`](Self::accept) for each connection and [`authenticate`](Self::authenticate) for each
/// request. Credentials are required if there are tokens or a client CA.
#[derive(Clone, Debug)]
pub struct ClientPort {
    tls: Option<ServerTls>,
    tokens: Option<Tokens>,
    handshakes: Arc<Handshakes>,
    refusals: Arc<Refusals>,
}

/// A connection whose handshake is complete.
#[non_exhaustive]
pub struct Accepted {
    /// The decrypted stream.
    pub stream: Box<dyn Stream>,
    /// The client, for [`ClientPort::authenticate`].
    pub caller: Caller,
}

/// What a connection shows about the sender of its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The client's address.
    pub address: SocketAddr,
    /// The access that the client's certificate grants, if it presented one.
    pub certificate: Option<Access>,
}

impl Default for ClientPort {
    fn default() -> Self {
        let handshakes = Arc::new(Handshakes::new(HANDSHAKES_MAX, HANDSHAKE_TIMEOUT));
        Self { tls: None, tokens: None, handshakes, refusals: Arc::new(Refusals::new("client")) }
    }
}

impl ClientPort {
    /// Requires TLS.
    #[must_use]
    pub fn with_tls(self, tls: ServerTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Accepts these tokens.
    #[must_use]
    pub fn with_tokens(self, tokens: Tokens) -> Self {
        Self { tokens: Some(tokens), ..self }
    }

    /// Limits pending handshakes to half of the server's connection limit, and to 1,024.
    #[must_use]
    pub fn with_connections_max(self, connections: usize) -> Self {
        let count = (connections / 2).clamp(1, HANDSHAKES_MAX);
        Self { handshakes: Arc::new(Handshakes::new(count, HANDSHAKE_TIMEOUT)), ..self }
    }

    /// Returns the port's TLS settings.
    pub fn tls(&self) -> Option<&ServerTls> {
        self.tls.as_ref()
    }

    /// Returns the port's tokens.
    pub fn tokens(&self) -> Option<&Tokens> {
        self.tokens.as_ref()
    }

    /// Returns the counts of refused connections and requests.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns whether requests need a token or a client certificate.
    pub fn requires_credentials(&self) -> bool {
        self.tokens.is_some() || self.tls.as_ref().is_some_and(ServerTls::verifies_clients)
    }

    /// Logs a warning if the port listens beyond loopback without authentication, or takes tokens without TLS.
    pub fn warn_if_exposed(&self, address: SocketAddr) {
        if address.ip().to_canonical().is_loopback() {
            return;
        }
        if !self.requires_credentials() {
            tracing::warn!(
                %address,
                "the client port has no authentication: anyone who reaches it can read and write; configure tokens or a \
                 client CA (--http-tokens, --http-client-ca)"
            );
        } else if self.tls.is_none() {
            tracing::warn!(%address, "tokens cross the network unencrypted; configure TLS (--http-cert, --http-key)");
        }
    }

    /// Performs the TLS handshake, if there is one, within 5 s. Call it in the connection's own task.
    ///
    /// Returns `None` if the connection ended or was refused. A refusal is recorded, and reported to the client.
    pub async fn accept(&self, stream: impl Stream + Borrow<TcpStream>, from: SocketAddr) -> Option<Accepted> {
        accept_opened(self, ready(Some(stream)), from).await
    }

    async fn handshake(
        &self,
        tls: &ServerTls,
        mut stream: impl Stream + Borrow<TcpStream>,
        from: SocketAddr,
    ) -> Option<Accepted> {
        if !is_tls(stream.borrow()).await.ok()? {
            self.refusals.record(&Cause::Plaintext.into(), from);
            stream.write_all(USE_TLS.as_bytes()).await.ok()?;
            handshake::linger(stream).await;
            return None;
        }
        let record = |error: &io::Error| {
            if let Some(refusal) = Refusal::of_io(error) {
                self.refusals.record(&refusal, from);
            }
        };
        let stream = handshake::accept(tls.config(), stream, record).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(access_of);
        Some(Accepted { stream: Box::new(stream), caller: Caller { address: from, certificate } })
    }

    /// Returns the access of a request with these headers.
    ///
    /// A token takes precedence over the certificate. It is read from `Authorization` (as `Bearer`, as the password of
    /// `Basic`, or bare) or from etcd's `token` header.
    ///
    /// # Errors
    /// [`Cause::NoCredentials`] or [`Cause::BadToken`]. The caller records the refusal, if it refuses the request.
    pub fn authenticate(&self, caller: &Caller, headers: &HeaderMap) -> Result<Access, Refusal> {
        if !self.requires_credentials() {
            return Ok(Access::ReadWrite);
        }
        let header = headers.get(AUTHORIZATION).or_else(|| headers.get(ETCD_TOKEN));
        let (access, is_automatic) = match self.tokens.as_ref().zip(header) {
            None => (caller.certificate.ok_or(Cause::NoCredentials)?, true),
            Some((tokens, header)) => match after_scheme(header.as_bytes(), b"basic ") {
                Some(basic) => (password(basic).and_then(|token| tokens.access(&token)).ok_or(Cause::BadToken)?, true),
                None => {
                    let token = after_scheme(header.as_bytes(), b"bearer ").unwrap_or(header.as_bytes());
                    (tokens.access(token).ok_or(Cause::BadToken)?, false)
                }
            },
        };
        // A browser adds certificates and passwords by itself, also to a POST that a foreign page makes.
        Ok(if is_automatic && headers.contains_key(ORIGIN) { Access::ReadOnly } else { access })
    }
}

/// Does the work of [`ClientPort::accept`] on the stream that `opening` returns. With TLS, the limits on handshakes
/// cover `opening` too.
pub async fn accept_opened<S: Stream + Borrow<TcpStream>>(
    port: &ClientPort,
    opening: impl Future<Output = Option<S>>,
    from: SocketAddr,
) -> Option<Accepted> {
    let Some(tls) = &port.tls else {
        let caller = Caller { address: from, certificate: None };
        return Some(Accepted { stream: Box::new(opening.await?), caller });
    };
    let handshake = Box::pin(async { port.handshake(tls, opening.await?, from).await });
    match port.handshakes.admit(from.ip()).run(handshake).await {
        Ok(accepted) => accepted,
        Err(cause) => {
            port.refusals.record(&cause.into(), from);
            None
        }
    }
}

fn after_scheme<'a>(header: &'a [u8], scheme: &[u8]) -> Option<&'a [u8]> {
    let (given, rest) = header.split_at_checked(scheme.len())?;
    given.eq_ignore_ascii_case(scheme).then(|| rest.trim_ascii())
}

fn password(basic: &[u8]) -> Option<Vec<u8>> {
    let decoded = STANDARD.decode(basic).ok()?;
    decoded.splitn(2, |byte| *byte == b':').nth(1).map(<[u8]>::to_vec)
}
