//! A value that follows the files that it was parsed from.
//!
//! The files' content is polled, which also works for renames and for the symbolic links that Kubernetes swaps. Polling
//! has its own thread, so a hung disk delays no connection.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use crate::SecurityError;
use crate::files::Files;

const POLL: Duration = Duration::from_millis(400);

/// The state of a set of reloadable files, for monitoring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileStatus {
    /// When the first of the certificates in use expires, including intermediates and CAs.
    pub expiry: Option<SystemTime>,
    /// Whether the files are unreadable or invalid, so that older content is in use.
    pub is_reload_failing: bool,
}

/// The last valid content of some files. Reloading ends when the last clone is dropped.
pub struct Reloading<T>(Arc<Shared<T>>);

struct Shared<T> {
    paths: Vec<PathBuf>,
    current: watch::Sender<Arc<T>>,
    is_failing: AtomicBool,
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Loads the files, and reloads those that are regular files. `what` names them in the log.
    ///
    /// # Errors
    /// If a file cannot be read, or `parse` fails.
    pub fn start(
        what: &'static str,
        paths: Vec<PathBuf>,
        parse: impl Fn(&Files) -> Result<T, SecurityError> + Send + 'static,
    ) -> Result<Self, SecurityError> {
        Self::start_narrowing(what, paths, parse, |_, _| None)
    }

    /// As [`start`](Self::start). If `parse` refuses changed files, `narrow` may return what remains of the current value.
    pub(crate) fn start_narrowing(
        what: &'static str,
        paths: Vec<PathBuf>,
        parse: impl Fn(&Files) -> Result<T, SecurityError> + Send + 'static,
        narrow: impl Fn(&T, &Files) -> Option<T> + Send + 'static,
    ) -> Result<Self, SecurityError> {
        let loaded = Files::read(&paths)?;
        let Self(shared) = Self::new(paths, parse(&loaded)?);
        // A pipe, as from `<(command)`, can be read only once.
        let pipes: Vec<_> = shared.paths.iter().filter(|path| !path.is_file()).cloned().collect();
        if pipes.len() < shared.paths.len() {
            let poller =
                Poller { what, parse, narrow, pipes, loaded, is_narrowed: false, candidate: None, warning: None };
            let shared = Arc::downgrade(&shared);
            let thread = std::thread::Builder::new().name("bequest-reload".to_owned());
            thread.spawn(move || poller.run(&shared)).map_err(SecurityError::Thread)?;
        }
        Ok(Self(shared))
    }

    /// Holds a value that comes from no file, and never changes.
    pub fn fixed(value: T) -> Self {
        Self::new(Vec::new(), value)
    }

    fn new(paths: Vec<PathBuf>, value: T) -> Self {
        let current = watch::Sender::new(Arc::new(value));
        Self(Arc::new(Shared { paths, current, is_failing: AtomicBool::new(false) }))
    }

    pub(crate) fn is_fixed(&self) -> bool {
        self.0.paths.is_empty()
    }

    /// Returns the current value.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.current.borrow())
    }

    /// Returns a receiver that is notified of each reload.
    pub fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.0.current.subscribe()
    }

    /// Returns the status of files whose certificate expires at `expiry`.
    pub fn status(&self, expiry: Option<SystemTime>) -> FileStatus {
        FileStatus { expiry, is_reload_failing: self.0.is_failing.load(Ordering::Relaxed) }
    }
}

impl<T> Clone for Reloading<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// Shows only the paths.
impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.paths.fmt(formatter)
    }
}

struct Poller<P, N> {
    what: &'static str,
    parse: P,
    narrow: N,
    pipes: Vec<PathBuf>,
    loaded: Files,
    /// The current value is less than `loaded` has.
    is_narrowed: bool,
    /// What the previous poll read, if that differed from `loaded`.
    candidate: Option<Files>,
    /// The last warning, so that each is logged once.
    warning: Option<String>,
}

impl<T, P: Fn(&Files) -> Result<T, SecurityError>, N: Fn(&T, &Files) -> Option<T>> Poller<P, N> {
    fn run(mut self, shared: &Weak<Shared<T>>) {
        loop {
            std::thread::park_timeout(POLL);
            let Some(shared) = shared.upgrade() else { return };
            let warning = self.poll(&shared).err().map(|error| error.to_string());
            shared.is_failing.store(warning.is_some(), Ordering::Relaxed);
            if warning != self.warning {
                if let Some(error) = &warning {
                    tracing::warn!(%error, "cannot reload the {}, keeping what remains of the previous content", self.what);
                }
                self.warning = warning;
            }
        }
    }

    /// Reads the files, and loads their content if it has changed. Invalid content is parsed again at every poll,
    /// because a certificate can become valid with time.
    fn poll(&mut self, shared: &Shared<T>) -> Result<(), SecurityError> {
        let files = self.loaded.read_again(&self.pipes)?;
        if files == self.loaded && !self.is_narrowed {
            self.candidate = None;
        } else if self.candidate.as_ref() != Some(&files) {
            // The files may be half written. They are used once two polls agree.
            self.candidate = Some(files);
        } else {
            let value = (self.parse)(&files).inspect_err(|_| self.apply_narrowing(shared, &files))?;
            shared.current.send_replace(Arc::new(value));
            self.loaded = files;
            self.is_narrowed = false;
            tracing::info!(paths = ?shared.paths, "reloaded the {}", self.what);
        }
        Ok(())
    }

    fn apply_narrowing(&mut self, shared: &Shared<T>, files: &Files) {
        let current = Arc::clone(&shared.current.borrow());
        let Some(rest) = (self.narrow)(&current, files) else { return };
        shared.current.send_replace(Arc::new(rest));
        self.is_narrowed = true;
        tracing::warn!(paths = ?shared.paths, "cannot reload the {} in full, but what has left it is revoked", self.what);
    }
}
