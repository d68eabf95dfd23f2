//! A connection to a peer, with or without TLS.

use std::io;
use std::net::SocketAddr;

use bequest_security::{PeerTls, Refusal};
use prost::Message;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::handshake;
use crate::replica::NodeId;
use crate::wire::frame::FrameError;
use crate::wire::handshake::{HandshakeError, Hello, Welcome};

pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Starts TLS if this node uses it, sends `hello` to `peer`, and reads the answer.
    pub(super) async fn greet(
        mut stream: TcpStream,
        tls: Option<&PeerTls>,
        peer: NodeId,
        hello: &Hello,
    ) -> Result<(Self, Welcome), HandshakeError> {
        let Some(tls) = tls else {
            let welcome = handshake::greet(&mut stream, hello).await?;
            return Ok((Self::Plain(stream), welcome));
        };
        let greeted = async {
            let mut stream = Box::new(tls.connect(peer.0, stream).await.map_err(FrameError::Ended)?);
            let welcome = handshake::greet(&mut stream, hello).await?;
            Ok((Self::Tls(stream), welcome))
        };
        // In TLS 1.3, the rejection of this node's certificate arrives with the first read.
        greeted.await.map_err(|error| match &error {
            HandshakeError::Frame(FrameError::Ended(cause)) => {
                Refusal::of_io(cause).map_or(error, |refusal| HandshakeError::Tls(refusal.to_string()))
            }
            _ => error,
        })
    }

    pub(super) async fn read_hello(&mut self) -> Result<Hello, HandshakeError> {
        match self {
            Self::Plain(stream) => handshake::read_hello(stream).await,
            Self::Tls(stream) => handshake::read_hello(stream).await,
        }
    }

    pub(super) async fn write(&mut self, message: &impl Message) -> Result<(), HandshakeError> {
        match self {
            Self::Plain(stream) => handshake::write(stream, message).await,
            Self::Tls(stream) => handshake::write(stream, message).await,
        }
    }

    pub(super) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Plain(stream) => stream.peer_addr(),
            Self::Tls(stream) => stream.get_ref().0.peer_addr(),
        }
    }
}
