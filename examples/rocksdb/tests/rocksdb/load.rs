//! Concurrent writers that notice a command that is lost or applied twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rand::distr::{Alphanumeric, SampleString};
use tokio::task::JoinSet;

use crate::deployment::{Api, until};

const WRITERS: usize = 6;
const PADDING_BYTES: usize = 16 << 10;

/// Returns text that LZ4 cannot compress.
pub(crate) fn random_text(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

/// What the writers share.
#[derive(Default)]
pub(crate) struct Progress {
    /// The acknowledged additions to the key `total`.
    total: AtomicU64,
    is_stopped: AtomicBool,
}

impl Progress {
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::SeqCst)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}

pub(crate) struct Load {
    pub(crate) progress: Arc<Progress>,
    writers: JoinSet<()>,
}

impl Load {
    pub(crate) fn start(api: &Api) -> Self {
        let progress = Arc::new(Progress::default());
        let writers = (0..WRITERS).map(|writer| write(api.clone(), writer, progress.clone())).collect();
        Self { progress, writers }
    }

    /// Waits for this many more additions, each of which comes with 16 KiB of other writes.
    pub(crate) async fn advance(&mut self, additions: u64) {
        let goal = self.progress.total() + additions;
        let reached = until("more additions", || async {
            let total = self.progress.total();
            (total >= goal).then_some(()).ok_or(total)
        });
        tokio::select! {
            () = reached => {}
            failure = self.writers.join_next() => panic!("a writer has ended: {failure:?}"),
        }
    }

    /// Lets every write finish, and returns what the key `total` must hold.
    pub(crate) async fn stop(self) -> u64 {
        self.progress.is_stopped.store(true, Ordering::SeqCst);
        self.writers.join_all().await;
        self.progress.total()
    }
}

async fn write(api: Api, writer: usize, progress: Arc<Progress>) {
    let node = writer % 2;
    let session = api.ok(node, "POST /sessions", "").await;
    let mut sequence = 0;
    let mut add = |key: &str| {
        sequence += 1;
        format!("POST /keys/{key}?session={session}&sequence={sequence}")
    };
    let mut count = 0;
    while !progress.is_stopped() {
        count += 1;
        assert_eq!(api.ok(node, &add(&format!("count/{writer}")), "1").await, count.to_string());
        api.ok(node, &add("total"), "1").await;
        progress.total.fetch_add(1, Ordering::SeqCst);
        api.ok(node, &format!("PUT /keys/padding/{writer}/{}", count % 32), &random_text(PADDING_BYTES)).await;
    }
}

pub(crate) async fn assert_total(api: &Api, total: u64) {
    for node in 0..2 {
        assert_eq!(api.ok(node, "GET /keys/total", "").await, total.to_string(), "node {node}");
    }
}
