//! `bequest gateway` in front of nodes with TLS and credentials.

use bequest_harness::Authority;

use super::setup::{READER, secured_cluster};
use crate::cli::gateway::Gateway;
use crate::support::TestResult;
use crate::support::wait::{TIMEOUT, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn tls_passes_through_and_the_gateway_needs_only_read_access() -> TestResult {
    let (mut cluster, ca) = secured_cluster(&[]).await;
    let leader = cluster.start_at_once().await;
    let other = Authority::create(cluster.dir().join("other"));
    let reader = ca.issue("reader", &["bequest-read-only"]);
    let [ca, other, token, certificate, key] =
        [ca.ca(), other.ca(), cluster.file("token", READER), reader.certificate, reader.key]
            .map(|path| path.display().to_string());
    let leads = format!("to={} reason=it leads", cluster.nodes[leader].http);
    for (options, message) in [
        (vec!["--cacert", &ca, "--token-file", &token], leads.as_str()),
        (vec!["--cacert", &ca, "--cert", &certificate, "--key", &key], &leads),
        (vec!["--cacert", &ca], "pass --token-file, or --cert and --key"),
        (vec!["--cacert", &other], "not signed by a trusted CA: add its issuer to the CA file"),
        (vec![], "--cacert"),
    ] {
        let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &options).await?;
        gateway.process.wait_for_log(message, TIMEOUT).await?;
        let client = cluster.nodes[0].client();
        eventually("a write", async || client.put(gateway.address, "key", "value".to_owned()).await).await;
        assert!(!gateway.process.log_tail().contains("s3cr3t"));
    }
    Ok(())
}
