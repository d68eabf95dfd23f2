//! The addresses that a node listens on and advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use crate::support::http::get_until;
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, bequest, check, command, run_until};
use crate::support::skipped;
use crate::support::zookeeper::ZooKeeper;

const MANIFEST: &str = include_str!("../../../deploy/kubernetes.yaml");

/// Returns the host in a flag of the manifest, as the kubelet expands it.
fn manifest_host(flag: &str, pod: IpAddr) -> String {
    let value = MANIFEST.lines().find_map(|line| line.trim().strip_prefix(&format!("- --{flag}="))).expect(flag);
    value.rsplit_once(':').expect("a port").0.replace("$(POD_IP)", &pod.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_addresses_of_the_kubernetes_manifest_work_in_both_families() {
    for pod in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
        if let Err(error) = TcpListener::bind((pod, 0)) {
            return skipped(&format!("cannot listen on {pod}: {error}"));
        }
        let mut cluster = ProcessCluster::prepare(&["--insecure"]).await;
        for node in &mut cluster.nodes {
            let expand = |flag, address: SocketAddr| format!("{}:{}", manifest_host(flag, pod), address.port());
            let peer = expand("advertise", node.listen);
            node.listen = expand("listen", node.listen).parse().expect("an address");
            node.http_listen = expand("http", node.http).parse().expect("an address");
            node.http.set_ip(pod);
            node.options = vec![format!("--advertise={peer}"), format!("--http-advertise={}", node.http)];
        }
        cluster.start_nodes().await;
        cluster.nodes[0].wait_for("mode", "full").await;
        cluster.write(3, 10).await;
        cluster.nothing_is_lost().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_in_the_http_address_is_advertised_with_the_bound_port() {
    let cluster = ProcessCluster::prepare(&[]).await;
    let serve =
        bequest().args(["serve", "--zk", &cluster.zk, "--node=1", "--listen=127.0.0.1:0", "--http=localhost:0"]);
    let serve = serve.arg("--data-dir").arg(&cluster.nodes[0].data_dir).log(cluster.nodes[0].log_path());
    let _node = serve.spawn().expect("the node starts");
    let members = run_until(command(&cluster.zk, "member list --json"), |_, list| list.contains("localhost:")).await;
    let port = members.split("localhost:").nth(1).and_then(|rest| rest.split('"').next()?.parse().ok());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.expect(&members)));
    get_until(address, "/leader", |response| response.status == 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_about_each_advertised_address_on_which_it_does_not_listen() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let [wrong, right] = &mut cluster.nodes;
    wrong.options =
        vec![format!("--advertise={}", address()), format!("--http-advertise=localhost:{}", address().port())];
    wrong.start();
    wrong.wait_for_log("correct --listen or --advertise", 1).await;
    wrong.wait_for_log("correct --http or --http-advertise", 1).await;
    wrong.kill().await;
    right.start();
    right.wait_for("role", "leader").await;
    assert!(!right.log().contains("advertises"), "{}", right.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_reports_running_nodes_without_a_link() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let closed = [address(), address()];
    for (node, closed) in cluster.nodes.iter_mut().zip(closed) {
        node.options = vec![format!("--advertise={closed}")];
        node.start();
    }
    let finding = "links group=kv: nodes 1 and 2 are running, but have no link";
    let report = run_until(command(&cluster.zk, "doctor"), |_, report| report.contains(finding)).await;
    assert!(report.contains(&format!("at {} and {}", closed[0], closed[1])), "{report}");
    cluster.nodes[0].options.clear();
    cluster.nodes[0].kill().await;
    cluster.nodes[0].start();
    for node in &cluster.nodes {
        node.wait_for("mode", "full").await;
    }
    let report = check(command(&cluster.zk, "doctor"), 0, "all 2 nodes are running").await;
    assert!(!report.contains("no link"), "{report}");
}
