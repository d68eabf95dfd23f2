//! The live instances of a service.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::mirror::{Change, Mirror};
use super::occupy::{Occupied, occupy};
use super::requests::{check_name, list, one_key, with_prefix};
use super::session::RELEASE_TIMEOUT;
use crate::client::{Client, Error};
use crate::proto::KeyValue;

/// The instances of one service. Each is the key `/bequest/services/SERVICE/INSTANCE`, with a lease.
#[derive(Clone, Debug)]
pub struct Registry {
    client: Client,
    prefix: String,
}

/// A registered instance.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Instance {
    /// Unique within the service.
    pub name: String,
    /// What it registered, typically its address.
    pub value: Bytes,
    /// The revision at which it joined.
    pub revision: i64,
}

/// A change of a service's instances.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MembershipEvent {
    /// It has registered, or was registered when the watch began.
    Joined(Instance),
    /// Its key was written again.
    Updated(Instance),
    /// It has deregistered, or its lease has expired.
    Left(Instance),
}

impl Registry {
    /// Names a service. Nothing is sent.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(client: &Client, service: &str) -> Result<Self, Error> {
        check_name(service)?;
        Ok(Self { client: client.clone(), prefix: format!("/bequest/services/{service}/") })
    }

    /// Registers an instance, and sends its heartbeats in the background. Waits through outages, and while the name is
    /// in use. If the process dies, the instance leaves after about `ttl`.
    ///
    /// # Errors
    /// If the name or the TTL is invalid, or the server refuses a request.
    pub async fn register(&self, name: &str, value: impl Into<Bytes>, ttl: Duration) -> Result<Registration, Error> {
        check_name(name)?;
        let entry =
            Entry { client: self.client.clone(), key: format!("{}{name}", self.prefix), value: value.into(), ttl };
        let mut own = entry.create().await?;
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = stopped => {}
                () = entry.maintain(&mut own) => {}
            }
            own.session.close().await;
        });
        Ok(Registration { stop, task })
    }

    /// Returns the instances, ordered by name.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn instances(&self) -> Result<Vec<Instance>, Error> {
        let (_, keys) = list(&self.client, &with_prefix(&self.prefix)).await?;
        Ok(keys.into_iter().map(|kv| instance(&self.prefix, kv)).collect())
    }

    /// Follows the instances, starting with those that exist at the first call of [`Membership::next`].
    pub fn watch(&self) -> Membership {
        let mirror = Mirror::new(&self.client, with_prefix(&self.prefix));
        Membership { prefix: self.prefix.clone(), mirror, changes: VecDeque::new() }
    }
}

/// Keeps an instance registered, and registers it again if it was removed. Dropping it deregisters the instance.
#[derive(Debug)]
#[must_use = "dropping it deregisters the instance"]
pub struct Registration {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Registration {
    /// Deregisters the instance, and waits up to 5 s until the group knows.
    pub async fn deregister(self) {
        drop(self.stop);
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, self.task).await;
    }
}

/// The membership events of a service.
#[derive(Debug)]
pub struct Membership {
    prefix: String,
    mirror: Mirror,
    changes: VecDeque<Change>,
}

impl Membership {
    /// Waits for the next event, also through outages. No event is lost if the future is dropped.
    ///
    /// After an outage so long that its events were compacted, only the net changes are reported.
    ///
    /// # Errors
    /// If the server refuses a request.
    pub async fn next(&mut self) -> Result<MembershipEvent, Error> {
        loop {
            match self.changes.pop_front() {
                Some(Change::Created(kv)) => return Ok(MembershipEvent::Joined(instance(&self.prefix, kv))),
                Some(Change::Updated(kv)) => return Ok(MembershipEvent::Updated(instance(&self.prefix, kv))),
                Some(Change::Deleted(kv)) => return Ok(MembershipEvent::Left(instance(&self.prefix, kv))),
                None => self.changes = self.mirror.next().await?.into(),
            }
        }
    }
}

fn instance(prefix: &str, kv: KeyValue) -> Instance {
    let name = String::from_utf8_lossy(kv.key.strip_prefix(prefix.as_bytes()).unwrap_or(&kv.key)).into_owned();
    Instance { name, value: kv.value, revision: kv.create_revision }
}

struct Entry {
    client: Client,
    key: String,
    value: Bytes,
    ttl: Duration,
}

impl Entry {
    async fn create(&self) -> Result<Occupied, Error> {
        occupy(&self.client, |_| self.key.clone(), &self.value, self.ttl).await
    }

    async fn maintain(&self, own: &mut Occupied) {
        loop {
            if let Err(error) = self.restore(own).await {
                tracing::warn!(key = self.key, %error, "cannot maintain the registration; retrying");
                tokio::time::sleep(self.ttl / 2).await;
            }
        }
    }

    async fn restore(&self, own: &mut Occupied) -> Result<(), Error> {
        Mirror::new(&self.client, one_key(own.key.clone())).deleted(&own.key, own.create_revision).await?;
        tracing::warn!(key = self.key, "the registration has expired or was deleted; registering again");
        *own = self.create().await?;
        Ok(())
    }
}
