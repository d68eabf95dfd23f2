//! Counts a node's requests to snapshot stores.

use prometheus_client::metrics::counter::Counter;

/// Operations and their outcomes. Each is exported from the start, or Prometheus would miss its first increase.
const SERIES: [(&str, &str); 10] = [
    ("put", "ok"),
    ("put", "failed"),
    ("get", "ok"),
    ("get", "missing"),
    ("get", "corrupt"),
    ("get", "failed"),
    ("list", "ok"),
    ("list", "failed"),
    ("delete", "ok"),
    ("delete", "failed"),
];

#[derive(Debug, Default)]
pub(crate) struct StoreStatistics {
    pub(crate) sent_bytes: Counter,
    pub(crate) received_bytes: Counter,
    requests: [Counter; SERIES.len()],
}

impl StoreStatistics {
    #[cfg(feature = "object-store")]
    pub(crate) fn count(&self, operation: &str, outcome: &str) {
        if let Some(at) = SERIES.iter().position(|series| *series == (operation, outcome)) {
            self.requests[at].inc();
        }
    }

    /// Returns the number of requests for each operation and outcome.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> + '_ {
        SERIES.into_iter().zip(&self.requests).map(|((operation, outcome), count)| (operation, outcome, count.get()))
    }
}
