//! The client that carries out [`Request`]s on S3 or in a shared directory.
//!
//! All work, including encoding and checksums, runs on threads that the clients of a process share. They exist only
//! while a client does.
//!
//! The client retries each HTTP request three times within about a second, except while uploads keep failing. Longer
//! retries are left to its caller: the core has its own back-off, and commands use `Client::with_retry_time`. If a PUT
//! wrote its object but the read-back failed, the next attempt repeats only the read, because a versioned bucket would
//! keep every upload.

mod activity;
mod backoff;
mod bucket;
mod directory;
mod error;
mod ignored;
mod runtime;
mod secrets;
mod settings;
mod transport;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::activity::Activity;
pub use self::activity::Traffic;
use self::backoff::Backoff;
use self::bucket::Bucket;
use self::directory::Directory;
pub use self::error::ClientError;
use self::error::Fault;
use self::runtime::Runtime;
pub use self::settings::Settings;
#[cfg(fuzzing)]
pub use self::transport::document::fuzz_documents;
use super::{Location, Reply, Request};
use crate::format::pack::{self, OBJECT_BYTES_MAX, ObjectName, Pack, UploadId};
use crate::format::record::Uuid;

/// Requests that one client has in flight. Each can hold an object in memory.
const IN_FLIGHT_MAX: usize = 16;
/// Ends a request that makes progress, but too little. A pack needs about 30 KB/s to be written and read back in time.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(600);
/// A store that has never been reached is probably misconfigured, and the caller should hear that soon.
const FIRST_CONTACT_TIME_MAX: Duration = Duration::from_secs(2);
/// The corresponding limit for a store that has only answered with errors.
const FIRST_SUCCESS_TIME_MAX: Duration = Duration::from_secs(20);
/// Far more than the uploads of a node. The names of abandoned uploads are forgotten at this number.
const UNVERIFIED_MAX: usize = 1_024;

/// A client for one store. Clones share their connections and their limit of 16 requests in flight.
///
/// Its futures can be awaited on any executor. Dropping one abandons the request, which may still take effect.
/// Dropping the client never blocks.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    runtime: Arc<Runtime>,
    retry_time: Duration,
}

struct Shared {
    location: Location,
    backend: Backend,
    slots: Arc<Semaphore>,
    activity: Arc<Activity>,
    ignored: Vec<String>,
    first_success: OnceLock<Instant>,
    /// Objects that were written, but could not be read back. A versioned bucket would keep each further upload.
    unverified: Mutex<BTreeSet<ObjectName>>,
}

/// The objects that a listing returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    All,
    Empty,
}

enum Backend {
    Bucket(Bucket),
    Directory(Directory),
}

impl Client {
    /// Creates a client of `location`. Contacts nothing and reads no file.
    ///
    /// # Errors
    /// If the settings are invalid, or S3 has no credentials.
    pub fn open(location: &Location, settings: &Settings) -> Result<Self, ClientError> {
        let activity = Arc::new(Activity::new(settings.timeout()));
        let mut ignored = Vec::new();
        let backend = match location.bucket() {
            Some(name) => Bucket::new(name, location.prefix(), settings, &activity, &mut ignored).map(Backend::Bucket),
            None => {
                ignored = ignored::in_directory(settings);
                Ok(Backend::Directory(Directory::new(location.prefix(), &activity)))
            }
        };
        let unusable = |reason| ClientError::Open { url: location.to_string(), reason };
        let shared = Shared {
            location: location.clone(),
            backend: backend.map_err(unusable)?,
            slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            activity,
            ignored,
            first_success: OnceLock::new(),
            unverified: Mutex::default(),
        };
        ignored::log_once(&shared.ignored);
        let runtime = Runtime::shared().map_err(|error| unusable(format!("cannot start threads: {error}")))?;
        Ok(Self { shared: Arc::new(shared), runtime, retry_time: Duration::ZERO })
    }

    /// Makes each request outlast an outage of up to `time`, with exponential back-off. Without this, a request is
    /// retried for about a second.
    ///
    /// Until a request has succeeded, the limit is 20 s, or 2 s if the store is unreachable. A refusal is retried only
    /// for as long as the store has worked before.
    #[must_use]
    pub fn with_retry_time(self, time: Duration) -> Self {
        Self { retry_time: time, ..self }
    }

    /// Returns a warning for each setting that has no effect. A process logs each of them once.
    pub fn ignored_settings(&self) -> &[String] {
        &self.shared.ignored
    }

    /// Returns the store's location.
    pub fn location(&self) -> &Location {
        &self.shared.location
    }

    /// Returns the bytes that this client and its clones have transferred.
    pub fn traffic(&self) -> Traffic {
        self.shared.activity.traffic()
    }

    /// Carries out a request.
    ///
    /// The reply is [`Reply::Failed`] once the store has been silent for the [timeout](Settings::with_timeout).
    /// [`Reply::Missing`] means that the store itself was found.
    pub async fn execute(&self, request: Request) -> Reply {
        let is_put = matches!(request, Request::Put(..));
        match self.retry(move |shared| shared.execute(request.clone())).await {
            Ok(reply) => reply,
            Err(fault) if is_put && fault.is_full() => Reply::Full(fault.to_string()),
            Err(fault) => Reply::Failed(fault.to_string()),
        }
    }

    /// Like [`Request::List`], but lists only the objects without contents.
    pub async fn list_empty(&self, group: Uuid) -> Reply {
        let reply = self.retry(move |shared| async move { shared.backend.list(group, Listed::Empty).await }).await;
        reply.unwrap_or_else(|fault| Reply::Failed(fault.to_string()))
    }

    /// Prepares the store for a group, and [checks](Self::check) it.
    ///
    /// A directory is created and marked as a store. Call this only when an operator names the store: on a host where
    /// the file system is not mounted, it would mark the empty mount point.
    ///
    /// # Errors
    /// The first step that failed.
    pub async fn probe(&self) -> Result<(), ClientError> {
        let created = self.run(|shared| async move {
            match &shared.backend {
                Backend::Bucket(_) => Ok(()),
                Backend::Directory(directory) => directory.create().await,
            }
        });
        created.await.map_err(|fault| self.failed("create", fault.to_string()))?;
        self.check().await
    }

    /// Writes, reads, lists and deletes a scratch object, which takes every permission that a node needs.
    ///
    /// # Errors
    /// The first step that failed.
    pub async fn check(&self) -> Result<(), ClientError> {
        let random = || u128::from(RandomState::new().hash_one(()));
        let group = Uuid((random() << 64 | random()).to_be_bytes());
        let name = ObjectName { group, upload: UploadId::default(), pack: 0 };
        let pack = Pack::Chunks(vec![Bytes::from_static(b"scratch")]);
        self.expect("write", Request::Put(name, pack), Reply::Done).await?;
        let listed = self.expect("list", Request::List(group), Reply::Names(vec![name])).await;
        let deleted = self.expect("delete", Request::Delete(vec![name]), Reply::Done).await;
        listed.and(deleted)?;
        self.expect("read of a deleted object", Request::Get(name), Reply::Missing).await
    }

    async fn expect(&self, step: &'static str, request: Request, expected: Reply) -> Result<(), ClientError> {
        match self.execute(request).await {
            reply if reply == expected => Ok(()),
            Reply::Failed(reason) | Reply::Full(reason) => Err(self.failed(step, reason)),
            _ => Err(self.failed(step, "the result is out of date; use a strongly consistent store".to_owned())),
        }
    }

    fn failed(&self, step: &'static str, reason: String) -> ClientError {
        ClientError::Check { url: self.location().to_string(), step, reason }
    }

    async fn retry<F>(&self, work: impl Fn(Arc<Shared>) -> F) -> Result<Reply, Fault>
    where
        F: Future<Output = Result<Reply, Fault>> + Send + 'static,
    {
        let worked_for = self.shared.first_success.get().map(Instant::elapsed);
        let mut backoff = Backoff::new();
        let mut was_reached = worked_for.is_some();
        let mut has_warned = false;
        loop {
            let fault = match self.run(&work).await {
                Ok(reply) => {
                    self.shared.first_success.get_or_init(Instant::now);
                    return Ok(reply);
                }
                Err(fault) => fault,
            };
            if fault.is_transient() {
                was_reached = true;
            }
            let limit = match (fault.is_transient() || fault.is_outage(), was_reached) {
                (true, true) if worked_for.is_some() => self.retry_time,
                (true, true) => self.retry_time.min(FIRST_SUCCESS_TIME_MAX),
                (true, false) => self.retry_time.min(FIRST_CONTACT_TIME_MAX),
                // An operation that has run for hours must outlast a proxy that refuses it while the store restarts.
                (false, _) => self.retry_time.min(worked_for.unwrap_or_default()),
            };
            let Some(delay) = backoff.within(limit) else { return Err(fault) };
            if limit > FIRST_CONTACT_TIME_MAX && !has_warned {
                has_warned = true;
                let url = self.location().to_string();
                let cause = fault.to_string();
                tracing::warn!(url, cause, "the snapshot store has failed; retrying for up to {limit:.0?}");
            }
            self.runtime.run(async move { tokio::time::sleep(delay).await }).await?;
        }
    }

    async fn run<T, F>(&self, work: impl FnOnce(Arc<Shared>) -> F) -> Result<T, Fault>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Fault>> + Send + 'static,
    {
        let shared = self.shared.clone();
        let work = Box::pin(work(self.shared.clone()));
        let supervised = async move {
            let slot = shared.slot().await?;
            tokio::time::timeout(REQUEST_TIME_MAX, shared.supervise(slot, work))
                .await
                .unwrap_or(Err(Fault::TooSlow(REQUEST_TIME_MAX)))
        };
        self.runtime.run(supervised).await?
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(self.location()).finish()
    }
}

impl Shared {
    /// Waits for a free slot while the requests ahead make progress. Otherwise a queue would time out one batch at a
    /// time.
    async fn slot(&self) -> Result<OwnedSemaphorePermit, Fault> {
        tokio::select! {
            biased;
            fault = self.activity.stall_reported() => Err(fault),
            slot = self.slots.clone().acquire_owned() => Ok(slot.expect("the semaphore is never closed")),
            fault = self.activity.progress().stalled() => Err(fault),
        }
    }

    async fn supervise<T: Send + 'static>(
        &self,
        slot: OwnedSemaphorePermit,
        work: impl Future<Output = Result<T, Fault>> + Send + 'static,
    ) -> Result<T, Fault> {
        let work = async move {
            let _slot = slot;
            work.await
        };
        match self.backend {
            Backend::Bucket(_) => work.await,
            // A system call cannot be interrupted. It keeps its slot in a task of its own, so that a hung file system
            // blocks a bounded number of threads.
            Backend::Directory(_) => tokio::select! {
                result = tokio::spawn(work) => result?,
                fault = self.activity.progress().stalled() => Err(fault),
            },
        }
    }

    async fn execute(self: Arc<Self>, request: Request) -> Result<Reply, Fault> {
        match (request, &self.backend) {
            (Request::Put(name, pack), _) => self.put(name, pack).await.map(|()| Reply::Done),
            (Request::Get(name), backend) => backend.get(name).await,
            (Request::Peek(name), backend) => backend.peek(name).await,
            (Request::List(group), backend) => backend.list(group, Listed::All).await,
            (Request::Delete(names), Backend::Bucket(bucket)) => bucket.delete(names).await.map(|()| Reply::Done),
            (Request::Delete(names), Backend::Directory(directory)) => {
                directory.delete(names).await.map(|()| Reply::Done)
            }
        }
    }

    async fn put(&self, name: ObjectName, pack: Pack) -> Result<(), Fault> {
        if self.unverified().contains(&name) {
            let found = self.backend.get(name).await?;
            self.unverified().remove(&name);
            if matches!(found, Reply::Pack(stored) if stored == pack) {
                return Ok(());
            }
        }
        self.backend.write(name, pack).await?;
        match self.backend.get(name).await {
            Ok(Reply::Pack(_)) => Ok(()),
            Ok(Reply::Corrupt(why)) => {
                Err(Fault::Transient(format!("{name} is corrupt right after it was written: {why}")))
            }
            Ok(_) => Err(Fault::Other(format!("{name} is missing right after it was written"))),
            Err(fault) => {
                let mut unverified = self.unverified();
                if unverified.len() >= UNVERIFIED_MAX {
                    unverified.clear();
                }
                unverified.insert(name);
                Err(fault)
            }
        }
    }

    fn unverified(&self) -> MutexGuard<'_, BTreeSet<ObjectName>> {
        self.unverified.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Backend {
    async fn write(&self, name: ObjectName, pack: Pack) -> Result<(), Fault> {
        let bytes = pack::encode(name, &pack);
        drop(pack);
        if bytes.len() as u64 > OBJECT_BYTES_MAX {
            return Err(Fault::TooLarge(bytes.len() as u64));
        }
        match self {
            Self::Bucket(bucket) => bucket.write(name, bytes).await,
            Self::Directory(directory) => directory.write(name, bytes).await,
        }
    }

    async fn list(&self, group: Uuid, which: Listed) -> Result<Reply, Fault> {
        let mut names = match self {
            Self::Bucket(bucket) => bucket.list(group, which).await?,
            Self::Directory(directory) => directory.list(group, which).await?,
        };
        names.sort_unstable();
        names.dedup();
        Ok(Reply::Names(names))
    }

    async fn peek(&self, name: ObjectName) -> Result<Reply, Fault> {
        let exists = match self {
            Self::Bucket(bucket) => bucket.peek(name).await?,
            Self::Directory(directory) => directory.peek(name).await?,
        };
        Ok(if exists { Reply::Done } else { Reply::Missing })
    }

    async fn get(&self, name: ObjectName) -> Result<Reply, Fault> {
        let bytes = match self {
            Self::Bucket(bucket) => bucket.read(name).await,
            Self::Directory(directory) => directory.read(name).await,
        };
        match bytes {
            Ok(Some(bytes)) => {
                Ok(pack::decode(name, bytes).map_or_else(|e| Reply::Corrupt(e.to_string()), Reply::Pack))
            }
            Ok(None) => Ok(Reply::Missing),
            Err(fault @ Fault::TooLarge(_)) => Ok(Reply::Corrupt(fault.to_string())),
            Err(fault) => Err(fault),
        }
    }
}
