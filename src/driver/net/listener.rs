//! Accepts connections on the peer port, and closes those that do not complete a handshake in time.

use std::net::SocketAddr;
use std::time::Duration;

use bequest_security::{is_tls, Cause, Handshakes, PeerTls, Refusal};
use tokio::net::{TcpListener, TcpStream};

use super::peers::{Peers, HANDSHAKE_LIMIT};
use super::stream::Stream;
use crate::wire::frame::FrameError;
use crate::wire::handshake::{HandshakeError, Hello, Welcome};

// Connections that have not identified themselves yet. A node needs a handful at a time.
const HANDSHAKES_MAX: usize = 64;
// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections forever.
pub(crate) async fn listen(peers: Peers, listener: TcpListener) {
    let handshakes = Handshakes::new(HANDSHAKES_MAX, HANDSHAKE_LIMIT);
    let mut has_warned = false;
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Warn once per shortage, because it may last and the warnings could fill a disk.
                if !has_warned {
                    has_warned = true;
                    tracing::warn!(%error, "cannot accept peer connections, retrying");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        has_warned = false;
        let slot = handshakes.admit(address.ip());
        let peers = peers.clone();
        tokio::spawn(async move {
            let Err(cause) = slot.run(accept(&peers, stream, address)).await else { return };
            if cause == Cause::Overload {
                peers.shared.counters.count_turned_away();
            }
            match &peers.shared.tls {
                Some(tls) => tls.refusals().record(&cause.into(), address),
                None => tracing::debug!(%address, cause = cause.as_str(), "peer connection closed"),
            }
        });
    }
}

/// Makes the connection a link, or closes it.
async fn accept(peers: &Peers, stream: TcpStream, address: SocketAddr) {
    let Some(mut stream) = start_tls(peers, stream, address).await else { return };
    match welcome(peers, &mut stream, address).await {
        Ok(Some(hello)) => {
            peers.establish(hello.node(), hello.incarnation(), hello.lifeline(), stream);
        }
        Ok(None) => {}
        Err(error) => {
            // Count it before closing, so that a client that sees the close also sees the count.
            if error.is_bad_frame() {
                peers.shared.counters.count_bad_frame();
                if let (Some(tls), Stream::Plain(_)) = (&peers.shared.tls, &stream) {
                    tls.refusals().record(&Cause::Plaintext.into(), address);
                }
            }
            if is_client_hello(&error) && peers.shared.tls.is_none() {
                static WARNED: std::sync::Once = std::sync::Once::new();
                WARNED.call_once(|| tracing::warn!(%address, "a peer uses TLS, but this node has no peer certificate"));
            }
            tracing::debug!(%address, %error, "peer connection closed");
        }
    }
}

/// Accepts TLS if both sides use it. Returns `None` if the connection or its TLS handshake fails.
///
/// Plaintext passes here, because a node with TLS still answers probes, and sends other peers its reason for refusing
/// them.
async fn start_tls(peers: &Peers, stream: TcpStream, address: SocketAddr) -> Option<Stream> {
    stream.set_nodelay(true).ok()?;
    match &peers.shared.tls {
        Some(tls) if is_tls(&stream).await.ok()? => Some(Stream::Tls(Box::new(tls.accept(stream, address).await?))),
        _ => Some(Stream::Plain(stream)),
    }
}

/// Answers the hello, and returns it if there is to be a link.
async fn welcome(peers: &Peers, stream: &mut Stream, address: SocketAddr) -> Result<Option<Hello>, HandshakeError> {
    let hello = stream.read_hello().await?;
    let me = peers.shared.me;
    let nonce = peers.shared.nonce;
    let identity = peers.identity();
    if hello.is_probe() {
        // Probes are not authenticated, so a node with TLS does not reveal its cluster.
        let revealed = if peers.shared.tls.is_none() { identity } else { None };
        stream.write(&Welcome::new(me, nonce, revealed, None)).await?;
        return Ok(None);
    }
    let peer = hello.node();
    let incarnation = hello.incarnation();
    if let Some(tls) = &peers.shared.tls {
        if let Err(refusal) = authenticate(stream, &hello) {
            peers.shared.counters.count_handshake_refused();
            tls.refusals().record(&refusal, address);
            stream.write(&Welcome::new(me, nonce, None, Some(&refusal.to_string()))).await?;
            return Ok(None);
        }
    }
    let objection = hello.objection(me, identity).or_else(|| peers.objection(peer, incarnation));
    if let Some(objection) = objection {
        peers.shared.counters.count_handshake_refused();
        tracing::debug!(peer = peer.0, objection, "peer handshake rejected");
    }
    stream.write(&Welcome::new(me, nonce, identity, objection).with_lifeline(peers.shared.lifeline)).await?;
    Ok(objection.is_none().then_some(hello))
}

fn authenticate(stream: &Stream, hello: &Hello) -> Result<(), Refusal> {
    match stream {
        Stream::Plain(_) => Err(Cause::Plaintext.into()),
        Stream::Tls(stream) => PeerTls::check_node(stream, hello.node().0),
    }
}

/// A TLS handshake starts with the bytes 22 and 3, which are read as the low half of a frame's length.
fn is_client_hello(error: &HandshakeError) -> bool {
    matches!(error, HandshakeError::Frame(FrameError::TooLarge { bytes, .. }) if bytes & 0xffff == 0x0316)
}
