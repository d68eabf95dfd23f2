//! Names that take long to look up, or have an address that does not work.

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};

use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, probe_failure};
use crate::support::skipped;
use crate::support::zookeeper::ZooKeeper;

const NAME: &str = "zoo.test";
/// Runs a program where the system asks other name servers.
const ELSEWHERE: &str = r#"mount --bind "$0/resolv.conf" /etc/resolv.conf &&
    { [ ! -e /etc/nsswitch.conf ] || mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf; } && exec "$@""#;

/// Says that whatever is asked for is on the loopback.
fn answer(query: &[u8]) -> Option<Vec<u8>> {
    let name = query.get(12..)?.iter().position(|byte| *byte == 0)?;
    let end = 12 + name + 1 + 4;
    let mut answer = query.get(..end)?.to_vec();
    let asks_for_ipv4 = answer[end - 4..end - 2] == [0, 1];
    (answer[2], answer[3]) = (0x81, 0x80);
    answer[6..12].copy_from_slice(&[0, u8::from(asks_for_ipv4), 0, 0, 0, 0]);
    if asks_for_ipv4 {
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1]);
    }
    Some(answer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_name_server_keeps_nobody_from_zookeeper() {
    serves_with_a_dead_name_server(ProcessCluster::prepare_on(ZooKeeper::own().await, &["--insecure"]).await, 0).await;
}

/// Starts the nodes, and makes them reconnect. Each test needs its own loopback `subnet` for the name servers.
pub(crate) async fn serves_with_a_dead_name_server(mut cluster: ProcessCluster, subnet: u8) {
    // The first never answers, so every lookup waits five seconds for it.
    let [first, second] = [2, 3].map(|host| Ipv4Addr::new(127, 0, subnet, host));
    let sockets = [first, second].map(|address| UdpSocket::bind((address, 53)));
    let [Ok(_dead), Ok(alive)] = sockets else {
        return skipped("there can be no name server, whose port only root may use");
    };
    let probe = ["--mount", "--propagation", "private", "mount", "--bind", "/etc/hosts", "/etc/resolv.conf"];
    if let Some(refusal) = probe_failure("unshare", &probe).await {
        return skipped(&format!("no other name servers can be set: {refusal}"));
    }
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = alive.recv_from(&mut query) {
            if let Some(answer) = answer(&query[..length]) {
                let _ = alive.send_to(&answer, from);
            }
        }
    });
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let files = [
        ("resolv.conf", format!("nameserver {first}\nnameserver {second}\n")),
        // No service of this machine's own is asked instead.
        ("nsswitch.conf", "hosts: files dns\n".to_owned()),
    ];
    for (name, content) in files {
        std::fs::write(dir.path().join(name), content).expect("it can be written");
    }
    let prefix = ["unshare", "--mount", "--propagation", "private", "sh", "-c", ELSEWHERE];
    let prefix: Vec<String> = prefix.into_iter().map(str::to_owned).chain([dir.path().display().to_string()]).collect();
    for node in &mut cluster.nodes {
        node.zk = format!("zk://{NAME}:{}{}", cluster.zookeeper.address().port(), cluster.zookeeper.chroot());
        node.prefix.clone_from(&prefix);
    }
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

/// A loopback port that drops connection attempts, because its queue is full.
fn black_hole(port: u16) -> (TcpListener, Vec<TcpStream>) {
    let (socket, address) = (TcpSocket::new_v4().expect("a socket"), (Ipv4Addr::LOCALHOST, port).into());
    socket.set_reuseaddr(true).and_then(|()| socket.bind(address)).expect("a free port");
    let listener = socket.listen(1).expect("it listens");
    (listener, std::iter::from_fn(|| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_and_commands_reach_a_name_whose_first_address_drops_packets() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let hosts = cluster.file("hosts", "127.0.0.1 node.test\n127.0.0.2 node.test\n").display().to_string();
    let script = r#"mount --bind "$0" /etc/hosts && RESOLV_MULTI=on exec "$@""#;
    let prefix = ["unshare", "--mount", "--propagation", "private", "sh", "-c", script, &hosts];
    if let Some(refusal) = probe_failure(prefix[0], &[&prefix[1..], &["true"]].concat()).await {
        return skipped(&format!("no other hosts file can be set: {refusal}"));
    }
    let (prefix, working, mut black_holes) = (prefix.map(str::to_owned), Ipv4Addr::new(127, 0, 0, 2), Vec::new());
    for node in &mut cluster.nodes {
        let (peer, http) = (node.listen.port(), node.http.port());
        black_holes.extend([peer, http].map(black_hole));
        node.listen = (working, peer).into();
        node.set_http((working, http).into());
        node.options = vec![format!("--advertise=node.test:{peer}"), format!("--http-advertise=node.test:{http}")];
        node.prefix = prefix.to_vec();
        node.start();
    }
    for node in &cluster.nodes {
        node.wait_for("mode", "full").await;
    }
    let report = check(command(&cluster.zk, "doctor").prefix(&prefix), 0, "all 2 nodes are running").await;
    assert_eq!(report.matches("per ZooKeeper transaction").count(), 2, "{report}");
}
