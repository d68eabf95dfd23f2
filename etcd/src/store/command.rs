//! The commands in the log, and their answers.
//!
//! Each is a format byte, a kind byte and a protobuf message. Protobuf skips unknown fields, so a release that adds a
//! field or changes a command's effect must use a new format or kind. Older replicas stop at either.

use bytes::Bytes;
use prost::Message;
use tonic::Code;

use super::check;
use super::error::StoreError;
use crate::proto::{AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse};
use crate::proto::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse};
use crate::proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, ResponseHeader};

const FORMAT: u8 = 1;

const REFUSED: u8 = 0;
const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const LEASE_GRANT: u8 = 5;
const LEASE_REVOKE: u8 = 6;
const LEASE_RENEW: u8 = 7;
const ALARM: u8 = 8;

/// A request that changes the store.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Writes a key.
    Put(PutRequest),
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest),
    /// Runs a transaction.
    Txn(TxnRequest),
    /// Discards history.
    Compact(CompactionRequest),
    /// Creates a lease. The store chooses the ID if it is 0.
    LeaseGrant(LeaseGrantRequest),
    /// Ends a lease and deletes its keys.
    LeaseRevoke(LeaseRevokeRequest),
    /// Restarts the TTLs of leases.
    LeaseRenew(LeaseRenewRequest),
    /// Lists, raises or clears alarms.
    Alarm(AlarmRequest),
}

/// The result of the [`Command`] with the same name. Its header has only the revision.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the variants mirror those of Command")]
pub enum Answer {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    LeaseRenew(LeaseRenewResponse),
    Alarm(AlarmResponse),
}

/// Renews several leases with one log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseRenewRequest {
    /// At most [`RENEWALS_MAX`](super::RENEWALS_MAX) lease IDs.
    #[prost(sfixed64, repeated, tag = "1")]
    pub ids: Vec<i64>,
}

/// The result of a [`LeaseRenewRequest`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseRenewResponse {
    /// The store's revision.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The TTL of each lease in seconds, in the request's order. It is 0 if the lease does not exist or is stale.
    #[prost(int64, repeated, tag = "2")]
    pub ttls: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Refusal {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

impl Command {
    /// Validates the command and encodes it as a proposal. Propose nothing else: replicas stop at bytes that they
    /// cannot decode.
    ///
    /// # Errors
    /// If the command is invalid in any state, for example because a key is empty.
    pub fn encode(&self) -> Result<Bytes, StoreError> {
        self.check()?;
        Ok(match self {
            Self::Put(request) => frame(PUT, request),
            Self::DeleteRange(request) => frame(DELETE_RANGE, request),
            Self::Txn(request) => frame(TXN, request),
            Self::Compact(request) => frame(COMPACT, request),
            Self::LeaseGrant(request) => frame(LEASE_GRANT, request),
            Self::LeaseRevoke(request) => frame(LEASE_REVOKE, request),
            Self::LeaseRenew(request) => frame(LEASE_RENEW, request),
            Self::Alarm(request) => frame(ALARM, request),
        })
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let (kind, body) = unframe(bytes)?;
        let command = match kind {
            PUT => Message::decode(body).map(Self::Put),
            DELETE_RANGE => Message::decode(body).map(Self::DeleteRange),
            TXN => Message::decode(body).map(Self::Txn),
            COMPACT => Message::decode(body).map(Self::Compact),
            LEASE_GRANT => Message::decode(body).map(Self::LeaseGrant),
            LEASE_REVOKE => Message::decode(body).map(Self::LeaseRevoke),
            LEASE_RENEW => Message::decode(body).map(Self::LeaseRenew),
            ALARM => Message::decode(body).map(Self::Alarm),
            _ => return None,
        };
        command.ok()
    }

    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self {
            Self::Put(put) => check::put(put),
            Self::DeleteRange(delete) => check::key(&delete.key),
            Self::Txn(txn) => check::txn(txn),
            Self::LeaseGrant(grant) => check::ttl(grant.ttl),
            Self::LeaseRenew(renew) => check::renewals(renew.ids.len()),
            Self::Alarm(alarm) => check::alarm(alarm),
            Self::Compact(_) | Self::LeaseRevoke(_) => Ok(()),
        }
    }
}

impl Answer {
    /// Decodes what [`Store::try_apply`](super::Store::try_apply) returned.
    ///
    /// # Errors
    /// If the store refused the command, which then had no effect on keys or leases.
    pub fn decode(bytes: Bytes) -> Result<Self, StoreError> {
        let malformed = || StoreError::other(Code::Internal, "the state machine's answer is not an etcd store's");
        let (kind, body) = unframe(&bytes).ok_or_else(malformed)?;
        let answer = match kind {
            PUT => Message::decode(body).map(Self::Put),
            DELETE_RANGE => Message::decode(body).map(Self::DeleteRange),
            TXN => Message::decode(body).map(Self::Txn),
            COMPACT => Message::decode(body).map(Self::Compact),
            LEASE_GRANT => Message::decode(body).map(Self::LeaseGrant),
            LEASE_REVOKE => Message::decode(body).map(Self::LeaseRevoke),
            LEASE_RENEW => Message::decode(body).map(Self::LeaseRenew),
            ALARM => Message::decode(body).map(Self::Alarm),
            REFUSED => {
                let Refusal { code, message } = Refusal::decode(body).map_err(|_| malformed())?;
                return Err(StoreError::from_parts(Code::from_i32(code), message));
            }
            _ => return Err(malformed()),
        };
        answer.map_err(|_| malformed())
    }

    pub(super) fn encode(result: &Result<Self, StoreError>) -> Bytes {
        match result {
            Ok(Self::Put(response)) => frame(PUT, response),
            Ok(Self::DeleteRange(response)) => frame(DELETE_RANGE, response),
            Ok(Self::Txn(response)) => frame(TXN, response),
            Ok(Self::Compact(response)) => frame(COMPACT, response),
            Ok(Self::LeaseGrant(response)) => frame(LEASE_GRANT, response),
            Ok(Self::LeaseRevoke(response)) => frame(LEASE_REVOKE, response),
            Ok(Self::LeaseRenew(response)) => frame(LEASE_RENEW, response),
            Ok(Self::Alarm(response)) => frame(ALARM, response),
            Err(error) => frame(REFUSED, &Refusal { code: error.code() as i32, message: error.to_string() }),
        }
    }
}

fn frame(kind: u8, message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(2 + message.encoded_len());
    bytes.extend([FORMAT, kind]);
    message.encode(&mut bytes).expect("a vector has room for any message");
    bytes.into()
}

fn unframe(bytes: &Bytes) -> Option<(u8, Bytes)> {
    match bytes[..] {
        [FORMAT, kind, ..] => Some((kind, bytes.slice(2..))),
        _ => None,
    }
}
