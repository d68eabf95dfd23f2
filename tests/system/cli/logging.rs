//! A reader of stderr that hangs must not stop a node.

use std::io::{PipeReader, Write};
use std::process::Stdio;

use bequest_harness::Node;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::support::http::{get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::wait::TIMEOUT;

/// Starts `node` with a full pipe as its stderr. Writes block for as long as the reader is kept.
fn start_blocked(node: &Node, arguments: &[&str]) -> (Child, PipeReader) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("a non-blocking pipe");
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).expect("a blocking pipe");
    let mut command = Command::new(&node.program);
    command.args(["serve", "--log", "debug", "--zk", &node.zk, "--node", &node.id.to_string()]);
    command.args(["--listen", &node.listen.to_string(), "--http", &node.http.to_string()]);
    command.arg("--data-dir").arg(&node.data_dir).args(arguments);
    (command.stdout(Stdio::null()).stderr(writer).kill_on_drop(true).spawn().expect("the node starts"), reader)
}

async fn exit_code(mut child: Child) -> Option<i32> {
    tokio::time::timeout(TIMEOUT, child.wait()).await.expect("the node exits").expect("an exit status").code()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_blocked_stderr_fails_over_and_exits() {
    let mut single = ProcessCluster::single(&[]).await;
    let [leader, follower] = &mut single.nodes;
    let (child, _reader) = start_blocked(follower, &[]);
    get_until(follower.http, "/health", |health| health.status == 200).await;
    leader.kill().await;
    get_until(follower.http, "/leader", |response| response.status == 200).await;
    assert_eq!(send(follower.http, "PUT", "/kv/x", &[], b"1").await.status, 200);

    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("a running process");
    kill_process(pid, Signal::TERM).expect("the signal is sent");
    assert_eq!(exit_code(child).await, Some(0));
    for (arguments, code) in [(["--group=absent", "--heartbeat-interval=20ms"], 1), (["--beat", "often"], 2)] {
        let (child, _reader) = start_blocked(follower, &arguments);
        assert_eq!(exit_code(child).await, Some(code), "{arguments:?}");
    }

    // Without a reader, every write fails.
    let (_child, reader) = start_blocked(follower, &[]);
    drop(reader);
    get_until(follower.http, "/status", |status| status.json()["log_lines_dropped"].as_u64() > Some(0)).await;
    get_until(follower.http, "/kv/x", |response| response.text() == "1").await;
}
