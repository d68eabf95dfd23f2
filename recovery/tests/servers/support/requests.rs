//! Shorthand for requests and their outcomes.

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, Stat};
use bytes::Bytes;

pub(crate) fn check(path: &str, version: i32) -> Op {
    Op::Check { path: path.to_owned(), version }
}

pub(crate) fn create(path: &str, data: &[u8]) -> Op {
    Op::Create { path: path.to_owned(), data: Bytes::copy_from_slice(data), ephemeral: false }
}

pub(crate) fn ephemeral(path: &str) -> Op {
    Op::Create { path: path.to_owned(), data: Bytes::new(), ephemeral: true }
}

pub(crate) fn set(path: &str, data: &[u8], version: i32) -> Op {
    Op::Set { path: path.to_owned(), data: Bytes::copy_from_slice(data), version }
}

pub(crate) fn delete(path: &str, version: Option<i32>) -> Op {
    Op::Delete { path: path.to_owned(), version }
}

pub(crate) fn get(path: &str) -> Request {
    Request::Get { path: path.to_owned(), watch: false }
}

pub(crate) fn exists(path: &str) -> Request {
    Request::Exists { path: path.to_owned(), watch: false }
}

pub(crate) fn children(path: &str) -> Request {
    Request::Children { path: path.to_owned(), watch: false }
}

pub(crate) fn done() -> Outcome {
    Outcome::Ok(Reply::Done)
}

pub(crate) fn refused(op: usize, reason: Reason) -> Outcome {
    Outcome::Refused(Refusal { op, reason })
}

pub(crate) fn is_unknown(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown(_))
}

/// The result of a get. Panics unless it succeeded.
pub(crate) fn found(outcome: &Outcome) -> Option<(Bytes, Stat)> {
    match outcome {
        Outcome::Ok(Reply::Data(found)) => found.clone(),
        other => panic!("not the answer to a get: {other:?}"),
    }
}
