//! A store in an S3 bucket.

mod options;

use std::sync::Arc;

use bytes::Bytes;
use futures::{stream, StreamExt};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Attribute, ObjectStore, ObjectStoreExt, RetryConfig};

use super::activity::Activity;
use super::error::{causes, Fault, LISTED_NAMES_MAX};
use super::settings::Settings;
use super::transport::Connector;
use crate::format::pack::ObjectName;
use crate::format::record::Uuid;

const MESSAGE_CHARS_MAX: usize = 300;

pub(super) struct Bucket {
    store: AmazonS3,
    /// Empty, or ends with a slash.
    prefix: String,
    secrets: Vec<String>,
}

impl Bucket {
    pub(super) fn new(name: &str, prefix: &str, settings: &Settings, activity: &Arc<Activity>) -> Result<Self, String> {
        let connector = Connector::new(settings.get("AWS_CA_BUNDLE").map(Into::into), activity.clone());
        // The transport retries instead. `object_store` logs each attempt, which floods the log during an outage.
        let never = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let builder = options::builder(name, settings)?.with_retry(never);
        let store = builder.with_http_connector(connector).build().map_err(|error| error.to_string())?;
        let secrets = ["AWS_SESSION_TOKEN", "AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"];
        Ok(Self {
            store,
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            secrets: secrets.into_iter().filter_map(|name| settings.get(name)).map(str::to_owned).collect(),
        })
    }

    pub(super) async fn write(&self, name: ObjectName, bytes: Bytes) -> Result<(), Fault> {
        self.store.put(&self.path(name)?, bytes.into()).await.map(drop).map_err(|error| self.fault(&error))
    }

    pub(super) async fn read(&self, name: ObjectName) -> Result<Option<Bytes>, Fault> {
        let path = self.path(name)?;
        let object = match self.store.get(&path).await.map_err(|error| self.fault(&error)) {
            Err(fault) if fault.is_no_such_key() => return Ok(None),
            result => result?,
        };
        // A console or a maintenance page says nothing about the object, so it must not count as corruption.
        if object.attributes.get(&Attribute::ContentType).is_some_and(|kind| kind.starts_with("text/html")) {
            return Err(Fault::Other("the server answered with a web page; check AWS_ENDPOINT_URL".to_owned()));
        }
        object.bytes().await.map(Some).map_err(|error| self.fault(&error))
    }

    pub(super) async fn list(&self, group: Uuid) -> Result<Vec<ObjectName>, Fault> {
        let (mut names, mut listing) = (Vec::new(), self.store.list(Some(&self.path(group)?)));
        while let Some(object) = listing.next().await {
            let key = object.map_err(|error| self.fault(&error))?.location;
            let name = key.as_ref().strip_prefix(&self.prefix).and_then(ObjectName::parse);
            names.extend(name.filter(|name| name.group == group));
            if names.len() > LISTED_NAMES_MAX {
                return Err(Fault::TooMany);
            }
        }
        Ok(names)
    }

    pub(super) async fn delete(&self, names: Vec<ObjectName>) -> Result<(), Fault> {
        let paths = names.into_iter().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
        let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result.map_err(|error| self.fault(&error)) {
                Err(fault) if !fault.is_no_such_key() => return Err(fault),
                _ => {}
            }
        }
        Ok(())
    }

    fn path(&self, name: impl std::fmt::Display) -> Result<Path, Fault> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| Fault::Other(error.to_string()))
    }

    /// Returns the transport's fault. Any other error can quote the server, which can quote the request.
    fn fault(&self, error: &object_store::Error) -> Fault {
        causes(error).find_map(|cause| cause.downcast_ref::<Fault>()).cloned().unwrap_or_else(|| {
            let text = self.secrets.iter().fold(error.to_string(), |text, secret| text.replace(secret, "***"));
            Fault::Other(text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MESSAGE_CHARS_MAX).collect())
        })
    }
}
