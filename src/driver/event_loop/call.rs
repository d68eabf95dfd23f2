//! Requests from the API to the event loop.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::driver::apply::{Machine, ProposeAnswer, ReadAnswer, Safekeeping};
use crate::driver::monitor::publisher::Publisher;
use crate::driver::report_file::ReportFile;
use crate::error::RebuildError;
use crate::replica::{FiledReport, GroupInput, GroupNumber, Join, MemberLink};
use crate::state_machine::audit::SessionAudit;

/// A call of the API.
pub(crate) enum Call {
    Propose {
        group: GroupNumber,
        data: Bytes,
        answer: ProposeAnswer,
    },
    Read {
        group: GroupNumber,
        query: Bytes,
        answer: ReadAnswer,
        permits: Permits,
    },
    /// A forwarded proposal.
    Submit {
        group: GroupNumber,
        data: Bytes,
        deadline: Instant,
        answer: ProposeAnswer,
    },
    /// A read in any role. The read keeps its room in the admission window or quota until `query` is dropped.
    Query {
        group: GroupNumber,
        query: Bytes,
        min_index: Option<u64>,
        deadline: Instant,
        answer: ReadAnswer,
    },
    /// An input that has no answer.
    Control {
        group: GroupNumber,
        input: GroupInput,
    },
    /// Answered at the end of the turn, when the status reflects all earlier calls.
    Members {
        group: GroupNumber,
        answer: MembersAnswer,
    },
    Rebuild {
        group: GroupNumber,
        answer: RebuildAnswer,
    },
    ReportCorruption {
        group: GroupNumber,
        report: FiledReport,
    },
    Join(Box<NewReplica>),
    /// Forgets a stopped replica. Answered once the local log has all its writes.
    Release {
        group: GroupNumber,
        answer: oneshot::Sender<()>,
    },
    ShutDown,
    /// Stops immediately: the node was dropped, or its shutdown timed out.
    Abort,
}

pub(crate) type RebuildAnswer = oneshot::Sender<Result<u64, RebuildError>>;
pub(crate) type MembersAnswer = oneshot::Sender<Vec<MemberLink>>;

/// Admission permits that a call holds until the core has processed it.
pub(crate) type Permits = [OwnedSemaphorePermit; 2];

/// A replica to be hosted.
pub(crate) struct NewReplica {
    /// Its `report` is set from the field of the same name here.
    pub(crate) join: Join,
    pub(crate) audit: Option<SessionAudit>,
    pub(crate) machine: Machine,
    pub(crate) status: Publisher,
    pub(crate) safekeeping: Safekeeping,
    pub(crate) report_file: Arc<ReportFile>,
    /// A corruption report from before this join.
    pub(crate) report: Option<FiledReport>,
}
