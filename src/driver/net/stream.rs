//! A connection to a peer, with or without TLS.

use std::io;
use std::net::SocketAddr;

use bequest_security::{Cause, Refusal};
use prost::Message;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::handshake;
use super::trust::Trust;
use crate::replica::NodeId;
use crate::wire::frame::FrameError;
use crate::wire::handshake::{HandshakeError, Hello, Welcome};

pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Starts TLS, sends `hello` to `peer`, whose registration has `key`, and reads the answer.
    pub(super) async fn greet(
        stream: TcpStream,
        trust: &Trust,
        (peer, key): (NodeId, &[u8]),
        hello: &Hello,
    ) -> Result<(Self, Welcome), HandshakeError> {
        let greeted = async {
            let mut stream = trust.connect(peer, key, stream).await.map_err(FrameError::Ended)?;
            let welcome = match &mut stream {
                Self::Plain(stream) => handshake::greet(stream, hello).await?,
                Self::Tls(stream) => handshake::greet(stream, hello).await?,
            };
            Ok((stream, welcome))
        };
        // In TLS 1.3, the rejection of this node's certificate arrives with the first read.
        greeted.await.map_err(|error| {
            let HandshakeError::Frame(FrameError::Ended(cause)) = &error else { return error };
            match Refusal::of_io(cause) {
                Some(refusal) if refusal.cause() == Cause::UnknownKey => HandshakeError::OtherProcess,
                Some(refusal) => HandshakeError::Tls(refusal.to_string()),
                None => error,
            }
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
