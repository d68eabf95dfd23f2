//! Accepts connections on the peer port, and closes those that do not complete a handshake in time.

use std::net::SocketAddr;
use std::time::Duration;

use bequest_security::{Cause, Handshakes, is_tls};
use tokio::net::{TcpListener, TcpStream};

use super::peers::{HANDSHAKE_LIMIT, Peers};
use super::stream::Stream;
use super::trust::{Denial, Trust};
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
            match &peers.shared.trust {
                Trust::Certificates(tls) => tls.refusals().record(&cause.into(), address),
                Trust::Keys { .. } => tracing::debug!(%address, cause = cause.as_str(), "peer connection closed"),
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
                if let (Trust::Certificates(tls), Stream::Plain(_)) = (&peers.shared.trust, &stream) {
                    tls.refusals().record(&Cause::Plaintext.into(), address);
                }
            }
            tracing::debug!(%address, %error, "peer connection closed");
        }
    }
}

/// Accepts TLS if the caller starts it. Returns `None` if the connection or its TLS handshake fails.
///
/// Plaintext passes here, for probes, for peers of release 0.1.8, and to send others the reason for their refusal.
async fn start_tls(peers: &Peers, stream: TcpStream, address: SocketAddr) -> Option<Stream> {
    stream.set_nodelay(true).ok()?;
    if is_tls(&stream).await.ok()? {
        peers.shared.trust.accept(stream, address).await
    } else {
        Some(Stream::Plain(stream))
    }
}

/// Answers the hello, and returns it if there is to be a link. Only a peer that gets one learns this node's identity.
async fn welcome(peers: &Peers, stream: &mut Stream, address: SocketAddr) -> Result<Option<Hello>, HandshakeError> {
    let hello = stream.read_hello().await?;
    let me = peers.shared.me;
    let nonce = peers.shared.nonce;
    if hello.is_probe() {
        stream.write(&Welcome::new(me, nonce, None, None)).await?;
        return Ok(None);
    }
    let objection = match judge(peers, stream, &hello).await {
        Ok(()) => {
            stream.write(&Welcome::new(me, nonce, peers.identity(), None).with_lifeline(peers.shared.lifeline)).await?;
            return Ok(Some(hello));
        }
        Err(Denial::Untimely(objection)) => {
            tracing::debug!(peer = hello.node().0, objection, "peer handshake rejected");
            objection.to_owned()
        }
        Err(Denial::Unproven(refusal)) => {
            peers.shared.trust.refusals().record(&refusal, address);
            refusal.to_string()
        }
    };
    peers.shared.counters.count_handshake_refused();
    stream.write(&Welcome::new(me, nonce, None, Some(&objection))).await?;
    Ok(None)
}

async fn judge(peers: &Peers, stream: &Stream, hello: &Hello) -> Result<(), Denial> {
    let deny = |objection: Option<&'static str>| objection.map_or(Ok(()), |text| Err(Denial::Untimely(text)));
    let trust = &peers.shared.trust;
    let fits = deny(hello.objection(peers.shared.me, peers.identity()));
    // A caller from another cluster has no registration here, so it is not looked up.
    if fits.is_ok() || matches!(trust, Trust::Certificates(_)) {
        trust.check(stream, hello, peers.registered(hello.node())).await?;
    }
    fits?;
    // This takes a place in the table of peers, so it follows the authentication.
    deny(peers.objection(hello.node(), hello.incarnation()))
}
