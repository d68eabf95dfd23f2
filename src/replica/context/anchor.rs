//! Binds a replica's transactions to one group, rather than to whichever group has its path.
//!
//! ZooKeeper can check only a znode's existence and version, and versions restart when a group is deleted and created
//! again. So each group has an *anchor*, a znode named after its uuid, and every transaction checks it (I2).
//!
//! A starting replica installs the anchor if the group has none. A plain create could be delayed and put the old
//! group's anchor into a new group, so the installation has three steps:
//!
//! 1. Create an ephemeral *claim* in the group. Its name is random, and the request is never repeated.
//! 2. Read the group's uuid on the same session.
//! 3. In one transaction, delete the claim and create the anchor.
//!
//! If step 3 succeeds, the claim has existed since step 1, so step 2 read the group that receives the anchor. A crash
//! leaves at most a claim, which expires with its session.

use bequest_recovery::genesis::create_anchor;
use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, SessionNumber};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::planted;
use bequest_recovery::record::{self, Genesis, Uuid};
use bytes::Bytes;

use crate::error::GroupError;

/// The check of the anchor in one transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guard {
    op: usize,
    uuid: Uuid,
}

impl Guard {
    /// Adds the check to a transaction, or returns `None` for any other request. The check goes last, so that the other
    /// operations keep their positions.
    pub(crate) fn add(request: &mut Request, paths: &GroupPaths, uuid: Uuid) -> Option<Self> {
        let Request::Multi(ops) = request else { return None };
        if planted!(TransactionWithoutAnchor | BallotDeleted) {
            return None;
        }
        ops.push(Op::Check { path: paths.anchor(uuid), version: 0 });
        Some(Self { op: ops.len() - 1, uuid })
    }

    /// Returns the error to stop with if `outcome` shows that the check failed.
    pub(crate) fn violation(self, paths: &GroupPaths, outcome: &Outcome) -> Option<GroupError> {
        let Outcome::Refused(Refusal { op, reason: Reason::NoNode | Reason::BadVersion }) = outcome else {
            return None;
        };
        (*op == self.op).then(|| GroupError::Damaged {
            path: paths.anchor(self.uuid),
            index: 0,
            what:
                "the group was deleted or re-created by hand; if this error returns after a restart, replace this znode with \
                   an empty one"
                    .to_owned(),
        })
    }
}

/// Returns the transaction that checks that the group exists and has an anchor.
pub(crate) fn probe(paths: &GroupPaths) -> Request {
    let check = |path| Op::Check { path, version: 0 };
    Request::Multi(vec![check(paths.anchor_parent()), check(paths.genesis().to_owned())])
}

/// The outcome of [`probe`] that calls for an [`Install`]: the anchor is missing, or the whole group.
pub(crate) const MISSING: Refusal = Refusal { op: 0, reason: Reason::NoNode };

/// An installation of the anchor that waits for the outcome of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Install {
    nonce: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Claim,
    Read {
        claimed_on: SessionNumber,
    },
    Commit,
    /// Deletes the claim after a failure, which may have been a refusal.
    Release(Option<Reason>),
}

/// What an [`Install`] needs next.
#[derive(Debug)]
pub(crate) enum Next {
    /// Send this request.
    Send(Install, Request),
    /// Read the group's metadata. The anchor exists, or the metadata is corrupt and reading it stops the group.
    Done,
    /// Start again from [`probe`] after a short pause.
    Retry,
    /// Report this cause, and start again after a long pause.
    Blocked(String),
    /// Stop the group.
    Stop(GroupError),
}

impl Install {
    /// Starts an installation. `nonce` must be a fresh random number.
    pub(crate) fn start(paths: &GroupPaths, nonce: u64) -> (Self, Request) {
        let install = Self { nonce, step: Step::Claim };
        let create = Op::Create { path: install.claim(paths), data: Bytes::new(), ephemeral: true };
        (install, Request::Multi(vec![create]))
    }

    /// Takes the outcome of the last request.
    pub(crate) fn advance(self, paths: &GroupPaths, session: SessionNumber, outcome: Outcome) -> Next {
        let path = paths.genesis().to_owned();
        let send = |step, request| Next::Send(Self { step, ..self }, request);
        let mut ops = vec![Op::Delete { path: self.claim(paths), version: None }];
        match (self.step, outcome) {
            (Step::Claim, Outcome::Ok(_)) => {
                send(Step::Read { claimed_on: session }, Request::Get { path, watch: false })
            }
            (Step::Claim, Outcome::Refused(MISSING)) => Next::Stop(GroupError::NoSuchGroup { path }),
            (Step::Read { claimed_on }, Outcome::Ok(Reply::Data(Some((bytes, _))))) if session == claimed_on => {
                let genesis = record::open::<Genesis>(&bytes, None).ok();
                let Some(uuid) = genesis.and_then(|genesis| Uuid::from_slice(&genesis.uuid)) else { return Next::Done };
                ops.extend(create_anchor(paths, uuid));
                send(Step::Commit, Request::Multi(ops))
            }
            (Step::Commit, Outcome::Ok(_)) => Next::Done,
            (Step::Release(None | Some(Reason::NoNode | Reason::NodeExists)), _) => Next::Retry,
            (Step::Claim, Outcome::Refused(Refusal { reason, .. })) | (Step::Release(Some(reason)), _) => {
                match reason {
                    Reason::NoAuth => Next::Stop(GroupError::Denied { path }),
                    _ => Next::Blocked(format!("create refused by zookeeper: parent={path} reason={reason:?}")),
                }
            }
            (_, Outcome::Refused(refusal)) => send(Step::Release(Some(refusal.reason)), Request::Multi(ops)),
            (_, Outcome::Ok(_) | Outcome::Unknown(_)) => send(Step::Release(None), Request::Multi(ops)),
        }
    }

    fn claim(self, paths: &GroupPaths) -> String {
        format!("{}-claim-{:016x}", paths.anchor_parent(), self.nonce)
    }
}
