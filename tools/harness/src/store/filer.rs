//! A bucket's objects through SeaweedFS's filer API, which is independent of the S3 client under test.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;

use super::object::{ESCAPED, StoredObject};
use crate::{Error, HttpClient};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Go's `fs.ModeDir`.
const DIRECTORY_MODE: u32 = 1 << 31;

/// A client for one operation: its connections belong to the caller's runtime, which a shared server outlives.
pub(super) struct Filer {
    address: SocketAddr,
    bucket: &'static str,
    http: HttpClient,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    entries: Option<Vec<Entry>>,
    last_file_name: String,
    should_display_load_more: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    full_path: String,
    mode: u32,
    file_size: u64,
}

impl Filer {
    pub(super) fn new(address: SocketAddr, bucket: &'static str) -> Self {
        Self { address, bucket, http: HttpClient::new(TIMEOUT).accepting_json() }
    }

    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<StoredObject>, Error> {
        let mut objects = Vec::new();
        let mut directories = vec![String::new()];
        while let Some(directory) = directories.pop() {
            for entry in self.entries(&format!("{prefix}/{directory}")).await? {
                let name = format!("{directory}{}", entry.full_path.rsplit('/').next().unwrap_or_default());
                if entry.mode & DIRECTORY_MODE == 0 {
                    objects.push(StoredObject { name, bytes: entry.file_size });
                } else {
                    directories.push(format!("{name}/"));
                }
            }
        }
        Ok(objects)
    }

    pub(super) async fn read(&self, key: &str) -> Result<Bytes, Error> {
        let path = self.path(key);
        self.request(Method::GET, &path, Bytes::new()).await?.ok_or_else(|| self.error(&path, "not found".to_owned()))
    }

    /// Also creates the bucket.
    pub(super) async fn write(&self, key: &str, content: Bytes) -> Result<(), Error> {
        let path = self.path(key);
        let written = self.request(Method::PUT, &path, content).await?;
        written.map(drop).ok_or_else(|| self.error(&path, "not found".to_owned()))
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), Error> {
        self.request(Method::DELETE, &self.path(key), Bytes::new()).await.map(drop)
    }

    async fn entries(&self, directory: &str) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        let mut last = String::new();
        loop {
            let path =
                format!("{}?limit=1000&lastFileName={}", self.path(directory), utf8_percent_encode(&last, ESCAPED));
            let page: Page = match self.request(Method::GET, &path, Bytes::new()).await? {
                Some(body) => serde_json::from_slice(&body).map_err(|error| self.error(&path, error.to_string()))?,
                None => Page::default(),
            };
            entries.extend(page.entries.into_iter().flatten());
            if !page.should_display_load_more {
                return Ok(entries);
            }
            last = page.last_file_name;
        }
    }

    /// The response's body, or `None` if the path does not exist.
    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Option<Bytes>, Error> {
        match self.http.exchange_bytes(method, self.address, path, body).await {
            Ok(answer) if answer.status.is_success() => Ok(Some(answer.body)),
            Ok(answer) if answer.status == StatusCode::NOT_FOUND => Ok(None),
            Ok(answer) => Err(self.error(path, format!("{} {}", answer.status, String::from_utf8_lossy(&answer.body)))),
            Err(failure) => Err(self.error(path, format!("{failure:?}"))),
        }
    }

    fn path(&self, key: &str) -> String {
        format!("/buckets/{}/{}", self.bucket, utf8_percent_encode(key, ESCAPED))
    }

    fn error(&self, path: &str, answer: String) -> Error {
        Error::Answer { address: self.address, command: path.to_owned(), answer }
    }
}
