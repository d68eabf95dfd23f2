//! Translates a request into calls of the client library, and the library's result into an outcome.

use super::diagnostics::AUTH_FAILED;
use super::watches::Watched;
use crate::format::record::REQUEST_BYTES_MAX;
use crate::zk::keeper::{
    Fault, Op, Outcome, PADDING_TRANSACTIONS, Reason, Refusal, Reply, Request, Stat, UNPADDED_BYTES_MAX,
};
use std::sync::Arc;
use zookeeper_client::{
    Acl, Acls, Client, CreateMode, Error, MultiReadResult, MultiWriteError, MultiWriteResult, MultiWriter,
    OneshotWatcher,
};

/// ZooKeeper's error code, which the library does not know.
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FailureKind {
    Refused(Reason),
    Throttled,
    Unsupported,
    ConnectionLost,
    Fault(Fault),
}

impl FailureKind {
    pub(super) fn of(error: &Error) -> Option<Self> {
        match error {
            Error::Throttled => Some(Self::Throttled),
            Error::Unimplemented | Error::MarshallingError | Error::UnexpectedErrorCode(_) => Some(Self::Unsupported),
            error => reason(error).map(Self::Refused),
        }
    }
}

/// The largest request that a server accepts by default (`jute.maxbuffer`). On a larger one it closes the connection
/// without a response, which looks like a network failure.
pub const FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// The result of a request: its outcome, and the watch that it has set.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) outcome: Outcome,
    pub(super) watcher: Option<(Watched, OneshotWatcher)>,
    /// The library itself has failed, so this client must be replaced.
    pub(super) broken: bool,
    /// The connection ended before the reply arrived.
    pub(super) connection_lost: bool,
    /// The transaction's operations, returned for resending and diagnostics.
    pub(super) ops: Vec<Op>,
    /// The read requests, returned for diagnostics.
    pub(super) reads: Vec<Request>,
    /// What to log if this unknown outcome repeats.
    pub(super) failure: Option<FailureKind>,
    /// The outcome of each read, if several znodes were read together.
    pub(super) each: Vec<Outcome>,
}

impl Answer {
    fn of(outcome: Outcome) -> Self {
        Self {
            outcome,
            watcher: None,
            broken: false,
            connection_lost: false,
            ops: Default::default(),
            reads: Default::default(),
            failure: None,
            each: Default::default(),
        }
    }

    fn refused(op: usize, reason: Reason) -> Self {
        Self::of(Outcome::Refused(Refusal { op, reason }))
    }

    fn unknown(error: &Error) -> Self {
        // The library has lost a request or cannot parse a response. It never recovers from some of these errors.
        if matches!(error, Error::UnexpectedError(_) | Error::UnmarshalError { .. }) {
            return Self { broken: true, ..Self::fault(error, Fault::MalformedReply) };
        }
        let connection_lost = matches!(error, Error::ConnectionLoss | Error::Custom(_));
        let failure = if connection_lost { Some(FailureKind::ConnectionLost) } else { FailureKind::of(error) };
        let cause = match error {
            Error::AuthFailed => Fault::Authentication.cause(&*AUTH_FAILED),
            error => error.to_string().into(),
        };
        Self { connection_lost, failure, ..Self::of(Outcome::Unknown(cause)) }
    }

    fn fault(error: impl std::fmt::Display, fault: Fault) -> Self {
        Self {
            failure: Some(FailureKind::Fault(fault)),
            ..Self::of(Outcome::Unknown(fault.cause(format!("{error}: {fault}"))))
        }
    }

    fn panicked() -> Self {
        Self { broken: true, ..Self::of(Outcome::Unknown("the client library panicked".into())) }
    }
}

/// Sends a request when first polled, and waits for the response. `acl` is that of the znodes that it creates.
pub(super) async fn send_request(client: Arc<Client>, acl: Result<Arc<[Acl]>, Error>, request: Request) -> Answer {
    let watched = Watched::by(&request);
    let answer = match request {
        Request::Multi(ops) => {
            let answer = match acl {
                Ok(acl) => multi(&client, &acl, &ops).await,
                Err(error) => Answer::unknown(&error),
            };
            return Answer { ops, ..answer };
        }
        Request::Get { ref path, watch: false } => {
            let found = client.get_data(path).await.map(|(data, stat)| (data, stat, None));
            content(found, watched)
        }
        Request::Get { ref path, watch: true } => {
            let found = client.get_and_watch_data(path).await;
            content(found.map(|(data, stat, watcher)| (data, stat, Some(watcher))), watched)
        }
        Request::Exists { ref path, watch: false } => read(client.check_stat(path).await.map(existence)),
        Request::Exists { ref path, watch: true } => match client.check_and_watch_stat(path).await {
            Ok((stat, watcher)) => with_watch(existence(stat), watched, Some(watcher)),
            Err(error) => read(Err(error)),
        },
        Request::Children { ref path, watch: false } => {
            listing(client.list_children(path).await.map(|names| (names, None)), watched)
        }
        Request::Children { ref path, watch: true } => {
            let found = client.list_and_watch_children(path).await;
            listing(found.map(|(names, watcher)| (names, Some(watcher))), watched)
        }
    };
    Answer { reads: vec![request], ..answer }
}

/// Reads the contents or children of several znodes, without watches, in one `multiRead`. That is much cheaper for the
/// client and the server than separate requests. Like [`send_request`], it sends the request when first polled.
pub(super) async fn read_together(client: Arc<Client>, reads: Vec<Request>) -> Answer {
    let mut reader = client.new_multi_reader();
    let mut ask = |read: &Request| match read {
        Request::Get { path, watch: false } => reader.add_get_data(path),
        Request::Children { path, watch: false } => reader.add_get_children(path),
        _ => Err(Error::BadArguments(&"not a read that can be made with others")),
    };
    let asked: Vec<Result<(), Error>> = reads.iter().map(&mut ask).collect();
    let results = match reader.commit().await {
        Ok(results) => results,
        Err(error) => return Answer { reads, ..Answer::unknown(&error) },
    };
    let expected = asked.iter().filter(|asked| asked.is_ok()).count();
    if results.len() != expected {
        return Answer { reads, ..miscounted(results.len(), expected) };
    }
    let mut results = results.into_iter();
    let each = asked.into_iter().zip(&reads).map(|(asked, request)| {
        let found = asked.map_or_else(|err| Some(MultiReadResult::Error { err }), |()| results.next());
        let answer = match (found, request) {
            (Some(MultiReadResult::Data { data, stat }), Request::Get { .. }) => content(Ok((data, stat, None)), None),
            (Some(MultiReadResult::Error { err }), Request::Get { .. }) => content(Err(err), None),
            (Some(MultiReadResult::Children { children }), Request::Children { .. }) => {
                listing(Ok((children, None)), None)
            }
            (Some(MultiReadResult::Error { err }), Request::Children { .. }) => listing(Err(err), None),
            _ => read(Err(Error::UnexpectedError("a read was answered by something else".to_owned()))),
        };
        answer.outcome
    });
    Answer { each: each.collect(), reads, ..Answer::of(Outcome::Ok(Reply::Done)) }
}

/// Polls [`send_request`] and catches a panic in the library. The panic then ends the request and its session, but not
/// the connection task.
pub(super) fn poll_guarded(
    future: &mut std::pin::Pin<Box<dyn Future<Output = Answer> + Send>>,
    context: &mut std::task::Context<'_>,
) -> std::task::Poll<Answer> {
    let poll = std::panic::AssertUnwindSafe(|| future.as_mut().poll(context));
    std::panic::catch_unwind(poll).unwrap_or_else(|_| std::task::Poll::Ready(Answer::panicked()))
}

async fn multi(client: &Client, acl: &[Acl], ops: &[Op]) -> Answer {
    let mut writer = client.new_multi_writer();
    // A request that is refused here is never sent.
    if let Err((op, reason)) = check_limits(client.path(), ops) {
        return Answer::refused(op, reason);
    }
    // This waits only for an administrator's transaction, which has no other request to overtake it.
    let inherited = match super::acl::of_placeholder(client, ops).await {
        Ok(inherited) => inherited,
        Err(error) => return Answer::unknown(&error),
    };
    let acls = Acls::new(inherited.as_deref().unwrap_or(acl));
    for (index, op) in ops.iter().enumerate() {
        if let Err(error) = add(&mut writer, acls, op) {
            return reason(&error).map_or_else(|| Answer::unknown(&error), |reason| Answer::refused(index, reason));
        }
    }
    // The call sends the request, so the padding follows it directly.
    let commit = writer.commit();
    pad(client, ops);
    match commit.await {
        Ok(results) if results.len() == ops.len() => Answer::of(Outcome::Ok(Reply::Done)),
        Ok(results) => miscounted(results.len(), ops.len()),
        Err(MultiWriteError::OperationFailed { index, source }) => match reason(&source) {
            Some(reason) if index < ops.len() => Answer::refused(index, reason),
            _ if is_local_session(ops.get(index), &source) => Answer::fault(source, Fault::LocalSession),
            _ => Answer::unknown(&source),
        },
        Err(MultiWriteError::RequestFailed { source }) => Answer::unknown(&source),
    }
}

/// Sends empty transactions after a large one. A server retains its last 500 transactions in three copies, whatever
/// their size. Two empty transactions after each large one bound that memory at 500 MiB instead of 1,500.
/// `bequest::limits::zookeeper_heap_bytes` relies on it.
fn pad(client: &Client, ops: &[Op]) {
    if frame_bytes(chroot_bytes(client.path()), ops) > UNPADDED_BYTES_MAX {
        for _ in 0..PADDING_TRANSACTIONS {
            // The server retains the transaction even if it fails.
            drop(empty_transaction(client));
        }
    }
}

/// Sends a transaction that changes nothing. It is sent even if the future is dropped.
pub(super) fn empty_transaction(
    client: &Client,
) -> impl Future<Output = Result<Vec<MultiWriteResult>, MultiWriteError>> + Send + '_ {
    let mut writer = client.new_multi_writer();
    writer.add_check_version("/", -1).expect("the root is a valid path");
    writer.commit()
}

fn miscounted(results: usize, ops: usize) -> Answer {
    Answer::fault(format_args!("the server answered {results} of {ops} operations"), Fault::MalformedReply)
}

/// Whether an ephemeral create has failed because the session is a local one. ZooKeeper's leader names that cause only
/// for its own sessions. It takes a follower's local session for an expired one.
fn is_local_session(op: Option<&Op>, error: &Error) -> bool {
    matches!(op, Some(Op::Create { ephemeral: true, .. }))
        && matches!(error, Error::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION) | Error::SessionExpired)
}

fn add(writer: &mut MultiWriter<'_>, acls: Acls<'_>, op: &Op) -> Result<(), Error> {
    match op {
        Op::Check { path, version } => writer.add_check_version(path, *version),
        Op::Create { path, data, ephemeral } => {
            let mode = if *ephemeral { CreateMode::Ephemeral } else { CreateMode::Persistent };
            writer.add_create(path, data, &mode.with_acls(acls))
        }
        Op::Set { path, data, version } => writer.add_set_data(path, data, Some(*version)),
        Op::Overwrite { path, data } => writer.add_set_data(path, data, None),
        Op::Delete { path, version } => writer.add_delete(path, *version),
    }
}

/// Refuses what must not be sent: an empty transaction, which would check nothing; the version -1, which ZooKeeper
/// treats as *any* version; and a request so large that the server would close the connection.
fn check_limits(chroot: &str, ops: &[Op]) -> Result<(), (usize, Reason)> {
    const ANY_VERSION: i32 = -1;
    if ops.is_empty() {
        return Err((0, Reason::BadArguments));
    }
    let unchecked = |op: &Op| match op {
        Op::Check { version, .. } | Op::Set { version, .. } => *version == ANY_VERSION,
        Op::Delete { version, .. } => *version == Some(ANY_VERSION),
        Op::Create { .. } | Op::Overwrite { .. } => false,
    };
    if let Some(index) = ops.iter().position(unchecked) {
        return Err((index, Reason::BadArguments));
    }
    let chroot = chroot_bytes(chroot);
    if frame_bytes(chroot, ops) > FRAME_BYTES_MAX {
        let fitting =
            (1..=ops.len()).take_while(|count| frame_bytes(chroot, &ops[..*count]) <= FRAME_BYTES_MAX).count();
        return Err((fitting, Reason::BadArguments));
    }
    Ok(())
}

/// Bytes that a chroot adds to every path.
pub(super) fn chroot_bytes(chroot: &str) -> usize {
    if chroot == "/" { 0 } else { chroot.len() }
}

/// The size of the request that carries `ops`, if the chroot's path has `chroot` bytes (0 without a chroot).
pub fn frame_bytes(chroot: usize, ops: &[Op]) -> usize {
    // The request's ID and type. Each operation, and the terminator, has a header of type, done flag and error.
    const HEADER: usize = 4 + 4;
    const OP_HEADER: usize = 4 + 1 + 4;
    const LENGTH: usize = 4;
    const VERSION_OR_FLAGS: usize = 4;
    // One entry: count, permissions, scheme "world" and ID "anyone". The ACL for authenticated clients is shorter.
    const ACL: usize = 4 + 4 + (LENGTH + 5) + (LENGTH + 6);
    let op_bytes = |op: &Op| {
        let content = match op {
            Op::Create { data, .. } => LENGTH + data.len() + ACL,
            Op::Set { data, .. } | Op::Overwrite { data, .. } => LENGTH + data.len(),
            Op::Check { .. } | Op::Delete { .. } => 0,
        };
        OP_HEADER + LENGTH + chroot + op.path().len() + content + VERSION_OR_FLAGS
    };
    HEADER + ops.iter().map(op_bytes).sum::<usize>() + OP_HEADER
}

fn content(
    found: Result<(Vec<u8>, zookeeper_client::Stat, Option<OneshotWatcher>), Error>,
    watched: Option<Watched>,
) -> Answer {
    match found {
        Ok((data, stat, watcher)) => with_watch(Reply::Data(Some((data.into(), stat_of(&stat)))), watched, watcher),
        Err(Error::NoNode) => Answer::of(Outcome::Ok(Reply::Data(None))),
        Err(error) => read(Err(error)),
    }
}

fn listing(found: Result<(Vec<String>, Option<OneshotWatcher>), Error>, watched: Option<Watched>) -> Answer {
    match found {
        Ok((names, watcher)) => with_watch(Reply::Children(Some(names)), watched, watcher),
        Err(Error::NoNode) => Answer::of(Outcome::Ok(Reply::Children(None))),
        Err(error) => read(Err(error)),
    }
}

fn existence(stat: Option<zookeeper_client::Stat>) -> Reply {
    Reply::Stat(stat.as_ref().map(stat_of))
}

fn with_watch(reply: Reply, watched: Option<Watched>, watcher: Option<OneshotWatcher>) -> Answer {
    Answer { watcher: watched.zip(watcher), ..Answer::of(Outcome::Ok(reply)) }
}

fn read(result: Result<Reply, Error>) -> Answer {
    match result {
        Ok(reply) => Answer::of(Outcome::Ok(reply)),
        Err(error) => reason(&error).map_or_else(|| Answer::unknown(&error), |reason| Answer::refused(0, reason)),
    }
}

/// Maps the errors that are definite refusals. Every other error is an unknown outcome, even one that the library
/// classifies as having changed nothing, such as an expired session.
pub(super) fn reason(error: &Error) -> Option<Reason> {
    match error {
        Error::NoNode => Some(Reason::NoNode),
        Error::NodeExists => Some(Reason::NodeExists),
        Error::BadVersion => Some(Reason::BadVersion),
        Error::NotEmpty => Some(Reason::NotEmpty),
        Error::NoAuth => Some(Reason::NoAuth),
        Error::InvalidAcl => Some(Reason::InvalidAcl),
        Error::NoChildrenForEphemerals => Some(Reason::NoChildrenForEphemerals),
        Error::QuotaExceeded => Some(Reason::QuotaExceeded),
        Error::NotReadOnly => Some(Reason::NotReadOnly),
        Error::BadArguments(_) => Some(Reason::BadArguments),
        _ => None,
    }
}

fn stat_of(stat: &zookeeper_client::Stat) -> Stat {
    Stat {
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        version: stat.version,
        data_length: stat.data_length,
        num_children: stat.num_children,
        cversion: stat.cversion,
        pzxid: stat.pzxid,
    }
}
