//! A connection to one ZooKeeper server, with or without TLS.

use std::io::{self, ErrorKind};

use async_net::TcpStream;
use bequest_security::dial::race;
use bequest_security::{ClientTls, Refusal};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use futures_rustls::TlsConnector;
use futures_rustls::pki_types::ServerName;

use super::security::Security;
use crate::zk::address::Server;
use crate::zk::keeper::{Cause, Fault};

const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// A server to dial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    /// `host:port`, where the host may have been resolved already.
    pub(super) address: String,
    /// The host as configured, which the server's certificate must name.
    pub(super) host: String,
}

impl Target {
    /// Whether this is `server` or one of its resolved addresses.
    pub(super) fn belongs_to(&self, server: &Server) -> bool {
        self.host == server.host && self.address.ends_with(&format!(":{}", server.port))
    }
}

impl From<&Server> for Target {
    fn from(server: &Server) -> Self {
        Self { address: server.to_string(), host: server.host.clone() }
    }
}

pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

pub(super) async fn dial(target: &Target, tls: Option<&ClientTls>) -> io::Result<(Reader, Writer)> {
    let addresses = async_net::resolve(target.address.as_str()).await?;
    let stream = race(&addresses, TcpStream::connect, async_io::Timer::after).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok((Box::new(stream.clone()), Box::new(stream))) };
    let name =
        ServerName::try_from(target.host.clone()).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
    let stream =
        Box::pin(TlsConnector::from(tls.config()).connect(name, stream)).await.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => rejected(
                "closed during the TLS handshake (not a secureClientPort, or a client certificate is required)",
            ),
            _ => match tls.refusal(&error) {
                Some(refusal) if refusal.cause() == bequest_security::Cause::WrongSecret => {
                    rejected(Fault::Authentication.cause(refusal.to_string()))
                }
                _ => explain(error),
            },
        })?;
    let (reader, writer) = stream.split();
    Ok((Box::new(reader), Box::new(writer)))
}

/// Writes `bytes` through to the socket. TLS would otherwise keep what does not fit at once.
pub(super) async fn send(writer: &mut Writer, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

/// Replaces a TLS error with its cause. A server's rejection of the client's certificate arrives with the first read.
pub(super) fn explain(error: io::Error) -> io::Error {
    Refusal::of_io(&error).map_or(error, |refusal| rejected(refusal.to_string()))
}

/// An error that needs an operator.
pub(super) fn rejected(cause: impl Into<Cause>) -> io::Error {
    io::Error::new::<Cause>(ErrorKind::PermissionDenied, cause.into())
}

/// Returns the cause of an error that [`rejected`] has made.
pub(super) fn rejection(error: &io::Error) -> Option<&Cause> {
    error.get_ref()?.downcast_ref()
}

/// Sends a four-letter word such as `srvr`, over TLS if `security` says so, and returns the answer.
///
/// The caller sets the time limit.
///
/// # Errors
/// If the connection or the TLS handshake fails.
pub async fn four_letter_word(server: &Server, word: &str, security: &Security) -> io::Result<String> {
    let (reader, mut writer) = dial(&server.into(), security.tls()).await?;
    send(&mut writer, word.as_bytes()).await?;
    let mut answer = Vec::new();
    match reader.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await {
        // A server may close without TLS's close notification.
        Err(error) if answer.is_empty() || error.kind() != ErrorKind::UnexpectedEof => Err(explain(error)),
        _ => Ok(String::from_utf8_lossy(&answer).into_owned()),
    }
}
