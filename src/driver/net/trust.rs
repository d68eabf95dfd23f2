//! Decides whether the other end of a connection is the peer that it claims to be.
//!
//! Without configured certificates, a peer must hold the key in its registration. That trusts nobody new: whoever can
//! write a registration can write the WAL. A process of release 0.1.8 has no key, and links in plaintext.

use std::cmp::Ordering;
use std::io;
use std::net::SocketAddr;

use bequest_recovery::keeper::{Outcome, Reply, Request};
use bequest_recovery::path;
use bequest_recovery::record::{self, Registration};
use bequest_security::{Cause, PeerKey, PeerTls, Refusal, Refusals};
use bytes::Bytes;
use futures::future::{Either, pending};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::stream::Stream;
use crate::driver::requester::Requester;
use crate::replica::{Incarnation, NodeId};
use crate::wire::handshake::Hello;

pub(super) const ENDED: &str = "an incarnation that has ended";
const NOT_REGISTERED: &str = "the caller's registration is not known yet";

/// How this node authenticates itself and its peers.
pub(crate) enum Trust {
    Certificates(PeerTls),
    /// The lock lets strangers cause only one read at a time.
    Keys {
        own: PeerKey,
        zookeeper: Mutex<Requester>,
    },
}

/// The process that a registration names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Registered {
    pub(super) incarnation: Incarnation,
    /// Empty for release 0.1.8.
    pub(super) key: Bytes,
}

/// Why a caller gets no link.
pub(super) enum Denial {
    /// It has not proven its identity.
    Unproven(Refusal),
    /// It is not the registered process. That is normal around a restart.
    Untimely(&'static str),
}

impl Trust {
    pub(crate) fn new(certificates: Option<PeerTls>, own: PeerKey, zookeeper: Requester) -> Self {
        certificates.map_or_else(|| Self::Keys { own, zookeeper: Mutex::new(zookeeper) }, Self::Certificates)
    }

    pub(super) fn refusals(&self) -> &Refusals {
        match self {
            Self::Certificates(tls) => tls.refusals(),
            Self::Keys { own, .. } => own.refusals(),
        }
    }

    /// Starts TLS on a connection to `peer`, whose registration has `key`, and verifies that this peer answers.
    pub(super) async fn connect(&self, peer: NodeId, key: &[u8], stream: TcpStream) -> io::Result<Stream> {
        let stream = match self {
            Self::Certificates(tls) => tls.connect(peer.0, stream).await?,
            Self::Keys { .. } if key.is_empty() => return Ok(Stream::Plain(stream)),
            Self::Keys { own, .. } => own.connect(key, stream).await?,
        };
        Ok(Stream::Tls(Box::new(stream)))
    }

    /// Starts TLS on an incoming connection. The caller is not known before [`check`](Self::check).
    pub(super) async fn accept(&self, stream: TcpStream, from: SocketAddr) -> Option<Stream> {
        let stream = match self {
            Self::Certificates(tls) => tls.accept(stream, from).await?,
            Self::Keys { own, .. } => own.accept(stream, from).await?,
        };
        Some(Stream::Tls(Box::new(stream)))
    }

    /// Completes once the CA of the peer at the other end of `stream` has been removed.
    pub(super) fn withdrawal(&self, stream: &Stream) -> impl Future<Output = ()> + use<> {
        match (self, stream) {
            (Self::Certificates(tls), Stream::Tls(stream)) => Either::Left(tls.withdrawal(stream)),
            _ => Either::Right(pending()),
        }
    }

    /// Checks the sender of `hello`. `known` is its registration, if this node dials it.
    pub(super) async fn check(&self, stream: &Stream, hello: &Hello, known: Option<Registered>) -> Result<(), Denial> {
        let zookeeper = match (self, stream) {
            (Self::Keys { zookeeper, .. }, _) => zookeeper,
            (Self::Certificates(_), Stream::Plain(_)) => return Err(Denial::Unproven(Cause::Plaintext.into())),
            (Self::Certificates(_), Stream::Tls(stream)) => {
                return PeerTls::check_node(stream, hello.node().0).map_err(Denial::Unproven);
            }
        };
        let (presented, mismatch) = match stream {
            Stream::Plain(_) => (Some(&[][..]), Cause::Plaintext),
            Stream::Tls(stream) => (PeerKey::presented(stream), Cause::UnknownKey),
        };
        let registered = match known.filter(|known| known.incarnation >= hello.incarnation()) {
            Some(known) => known,
            None => look_up(&*zookeeper.lock().await, hello.node()).await.ok_or(Denial::Untimely(NOT_REGISTERED))?,
        };
        match hello.incarnation().cmp(&registered.incarnation) {
            Ordering::Less => Err(Denial::Untimely(ENDED)),
            Ordering::Greater => Err(Denial::Untimely(NOT_REGISTERED)),
            Ordering::Equal if presented == Some(&registered.key) => Ok(()),
            Ordering::Equal => Err(Denial::Unproven(mismatch.into())),
        }
    }
}

/// Reads the registration of a node that this one does not dial, or that has restarted.
///
/// A registration outlives its node. One without a key counts only while that node runs, because anyone could claim it.
async fn look_up(zookeeper: &Requester, node: NodeId) -> Option<Registered> {
    let get = async |path| match zookeeper.request(Request::Get { path, watch: false }).await {
        Outcome::Ok(Reply::Data(found)) => found.map(|(data, _)| data),
        _ => None,
    };
    let found: Registration = record::open(&get(path::node(node.0)).await?, None).ok()?;
    if found.peer_key.is_empty() {
        get(path::live(node.0)).await?;
    }
    found.has_started().then_some(Registered { incarnation: Incarnation(found.incarnation), key: found.peer_key })
}
