//! An object store for a group's snapshots: SeaweedFS's S3 server, or a directory.

mod directory;
mod filer;
mod object;
mod seaweed;

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::OnceCell;

use crate::error::file_error;
use crate::{Close, Error, Framing, ProcessBuilder, Proxy};
use directory::Directory;
pub use object::StoredObject;
use seaweed::Seaweed;

/// Overrides [`StoreKind::for_tests`].
const KIND_VARIABLE: &str = "BEQUEST_TEST_STORE";

/// What backs a [`TestStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// SeaweedFS's S3 server, on loopback.
    S3,
    /// A directory.
    File,
}

impl StoreKind {
    /// S3 if SeaweedFS is installed, or else a directory, which is reported once on the standard error.
    /// `BEQUEST_TEST_STORE=s3` or `file` overrides the choice.
    ///
    /// # Errors
    /// [`Error::StoreKind`] if the variable has another value.
    pub fn for_tests() -> Result<Self, Error> {
        static NOTICE: Once = Once::new();
        match std::env::var_os(KIND_VARIABLE).unwrap_or_default().to_string_lossy().as_ref() {
            "s3" => Ok(Self::S3),
            "file" => Ok(Self::File),
            "" if seaweed::program().is_some() => Ok(Self::S3),
            "" => {
                let notice = "SeaweedFS (weed) is not installed: testing on a file:// store instead of S3";
                // The test runner hides what `eprintln!` writes in a test that passes.
                NOTICE.call_once(|| drop(writeln!(std::io::stderr(), "{notice}; see `scripts/install test`")));
                Ok(Self::File)
            }
            value => Err(Error::StoreKind { value: value.to_owned() }),
        }
    }
}

/// An initially empty store. Clones refer to the same objects. Dropping the last clone kills an unshared server.
///
/// ```no_run
/// # async fn example(mut cluster: bequest_harness::Cluster) -> Result<(), bequest_harness::Error> {
/// let store = bequest_harness::TestStore::shared().await?;
/// cluster.use_store(&store);
/// cluster.init(&["--snapshot-store", &store.url()]).await?;
/// cluster.start()?;
/// for object in store.objects().await? {
///     store.corrupt(&object.name).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct TestStore {
    server: Arc<Server>,
    prefix: String,
    /// In front of a shared server, so that a fault affects no other store.
    proxy: Option<Arc<Proxy>>,
}

#[derive(Debug)]
struct Server {
    backend: Backend,
    // Dropped last, when nothing writes to it any more.
    temporary: Option<TempDir>,
}

#[derive(Debug)]
enum Backend {
    S3(Box<Seaweed>),
    File(Directory),
}

impl TestStore {
    /// Starts a store of the kind [`StoreKind::for_tests`] in a temporary directory.
    ///
    /// # Errors
    /// As [`StoreKind::for_tests`] and [`TestStore::start_in`].
    pub async fn start() -> Result<Self, Error> {
        Self::on(Server::temporary(StoreKind::for_tests()?).await?)
    }

    /// Like [`TestStore::start`], but under a new prefix of a server that all callers share, because SeaweedFS
    /// takes 15 s to accept writes. Clients connect through a [`Proxy`] on the caller's runtime, which simulates
    /// faults. The server runs until this process exits, and its files are removed then.
    ///
    /// # Errors
    /// As [`TestStore::start`].
    pub async fn shared() -> Result<Self, Error> {
        static SHARED: OnceCell<Arc<Server>> = OnceCell::const_new();
        if StoreKind::for_tests()? == StoreKind::File {
            return Self::start().await;
        }
        let server = SHARED.get_or_try_init(|| async {
            let server = Server::temporary(StoreKind::S3).await?;
            server.remove_at_exit().map(|()| server)
        });
        let mut store = Self::on(Arc::clone(server.await?))?;
        if let Some(address) = store.address() {
            store.proxy = Some(Arc::new(Proxy::start(address, Framing::Raw).await?));
        }
        Ok(store)
    }

    /// Starts a store whose data and log stay in `dir`.
    ///
    /// # Errors
    /// [`Error::NoSeaweed`], [`Error::File`], or as [`Process`](crate::Process).
    pub async fn start_in(kind: StoreKind, dir: &Path) -> Result<Self, Error> {
        Self::on(Arc::new(Server { backend: Backend::start(kind, dir).await?, temporary: None }))
    }

    fn on(server: Arc<Server>) -> Result<Self, Error> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let prefix = format!("store-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        if let Backend::File(directory) = &server.backend {
            directory.create_prefix(&prefix)?;
        }
        Ok(Self { server, prefix, proxy: None })
    }

    /// What backs it.
    pub fn kind(&self) -> StoreKind {
        match self.server.backend {
            Backend::S3(_) => StoreKind::S3,
            Backend::File(_) => StoreKind::File,
        }
    }

    /// The value for `--snapshot-store`.
    pub fn url(&self) -> String {
        match &self.server.backend {
            Backend::S3(_) => format!("s3://{}/{}", seaweed::BUCKET, self.prefix),
            Backend::File(directory) => directory.url(&self.prefix),
        }
    }

    /// The S3 server's address, or `None` for a directory.
    pub fn address(&self) -> Option<SocketAddr> {
        self.proxy.as_deref().map(Proxy::address).or(self.seaweed().map(Seaweed::address))
    }

    /// The variables that give a client the endpoint, the region and the credentials. A directory needs none.
    pub fn environment(&self) -> Vec<(String, String)> {
        self.address().map_or_else(Vec::new, |address| self.environment_via(address))
    }

    /// Like [`TestStore::environment`], for a client that connects through a [`Proxy`] at `address`.
    pub fn environment_via(&self, address: SocketAddr) -> Vec<(String, String)> {
        self.seaweed().map_or_else(Vec::new, |seaweed| seaweed.environment(address))
    }

    /// Gives a command the [`environment`](Self::environment), and none of this process's `AWS_*` variables.
    #[must_use]
    pub fn configure(&self, command: ProcessBuilder) -> ProcessBuilder {
        let command = command.without_env_where(|key| key.starts_with("AWS_"));
        self.environment().into_iter().fold(command, |command, (key, value)| command.env(key, value))
    }

    /// Makes every request fail until [`TestStore::restart`]: kills the server, closes the proxy of a shared one, or
    /// puts a file in the directory's place.
    ///
    /// # Errors
    /// [`Error::Signal`] or [`Error::File`].
    pub async fn stop(&self) -> Result<(), Error> {
        match (&self.server.backend, &self.proxy) {
            (_, Some(proxy)) => {
                proxy.refuse().await;
                proxy.cut(Close::Reset);
                Ok(())
            }
            (Backend::S3(seaweed), None) => seaweed.kill().await,
            (Backend::File(directory), None) => directory.set_available(false),
        }
    }

    /// Ends a [`stop`](Self::stop), with the same address and objects, and waits until they can be read. A server
    /// that was killed delays writes for another 13 s.
    ///
    /// # Errors
    /// As [`TestStore::start_in`].
    pub async fn restart(&self) -> Result<(), Error> {
        match (&self.server.backend, &self.proxy) {
            (_, Some(proxy)) => {
                proxy.resume().await;
                Ok(())
            }
            (Backend::S3(seaweed), None) => seaweed.restart().await,
            (Backend::File(directory), None) => directory.set_available(true),
        }
    }

    /// Makes requests hang until [`TestStore::resume`]. A directory cannot hang, so it is stopped instead.
    ///
    /// # Errors
    /// As [`Process::pause`](crate::Process::pause), or [`Error::File`].
    pub async fn pause(&self) -> Result<(), Error> {
        match (&self.server.backend, &self.proxy) {
            (_, Some(proxy)) => {
                proxy.silence();
                Ok(())
            }
            (Backend::S3(seaweed), None) => seaweed.pause().await,
            (Backend::File(directory), None) => directory.set_available(false),
        }
    }

    /// Ends a [`pause`](Self::pause).
    ///
    /// # Errors
    /// As [`Process::resume`](crate::Process::resume), or [`Error::File`].
    pub async fn resume(&self) -> Result<(), Error> {
        match (&self.server.backend, &self.proxy) {
            (_, Some(proxy)) => {
                proxy.resume().await;
                Ok(())
            }
            (Backend::S3(seaweed), None) => seaweed.resume().await,
            (Backend::File(directory), None) => directory.set_available(true),
        }
    }

    /// All objects, sorted by name.
    ///
    /// # Errors
    /// [`Error::Answer`] or [`Error::File`], also if the directory is unavailable or the server was killed.
    pub async fn objects(&self) -> Result<Vec<StoredObject>, Error> {
        let mut objects = match &self.server.backend {
            Backend::S3(seaweed) => seaweed.filer().list(&self.prefix).await?,
            Backend::File(directory) => directory.list(&self.prefix)?,
        };
        objects.sort();
        Ok(objects)
    }

    /// Reads an object.
    ///
    /// # Errors
    /// As [`TestStore::objects`], or if it does not exist.
    pub async fn read(&self, name: &str) -> Result<Bytes, Error> {
        match &self.server.backend {
            Backend::S3(seaweed) => seaweed.filer().read(&self.key(name)).await,
            Backend::File(directory) => directory.read(&self.key(name)),
        }
    }

    /// Creates or replaces an object.
    ///
    /// # Errors
    /// As [`TestStore::objects`].
    pub async fn write(&self, name: &str, content: Bytes) -> Result<(), Error> {
        match &self.server.backend {
            Backend::S3(seaweed) => seaweed.filer().write(&self.key(name), content).await,
            Backend::File(directory) => directory.write(&self.key(name), &content),
        }
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// As [`TestStore::objects`].
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match &self.server.backend {
            Backend::S3(seaweed) => seaweed.filer().delete(&self.key(name)).await,
            Backend::File(directory) => directory.delete(&self.key(name)),
        }
    }

    /// Flips one bit in the middle of an object. A second call repairs it.
    ///
    /// # Errors
    /// As [`TestStore::read`].
    pub async fn corrupt(&self, name: &str) -> Result<(), Error> {
        let mut content = self.read(name).await?.to_vec();
        let middle = content.len() / 2;
        if let Some(byte) = content.get_mut(middle) {
            *byte ^= 1;
        }
        self.write(name, content.into()).await
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    fn seaweed(&self) -> Option<&Seaweed> {
        match &self.server.backend {
            Backend::S3(seaweed) => Some(seaweed),
            Backend::File(_) => None,
        }
    }
}

impl Server {
    async fn temporary(kind: StoreKind) -> Result<Arc<Self>, Error> {
        let dir = tempfile::Builder::new().prefix("bequest-store-").tempdir();
        let dir = dir.map_err(file_error("create a directory in", &std::env::temp_dir()))?;
        let backend = Backend::start(kind, dir.path()).await?;
        Ok(Arc::new(Self { backend, temporary: Some(dir) }))
    }

    /// Statics are never dropped, so a child removes the files when our exit closes its input.
    fn remove_at_exit(&self) -> Result<(), Error> {
        let mut command = Command::new("sh");
        // The delay lets the server die first. The separate process group survives Ctrl-C.
        command.args(["-c", r#"read -r _; sleep 1; rm -rf -- "$@""#, "sh"]).process_group(0);
        command.args(self.temporary.as_ref().map(TempDir::path));
        if let Backend::S3(seaweed) = &self.backend {
            command.args(seaweed.sockets());
        }
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(std::mem::forget).map_err(|source| Error::Spawn { program: "sh".to_owned(), source })
    }
}

impl Backend {
    async fn start(kind: StoreKind, dir: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(dir).map_err(file_error("create", dir))?;
        let dir = dir.canonicalize().map_err(file_error("find", dir))?;
        Ok(match kind {
            StoreKind::S3 => Self::S3(Box::new(Seaweed::start(&dir).await?)),
            StoreKind::File => Self::File(Directory::create(&dir)?),
        })
    }
}
