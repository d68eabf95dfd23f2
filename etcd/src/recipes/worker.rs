//! A worker's side of placement: it receives assignments and releases them.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinHandle, JoinSet};

use super::claim::{Claim, Signal, StopReason};
use super::mirror::{Change, Mirror};
use super::occupy::occupy;
use super::requests::{if_created, one_key, pause_after, persist, with_prefix};
use super::session::{RELEASE_TIMEOUT, Session};
use crate::client::{Client, Error};
use crate::placement::keys::{self, Key, Subject};
use crate::proto::request_op::Request;
use crate::proto::{DeleteRangeRequest, KeyValue};

/// A worker may get or lose thousands of tasks at once.
const CALLS_MAX: usize = 32;

/// A member of a [`Pool`](super::Pool). It joins again if its lease ends.
///
/// Dropping it asks all its claims to stop. It leaves the pool when the last of them is dropped.
#[derive(Debug)]
pub struct Worker {
    assignments: mpsc::UnboundedReceiver<Result<Assignment, Error>>,
    driver: JoinHandle<()>,
}

/// A task to run until its claim is [stopping](Claim::stopping).
///
/// A task that is released earlier is assigned again at once. To end a task, [remove](super::Pool::remove_task) it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Assignment {
    /// The task's name.
    pub task: String,
    /// The task's value.
    pub value: Bytes,
    /// The right to run it, with the fencing token.
    pub claim: Claim,
}

impl Worker {
    pub(super) async fn join(client: &Client, pool: &str, name: &str, ttl: Duration) -> Result<Self, Error> {
        let (sender, assignments) = mpsc::unbounded_channel();
        let pool = pool.to_owned();
        let name = name.to_owned();
        let calls = Semaphore::new(CALLS_MAX);
        let driver = Arc::new(Driver { client: client.clone(), pool, name, ttl, assignments: sender, calls });
        let session = driver.register().await?;
        Ok(Self { assignments, driver: tokio::spawn(driver.run(session)) })
    }

    /// Waits for the next assignment, also through outages. None is lost if the future is dropped.
    ///
    /// Keep calling it: an assignment that nobody takes neither runs nor moves.
    ///
    /// # Errors
    /// If the server refused a request. The worker has then left the pool, and its claims are stopping.
    pub async fn next(&mut self) -> Result<Assignment, Error> {
        loop {
            let received = self.assignments.recv().await;
            let assignment = received.ok_or_else(|| Error::invalid("the worker has left its pool; join again"))??;
            if assignment.claim.stop_reason(Duration::ZERO).is_none() {
                return Ok(assignment);
            }
        }
    }

    /// Asks all claims to stop and waits for `stopped`, by which they should have been dropped. Then waits up to 5 s
    /// until the group knows that the worker has left.
    pub async fn leave_after(self, stopped: impl Future<Output = ()>) {
        drop(self.assignments);
        stopped.await;
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, self.driver).await;
    }
}

struct Driver {
    client: Client,
    pool: String,
    name: String,
    ttl: Duration,
    assignments: mpsc::UnboundedSender<Result<Assignment, Error>>,
    calls: Semaphore,
}

impl Driver {
    async fn register(&self) -> Result<Session, Error> {
        Ok(occupy(&self.client, |_| keys::worker(&self.pool, &self.name), &Bytes::new(), self.ttl).await?.session)
    }

    async fn run(self: Arc<Self>, mut session: Session) {
        loop {
            let rejoin = async {
                self.serve(&session).await?;
                tracing::warn!(pool = self.pool, worker = self.name, "the worker's lease has ended; joining again");
                self.register().await
            };
            let rejoined = tokio::select! {
                () = self.assignments.closed() => break,
                rejoined = Box::pin(rejoin) => rejoined,
            };
            match rejoined {
                Ok(new) => session = new,
                Err(error) => {
                    let _ = self.assignments.send(Err(error));
                    break;
                }
            }
        }
        drop(self);
        session.close().await;
    }

    /// Follows the assignments of one lease until it ends. Dropping the future asks all claims to stop.
    async fn serve(self: &Arc<Self>, session: &Session) -> Result<(), Error> {
        let mut mirror = Mirror::new(&self.client, with_prefix(&keys::assignment(&self.pool, &self.name, "")));
        let mut signals: HashMap<Bytes, Signal> = HashMap::new();
        let mut tenders = JoinSet::new();
        loop {
            let changes = tokio::select! {
                () = session.ended() => return Ok(()),
                changes = mirror.next() => changes?,
            };
            while tenders.try_join_next().is_some() {}
            for change in changes {
                match change {
                    // Assignments with another lease belong to another process of this name.
                    Change::Created(kv) if kv.lease == session.lease => {
                        let signal = Signal::new((kv.value == keys::STOP).then_some(StopReason::Requested));
                        signals.insert(kv.key.clone(), signal.clone());
                        tenders.spawn(self.clone().tend(kv, session.clone(), signal));
                    }
                    Change::Updated(kv) if kv.value == keys::STOP => {
                        signals.get(&kv.key).map(|signal| signal.send_replace(Some(StopReason::Requested)));
                    }
                    Change::Deleted(kv) => {
                        signals.remove(&kv.key).map(|signal| signal.send_replace(Some(StopReason::Lost)));
                    }
                    Change::Created(_) | Change::Updated(_) => {}
                }
            }
        }
    }

    /// Hands one assignment to the application, and deletes its key when the claim is dropped.
    async fn tend(self: Arc<Self>, kv: KeyValue, session: Session, signal: Signal) {
        let (claim, _releasing) = Claim::new(kv.create_revision, session.clone(), &signal);
        match self.read_task(&kv).await {
            Ok(Some((task, value))) => {
                session.fresh().await;
                let _ = self.assignments.send(Ok(Assignment { task, value, claim }));
            }
            Ok(None) => drop(claim),
            Err(error) => {
                pause_after(&error).await;
                drop(claim);
            }
        }
        signal.closed().await;
        // The comparison keeps a delayed duplicate from deleting a later assignment.
        let delete = DeleteRangeRequest { key: kv.key.clone(), ..Default::default() };
        let release = if_created(kv.key, kv.create_revision, Request::RequestDeleteRange(delete));
        let _permit = self.calls.acquire().await;
        // Also after a refusal, because the task runs nowhere until this succeeds.
        while let Err(error) = self.client.call_idempotent(release.clone()).await {
            pause_after(&error).await;
        }
    }

    /// Returns the name and value of an assignment's task, unless the assignment is already obsolete.
    async fn read_task(&self, assignment: &KeyValue) -> Result<Option<(String, Bytes)>, Error> {
        let Some(Key { subject: Subject::Assignment { task, .. }, .. }) = Key::parse(&assignment.key) else {
            return Ok(None);
        };
        let _permit = self.calls.acquire().await;
        let found = persist(|| self.client.call(one_key(keys::task(&self.pool, task)))).await?.kvs.pop();
        let is_current = |kv: &KeyValue| kv.mod_revision < assignment.create_revision && assignment.value == keys::RUN;
        Ok(found.filter(is_current).map(|kv| (task.to_owned(), kv.value)))
    }
}
