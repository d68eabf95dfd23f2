//! `bequest status`.

use serde_json::{Value, json};

use super::{SMALL_LIMITS, write_until_two_snapshots};
use crate::support::http::send;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, json_of, run_until};

#[tokio::test(flavor = "multi_thread")]
async fn status_describes_groups_with_and_without_nodes() {
    let mut single = ProcessCluster::single(&SMALL_LIMITS).await;
    let zk = &single.zk.clone();
    check(command(zk, "init --group empty --voters 5"), 0, "is created").await;
    write_until_two_snapshots(single.http()).await;
    let running = json_of(zk, "status --group kv").await;
    assert_eq!(
        (&running["groups"][0]["leader"], &running["groups"][0]["members"][0]["client"]),
        (&json!(1), &json!(single.http()))
    );

    let members = &running["groups"][0]["members"];
    assert_eq!([&members[0]["release"], &members[1]["release"]], [env!("CARGO_PKG_VERSION"), "unknown"]);

    let admin = bequest::admin::Admin::connect(zk).await.expect("a valid address");
    let inspected = tokio::spawn(async move { bequest::monitor::inspect(&admin, "kv").await }).await;
    assert_eq!(inspected.expect("no panic").map(|group| group.leader()), Ok(Some(1)));

    let last = send(single.http(), "PUT", "/kv/x", &[], b"last").await.json()["index"].as_u64();
    single.nodes[0].shut_down().await.expect("a graceful shutdown");
    // A shutdown waits only briefly for a slow server to close its session, which otherwise has to expire.
    let without_leader = "(no leader)\n  member   node=1 leader=false live=false";
    run_until(command(zk, "status"), |code, output| code == Some(0) && output.contains(without_leader)).await;
    let status = json_of(zk, "status").await;
    let [empty, kv] = &status["groups"].as_array().expect("groups")[..] else { panic!("{status}") };
    assert_eq!(
        (&empty["name"], &empty["wal"]["last_index"], &empty["snapshots"]),
        (&json!("empty"), &json!("0"), &json!([]))
    );
    assert_eq!(
        (&kv["leader"], &kv["members"][0]["live"], &kv["wal"]["bytes_limit"]),
        (&Value::Null, &json!(false), &json!(256 << 10))
    );
    let index = |value: &Value| value.as_str().and_then(|text| text.parse::<u64>().ok());
    let [newest, previous] = [0, 1].map(|at| index(&kv["snapshots"][at]["index"]));
    assert!(Some(0) < previous && previous < newest && newest.max(last) <= index(&kv["wal"]["last_index"]), "{kv}");
    assert!(kv["wal"]["bytes"].as_u64() > Some(0) && kv["snapshots"][0]["bytes"].as_u64() > Some(8192), "{kv}");

    single.operator().await.set("//groups/empty/ballot", b"corrupt").await;
    let output = check(command(zk, "status"), 1, "/groups/empty/ballot").await;
    assert!(output.contains("group name=kv"), "a corrupt group hides the others: {output}");
    check(command(zk, "status --group other"), 1, "no such group").await;
    check(command(&format!("{zk}-typo"), "status"), 1, "no such cluster").await;
}
