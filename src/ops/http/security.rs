//! Metrics of refusals, certificate expiry and reloading.

use std::fmt;
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::security::{ClientPort, ClientTls, FileStatus, PeerTls, ServerTls, Tokens, ZooKeeperSecurity};

#[derive(Debug)]
pub(super) struct Security {
    pub(super) peers: Option<PeerTls>,
    pub(super) clients: ClientPort,
    pub(super) zookeeper: ZooKeeperSecurity,
}

impl Collector for Security {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Connections and requests refused by TLS or authentication.";
        let mut family = encoder.encode_descriptor("bequest_security_refusals", help, None, MetricType::Counter)?;
        let peers = self.peers.as_ref().map(|tls| ("peer", tls.refusals()));
        let clients = Some(("client", self.clients.refusals()));
        for (port, refusals) in [peers, clients].into_iter().flatten() {
            for (cause, count) in refusals.counts() {
                ConstCounter::new(count).encode(family.encode_family(&[("port", port), ("cause", cause.as_str())])?)?;
            }
        }
        let files = [
            ("peer", self.peers.as_ref().map(PeerTls::status)),
            ("client", self.clients.tls().map(ServerTls::status)),
            ("tokens", self.clients.tokens().map(Tokens::status)),
            ("zookeeper", self.zookeeper.tls().map(ClientTls::status)),
            ("zookeeper_credentials", self.zookeeper.credentials_status()),
        ];
        let help = "When the first of the certificates in use expires, including intermediates and CAs.";
        gauges(&mut encoder, "bequest_certificate_expiry_timestamp_seconds", help, &files, |status| {
            status.expiry?.duration_since(UNIX_EPOCH).ok()?.as_secs().try_into().ok()
        })?;
        let help = "Whether changed files are invalid, so that their previous content is in use.";
        gauges(&mut encoder, "bequest_security_reload_failing", help, &files, |status| {
            Some(status.is_reload_failing.into())
        })
    }
}

/// Encodes one gauge for each use of files that has a `value`.
fn gauges(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    files: &[(&str, Option<FileStatus>)],
    value: impl Fn(FileStatus) -> Option<i64>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for &(label, status) in files {
        let Some(value) = status.and_then(&value) else { continue };
        ConstGauge::new(value).encode(family.encode_family(&[("use", label)])?)?;
    }
    Ok(())
}
