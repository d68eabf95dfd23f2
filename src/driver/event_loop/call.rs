//! Requests from the API to the event loop.

use std::sync::Arc;
use std::time::Instant;

use bequest_recovery::record::Uuid;
use bytes::Bytes;
use tokio::sync::{oneshot, OwnedSemaphorePermit};

use crate::driver::apply::{Machine, ProposeAnswer, ReadAnswer, Safekeeping};
use crate::driver::monitor::publisher::Publisher;
use crate::driver::report_file::ReportFile;
use crate::error::RebuildError;
use crate::replica::event::{GroupNumber, LocalGroup};
use crate::replica::input::GroupInput;
use crate::replica::report_custody::FiledReport;
use crate::replica::MemberLink;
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
    Join(Box<Join>),
    /// Forgets a stopped replica. Answered once the local log has all its writes.
    Release {
        group: GroupNumber,
        answer: oneshot::Sender<()>,
    },
    HandOver {
        group: GroupNumber,
    },
    ShutDown,
    /// Stops immediately: the node was dropped, or its shutdown timed out.
    Abort,
}

pub(crate) type RebuildAnswer = oneshot::Sender<Result<u64, RebuildError>>;
pub(crate) type MembersAnswer = oneshot::Sender<Vec<MemberLink>>;

/// Admission permits that a call holds until the core has processed it.
pub(crate) type Permits = [OwnedSemaphorePermit; 2];

/// A group to be hosted.
pub(crate) struct Join {
    pub(crate) group: GroupNumber,
    pub(crate) uuid: Uuid,
    pub(crate) name: String,
    pub(crate) local: Option<Box<LocalGroup>>,
    pub(crate) applied: u64,
    pub(crate) audit: Option<SessionAudit>,
    pub(crate) machine: Machine,
    pub(crate) status: Publisher,
    pub(crate) safekeeping: Safekeeping,
    pub(crate) report_file: Arc<ReportFile>,
    /// A corruption report from before this join.
    pub(crate) report: Option<FiledReport>,
    pub(crate) is_candidate: bool,
    pub(crate) uses_time: bool,
}
