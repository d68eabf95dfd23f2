//! The two commands on nodes that embed the library and run several groups.

use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;

use super::{HOSTS, address_on, can_stop};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, leads};
use crate::support::program::{check, command, run_until};
use crate::support::sum::Sum;

#[tokio::test(flavor = "multi_thread")]
async fn every_group_of_a_host_is_checked_and_moved() -> TestResult {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new("later", &[1, 2])).await?;
    let zk = &cluster.url;
    let mut nodes = Vec::new();
    for (id, host) in (1..).zip(HOSTS) {
        let builder = cluster.builder(id).election_timeout(ELECTION_TIMEOUT).listen(address_on(host).to_string());
        nodes.push(Box::pin(builder.http(HttpPort::new(address_on(host).to_string())).open()).await?);
    }
    let first = nodes[0].join_typed(GROUP, Sum::default()).await?;
    leads(first.client()).await;
    let standby = nodes[1].join_typed(GROUP, Sum::default()).await?;
    let second = nodes[1].join_typed("later", Sum::default()).await?;
    leads(second.client()).await;
    check(can_stop(zk, HOSTS[1]), 1, "group later: node 1 does not serve").await;
    let _joined = nodes[0].join_typed("later", Sum::default()).await?;
    for host in HOSTS {
        check(can_stop(zk, host).args(["--wait", "50s"]), 0, "of group later").await;
    }

    standby.client().election().leave().await?;
    let refusal = "no other node could take over: node 2 has withdrawn its candidacy";
    run_until(can_stop(zk, HOSTS[0]), |code, said| code == Some(1) && said.contains(refusal)).await;
    standby.client().election().enter().await?;
    check(can_stop(zk, HOSTS[0]).args(["--wait", "50s"]), 0, "can be stopped").await;

    let said = check(command(zk, "transfer --all-groups --from 127.0.0.2"), 0, "finished 2 of 2 groups").await;
    assert!(said.contains("name=later changed=false leader=2"), "{said}");
    assert!(said.contains(&format!("name={GROUP} changed=true leader=2 previous=1")), "{said}");
    assert!(standby.client().status().is_serving_leader() && second.client().status().is_serving_leader());
    Ok(())
}
