//! Joins one client connection to one server connection.

use std::io;
use std::time::{Duration, Instant};

use async_net::TcpStream;
use bequest_security::ClientTls;
use futures::future::BoxFuture;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt};

use super::super::diagnostics::Diagnostics;
use super::super::security::Security;
use super::super::transport::{Reader, Target, Writer, send};
use super::frame::{self, PREFIX};
use super::greeted::Greeted;
use super::listener::Verified;
use super::rewrite::use_plain_create;
use super::sasl;
use crate::zk::address::Credentials;

/// Initial buffer size per direction. The request buffer grows to the largest request.
const BUFFER_BYTES: usize = 64 * 1024;

/// How the relay secures its connections to the servers.
#[derive(Clone, Default)]
pub(in super::super) struct Upstream {
    pub(in super::super) tls: Option<ClientTls>,
    pub(in super::super) sasl: Option<Credentials>,
    /// The servers' service name or principal.
    #[cfg(feature = "kerberos")]
    pub(in super::super) kerberos: Option<std::sync::Arc<str>>,
}

impl Upstream {
    pub(in super::super) fn new(security: &Security, sasl: Option<Credentials>) -> Self {
        Self {
            tls: security.tls().cloned(),
            sasl,
            #[cfg(feature = "kerberos")]
            kerberos: security.kerberos_service(),
        }
    }

    /// Opens or resumes a session, and authenticates it.
    pub(super) async fn connect(
        &self,
        server: &Target,
        request: &[u8],
        diagnostics: &Diagnostics,
    ) -> io::Result<Greeted> {
        let greet = || {
            diagnostics.dialling();
            Greeted::open(server, self.tls.as_ref(), request)
        };
        #[cfg(feature = "kerberos")]
        if let Some(service) = &self.kerberos {
            if self.sasl.is_some() {
                let remedy = "remove the `sasl` line from the credentials file";
                return Err(super::gssapi::failed(service, "a session has only one SASL identity", remedy));
            }
            return super::gssapi::connect(service, server, diagnostics, greet).await;
        }
        let mut greeted = greet().await?;
        if greeted.is_expired() {
            return Ok(greeted);
        }
        if let Some(credentials) = self.sasl.clone() {
            sasl::authenticate(&mut greeted.reader, &mut greeted.writer, credentials).await?;
        }
        Ok(greeted)
    }
}

/// Why a link ended.
pub(super) enum Closed {
    ByClient,
    ByServer(io::ErrorKind),
    /// The client sent a request that cannot be rewritten.
    Malformed,
}

/// An established link. Dropping it closes both connections; nothing is carried over to the next link.
pub(super) struct Link {
    pub(super) requests: BoxFuture<'static, Closed>,
    pub(super) replies: BoxFuture<'static, Closed>,
    /// The session timeout that the server granted. Zero if the session has expired.
    pub(super) session_timeout: Duration,
    pub(super) opened: Instant,
}

impl Link {
    /// Dials the server and relays the handshake. The client library applies the timeout.
    pub(super) async fn open(
        verified: Verified,
        server: &Target,
        upstream: Upstream,
        diagnostics: &Diagnostics,
    ) -> io::Result<Self> {
        let Verified { stream: mut client, connect_request, token_reply } = verified;
        client.set_nodelay(true)?;
        let Greeted { reader, writer, response, session_timeout } =
            upstream.connect(server, &connect_request, diagnostics).await?;
        client.write_all(&[response, token_reply].concat()).await?;
        Ok(Self {
            requests: forward_requests(client.clone(), writer).boxed(),
            replies: forward_replies(reader, client).boxed(),
            session_timeout,
            opened: Instant::now(),
        })
    }
}

/// Forwards whole requests in order. Requests that were read together are written together.
async fn forward_requests(mut client: TcpStream, mut server: Writer) -> Closed {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut filled = 0;
    loop {
        if filled == buffer.len() {
            buffer.resize(filled * 2, 0);
        }
        let Ok(count @ 1..) = client.read(&mut buffer[filled..]).await else { return Closed::ByClient };
        filled += count;
        let mut ready = 0;
        while let Some(size) = frame::size(&buffer[ready..filled]).filter(|size| *size <= filled - ready) {
            if use_plain_create(&mut buffer[ready + PREFIX..ready + size]).is_err() {
                return Closed::Malformed;
            }
            ready += size;
        }
        if ready > 0 {
            if let Err(error) = send(&mut server, &buffer[..ready]).await {
                return Closed::ByServer(error.kind());
            }
            buffer.copy_within(ready..filled, 0);
            filled -= ready;
        }
    }
}

async fn forward_replies(mut server: Reader, mut client: TcpStream) -> Closed {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = match server.read(&mut buffer).await {
            Ok(0) => return Closed::ByServer(io::ErrorKind::UnexpectedEof),
            Ok(count) => count,
            Err(error) => return Closed::ByServer(error.kind()),
        };
        if client.write_all(&buffer[..count]).await.is_err() {
            return Closed::ByClient;
        }
    }
}
