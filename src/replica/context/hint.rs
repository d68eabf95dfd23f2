//! Hints: advisory znodes with a single writer each. Safety never depends on them, so their writes are not fenced.

use bequest_recovery::keeper::{Op, Request};
use bytes::Bytes;

/// Builds the request that writes a hint. `replace` says whether the znode exists. If that is wrong, ZooKeeper refuses
/// the first operation, and the caller should retry with the opposite value.
pub(crate) fn put(path: String, data: Bytes, replace: bool) -> Request {
    let mut ops = Vec::new();
    if replace {
        ops.push(Op::Delete { path: path.clone(), version: None });
    }
    ops.push(Op::Create { path, data, ephemeral: false });
    Request::Multi(ops)
}
