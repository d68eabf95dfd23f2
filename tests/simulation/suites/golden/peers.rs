//! Describes the messages between nodes. This file has its own decoder, so that a change of the wire format shows in
//! the scripts.

use bequest::unstable::replica::NodeId;
use bytes::Bytes;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::decode::span;

#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(uint64, tag = "1")]
    from: u64,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(oneof = "Body", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    body: Option<Body>,
    #[prost(uint64, tag = "15")]
    features: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Body {
    #[prost(bytes = "vec", tag = "3")]
    Beat(Vec<u8>),
    #[prost(message, tag = "4")]
    Raft(RaftBytes),
    #[prost(bytes = "vec", tag = "5")]
    Hello(Vec<u8>),
    #[prost(bytes = "vec", tag = "6")]
    HandOver(Vec<u8>),
    #[prost(bytes = "vec", tag = "7")]
    Fetch(Vec<u8>),
    #[prost(message, tag = "8")]
    Forward(Forward),
    #[prost(bytes = "vec", tag = "9")]
    StoreCheck(Vec<u8>),
    #[prost(bytes = "vec", tag = "10")]
    StoreChecked(Vec<u8>),
    #[prost(bytes = "vec", tag = "11")]
    LeadRequest(Vec<u8>),
    #[prost(bytes = "vec", tag = "12")]
    Report(Vec<u8>),
    #[prost(bytes = "vec", tag = "13")]
    Digests(Vec<u8>),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Forward {
    #[prost(message, optional, tag = "2")]
    attempts: Option<Attempts>,
    #[prost(message, optional, tag = "4")]
    read_request: Option<ReadIndex>,
    #[prost(message, optional, tag = "5")]
    read_reply: Option<ReadIndex>,
    #[prost(bytes = "vec", optional, tag = "6")]
    fragment: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Attempts {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    first: u64,
    #[prost(bytes = "vec", repeated, tag = "4")]
    commands: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReadIndex {
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RaftBytes {
    #[prost(bytes = "vec", tag = "1")]
    group: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    message: Vec<u8>,
}

/// Describes a message, and returns whether it is routine: a heartbeat, a report or digests.
pub fn message(bytes: &Bytes) -> (String, bool) {
    let Some(body) = Envelope::decode(bytes.clone()).ok().and_then(|envelope| envelope.body) else {
        return ("a message nobody understands".to_owned(), false);
    };
    match body {
        Body::Beat(_) => ("beat".to_owned(), true),
        Body::Raft(RaftBytes { message, .. }) => match Message::parse_from_bytes(&message) {
            Ok(message) => raft_message(&message),
            Err(_) => ("a raft message nobody understands".to_owned(), false),
        },
        Body::Hello(_) => ("hello".to_owned(), false),
        Body::HandOver(_) => ("hand-over".to_owned(), false),
        Body::Fetch(_) => ("fetch from the archive".to_owned(), false),
        Body::StoreCheck(_) => ("store check".to_owned(), false),
        Body::StoreChecked(_) => ("result of a store check".to_owned(), false),
        Body::LeadRequest(_) => ("request to lead".to_owned(), false),
        Body::Report(_) => ("report".to_owned(), true),
        Body::Digests(_) => ("digests".to_owned(), true),
        Body::Forward(forward) => (forward_message(forward), false),
    }
}

/// Whether a message carries digests.
pub fn has_digests(bytes: &Bytes) -> bool {
    #[derive(prost::Message)]
    struct Digests {
        #[prost(bytes = "bytes", optional, tag = "13")]
        body: Option<Bytes>,
    }
    Digests::decode(bytes.clone()).is_ok_and(|digests| digests.body.is_some())
}

/// Returns a Raft heartbeat with its term replaced, or `None` for any other message.
pub fn of_term(bytes: &Bytes, term: u64) -> Option<Bytes> {
    let mut envelope = Envelope::decode(bytes.clone()).ok()?;
    let Some(Body::Raft(raft)) = &mut envelope.body else { return None };
    let mut message = Message::parse_from_bytes(&raft.message).ok()?;
    message.term = term;
    raft.message = message.write_to_bytes().ok()?;
    (message.get_msg_type() == MessageType::MsgHeartbeat).then(|| envelope.encode_to_vec().into())
}

/// Clears a message's feature bits. In protobuf, the last value of a field wins.
pub fn without_features(bytes: &Bytes) -> Bytes {
    const FEATURES_KEY: u8 = 15 << 3;
    [&bytes[..], &[FEATURES_KEY, 0]].concat().into()
}

fn forward_message(forward: Forward) -> String {
    match forward {
        Forward { attempts: Some(Attempts { term, first, commands }), .. } => {
            format!("attempt {} of term {term}", span(first, first + commands.len() as u64 - 1))
        }
        Forward { read_request: Some(request), .. } => format!("read request {}", request.number),
        Forward { read_reply: Some(reply), .. } => format!("read index {} for request {}", reply.index, reply.number),
        Forward { fragment: Some(_), .. } => "a fragment of an attempt".to_owned(),
        _ => "attempts refused".to_owned(),
    }
}

fn raft_message(message: &Message) -> (String, bool) {
    match message.get_msg_type() {
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => ("beat".to_owned(), true),
        MessageType::MsgAppend => match (message.entries.first(), message.entries.last()) {
            (Some(first), Some(last)) => {
                (format!("entries {} (commit {})", span(first.index, last.index), message.commit), false)
            }
            _ => (format!("commit {}", message.commit), false),
        },
        MessageType::MsgAppendResponse if message.reject => {
            (format!("no to {} (has {})", message.index, message.reject_hint), false)
        }
        MessageType::MsgAppendResponse => (format!("has {}", message.index), false),
        other => (format!("{other:?}"), false),
    }
}

/// A node's name.
pub fn node(node: NodeId) -> String {
    format!("n{}", node.0)
}
