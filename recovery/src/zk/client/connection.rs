//! The task that owns the client. It serves one session after another, and reconnects until the client is dropped.

use super::config::Config;
use super::connect::{Expiry, Opened};
use super::diagnostics::{AUTH_FAILED, Diagnostics};
use super::log_limit::LogLimit;
use super::new_acl::NewAcl;
use super::reconfig::follow;
use super::refusals::Refusals;
use super::relay::STABLE_AFTER;
use super::request::{chroot_bytes, empty_transaction, frame_bytes};
use super::search::{Ensemble, Outage, Search};
use super::security::Changes;
use super::session::{Outstanding, SessionEvent};
use super::siblings::{TOGETHER_MAX, is_small, parent};
use super::survey::Survey;
use super::ticket::{Dispatcher, Submission, Ticket};
use super::transport::Target;
use super::watchdog::Watchdog;
use crate::backoff::Backoff;
use crate::zk::keeper::{Cause, Fault, KeeperEvent, Request};
use crate::zk::queue::Queue;
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};
use zookeeper_client::{Client, SessionState, StateWatcher};

/// The maximum number of urgent reads that are bundled directly behind a transaction. It covers what a candidate reads
/// ahead, but not a long log of large segments.
const BEHIND_MAX: usize = 12;
/// The delay after a short-lived session.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
// How long a shutdown waits for the server to close the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a session stays open after a move, so that its owner can take over its ephemeral znodes without a gap.
const OVERLAP: Duration = Duration::from_secs(2);
// The maximum number of submissions that one iteration of the event loop takes.
const BATCH: usize = 64;

/// Why a session is no longer served.
enum End {
    /// It has ended for this reason.
    Over(Cause),
    /// Its server has failed, and this session on another one replaces it.
    Replaced(Box<Opened>),
    /// It has nothing in flight, and this session on a faster server replaces it.
    Moved(Box<Opened>),
    /// The client was dropped.
    Closed,
}

impl End {
    fn cause(&self) -> Cause {
        match self {
            Self::Over(cause) => cause.clone(),
            Self::Replaced(_) => "the ZooKeeper server stopped answering, and another one answers".into(),
            Self::Moved(_) => "another ZooKeeper server is faster".into(),
            Self::Closed => "the ZooKeeper client was shut down".into(),
        }
    }
}

/// The session that is being served.
struct Current {
    client: Arc<Client>,
    server: Target,
    diagnostics: Diagnostics,
    credentials: Changes,
    expiry: Expiry,
}

/// Whether the current session has a connection, and how stable its connections have been.
#[derive(Default)]
struct Connectivity {
    is_connected: bool,
    /// When the current connection began.
    connected_since: Option<Instant>,
    /// The last connection that ended lasted less than [`STABLE_AFTER`].
    was_short_lived: bool,
    /// Since when there has been no stable connection.
    unstable_since: Option<Instant>,
    /// While there is no connection: when to abandon the session.
    abandon_at: Option<Instant>,
}

pub(super) struct Connection {
    config: Config,
    ensemble: Ensemble,
    new_acl: NewAcl,
    watchdog: Watchdog,
    survey: Option<Survey>,
    dispatcher: Arc<Dispatcher>,
    inbox: mpsc::UnboundedReceiver<Submission>,
    queue: Queue<Ticket>,
    // The last outage and the last timeout warning, so that each is reported once.
    outage: Option<Outage>,
    timeout_warning: Option<String>,
    outage_log: LogLimit,
    refusals: Refusals,
}

impl Connection {
    pub(super) fn new(config: Config, dispatcher: Arc<Dispatcher>, inbox: mpsc::UnboundedReceiver<Submission>) -> Self {
        let ensemble = Ensemble::new(config.clone());
        let watchdog = Watchdog::new(ensemble.clone());
        let survey = config.prefers_fastest.then(|| Survey::new(ensemble.clone()));
        Self {
            new_acl: NewAcl::new(&config),
            config,
            ensemble,
            watchdog,
            survey,
            dispatcher,
            inbox,
            queue: Queue::default(),
            outage: None,
            timeout_warning: None,
            outage_log: LogLimit::default(),
            refusals: Refusals::default(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut pause = PAUSE.min;
        let mut next = self.connect(self.ensemble.search()).await;
        while let Some(opened) = next {
            let began = Instant::now();
            let state = opened.client.state_watcher();
            let end = self.serve(opened).await;
            if let End::Closed = end {
                wait_until_closed(state).await;
                return;
            }
            info!(session = self.dispatcher.session().0, cause = end.cause().text, "ZooKeeper session ended");
            self.dispatcher.next_session();
            let search = self.watchdog.reset();
            if !matches!(end, End::Moved(_))
                && let Some(survey) = &mut self.survey
            {
                survey.restart();
            }
            if let End::Replaced(opened) | End::Moved(opened) = end {
                // The new session was opened before the old one ended. A transaction makes it see the old session's
                // writes.
                drop(empty_transaction(&opened.client));
                next = Some(*opened);
                continue;
            }
            if began.elapsed() > PAUSE.max {
                pause = PAUSE.min;
            } else {
                // Each session costs the ensemble two transactions, so short-lived ones back off exponentially.
                if self.run_without_session(sleep(pause)).await.is_none() {
                    return;
                }
                pause = PAUSE.after(pause);
            }
            next = self.connect(search.unwrap_or_else(|| self.ensemble.search())).await;
        }
    }

    /// Connects, however long it takes. Returns `None` if the client is dropped.
    async fn connect(&mut self, mut search: Search) -> Option<Opened> {
        loop {
            match self.run_without_session(search.next()).await? {
                Ok(opened) => {
                    self.outage = None;
                    return Some(opened);
                }
                Err(outage) => self.report(outage),
            }
        }
    }

    /// Awaits `future` while there is no session, and queues or times out requests meanwhile. Returns `None` if the
    /// client is dropped.
    async fn run_without_session<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = std::pin::pin!(future);
        let mut batch = Vec::new();
        let mut alarm = self.give_up_without_session();
        loop {
            tokio::select! {
                done = &mut future => return Some(done),
                count = self.inbox.recv_many(&mut batch, BATCH) => {
                    if count == 0 {
                        return None;
                    }
                    for submission in batch.drain(..) {
                        self.enqueue(submission);
                    }
                    alarm = self.give_up_without_session();
                }
                () = wait_until(alarm) => alarm = self.give_up_without_session(),
            }
        }
    }

    /// Reports as unknown the queued requests that have waited too long for a session. Returns the time at which the
    /// next request is due, or `None` if the queue is empty.
    fn give_up_without_session(&mut self) -> Option<Instant> {
        let wait = self.config.session_wait;
        self.give_up(|ticket| ticket.deadline.min(ticket.submitted + wait), "there is no session")
    }

    /// Reports as unknown every queued request that has reached its `limit`, and returns the next limit. Limits must
    /// ascend in order of submission.
    fn give_up(&mut self, limit: impl Fn(&Ticket) -> Instant, cause: &str) -> Option<Instant> {
        let now = Instant::now();
        let mut next: Option<Instant> = None;
        let keep_earliest = |ticket: &Ticket| {
            let at = limit(ticket);
            next = Some(next.map_or(at, |next| next.min(at)));
        };
        let due = self.queue.take_due(|ticket| limit(ticket) <= now, keep_earliest);
        for ticket in due {
            ticket.unknown(cause);
        }
        next
    }

    /// Queues a request, or reports it as unknown at once if it exceeded the queue's limits.
    fn enqueue(&mut self, Submission { ticket, urgency, request }: Submission) {
        match request {
            Some(request) => self.queue.push(ticket, urgency, request),
            None => ticket.unknown("too many requests are waiting"),
        }
    }

    async fn serve(&mut self, Opened { client, server, diagnostics, credentials, expiry }: Opened) -> End {
        let acl = self.new_acl.clone();
        let mut current = Current { client: Arc::new(client), server, diagnostics, credentials, expiry };
        let mut outstanding =
            Outstanding::new(Arc::clone(&current.client), acl, current.diagnostics.clone(), self.refusals.clone());
        // The task is aborted when the set is dropped.
        let mut following = JoinSet::new();
        following.spawn(follow(self.ensemble.clone(), Arc::clone(&current.client)));
        let end = self.serve_requests(&mut current, &mut outstanding).await;
        let session = self.dispatcher.session();
        let watched = outstanding.end(&end.cause()).await;
        if let End::Moved(_) = end {
            // No request was lost, so the queued ones can follow on the new session.
            spawns_core::spawn(async move {
                sleep(OVERLAP).await;
                drop(current);
            });
        } else {
            for ticket in self.queue.drain() {
                ticket.unknown(end.cause());
            }
        }
        if !matches!(end, End::Closed) {
            for path in watched {
                self.dispatcher.emit(KeeperEvent::Changed { path });
            }
            self.dispatcher.emit(KeeperEvent::Expired { session });
        }
        end
    }

    /// Sends requests and reports their outcomes until the session ends or the client is dropped.
    ///
    /// Each iteration takes a new state of the library if there is one, moves to a faster session if one waits and
    /// nothing is in flight, sends what the window allows, and then waits for one event.
    async fn serve_requests(&mut self, current: &mut Current, outstanding: &mut Outstanding) -> End {
        let Current { client, server, diagnostics, credentials, expiry } = current;
        let mut states = client.state_watcher();
        // The client may have lost its connection, or even its session, since it was built.
        let mut new_state = Some(states.state());
        let mut connectivity = Connectivity::default();
        let mut alarm = self.expire(outstanding);
        let mut batch = Vec::new();
        // A faster session, which waits for the requests in flight.
        let mut faster = None;
        loop {
            if let Some(state) = new_state.take() {
                if let Some(end) = self.note_state(state, &mut connectivity.is_connected, client, diagnostics) {
                    return end;
                }
                if let Some(end) = self.review_stability(&mut connectivity, diagnostics) {
                    return end;
                }
            }
            if outstanding.len() == 0
                && let Some(faster) = faster.take()
            {
                return End::Moved(faster);
            }
            // Without a connection, requests stay in our queue. The library would send them on its next connection,
            // even long after their deadlines.
            if faster.is_none() && states.peek_state() == SessionState::SyncConnected {
                self.launch(client, outstanding).await;
            }
            if connectivity.is_connected && outstanding.len() > 0 {
                self.watchdog.expect_answer();
            }
            tokio::select! {
                biased;
                event = outstanding.next() => match event {
                    SessionEvent::Answered(again) => {
                        if connectivity.is_connected {
                            self.watchdog.heard();
                        }
                        for (ticket, ops) in again {
                            self.queue.push_again(ticket, ops);
                        }
                    }
                    SessionEvent::Broken(cause) => {
                        self.dispatcher.emit(KeeperEvent::Trouble(cause.clone()));
                        return End::Over(cause);
                    }
                    SessionEvent::Fired(path) => self.dispatcher.emit(KeeperEvent::Changed { path }),
                },
                state = states.changed() => new_state = Some(state),
                count = self.inbox.recv_many(&mut batch, BATCH) => {
                    if count == 0 {
                        return End::Closed;
                    }
                    for submission in batch.drain(..) {
                        // Deadlines ascend, so an alarm that is already set is the earlier one.
                        alarm = alarm.or(Some(submission.ticket.deadline));
                        self.enqueue(submission);
                    }
                }
                () = wait_until(alarm) => alarm = self.expire(outstanding),
                () = wait_until(connectivity.abandon_at) => {
                    return self.abandon_session(diagnostics, connectivity.was_short_lived);
                }
                () = expiry.reached() => return self.abandon_session(diagnostics, false),
                // A session cannot drop an identity.
                () = credentials.next() => return End::Over("the credentials changed".into()),
                spare = self.watchdog.replacement(server) => return End::Replaced(Box::new(spare)),
                found = faster_session(self.survey.as_mut(), server), if faster.is_none() => {
                    faster = Some(Box::new(found));
                }
            }
        }
    }

    /// Updates `connectivity` and the watchdog after a change of the library's state. Returns the end of the session if
    /// its connections have been short-lived for too long, or `None` if the session continues.
    fn review_stability(&mut self, connectivity: &mut Connectivity, diagnostics: &Diagnostics) -> Option<End> {
        let now = Instant::now();
        if let Some(since) = connectivity.connected_since.take() {
            connectivity.was_short_lived = now - since < STABLE_AFTER;
            if !connectivity.was_short_lived {
                connectivity.unstable_since = None;
            }
        }
        if connectivity.is_connected {
            self.watchdog.heard();
        } else if !connectivity.was_short_lived {
            // Short-lived connections may be caused by a request, which would break the next server's too.
            self.watchdog.disconnected();
        }
        if !connectivity.is_connected || connectivity.was_short_lived {
            connectivity.unstable_since.get_or_insert(now);
        }
        // Every new connection may break at once. When the library restores many watches, it sends several
        // requests with the same ID, and then treats the second response as a protocol error.
        let deadline = connectivity.unstable_since.and_then(|since| since.checked_add(self.config.search));
        let is_past_deadline = deadline.is_some_and(|deadline| now > deadline);
        if connectivity.is_connected && connectivity.was_short_lived && is_past_deadline {
            return Some(self.abandon_session(diagnostics, connectivity.was_short_lived));
        }
        connectivity.connected_since = connectivity.is_connected.then_some(now);
        // After the deadline, a new session replaces this one. Resuming the session in a new client would be
        // unsafe: servers match the outcomes of writes by session and request number, and each client numbers
        // its requests from 1. The new client could thus receive the outcome of an old request.
        connectivity.abandon_at = if connectivity.is_connected { None } else { deadline };
        None
    }

    /// Sends queued requests while the window has room.
    async fn launch(&mut self, client: &Client, outstanding: &mut Outstanding) {
        for path in self.dispatcher.unwatched().drain(..) {
            outstanding.unwatch(&path);
        }
        let window = self.config.window.max(1);
        while outstanding.len() < window {
            let room = outstanding.shared() < self.config.window_shared.max(1);
            let (above, reads) = self.pop_reads(outstanding, window, room);
            if !reads.is_empty() {
                if let Some(survey) = &mut self.survey {
                    survey.note_read();
                }
                outstanding.launch_reads(above, reads).await;
                continue;
            }
            let chroot = chroot_bytes(client.path());
            let Some(parcel) = self.queue.pop(room, |ops| frame_bytes(chroot, ops)) else { break };
            outstanding.launch(parcel).await;
        }
    }

    /// Removes the next requests if they are reads that can be sent together. Also returns their parent, if they are
    /// siblings.
    fn pop_reads(
        &mut self,
        outstanding: &Outstanding,
        window: usize,
        room: bool,
    ) -> (Option<String>, Vec<(Ticket, Request)>) {
        if outstanding.ends_with_transaction() {
            let behind = self.queue.pop_urgent_reads((window - outstanding.len()).min(BEHIND_MAX));
            if !behind.is_empty() {
                return (None, behind);
            }
        }
        let small = Vec::from_iter((0..TOGETHER_MAX).map_while(|_| self.queue.pop_if(room, is_small)));
        if !small.is_empty() {
            return (None, small);
        }
        let Some(first) = self.queue.pop_if(room, |request| parent_of_get(request).is_some()) else {
            return (None, Vec::new());
        };
        let above = parent_of_get(&first.1).unwrap_or_default().to_owned();
        let is_sibling = |request: &Request| parent_of_get(request) == Some(&above);
        let more = (1..outstanding.together(&above, window)).map_while(|_| self.queue.pop_if(room, is_sibling));
        let siblings = [first].into_iter().chain(more).collect();
        (Some(above), siblings)
    }

    /// Ends a session that did not regain a stable connection in time.
    fn abandon_session(&self, diagnostics: &Diagnostics, unstable: bool) -> End {
        if !unstable {
            return End::Over(diagnostics.with_timeout_warning("could not reconnect to ZooKeeper".to_owned()).into());
        }
        let cause = diagnostics.instability();
        self.dispatcher.emit(KeeperEvent::Trouble(cause.clone()));
        End::Over(cause)
    }

    /// Reports the library's new `state`, and updates `is_connected`. Returns the end of the session, or `None` if the
    /// session continues.
    fn note_state(
        &mut self,
        state: SessionState,
        is_connected: &mut bool,
        client: &Client,
        diagnostics: &Diagnostics,
    ) -> Option<End> {
        let session = self.dispatcher.session();
        // The library keeps only the latest state. Two connected states in a row mean that it was disconnected in
        // between.
        if *is_connected {
            *is_connected = false;
            info!(session = session.0, "disconnected from ZooKeeper");
            self.dispatcher.emit(KeeperEvent::Disconnected { session });
        }
        match state {
            SessionState::SyncConnected => {
                *is_connected = true;
                self.connected(client, diagnostics);
                None
            }
            SessionState::Disconnected => None,
            SessionState::AuthFailed => {
                self.report(Outage::auth_failed());
                Some(End::Over(Fault::Authentication.cause(&*AUTH_FAILED)))
            }
            over => Some(End::Over(diagnostics.with_timeout_warning(format!("the session ended: {over}")).into())),
        }
    }

    /// Reports as unknown every queued or sent request that has passed its deadline. Returns the next deadline.
    fn expire(&mut self, outstanding: &mut Outstanding) -> Option<Instant> {
        let queued = self.give_up(|ticket| ticket.deadline, "not sent until the deadline");
        let sent = outstanding.expire(Instant::now());
        [queued, sent].into_iter().flatten().min()
    }

    fn connected(&mut self, client: &Client, diagnostics: &Diagnostics) {
        let session = self.dispatcher.session();
        let server = diagnostics.server();
        let granted = diagnostics.session_timeout();
        info!(session = session.0, id = %client.session_id(), %server, ?granted, "connected to ZooKeeper");
        let timeout_warning = diagnostics.timeout_warning();
        if timeout_warning != self.timeout_warning {
            if let Some(warning) = &timeout_warning {
                warn!("{warning}");
            }
            self.timeout_warning = timeout_warning;
        }
        let timeout_ms = u64::try_from(granted.as_millis()).unwrap_or(u64::MAX);
        self.dispatcher.emit(KeeperEvent::Connected { session, timeout_ms });
    }

    /// Reports an outage. Details vary between attempts, so only a new kind of problem is logged at once.
    fn report(&mut self, outage: Outage) {
        let text = format!("{}: address={}, {}", outage.problem, self.config.address, outage.details);
        let is_due = self.outage_log.admits(&text, Instant::now());
        if is_due || self.outage.as_ref().is_none_or(|logged| logged.problem != outage.problem) {
            warn!("{text}");
        }
        if self.outage.as_ref() != Some(&outage) {
            let cause = Cause { fault: outage.fault, text };
            self.outage = Some(outage);
            self.dispatcher.emit(KeeperEvent::Trouble(cause));
        }
    }
}

/// The [`parent`] of the znode that a request gets without a watch.
fn parent_of_get(request: &Request) -> Option<&str> {
    match request {
        Request::Get { path, watch: false } => Some(parent(path)),
        _ => None,
    }
}

async fn faster_session(survey: Option<&mut Survey>, server: &Target) -> Opened {
    match survey {
        Some(survey) => survey.faster_than(server).await,
        None => pending().await,
    }
}

/// Waits until the library has closed its session, which it does when its last handle is dropped.
async fn wait_until_closed(mut state: StateWatcher) {
    let closed = async { while matches!(state.changed().await, SessionState::SyncConnected) {} };
    // If the server is unreachable, the session is left to expire.
    let _ = timeout(CLOSE_TIMEOUT, closed).await;
}

async fn wait_until(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => pending().await,
    }
}
