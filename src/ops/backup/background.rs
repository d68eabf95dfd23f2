//! Runs a job on a blocking thread, with progress reports and cancellation.

use std::future::Future;
use std::io::{self, Read, Seek, SeekFrom};

use tokio::sync::watch;

use super::error::BackupError;
use crate::driver::runtime;

/// What a job is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Writing the backup file.
    Writing,
    /// Checking the backup file.
    Verifying,
    /// Uploading the backup file to ZooKeeper or the snapshot store. Its entries are read twice.
    Uploading,
    /// Receiving a snapshot from etcd.
    Downloading,
}

/// How far a job has come. A backup that loses a race with the leader starts again from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The current stage.
    pub stage: Stage,
    /// The bytes of the file that this stage has processed.
    pub bytes: u64,
    /// The approximate number of bytes that this stage will process, if it is known.
    pub total_bytes: Option<u64>,
}

/// Receives a job's progress.
#[derive(Default)]
pub(super) struct Observer(Option<Box<dyn FnMut(Progress) + Send>>);

impl Observer {
    pub(super) fn new(observe: impl FnMut(Progress) + Send + 'static) -> Self {
        Self(Some(Box::new(observe)))
    }
}

impl std::fmt::Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

/// A running job's link to its caller.
pub(super) struct Reporter {
    observer: Observer,
    caller: Caller,
}

impl Reporter {
    /// Passes the progress to the observer. Fails if the job has been cancelled.
    pub(super) fn report(&mut self, stage: Stage, bytes: u64, total_bytes: Option<u64>) -> io::Result<()> {
        if self.caller.has_left() {
            return Err(cancelled());
        }
        if let Some(observe) = &mut self.observer.0 {
            observe(Progress { stage, bytes, total_bytes });
        }
        Ok(())
    }

    /// Wraps a file so that reading it reports progress.
    pub(super) fn watch<R: Read + Seek>(
        &mut self,
        stage: Stage,
        input: R,
        total_bytes: u64,
    ) -> impl Read + Seek + use<'_, R> {
        Watched { reporter: self, stage, input, bytes: 0, total_bytes }
    }

    pub(super) fn caller(&self) -> Caller {
        self.caller.clone()
    }
}

/// Shows a job whether its caller still waits. The channel closes when the job's future is dropped.
#[derive(Clone)]
pub(super) struct Caller(watch::Sender<()>);

impl Caller {
    pub(super) fn has_left(&self) -> bool {
        self.0.is_closed()
    }

    /// Drives `work` on this thread until it ends or the job is cancelled.
    pub(super) fn block_on<T>(&self, work: impl Future<Output = T>) -> Result<T, BackupError> {
        runtime::block_on(async {
            tokio::select! {
                biased;
                () = self.0.closed() => Err(BackupError::Cancelled),
                output = work => Ok(output),
            }
        })
    }
}

pub(super) async fn run<T: Send + 'static>(
    observer: Observer,
    work: impl FnOnce(Reporter) -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let (sender, _alive) = watch::channel(());
    let reporter = Reporter { observer, caller: Caller(sender) };
    match runtime::spawn_blocking(move || work(reporter)).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => Err(BackupError::Cancelled),
    }
}

pub(super) fn cancelled() -> io::Error {
    io::Error::other(BackupError::Cancelled)
}

struct Watched<'a, R> {
    reporter: &'a mut Reporter,
    stage: Stage,
    input: R,
    bytes: u64,
    total_bytes: u64,
}

impl<R: Read> Read for Watched<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes += count as u64;
        self.reporter.report(self.stage, self.bytes, Some(self.total_bytes.max(self.bytes)))?;
        Ok(count)
    }
}

impl<R: Seek> Seek for Watched<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.input.seek(position)
    }
}
