//! Logs the progress of [`create_from`](super::adopt::create_from) or of a move, which take no observer from their callers.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::background::{Progress, Stage};
use crate::driver::runtime;
use crate::driver::sync::lock;

const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct ProgressLog {
    group: String,
    action: &'static str,
    /// `None` until the state machine has produced a chunk.
    latest: Arc<Mutex<Option<Progress>>>,
}

impl ProgressLog {
    pub(super) fn new(group: &str, action: &'static str) -> Self {
        Self { group: group.to_owned(), action, latest: Arc::default() }
    }

    /// Returns an observer for a job, which logs the beginning of each stage.
    pub(super) fn observer(&self) -> impl FnMut(Progress) + Send + 'static + use<> {
        let this = self.clone();
        move |progress| {
            let previous = lock(&this.latest).replace(progress);
            if previous.map(|previous| previous.stage) != Some(progress.stage) {
                this.log();
            }
        }
    }

    /// Logs the latest progress at once and every five seconds, until `work` ends.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let log = async {
            loop {
                self.log();
                runtime::sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            never = log => never,
            output = work => output,
        }
    }

    fn log(&self) {
        let latest = *lock(&self.latest);
        let phase = match latest.map(|progress| progress.stage) {
            None => "copying",
            Some(Stage::Downloading) => "downloading",
            Some(Stage::Writing) => "writing",
            Some(Stage::Verifying) => "verifying",
            Some(Stage::Uploading) => "uploading",
        };
        let done_bytes = latest.map(|progress| progress.bytes);
        let total_bytes = latest.and_then(|progress| progress.total_bytes);
        tracing::info!(group = self.group, phase, done_bytes, total_bytes, "{}", self.action);
    }
}
