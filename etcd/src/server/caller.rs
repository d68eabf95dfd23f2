//! Who makes a call, and what they may do.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use http::request::Parts;
use http::uri::Scheme;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::budget::Charge;
use super::memory::{Account, Purpose, Reply, Reservation, SMALL_BYTES_MAX};
use super::replica::{Budgets, Replica};
use super::wire::Wire;
use super::{answer, errors};
use crate::BackendError::{Busy, NoLeader, TimedOut, Unknown};
use crate::Proposer;
use crate::store::{Answer, Command};

/// The pause before an essential command is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// What the server does to get a command committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effort {
    /// One attempt, which may be refused.
    Ordinary,
    /// It passes the connection's ordinary writes, and is repeated after a refusal until the server's timeout.
    Essential,
    /// As `Essential`, and once it has started, its outcome is awaited without a timeout.
    Settle,
    /// As `Essential`, and it is repeated until it commits or the server stops. Repeating it must be harmless.
    Persist,
}

/// What a caller may do. A layer around the router sets it as a request extension; without one, all is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Reads and watches. Other calls fail with PermissionDenied.
    ReadOnly,
    /// All calls.
    #[default]
    ReadWrite,
}

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) replica: Arc<Replica>,
    pub(super) account: Arc<Account>,
    pub(super) wire: Wire,
    pub(super) access: Access,
    /// Whether a layer has set the extension [`Scheme::HTTPS`].
    pub(super) needs_https: bool,
    needs_leader: bool,
    pub(super) deadline: Option<Instant>,
    effort: Effort,
    /// The connection in whose queue its commands wait.
    queue: u64,
    /// In [detached](Self::detach) work: alive while the client waits for it.
    client: Weak<()>,
}

impl Caller {
    pub(super) fn new(replica: Arc<Replica>, request: &Parts) -> Self {
        let is_set = |name: &str| request.headers.get(name).is_some_and(|value| value == "true");
        let needs_leader = is_set("hasleader") || is_set("grpc-metadata-hasleader");
        let account = replica.response_memory.account(request.extensions.get());
        let timeout = request.headers.get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let access = request.extensions.get().copied().unwrap_or_default();
        let wire = Wire::of(&request.headers);
        let needs_https = request.extensions.get() == Some(&Scheme::HTTPS);
        Self {
            replica,
            queue: account.id() as u64,
            account,
            wire,
            deadline,
            access,
            needs_https,
            needs_leader,
            effort: Effort::Ordinary,
            client: Weak::new(),
        }
    }

    /// The caller for work that the server must finish, to which the client's deadline does not apply.
    pub(super) fn with_effort(&self, effort: Effort) -> Self {
        Self { effort, deadline: None, ..self.clone() }
    }

    /// The caller for a command of many connections. It waits behind none of them, like the only command of a new one.
    pub(super) fn for_many(self) -> Self {
        // The ID of a connection is an address, and thus even.
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self { queue: NEXT.fetch_add(2, Relaxed), ..self }
    }

    /// Runs essential work in its own task, so that it goes on if the client leaves or the server's timeout passes.
    pub(super) async fn detach<T: Send + 'static, F>(&self, work: impl FnOnce(Self) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let open = self.admit_essential()?;
        let client = Arc::new(());
        let work = work(Self { client: Arc::downgrade(&client), ..self.with_effort(Effort::Essential) });
        let task = tokio::spawn(work.inspect(|_| drop(open)));
        let ended = timeout(self.replica.config.request_timeout, task).await.map_err(|_| errors::timed_out())?;
        ended.map_err(|_| errors::stopped())?
    }

    /// Whether the client still waits for the [detached](Self::detach) work that has this caller.
    pub(super) fn is_waiting(&self) -> bool {
        self.client.strong_count() > 0
    }

    pub(super) fn budgets(&self) -> &Budgets {
        self.replica.budgets(self.access)
    }

    pub(super) fn check_write(&self) -> Result<(), Status> {
        match self.access {
            Access::ReadWrite => Ok(()),
            Access::ReadOnly => Err(errors::permission_denied()),
        }
    }

    pub(super) fn check_leader(&self) -> Result<(), Status> {
        if self.needs_leader && self.replica.health.is_leader_overdue() {
            return Err(errors::no_leader());
        }
        Ok(())
    }

    pub(super) async fn propose(&self, command: Command) -> Result<Answer, Status> {
        self.check_write()?;
        let replica = &self.replica;
        let is_renewal = matches!(command, Command::LeaseRenew(_));
        let encoded = replica.prepare(command).await?;
        let began = Instant::now();
        let limit = replica.config.request_timeout;
        let allowed = self.time_left();
        let expired = if allowed < limit { errors::deadline_exceeded } else { errors::timed_out };
        loop {
            let left = if self.effort == Effort::Persist { limit } else { allowed.saturating_sub(began.elapsed()) };
            let attempt = replica.backend.propose_for(self.proposer(is_renewal, left), encoded.clone());
            let wait_max = if self.effort == Effort::Settle { Duration::MAX } else { limit };
            let error = match timeout(wait_max, attempt).await.unwrap_or(Err(Unknown.into())) {
                Ok(answer) => return Answer::decode(answer).map_err(errors::of_store),
                Err(error) => error,
            };
            // A backend gives up shortly before the timeout, so that its error arrives in time.
            let is_late = began.elapsed() >= allowed.mul_f64(0.9);
            match (self.effort, &error.kind) {
                (Effort::Persist, Busy | NoLeader | TimedOut | Unknown) if !replica.health.is_stopped() => {}
                (_, TimedOut) => return Err(expired()),
                (_, Unknown) | (Effort::Essential | Effort::Settle, Busy) if is_late => return Err(expired()),
                (Effort::Essential | Effort::Settle, Busy) => {}
                _ => return Err(errors::of_proposal(error)),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn proposer(&self, is_renewal: bool, timeout: Duration) -> Proposer {
        let is_essential = self.effort != Effort::Ordinary;
        let awaits_outcome = self.effort == Effort::Settle;
        Proposer { connection: self.queue, is_renewal, is_essential, awaits_outcome, timeout }
    }

    /// The time until the client's deadline or the server's timeout, whichever is first.
    fn time_left(&self) -> Duration {
        let left = self.deadline.map_or(Duration::MAX, |deadline| deadline.duration_since(Instant::now()));
        left.min(self.replica.config.request_timeout)
    }

    /// Like [`propose`](Self::propose), for a command whose answer may contain keys.
    pub(super) async fn write(&self, command: Command) -> Result<Reply<Answer>, Status> {
        self.check_write()?;
        // An invalid command must not wait for memory, and then look like an overload.
        command.check().map_err(errors::of_store)?;
        let memory = match answer::bytes_max(&command) {
            ..=SMALL_BYTES_MAX if self.effort != Effort::Ordinary => self.account.overdraw(Purpose::Small, 0),
            ..=SMALL_BYTES_MAX => self.reserve(Purpose::Small, SMALL_BYTES_MAX).await?,
            bytes => self.reserve(Purpose::Write, bytes).await?,
        };
        Ok(Reply { message: self.propose(command).await?, memory })
    }

    /// Waits for memory for a response. A write must have it before it is proposed.
    pub(super) async fn reserve(&self, purpose: Purpose, bytes: usize) -> Result<Reservation, Status> {
        let reserved = timeout(self.time_left(), self.account.clone().reserve(purpose, bytes)).await;
        reserved.map_err(|_| self.replica.overloaded())
    }

    /// Waits for memory for a read. It has no timeout, because a slow client's earlier responses may take any time.
    pub(super) async fn reserve_read(&self, bytes: usize) -> Result<Reservation, Status> {
        tokio::select! {
            biased;
            reservation = self.account.clone().reserve(Purpose::Read, bytes) => Ok(reservation),
            () = self.account.abandoned(), if self.effort == Effort::Ordinary => Err(self.replica.overloaded()),
        }
    }

    /// Counts essential work until the charge is dropped.
    pub(super) fn admit_essential(&self) -> Result<Charge, Status> {
        self.budgets().essential_calls.charge(1).ok_or_else(|| self.replica.overloaded())
    }

    /// Counts the call as a stream until the charge is dropped.
    pub(super) fn admit_stream(&self) -> Result<Charge, Status> {
        self.budgets().streams.charge(1).ok_or_else(|| {
            Status::resource_exhausted(format!(
                "too many streams and lock waiters on this node: limit={}; share streams, or use another node",
                self.replica.config.streams_max
            ))
        })
    }

    /// Completes, with the reason, when this caller's stream or open-ended wait must end.
    pub(super) fn interruption(&self) -> impl Future<Output = Status> + Send + 'static + use<> {
        self.replica.health.interruption(self.needs_leader)
    }
}

/// Parses gRPC's timeout: up to eight digits and a unit. The server's own timeout applies if it is malformed.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    let digits = Some(digits).filter(|digits| digits.len() <= 8 && digits.iter().all(u8::is_ascii_digit))?;
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn timeouts_are_read_as_a_client_writes_them() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let timeout = Duration::from_nanos(random.random::<u64>() >> random.random_range(0..64));
            let mut request = tonic::Request::new(());
            request.set_timeout(timeout);
            let parsed = request.metadata().get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
            assert!(parsed.is_some_and(|parsed| timeout - parsed <= timeout / 10_000), "{timeout:?} {parsed:?}");
        }
        for malformed in ["", "S", "5", "+5S", "-5S", "5s", "1.5S", "123456789S", "5é"] {
            assert_eq!(parse_timeout(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
