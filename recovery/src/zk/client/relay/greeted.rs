//! The first exchange on a connection to a server, which opens or resumes a session.

use std::io;
use std::time::Duration;

use bequest_security::ClientTls;

use super::super::transport::{self, Reader, Target, Writer, explain, send};
use super::frame;

/// Position of the session timeout in a connect response, after the protocol version.
const TIMEOUT_OFFSET: usize = 4;

/// A connection on which the server has answered the connect request.
pub(super) struct Greeted {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    pub(super) response: Vec<u8>,
    pub(super) session_timeout: Duration,
}

impl Greeted {
    pub(super) async fn open(server: &Target, tls: Option<&ClientTls>, request: &[u8]) -> io::Result<Self> {
        let (mut reader, mut writer) = transport::dial(server, tls).await?;
        send(&mut writer, request).await?;
        let response = frame::read_handshake(&mut reader).await.map_err(explain)?;
        let timeout_ms = u32::from_be_bytes(frame::field(&response, TIMEOUT_OFFSET)?);
        Ok(Self { reader, writer, response, session_timeout: Duration::from_millis(timeout_ms.into()) })
    }

    /// Whether the session has expired. The server then closes the connection, so the relay cannot authenticate it.
    pub(super) fn is_expired(&self) -> bool {
        self.session_timeout.is_zero()
    }
}
