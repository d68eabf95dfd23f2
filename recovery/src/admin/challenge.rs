//! An administrator's liveness probe, which distinguishes a running node from a dead one whose session has yet to expire.

use super::error::AdminError;
use super::transport::{Transport, get, transact};
use crate::format::path::{self, OUTSIDER};
use crate::format::record::{self, Answer, FORMAT, Uuid};
use crate::zk::keeper::Op;

/// A probe that has been written below a node's registration.
#[derive(Clone, Copy, Debug)]
pub struct Challenge {
    node: u64,
    nonce: u64,
}

impl Challenge {
    /// Writes a probe with a fresh random `nonce`, in place of any that an administrator has left.
    ///
    /// # Errors
    /// If ZooKeeper refuses or does not answer.
    pub async fn write(zk: &impl Transport, node: u64, nonce: u64) -> Result<Self, AdminError> {
        let probe = Self { node, nonce };
        probe.remove(zk).await?;
        let uuid = Uuid([0; 16]).to_bytes();
        let data = record::seal(&record::Challenge { format: FORMAT, uuid, nonce, ..Default::default() });
        // A conflict leaves the probe without an answer, which proves nothing.
        let _ = transact(zk, &[Op::Create { path: path::challenge(node, OUTSIDER), data, ephemeral: true }]).await?;
        Ok(probe)
    }

    /// Returns whether the node runs, once it has either answered or lost its session.
    ///
    /// # Errors
    /// If ZooKeeper refuses or does not answer.
    pub async fn is_running(self, zk: &impl Transport) -> Result<Option<bool>, AdminError> {
        let answer = get(zk, &path::answer(self.node, OUTSIDER)).await?;
        let answer = answer.and_then(|(bytes, _)| record::open::<Answer>(&bytes, None).ok());
        if answer.is_some_and(|answer| answer.nonce == self.nonce) {
            return Ok(Some(true));
        }
        Ok(get(zk, &path::live(self.node)).await?.is_none().then_some(false))
    }

    /// Deletes the probe and its answer, as far as they exist.
    ///
    /// # Errors
    /// If ZooKeeper refuses or does not answer.
    pub async fn remove(self, zk: &impl Transport) -> Result<(), AdminError> {
        for path in [path::challenge(self.node, OUTSIDER), path::answer(self.node, OUTSIDER)] {
            let _ = transact(zk, &[Op::Delete { path, version: None }]).await?;
        }
        Ok(())
    }
}
