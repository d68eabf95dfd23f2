//! A bare parallel download of objects, which neither verifies nor decodes them.

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bequest_harness::TestStore;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::store::Location;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use tokio::task::block_in_place;

use crate::load::parallel;

/// As many as a node's store client allows.
pub(super) const IN_FLIGHT: usize = 16;
const BUFFER_BYTES: usize = 256 << 10;

/// Where the objects are.
pub(super) enum Source {
    Bucket(Box<Bucket>),
    Directory(PathBuf),
}

/// Signed GET requests to the test server.
pub(super) struct Bucket {
    http: Client<HttpConnector, Empty<Bytes>>,
    base: String,
    credential: AwsCredential,
    region: String,
}

impl Source {
    pub(super) fn new(store: &TestStore) -> Result<Arc<Self>> {
        let location = Location::parse(&store.url())?;
        Ok(Arc::new(match store.address() {
            Some(address) => Self::Bucket(Box::new(Bucket::new(address, &location, &store.environment())?)),
            None => Self::Directory(location.directory().context("the store has no directory")?.to_owned()),
        }))
    }

    /// Downloads the objects and returns their size. Each is discarded, or else written and synced in `keep_in`.
    pub(super) async fn download(self: &Arc<Self>, objects: &[ObjectName], keep_in: Option<&Path>) -> Result<u64> {
        let state = (self.clone(), Arc::from(objects), keep_in.map(Path::to_owned));
        let get = |(source, objects, dir): (Arc<Self>, Arc<[ObjectName]>, Option<PathBuf>), at: u64| async move {
            let (name, copy) = (&objects[at as usize], dir.map(|dir| dir.join(at.to_string())));
            source.get(name, copy).await.with_context(|| format!("cannot download {name}"))
        };
        Ok(parallel(&state, 0..objects.len() as u64, IN_FLIGHT, get).await?.iter().sum())
    }

    async fn get(&self, name: &ObjectName, copy: Option<PathBuf>) -> Result<u64> {
        let mut sink = Sink { file: copy.map(File::create).transpose()?, bytes: 0 };
        match self {
            Self::Bucket(bucket) => bucket.get(name, &mut sink).await?,
            Self::Directory(dir) => block_in_place(|| read(&dir.join(name.to_string()), &mut sink))?,
        }
        sink.file.map(|file| block_in_place(|| file.sync_data())).transpose()?;
        Ok(sink.bytes)
    }
}

impl Bucket {
    fn new(address: SocketAddr, location: &Location, environment: &[(String, String)]) -> Result<Self> {
        let variable = |name: &str| {
            let found = environment.iter().find(|(key, _)| key == name);
            found.map(|(_, value)| value.clone()).with_context(|| format!("the store sets no {name}"))
        };
        let (key_id, secret_key) = (variable("AWS_ACCESS_KEY_ID")?, variable("AWS_SECRET_ACCESS_KEY")?);
        let bucket = location.bucket().context("the store has no bucket")?;
        Ok(Self {
            http: Client::builder(TokioExecutor::new()).build_http(),
            base: format!("http://{address}/{bucket}/{}", location.prefix()),
            credential: AwsCredential { key_id, secret_key, token: None },
            region: variable("AWS_REGION")?,
        })
    }

    async fn get(&self, name: &ObjectName, sink: &mut Sink) -> Result<()> {
        let mut request = http::Request::get(format!("{}/{name}", self.base)).body(HttpRequestBody::empty())?;
        AwsAuthorizer::new(&self.credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let mut response = self.http.request(request.map(|_| Empty::new())).await?;
        ensure!(response.status().is_success(), "status {}", response.status());
        while let Some(frame) = response.frame().await {
            sink.take(&frame?.into_data().unwrap_or_default())?;
        }
        Ok(())
    }
}

fn read(path: &Path, sink: &mut Sink) -> std::io::Result<()> {
    let (mut file, mut buffer) = (File::open(path)?, vec![0; BUFFER_BYTES]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            length => sink.take(&buffer[..length])?,
        }
    }
}

/// Counts the bytes of an object, and writes them if there is a file.
struct Sink {
    file: Option<File>,
    bytes: u64,
}

impl Sink {
    fn take(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.file.as_mut().map_or(Ok(()), |file| file.write_all(bytes))
    }
}
