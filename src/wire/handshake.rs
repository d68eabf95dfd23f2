//! The handshake, in which two nodes check each other's protocol version, cluster and ID before any other message.
//!
//! The dialer sends a [`Hello`], and the listener answers with a [`Welcome`]. A probe ends there: anyone may learn
//! which process is listening. A link continues only if the welcome does not refuse it.

use bequest_recovery::record::Uuid;
use bytes::Bytes;
use prost::Message;

use super::frame::FrameError;
use crate::replica::{Incarnation, NodeId};

/// The version of the peer protocol. Nodes with different versions do not link.
pub(crate) const PEER_PROTOCOL: u32 = 2;

/// The maximum size of a hello or welcome, which bounds what an unidentified client can make this node allocate.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 1024;

const MAGIC: u64 = u64::from_le_bytes(*b"bequest\0");

/// The dialer's message.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(fixed64, tag = "1")]
    magic: u64,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(bytes = "bytes", tag = "3")]
    cluster: Bytes,
    #[prost(uint64, tag = "4")]
    node: u64,
    #[prost(uint64, tag = "5")]
    to_node: u64,
    #[prost(uint64, tag = "6")]
    incarnation: u64,
    #[prost(fixed64, tag = "7")]
    nonce: u64,
    #[prost(bool, tag = "8")]
    probe: bool,
    // The port of the node's lifeline, or 0 if it has none.
    #[prost(uint32, tag = "9")]
    lifeline: u32,
}

/// The listener's response.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Welcome {
    #[prost(fixed64, tag = "1")]
    magic: u64,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(bytes = "bytes", tag = "3")]
    cluster: Bytes,
    #[prost(uint64, tag = "4")]
    node: u64,
    #[prost(uint64, tag = "5")]
    incarnation: u64,
    #[prost(fixed64, tag = "6")]
    nonce: u64,
    // Why the link is refused. Empty if it is accepted.
    #[prost(string, tag = "7")]
    refused: String,
    // As in the hello.
    #[prost(uint32, tag = "8")]
    lifeline: u32,
}

/// The port of a process's lifeline, and the nonce that identifies the process there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lifeline {
    pub(crate) port: u16,
    pub(crate) nonce: u64,
}

impl Lifeline {
    fn announced(port: u32, nonce: u64) -> Option<Self> {
        let port = u16::try_from(port).ok().filter(|port| *port != 0)?;
        Some(Self { port, nonce })
    }
}

/// The identity that a node presents once it is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: Uuid,
    pub(crate) incarnation: Incarnation,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("not a node of this kind: {0}")]
    Stranger(&'static str),
    #[error("peer refuses: {0}")]
    Refused(String),
    #[error("{0}")]
    Tls(String),
    #[error("another process answers than the registered one")]
    OtherProcess,
    #[error("cannot resolve the name: {0}")]
    Lookup(std::io::Error),
    #[error("deadline passed")]
    Deadline,
}

impl HandshakeError {
    /// Whether the other side sent something that is not a valid handshake for this node.
    pub(crate) fn is_bad_frame(&self) -> bool {
        match self {
            Self::Frame(error) => error.is_bad_frame(),
            Self::Stranger(_) => true,
            Self::Refused(_) | Self::Tls(_) | Self::OtherProcess | Self::Lookup(_) | Self::Deadline => false,
        }
    }
}

impl Hello {
    /// Decodes a frame's payload, and checks the magic number.
    pub(crate) fn decode_checked(payload: Bytes) -> Result<Self, HandshakeError> {
        let hello = Self::decode(payload).map_err(|_| HandshakeError::Stranger("handshake malformed"))?;
        if hello.magic != MAGIC {
            return Err(HandshakeError::Stranger("no hello"));
        }
        Ok(hello)
    }

    pub(crate) fn link(me: NodeId, nonce: u64, identity: Identity, to: NodeId) -> Self {
        Self {
            magic: MAGIC,
            version: PEER_PROTOCOL,
            cluster: identity.cluster.to_bytes(),
            node: me.0,
            to_node: to.0,
            incarnation: identity.incarnation.0,
            nonce,
            probe: false,
            lifeline: 0,
        }
    }

    /// Adds the port of this process's lifeline, if it has one.
    pub(crate) fn with_lifeline(self, port: Option<u16>) -> Self {
        Self { lifeline: port.map_or(0, u32::from), ..self }
    }

    pub(crate) fn lifeline(&self) -> Option<Lifeline> {
        Lifeline::announced(self.lifeline, self.nonce)
    }

    pub(crate) fn probe(me: NodeId, nonce: u64) -> Self {
        Self { magic: MAGIC, version: PEER_PROTOCOL, node: me.0, nonce, probe: true, ..Self::default() }
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.probe
    }

    pub(crate) fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation)
    }

    /// Why the listener refuses this link, if it does. The incarnation is checked separately, against the current
    /// links.
    pub(crate) fn objection(&self, me: NodeId, identity: Option<Identity>) -> Option<&'static str> {
        let Some(identity) = identity else {
            return Some("not registered yet");
        };
        if self.version != PEER_PROTOCOL {
            Some("other protocol version")
        } else if Uuid::from_slice(&self.cluster) != Some(identity.cluster) {
            Some("other cluster")
        } else if self.to_node != me.0 {
            Some("other node expected")
        } else if self.node == me.0 || self.node == 0 {
            Some("not the ID of a peer")
        } else {
            None
        }
    }
}

impl Welcome {
    /// Decodes a frame's payload, and checks the magic number.
    pub(crate) fn decode_checked(payload: Bytes) -> Result<Self, HandshakeError> {
        let welcome = Self::decode(payload).map_err(|_| HandshakeError::Stranger("handshake malformed"))?;
        if welcome.magic != MAGIC {
            return Err(HandshakeError::Stranger("no welcome"));
        }
        Ok(welcome)
    }

    pub(crate) fn new(me: NodeId, nonce: u64, identity: Option<Identity>, refused: Option<&str>) -> Self {
        Self {
            magic: MAGIC,
            version: PEER_PROTOCOL,
            cluster: identity.map_or_else(Bytes::new, |identity| identity.cluster.to_bytes()),
            node: me.0,
            incarnation: identity.map_or(0, |identity| identity.incarnation.0),
            nonce,
            refused: refused.unwrap_or_default().to_owned(),
            lifeline: 0,
        }
    }

    /// Adds the port of this process's lifeline, if it has one.
    pub(crate) fn with_lifeline(self, port: Option<u16>) -> Self {
        Self { lifeline: port.map_or(0, u32::from), ..self }
    }

    pub(crate) fn lifeline(&self) -> Option<Lifeline> {
        Lifeline::announced(self.lifeline, self.nonce)
    }

    pub(crate) fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Checks that the expected peer has accepted the link, and returns its incarnation.
    pub(crate) fn accept(&self, peer: NodeId, identity: Identity) -> Result<Incarnation, HandshakeError> {
        if !self.refused.is_empty() {
            // This untrusted text is logged, so limit its length.
            return Err(HandshakeError::Refused(self.refused.chars().take(100).collect()));
        }
        if self.version != PEER_PROTOCOL {
            return Err(HandshakeError::Stranger("other protocol version"));
        }
        if Uuid::from_slice(&self.cluster) != Some(identity.cluster) {
            return Err(HandshakeError::Stranger("other cluster"));
        }
        if self.node != peer.0 {
            return Err(HandshakeError::Stranger("other node answers"));
        }
        Ok(Incarnation(self.incarnation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifeline_is_announced_with_its_nonce_unless_its_port_is_invalid() {
        let announced = |port| Hello { lifeline: port, ..Hello::probe(NodeId(2), 5) }.lifeline();
        assert_eq!(announced(7003), Some(Lifeline { port: 7003, nonce: 5 }));
        assert_eq!([announced(0), announced(1 << 16), announced(u32::MAX)], [None; 3]);
        let welcome = Welcome::new(NodeId(1), 6, None, None).with_lifeline(Some(7004));
        let welcome = Welcome::decode_checked(welcome.encode_to_vec().into()).expect("a welcome");
        assert_eq!(welcome.lifeline(), Some(Lifeline { port: 7004, nonce: 6 }));
    }
}
