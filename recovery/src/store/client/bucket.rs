//! A store in an S3 bucket.

mod options;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Attribute, GetOptions, GetResult, ObjectStore, ObjectStoreExt, RetryConfig};

use super::Listed;
use super::activity::Activity;
use super::backoff::Backoff;
use super::error::{Fault, LISTED_NAMES_MAX, causes};
use super::secrets::Secrets;
use super::settings::Settings;
use super::transport::{Connector, SkipsLongBody};
use crate::format::pack::ObjectName;
use crate::format::record::Uuid;
use crate::store::DELETE_NAMES_MAX;

pub(super) struct Bucket {
    store: AmazonS3,
    /// Empty, or ends with a slash.
    prefix: String,
    secrets: Secrets,
}

impl Bucket {
    /// Adds the settings that have no effect to `ignored`.
    pub(super) fn new(
        name: &str,
        prefix: &str,
        settings: &Settings,
        activity: &Arc<Activity>,
        ignored: &mut Vec<String>,
    ) -> Result<Self, String> {
        let secrets = Secrets::of(settings);
        let connector =
            Connector::new(settings.get("AWS_CA_BUNDLE").map(Into::into), secrets.clone(), activity.clone());
        // The transport retries instead. `object_store` logs each attempt, which floods the log during an outage.
        let never = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let builder = options::builder(name, settings, ignored)?.with_retry(never);
        let store = builder.with_http_connector(connector).build().map_err(|error| error.to_string())?;
        Ok(Self { store, prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") }, secrets })
    }

    pub(super) async fn write(&self, name: ObjectName, bytes: Bytes) -> Result<(), Fault> {
        self.store.put(&self.path(name)?, bytes.into()).await.map(drop).map_err(|error| self.fault(&error))
    }

    pub(super) async fn read(&self, name: ObjectName) -> Result<Option<Bytes>, Fault> {
        let Some(object) = self.get(name, GetOptions::default()).await? else { return Ok(None) };
        object.bytes().await.map(Some).map_err(|error| self.fault(&error))
    }

    /// Returns whether the object exists. This is a GET, because the answer to a HEAD has no error code, and does not
    /// show that the object can be decrypted.
    pub(super) async fn peek(&self, name: ObjectName) -> Result<bool, Fault> {
        let mut options = GetOptions::default();
        options.extensions.insert(SkipsLongBody);
        Ok(self.get(name, options).await?.is_some())
    }

    async fn get(&self, name: ObjectName, options: GetOptions) -> Result<Option<GetResult>, Fault> {
        let path = self.path(name)?;
        let object = match self.store.get_opts(&path, options).await.map_err(|error| self.fault(&error)) {
            Err(fault) if fault.is_no_such_key() => return Ok(None),
            result => result?,
        };
        // A console or a maintenance page says nothing about the object, so it must not count as corruption.
        if object.attributes.get(&Attribute::ContentType).is_some_and(|kind| kind.starts_with("text/html")) {
            return Err(Fault::Other("the server answered with a web page; check AWS_ENDPOINT_URL".to_owned()));
        }
        Ok(Some(object))
    }

    pub(super) async fn list(&self, group: Uuid, which: Listed) -> Result<Vec<ObjectName>, Fault> {
        let mut names = Vec::new();
        let mut listing = self.store.list(Some(&self.path(group)?));
        while let Some(object) = listing.next().await {
            let object = object.map_err(|error| self.fault(&error))?;
            let name = object.location.as_ref().strip_prefix(&self.prefix).and_then(ObjectName::parse);
            let is_wanted = which == Listed::All || object.size == 0;
            match name {
                Some(name) if name.group == group && is_wanted => names.push(name),
                _ => {}
            }
            if names.len() > LISTED_NAMES_MAX {
                return Err(Fault::TooMany);
            }
        }
        Ok(names)
    }

    /// Deletes objects. After a failure, retries only those that are left, for as long as that makes progress.
    pub(super) async fn delete(&self, mut names: Vec<ObjectName>) -> Result<(), Fault> {
        let mut backoff = Backoff::new();
        loop {
            let before = names.len();
            let Err(fault) = self.delete_once(&mut names).await else { return Ok(()) };
            let has_progressed = names.len() < before;
            if has_progressed {
                backoff = Backoff::new();
            }
            // The transport has repeated any other failure already.
            let is_new = has_progressed || matches!(fault, Fault::Undeleted { .. });
            let is_worth_retrying = fault.is_transient() && is_new;
            if !is_worth_retrying || !backoff.wait_briefly().await {
                return Err(fault);
            }
        }
    }

    /// Makes one attempt to delete the objects. After a failure, `names` lacks the objects that are known to be gone.
    async fn delete_once(&self, names: &mut Vec<ObjectName>) -> Result<(), Fault> {
        for start in (0..names.len()).step_by(DELETE_NAMES_MAX).rev() {
            let paths = names[start..].iter().rev().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
            // The results are in the order of the paths.
            let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
            while let Some(result) = results.next().await {
                match result.map_err(|error| self.fault(&error)) {
                    Err(fault) if !fault.is_no_such_key() => {
                        if let Fault::Undeleted { names: left, .. } = &fault {
                            // A name that was not asked for must not be deleted by the next attempt.
                            let batch = names.split_off(start);
                            let is_understood = left.iter().all(|name| batch.contains(name));
                            names.extend(if is_understood { left } else { &batch });
                        }
                        return Err(fault);
                    }
                    _ => {
                        names.pop();
                    }
                }
            }
        }
        Ok(())
    }

    fn path(&self, name: impl std::fmt::Display) -> Result<Path, Fault> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| Fault::Other(error.to_string()))
    }

    /// Returns the transport's fault. Any other error can quote the server, which can quote the request.
    fn fault(&self, error: &object_store::Error) -> Fault {
        match causes(error).find_map(|cause| cause.downcast_ref::<Fault>()) {
            Some(fault) => fault.clone(),
            None => Fault::Transient(self.secrets.clean(&error.to_string())),
        }
    }
}
