//! HAProxy with the settings in `docs/guides/three-hosts.md`.

use bequest_harness::Process;

use crate::support::http::{get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, probe_failure};
use crate::support::skipped;

const GUIDE: &str = include_str!("../../../docs/guides/three-hosts.md");

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_cut_off_before_haproxy_notices_a_stopped_node() {
    if let Some(refusal) = probe_failure("haproxy", &["-v"]).await {
        return skipped(&format!("{refusal}; run `apt-get install haproxy`"));
    }
    let mut cluster = ProcessCluster::pair(&[], &["--forward"]).await;
    let (proxy, [first, second]) = (address(), cluster.addresses());
    let settings = GUIDE.split("```text\n").find(|block| block.starts_with("listen bequest")).expect("the settings");
    let mut settings = settings.split("```").next().expect("the end of the block").to_owned();
    for (from, to) in [
        ("127.0.0.1:2379", proxy.to_string()),
        ("zoo2:8101", first.to_string()),
        ("zoo3:8101", second.to_string()),
        // The health check must not hide a missing retry.
        ("fall 3", "fall 1000".to_owned()),
    ] {
        assert!(settings.contains(from), "{from}");
        settings = settings.replace(from, &to);
    }
    for node in [first, second] {
        get_until(node, "/readyz", |response| response.status == 200).await;
    }
    let haproxy = Process::builder("haproxy").args(["-db", "-f"]).arg(cluster.file("haproxy.cfg", &settings));
    let _haproxy = haproxy.log(cluster.dir().join("haproxy.log")).spawn().expect("HAProxy starts");
    get_until(proxy, "/readyz", |response| response.status == 200).await;
    let (_, follower) = cluster.settled().await;
    cluster.nodes[follower].kill().await;
    for _ in 0..6 {
        let response = send(proxy, "PUT", "/kv/key", &[], b"value").await;
        assert_eq!(response.status, 200, "{response:?}");
    }
}
