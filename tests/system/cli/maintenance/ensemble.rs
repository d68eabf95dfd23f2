//! `bequest can-stop` on the hosts of a ZooKeeper ensemble.

use bequest_harness::{Ensemble, ZooKeeperServer};

use super::{PATIENT, address_on, can_stop, move_to_own_hosts};
use crate::support::processes::{Member, settled};
use crate::support::program::{check, command, init};

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_server_can_stop_only_while_the_others_serve() {
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(|ip| (ip.parse().expect("an address"), Vec::new()));
    let server = ZooKeeperServer::builder().tick_ms(2000).setting("4lw.commands.whitelist", "srvr,mntr,conf");
    let mut ensemble = Ensemble::builder(3).server(server).hosts(hosts).start().await.expect("an ensemble");
    let zk = &format!("zk://{}/test", ensemble.addresses());
    check(can_stop(zk, "localhost --only zookeeper --wait 50s"), 0, "can be stopped: ZooKeeper").await;
    check(can_stop(zk, "localhost"), 1, "no such cluster").await;
    let partial = format!("zk://{},{}/test", ensemble.servers()[0].address(), ensemble.servers()[1].address());
    check(can_stop(&partial, "127.0.0.1 --only zookeeper"), 1, "list every server in --zk").await;

    check(init(zk, "1,2"), 0, "").await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [1, 2].map(|id| Member::new(id, zk, dir.path()));
    move_to_own_hosts(&mut nodes);
    for node in &mut nodes {
        node.options = PATIENT.map(str::to_owned).to_vec();
        node.start();
    }
    settled(&nodes).await;
    check(can_stop(zk, "127.0.0.1 --wait 50s"), 0, "can be stopped: ZooKeeper").await;
    check(can_stop(zk, "127.0.0.2 --wait 50s"), 0, "can be stopped: ZooKeeper, node 1 of group kv").await;

    // Beside the first server, node 2 lists: nothing, an alias of it, a retired one, a wrong port, and another server.
    let [first, _, third] = [0, 1, 2].map(|at| ensemble.servers()[at].address());
    let alias = first.to_string().replace("127.0.0.1", "localhost");
    let [retired, wrong_port] = ["127.0.0.9", "127.0.0.3"].map(address_on);
    for (others, is_safe) in [
        (String::new(), false),
        (format!(",{alias},{retired},{wrong_port}"), false),
        (format!(",{retired},{third}"), true),
    ] {
        nodes[1].shut_down().await.expect("a graceful stop");
        nodes[1].zk = format!("zk://{first}{others}/test");
        nodes[1].start();
        settled(&nodes).await;
        for line in ["127.0.0.1", "127.0.0.1 --only zookeeper"] {
            if is_safe {
                check(can_stop(zk, line).args(["--wait", "50s"]), 0, "can be stopped").await;
            } else {
                check(can_stop(zk, line), 1, "node 2 uses no ZooKeeper server on another host").await;
            }
        }
    }
    // A transfer away from a host must not choose a node that depends on that host's server.
    let second = ensemble.servers()[1].address();
    nodes[1].shut_down().await.expect("a graceful stop");
    nodes[1].zk = format!("zk://{second},{retired}/test");
    nodes[1].start();
    assert_eq!(settled(&nodes).await, (0, 1));
    check(command(zk, "transfer --from 127.0.0.2"), 1, "node 2 uses no ZooKeeper server on another host").await;
    nodes[1].shut_down().await.expect("a graceful stop");
    nodes[1].zk = zk.clone();
    nodes[1].start();
    settled(&nodes).await;
    check(can_stop(zk, "127.0.0.1 --wait 50s"), 0, "can be stopped: ZooKeeper").await;
    check(command(zk, "transfer --from 127.0.0.2"), 0, "node 2 leads in place of node 1").await;

    ensemble.servers_mut()[0].kill().await.expect("a signal");
    check(can_stop(zk, "127.0.0.1 --wait 50s"), 0, "can be stopped").await;
    check(can_stop(zk, "127.0.0.2 --only node --wait 50s"), 0, "can be stopped: node 1").await;
    let said = check(can_stop(zk, "127.0.0.2"), 1, "server.1 on 127.0.0.1 does not serve").await;
    assert!(said.contains("voters=3 needed=2 left=1"), "{said}");

    ensemble.servers_mut()[0].launch().expect("it starts");
    check(can_stop(zk, "127.0.0.2 --wait 50s"), 0, "can be stopped").await;
    ensemble.servers()[0].info().await.expect("it serves by then");
    ensemble.kill_all().await.expect("signals");
    check(can_stop(zk, "127.0.0.2"), 1, "no ZooKeeper server serves").await;
}
