//! The vocabulary of liveness checks, shared by the groups and by the node that runs challenges for them.

use std::time::Duration;

use bequest_recovery::record::{ProbeAnswer, ProbeQuestion, Uuid};

use crate::replica::NodeId;

/// A candidate's progress counter is at least this high while it restores a snapshot or replays log from a store, and
/// lower while it reads the WAL. Its answers to challenges store it.
pub(crate) const RESTORE_PROGRESS_MIN: u64 = 1_000_000_000;
/// An answer adds this to the counter while the restore waits for the state machine, whose work can take any time and
/// shows no progress.
pub(crate) const AWAITS_STATE_MACHINE: u64 = 4 * RESTORE_PROGRESS_MIN;

/// A ballot whose holder has been silent for too long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspect {
    pub(crate) group: Uuid,
    pub(crate) version: i32,
    /// The holder's incarnation.
    pub(crate) incarnation: u64,
    /// How long the holder may take to answer a challenge.
    pub(crate) timeout: Duration,
}

/// A group's request to start or stop challenging a node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SuspicionChange {
    Suspect(NodeId, Suspect),
    Trust(NodeId),
}

/// What the holder of a ballot says about itself, in heartbeats and in answers to challenges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The holder's failover is under way. The counter changes while it makes progress.
    Candidate { progress: u64 },
    /// The holder leads, but its state machine is still applying entries of earlier terms.
    Applying,
    /// The holder leads and answers clients.
    Serving,
}

/// The result of a challenge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The holder leads.
    Leading,
    /// The holder's failover is under way. The counter changes while it makes progress.
    Succeeding(u64),
    /// The holder is alive, but neither leads nor is about to.
    No,
    /// No answer arrived in time.
    Silent,
}

/// The values of [`ProbeAnswer::stand`] in record format 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum Stand {
    No = 0,
    Leading = 1,
    Succeeding = 2,
}

/// Encodes the answer to a challenge of one ballot.
pub(crate) fn probe_answer(asked: &ProbeQuestion, claim: Option<Claim>) -> ProbeAnswer {
    let (stand, progress) = match claim {
        None => (Stand::No, 0),
        Some(Claim::Applying | Claim::Serving) => (Stand::Leading, 0),
        Some(Claim::Candidate { progress }) => (Stand::Succeeding, progress),
    };
    ProbeAnswer { group: asked.group.clone(), version: asked.version, stand: stand as u32, progress }
}

impl From<&ProbeAnswer> for Verdict {
    fn from(answer: &ProbeAnswer) -> Self {
        match Stand::try_from(answer.stand as i32) {
            Ok(Stand::Leading) => Self::Leading,
            Ok(Stand::Succeeding) => Self::Succeeding(answer.progress),
            Ok(Stand::No) | Err(_) => Self::No,
        }
    }
}
