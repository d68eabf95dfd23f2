//! Authentication on the client port: the handshake of each connection, and the credentials of each request.

use std::borrow::{Borrow, Cow};
use std::future::{Future, pending, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, ORIGIN};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::anonymous::{Anonymous, AnonymousRequests};
use crate::cause::Cause;
use crate::client::Stream;
use crate::handshake::{self, Handshakes, is_tls};
use crate::refusal::{Refusal, Refusals};
use crate::server::{ServerTls, access_of};
use crate::tokens::{Access, Tokens};
use crate::{HostName, Secret};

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
    names: Arc<[HostName]>,
    /// The requests without TLS or credentials, if the port admits those although it has both.
    anonymous: Option<Arc<Anonymous>>,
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
    /// Completes once the CA file no longer vouches for the client's certificate. Close the connection then.
    pub withdrawal: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl Accepted {
    fn plaintext(stream: impl Stream, from: SocketAddr) -> Self {
        let caller = Caller { address: from, certificate: None, is_tls: false };
        Self { stream: Box::new(stream), caller, withdrawal: Box::pin(pending()) }
    }
}

/// What a connection shows about the sender of its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The client's address.
    pub address: SocketAddr,
    /// The access that the client's certificate grants, if it presented one.
    pub certificate: Option<Access>,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
}

impl Default for ClientPort {
    fn default() -> Self {
        let handshakes = Arc::new(Handshakes::new(HANDSHAKES_MAX, HANDSHAKE_TIMEOUT));
        let refusals = Arc::new(Refusals::new("client"));
        Self { tls: None, tokens: None, names: Arc::default(), anonymous: None, handshakes, refusals }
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

    /// Takes TLS and tokens from a secret, as far as they are not set. The certificate is for `own_names`, for the
    /// port's [other names](Self::with_names) and for loopback.
    #[must_use]
    pub fn with_secret(mut self, secret: &Secret, own_names: &[HostName]) -> Self {
        self.tls.get_or_insert_with(|| ServerTls::from_secret(secret, &[own_names, &self.names].concat()));
        self.tokens.get_or_insert_with(|| Tokens::from_secret(secret));
        self
    }

    /// Sets further names by which clients reach the port, such as those of proxies. Web pages on these hosts may write.
    #[must_use]
    pub fn with_names(self, names: impl IntoIterator<Item = HostName>) -> Self {
        Self { names: names.into_iter().collect(), ..self }
    }

    /// Also admits clients without TLS or credentials, with write access, and counts their requests.
    ///
    /// Use it only while the clients of an open cluster move to TLS and tokens. A wrong token is refused only over TLS.
    #[must_use]
    pub fn admitting_anonymous(self) -> Self {
        Self { anonymous: Some(Arc::default()), ..self }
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

    /// Returns the port's [further names](Self::with_names).
    pub fn names(&self) -> &[HostName] {
        &self.names
    }

    /// Returns how many requests only [`admitting_anonymous`](Self::admitting_anonymous) has let in, if that is set.
    pub fn anonymous_requests(&self) -> Option<AnonymousRequests> {
        self.anonymous.as_deref().map(Anonymous::requests)
    }

    /// Counts a request if it has neither TLS nor credentials, or only one of them, and the port admits it regardless.
    /// The request counts as open until the result is dropped.
    #[doc(hidden)]
    pub fn record_if_anonymous(&self, caller: &Caller, headers: &HeaderMap) -> Option<Arc<()>> {
        let anonymous = self.anonymous.as_ref()?;
        let has_credentials = caller.certificate.is_some() || self.token(headers).is_some();
        (!caller.is_tls || !has_credentials).then(|| anonymous.record(caller.address))
    }

    /// Returns the counts of refused connections and requests.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns whether requests need a token or a client certificate.
    pub fn requires_credentials(&self) -> bool {
        self.tokens.is_some() || self.tls.as_ref().is_some_and(ServerTls::verifies_clients)
    }

    /// Returns whether clients must use TLS.
    pub fn requires_tls(&self) -> bool {
        self.tls.is_some() && self.anonymous.is_none()
    }

    /// Returns whether a request without credentials is served.
    pub fn admits_anonymous(&self) -> bool {
        self.anonymous.is_some() || !self.requires_credentials()
    }

    /// Returns whether a port at `address` can be reached from other hosts without TLS, or without credentials.
    pub fn is_exposed(&self, address: SocketAddr) -> bool {
        !address.ip().to_canonical().is_loopback() && (self.admits_anonymous() || self.tls.is_none())
    }

    /// Logs a warning if the port listens beyond loopback without authentication, or takes tokens without TLS.
    pub fn warn_if_exposed(&self, address: SocketAddr) {
        if !self.is_exposed(address) {
            return;
        }
        if self.admits_anonymous() {
            tracing::warn!(
                %address,
                "the client port has no authentication: anyone who reaches it can read and write; give the node a \
                 secret (--secret-file), tokens or a client CA"
            );
        } else {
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
            if self.anonymous.is_some() {
                return Some(Accepted::plaintext(stream, from));
            }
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
        let mut generation = tls.generation();
        let stream = handshake::accept(generation.config(), stream, record).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let caller = Caller { address: from, certificate: chain.first().map(access_of), is_tls: true };
        Some(Accepted { stream: Box::new(stream), caller, withdrawal: Box::pin(generation.withdrawal(chain)) })
    }

    /// Returns the access of a request with these headers.
    ///
    /// A token takes precedence over the certificate. It is read from `Authorization` (as `Bearer`, as the password of
    /// `Basic`, or bare) or from etcd's `token` header.
    ///
    /// # Errors
    /// [`Cause::NoCredentials`] or [`Cause::BadToken`]. The caller records the refusal, if it refuses the request.
    pub fn authenticate(&self, caller: &Caller, headers: &HeaderMap) -> Result<Access, Refusal> {
        // A client that has not moved yet may send credentials that the open cluster has ignored.
        let has_not_moved = self.anonymous.is_some() && !caller.is_tls;
        if has_not_moved || !self.requires_credentials() {
            return Ok(Access::ReadWrite);
        }
        let (access, is_automatic) = match (self.token(headers), caller.certificate) {
            (Some(Presented { tokens, token, is_password }), _) => {
                (tokens.access(&token).ok_or(Cause::BadToken)?, is_password)
            }
            (None, Some(access)) => (access, true),
            (None, None) if self.anonymous.is_some() => (Access::ReadWrite, false),
            (None, None) => return Err(Cause::NoCredentials.into()),
        };
        // A browser adds certificates and passwords by itself, also to a POST that a foreign page makes.
        Ok(if is_automatic && headers.contains_key(ORIGIN) { Access::ReadOnly } else { access })
    }

    /// Returns a future that completes once the token in these headers grants less than `access`. Returns `None` if that
    /// cannot happen.
    #[doc(hidden)]
    pub fn revocation(
        &self,
        headers: &HeaderMap,
        access: Access,
    ) -> Option<impl Future<Output = ()> + Send + 'static + use<>> {
        self.tokens.as_ref().filter(|tokens| tokens.can_change() && self.anonymous.is_none())?;
        let Presented { tokens, token, .. } = self.token(headers)?;
        Some(tokens.revocation(token.into_owned(), access))
    }

    /// Returns the token of a request, if it has one and the port takes tokens. A malformed one is empty.
    fn token<'a>(&'a self, headers: &'a HeaderMap) -> Option<Presented<'a>> {
        let tokens = self.tokens.as_ref()?;
        let header = headers.get(AUTHORIZATION).or_else(|| headers.get(ETCD_TOKEN))?.as_bytes();
        let basic = after_scheme(header, b"basic ");
        let token = match basic {
            Some(basic) => password(basic).unwrap_or_default().into(),
            None => after_scheme(header, b"bearer ").unwrap_or(header).into(),
        };
        Some(Presented { tokens, token, is_password: basic.is_some() })
    }
}

/// A request's token, and those that it must be among.
struct Presented<'a> {
    tokens: &'a Tokens,
    token: Cow<'a, [u8]>,
    is_password: bool,
}

/// Does the work of [`ClientPort::accept`] on the stream that `opening` returns. With TLS, the limits on handshakes
/// cover `opening` too.
pub async fn accept_opened<S: Stream + Borrow<TcpStream>>(
    port: &ClientPort,
    opening: impl Future<Output = Option<S>>,
    from: SocketAddr,
) -> Option<Accepted> {
    let Some(tls) = &port.tls else { return Some(Accepted::plaintext(opening.await?, from)) };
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
