//! Leader detection for processes that are not members of a group.
//!
//! `session` gives reads that never go back in time, `lookup` derives the leader from three znodes, and `follow` below
//! repeats that lookup and applies the timeout.

mod error;
mod lookup;
mod session;

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use error::DetectError;
pub use lookup::DetectedLeader;
use lookup::Lookup;
use session::{Failure, Session};

use crate::driver::runtime;
use crate::ops::admin::Admin;
use crate::security::ClusterAddress;

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const SESSION_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);
/// Watches report the changes. Polls show that ZooKeeper still answers.
const POLLS_PER_TIMEOUT: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Follows the leader of a group through ZooKeeper. It needs no [`Node`](crate::Node) and stores nothing.
///
/// The result is a hint for routing, not a lock: a new leader may still be recovering, and a dead one is reported until
/// it is replaced or its ZooKeeper session expires. Terms never decrease. If ZooKeeper has not answered for the session
/// timeout that it granted, the detector reports no leader, and keeps trying.
///
/// A ZooKeeper server that has lost its quorum keeps answering from old data until its `syncLimit` passes.
///
/// ```no_run
/// # async fn example() -> Result<(), bequest::election::DetectError> {
/// let mut detector = bequest::election::LeaderDetector::new("zk://zoo1:2181,zoo2:2181,zoo3:2181/shop", "orders")?;
/// loop {
///     match detector.next().await? {
///         Some(leader) => println!("connect to {}", leader.addresses.client),
///         None => println!("no leader"),
///     }
/// }
/// # }
/// ```
///
/// Detectors with the same address and timeout share one ZooKeeper session, if they have no credentials or clones of the
/// same. It is closed when the last of them is dropped. [`Admin::detector`] uses the session of that handle.
#[derive(Clone, Debug)]
pub struct LeaderDetector {
    state: watch::Receiver<State>,
    /// The previous result of `next`, once there is one.
    reported: Option<Option<DetectedLeader>>,
}

#[derive(Clone, Debug)]
enum State {
    Starting,
    Connected(Option<DetectedLeader>),
    CutOff,
    Failed(DetectError),
}

impl Admin {
    /// Starts to follow the leader of a group, on this handle's ZooKeeper session.
    ///
    /// # Errors
    /// [`DetectError::Name`].
    pub fn detector(&self, group: &str) -> Result<LeaderDetector, DetectError> {
        let lookup = Lookup::new(group)?;
        Ok(LeaderDetector::start(Session::on(self.connection.clone(), SESSION_TIMEOUT), lookup))
    }
}

impl LeaderDetector {
    /// Starts to follow `group` in the cluster at a `zk://` address, and requests a session timeout of 6 s.
    ///
    /// # Errors
    /// [`DetectError::Address`] or [`DetectError::Name`].
    pub fn new(address: impl Into<ClusterAddress>, group: &str) -> Result<Self, DetectError> {
        Self::with_session_timeout(address, group, SESSION_TIMEOUT)
    }

    /// Like [`LeaderDetector::new`], with another session timeout. ZooKeeper may grant more or less.
    ///
    /// # Errors
    /// [`DetectError::Address`], [`DetectError::Name`] or [`DetectError::SessionTimeout`].
    pub fn with_session_timeout(
        address: impl Into<ClusterAddress>,
        group: &str,
        timeout: Duration,
    ) -> Result<Self, DetectError> {
        let ClusterAddress { address, credentials } = address.into();
        let address = address.parse()?;
        let lookup = Lookup::new(group)?;
        if !SESSION_TIMEOUTS.contains(&timeout) {
            return Err(DetectError::SessionTimeout { given: timeout });
        }
        Ok(Self::start(Session::connect(address, timeout, credentials), lookup))
    }

    fn start(session: Session, lookup: Lookup) -> Self {
        let (publisher, state) = watch::channel(State::Starting);
        runtime::spawn(async move {
            tokio::select! {
                Err(error) = follow(&session, lookup, &publisher) => drop(publisher.send_replace(State::Failed(error))),
                () = publisher.closed() => {}
            }
        });
        Self { state, reported: None }
    }

    /// Waits until the leader or its term differs from the previous result. `None` means that there is no leader.
    ///
    /// The first call returns the current leader, or `None` after the session timeout if ZooKeeper does not answer. A
    /// caller that falls behind skips to the latest state. Cancel safe.
    ///
    /// # Errors
    /// See [`DetectError`]. An error is final, and later calls return it again.
    pub async fn next(&mut self) -> Result<Option<DetectedLeader>, DetectError> {
        loop {
            let is_running = self.state.has_changed().is_ok();
            let state = self.state.borrow_and_update().clone();
            let latest = match state {
                State::Failed(error) => return Err(error),
                _ if !is_running => return Err(DetectError::ShutDown),
                State::Starting => None,
                State::Connected(leader) => Some(leader),
                State::CutOff => Some(None),
            };
            if latest != self.reported {
                self.reported.clone_from(&latest);
                return Ok(latest.flatten());
            }
            // The next iteration handles a closed channel.
            let _ = self.state.changed().await;
        }
    }

    /// Returns whether ZooKeeper has answered within the session timeout. If it has not, the group may have a leader
    /// although none is reported.
    pub fn is_connected(&self) -> bool {
        matches!(*self.state.borrow(), State::Connected(_))
    }
}

/// Publishes the leader until there is an error that a retry cannot fix.
async fn follow(
    session: &Session,
    mut lookup: Lookup,
    state: &watch::Sender<State>,
) -> Result<Infallible, DetectError> {
    let mut expiry = Instant::now() + session.timeout();
    loop {
        let mut refreshing = std::pin::pin!(refresh(session, &mut lookup));
        let (leader, valid_until) = tokio::select! {
            biased;
            () = sleep_until(expiry) => {
                tracing::warn!(timeout = ?session.timeout(), "no answer from ZooKeeper, reporting no leader");
                state.send_replace(State::CutOff);
                refreshing.await?
            }
            refreshed = &mut refreshing => refreshed?,
        };
        expiry = valid_until;
        state.send_replace(State::Connected(leader));
        let pause = (session.timeout() / POLLS_PER_TIMEOUT).min(expiry.saturating_duration_since(Instant::now()));
        let _ = timeout(pause, session.changed.notified()).await;
    }
}

/// Repeats the lookup until it succeeds. Returns the leader, and the time at which that result expires.
async fn refresh(session: &Session, lookup: &mut Lookup) -> Result<(Option<DetectedLeader>, Instant), DetectError> {
    loop {
        // The time counts from the request, because the reply may be delayed.
        let started = Instant::now();
        match lookup.leader(session).await {
            Ok(leader) if started.elapsed() < session.timeout() => return Ok((leader, started + session.timeout())),
            Ok(_) | Err(Failure::Retry) => sleep(RETRY_PAUSE).await,
            Err(Failure::Fatal(error)) => return Err(error),
        }
    }
}
