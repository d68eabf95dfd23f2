//! The messages between a [`Producer`](super::session::Producer) and a node, and the node's side of the exchange.
//!
//! Producers and nodes are upgraded separately, so the tags must not change.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use prost::{Message, Oneof};

use super::handle::Client;
use super::messages::Messages;
use super::version_guard;
use crate::command::SessionRequest;
use crate::error::ProposeError;
use crate::node::error::JoinError;
use crate::state_machine::typed::codec;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(oneof = "Call", tags = "1, 2, 3")]
    pub(crate) call: Option<Call>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Call {
    #[prost(message, tag = "1")]
    Open(()),
    #[prost(message, tag = "2")]
    Write(Write),
    #[prost(uint64, tag = "3")]
    Close(u64),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Write {
    #[prost(uint64, tag = "1")]
    pub(crate) session: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) lowest_open: u64,
    /// The version that the command needs. An older node would ignore its new fields, and take it for an old command.
    #[prost(uint32, tag = "4")]
    pub(crate) version: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) command: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Response {
    /// A checksum of the request. It shows that a node has made this response, and for which request.
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(oneof = "Outcome", tags = "2, 3, 4, 5, 6")]
    outcome: Option<Outcome>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Outcome {
    #[prost(message, tag = "2")]
    Done(Done),
    /// This attempt may have taken effect, or still may.
    #[prost(string, tag = "3")]
    Unknown(String),
    /// This attempt had no effect, and another one may succeed.
    #[prost(string, tag = "4")]
    Unavailable(String),
    /// This attempt had no effect, and no other one will.
    #[prost(string, tag = "5")]
    Refused(String),
    /// This attempt had no effect, because the group does not know this session.
    #[prost(uint64, tag = "6")]
    SessionGone(u64),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Done {
    /// The index of a write, or the ID of a new session.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) answer: Bytes,
}

impl Response {
    fn encode_for(request: &[u8], outcome: Outcome) -> Bytes {
        Self { request: checksum(request), outcome: Some(outcome) }.encode_to_vec().into()
    }

    /// Returns the outcome in `response`, unless that is anything but a node's response to `request`.
    pub(crate) fn open(request: &[u8], response: Bytes) -> Option<Outcome> {
        Self::decode(response).ok().filter(|response| response.request == checksum(request))?.outcome
    }
}

fn checksum(request: &[u8]) -> u64 {
    twox_hash::XxHash3_128::oneshot(request) as u64
}

/// Serves a request.
pub(super) async fn answer<M: Messages>(client: &Client, request: Bytes) -> Bytes {
    let outcome = match Request::decode(request.clone()) {
        Ok(Request { call: Some(call) }) => {
            execute::<M>(client, call).await.map_or_else(|failure| failure, Outcome::Done)
        }
        _ => refused("malformed request; pass the producer's bytes on unchanged"),
    };
    Response::encode_for(&request, outcome)
}

/// Returns the response to a request for a group of which this node has no replica.
pub(crate) fn refusal(request: &[u8], error: &JoinError) -> Bytes {
    let outcome = if error.is_not_found() { Outcome::Refused } else { Outcome::Unavailable };
    Response::encode_for(request, outcome(error.for_clients()))
}

async fn execute<M: Messages>(client: &Client, call: Call) -> Result<Done, Outcome> {
    match call {
        Call::Open(()) => Ok(Done { number: client.open_session().await?.id(), ..Done::default() }),
        Call::Close(session) => {
            client.close_session(session).await?;
            Ok(Done::default())
        }
        Call::Write(Write { session, sequence, lowest_open, version, command }) => {
            check_version(client, version).await?;
            // Bytes that are no command would stop every replica. The original ones are proposed, because a retry must be equal.
            codec::decode::<M::Command>(&command).and_then(|decoded| codec::encode(&decoded)).map_err(refused)?;
            let written = client.propose_in_session(SessionRequest { session, sequence, lowest_open }, command).await?;
            Ok(Done { number: written.index, answer: written.answer })
        }
    }
}

/// Leaves the wait for a rise to the producer. It would have to take a late response for an unknown outcome.
async fn check_version(client: &Client, needed: u32) -> Result<(), Outcome> {
    let may_rise =
        version_guard::check(client.group(), needed).is_err() && version_guard::may_rise(client.group(), needed);
    match version_guard::wait(client.group(), needed, Duration::ZERO).await {
        Ok(_) => Ok(()),
        Err(error) if may_rise => Err(Outcome::Unavailable(error.to_string())),
        Err(error) => Err(error.into()),
    }
}

fn refused(cause: impl Display) -> Outcome {
    Outcome::Refused(cause.to_string())
}

impl From<ProposeError> for Outcome {
    fn from(error: ProposeError) -> Self {
        let error = match error {
            ProposeError::SessionGone { session } => return Self::SessionGone(session),
            ProposeError::Stopped(cause) => ProposeError::Stopped(cause.for_clients()),
            error => error,
        };
        if error.may_have_applied() {
            Self::Unknown(error.to_string())
        } else if error.is_retryable() {
            Self::Unavailable(error.to_string())
        } else {
            refused(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_messages_keep_their_encoding() {
        let write = Write { session: 9, sequence: 2, lowest_open: 1, version: 3, command: "c".into() };
        let requests = [Call::Open(()), Call::Write(write), Call::Close(9)].map(|call| Request { call: Some(call) });
        let encoded = requests.map(|request| hex::encode(request.encode_to_vec()));
        assert_eq!(encoded, ["0a00", "120b08091002180120032a0163", "1809"]);
        let text = || "t".to_owned();
        for (outcome, expected) in [
            (Outcome::Done(Done { number: 7, answer: "a".into() }), "12050807120161"),
            (Outcome::Unknown(text()), "1a0174"),
            (Outcome::Unavailable(text()), "220174"),
            (Outcome::Refused(text()), "2a0174"),
            (Outcome::SessionGone(9), "3009"),
        ] {
            assert_eq!(hex::encode(Response::encode_for(b"", outcome)), format!("097f498d4624c30160{expected}"));
        }
    }

    #[test]
    fn only_the_response_to_this_request_has_an_outcome() {
        let mut random = StdRng::seed_from_u64(136);
        for _ in 0..2_000 {
            let mut bytes = || Bytes::from_iter((0..random.random_range(0..40)).map(|_| random.random::<u8>()));
            let [request, other, answer] = [bytes(), bytes(), bytes()];
            let outcome = Outcome::Done(Done { number: 1, answer });
            let response = Response::encode_for(&request, outcome.clone());
            assert_eq!(Response::open(&request, response.clone()), Some(outcome));
            assert_eq!(Response::open(&other, response.clone()).is_some(), other == request);
            assert_eq!(Response::open(&request, response.slice(..response.len() - 1)), None);
            assert_eq!(Response::open(&request, other), None);
        }
    }
}
