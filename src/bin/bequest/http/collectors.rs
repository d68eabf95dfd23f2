//! Exports counters that other parts of the program keep.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bequest::etcd::Server;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

#[derive(Debug)]
pub(crate) struct DroppedLines(pub(crate) Arc<AtomicU64>);

impl Collector for DroppedLines {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let count = ConstCounter::new(self.0.load(Ordering::Relaxed));
        encode(&mut encoder, "bequest_log_lines_dropped", "Log lines dropped because stderr was too slow.", &count)
    }
}

#[derive(Debug)]
pub(crate) struct EtcdServer(pub(crate) Server);

impl Collector for EtcdServer {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let stats = self.0.stats();
        for (name, help, value) in [
            ("revision", "The store's revision.", stats.revision),
            ("compact_revision", "The oldest revision that can be read.", stats.compact_revision),
            ("watches", "Watches on this node.", stats.watches),
            ("watch_streams", "Watch streams on this node.", stats.watch_streams),
            ("leases", "Leases in the group.", stats.leases),
        ] {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            encode(&mut encoder, &format!("bequest_etcd_{name}"), help, &gauge)?;
        }
        for (name, help, value) in [
            ("requests", "Calls received. A stream counts once.", stats.requests),
            ("refusals", "Calls and watches refused by a limit on size or load.", stats.refusals),
            ("failures", "Calls that ended with Unavailable, Internal or DataLoss.", stats.failures),
            ("events_sent", "Events sent to watchers.", stats.events_sent),
        ] {
            encode(&mut encoder, &format!("bequest_etcd_{name}"), help, &ConstCounter::new(value))?;
        }
        Ok(())
    }
}

fn encode(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}
