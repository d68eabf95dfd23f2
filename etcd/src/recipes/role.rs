//! One active holder among several candidates.

use std::time::Duration;

use bytes::Bytes;

use super::claim::{Claim, Signal, StopReason};
use super::mirror::Mirror;
use super::occupy::{Occupied, occupy};
use super::requests::{check_name, list, with_prefix};
use crate::client::{Client, Error};

/// A role that one candidate holds at a time, in order of arrival.
///
/// It follows etcd's election protocol on the prefix `/bequest/roles/NAME/`: each candidate creates a key with its
/// lease, and the oldest key holds the role. That key's creation revision is the fencing token.
#[derive(Clone, Debug)]
pub struct Role {
    client: Client,
    prefix: String,
}

/// The holder of a [`Role`], or somebody who waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidate {
    /// The text that it passed to [`Role::acquire`].
    pub label: String,
    /// Its fencing token, once it holds the role.
    pub token: i64,
}

impl Role {
    /// Names a role. Nothing is sent.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(client: &Client, name: &str) -> Result<Self, Error> {
        check_name(name)?;
        Ok(Self { client: client.clone(), prefix: format!("/bequest/roles/{name}/") })
    }

    /// Waits until the caller holds the role, also through outages. Dropping the future withdraws the candidacy.
    ///
    /// `label` describes the candidate. If the holder dies, the role passes on after about `ttl`.
    ///
    /// # Errors
    /// If the TTL is invalid, or the server refuses a request.
    pub async fn acquire(&self, label: &str, ttl: Duration) -> Result<Claim, Error> {
        let label = Bytes::from(label.to_owned());
        loop {
            let own = occupy(&self.client, |lease| format!("{}{lease:x}", self.prefix), &label, ttl).await?;
            let mut candidates = Mirror::new(&self.client, with_prefix(&self.prefix));
            if wait_for_turn(&own, &mut candidates).await? {
                return Ok(hold(own, candidates));
            }
        }
    }

    /// Returns the holder, followed by the others in the order in which they would get the role.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn candidates(&self) -> Result<Vec<Candidate>, Error> {
        let (_, mut keys) = list(&self.client, &with_prefix(&self.prefix)).await?;
        keys.sort_by_key(|kv| kv.create_revision);
        let label = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        Ok(keys.iter().map(|kv| Candidate { label: label(&kv.value), token: kv.create_revision }).collect())
    }
}

/// Returns whether the candidate got the role. Otherwise its key is gone.
async fn wait_for_turn(own: &Occupied, candidates: &mut Mirror) -> Result<bool, Error> {
    loop {
        candidates.next().await?;
        if !candidates.has(&own.key, own.create_revision) {
            return Ok(false);
        }
        if candidates.keys().values().all(|kv| kv.create_revision >= own.create_revision) {
            own.session.fresh().await;
            return Ok(own.session.valid_until().is_some());
        }
    }
}

fn hold(own: Occupied, mut candidates: Mirror) -> Claim {
    let signal = Signal::new(None);
    let (claim, releasing) = Claim::new(own.create_revision, own.session.clone(), &signal);
    tokio::spawn(async move {
        tokio::select! {
            () = signal.closed() => {}
            result = candidates.deleted(&own.key, own.create_revision) => {
                if let Err(error) = result {
                    tracing::warn!(key = ?own.key, %error, "cannot watch the role's key; giving up the role");
                }
                signal.send_replace(Some(StopReason::Lost));
            }
        }
        drop(candidates);
        own.session.close().await;
        drop(releasing);
    });
    claim
}
