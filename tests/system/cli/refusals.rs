//! What goes wrong before anything runs is said in a sentence that says what to do.

use bequest_harness::Process;

use crate::support::http::{ask, get_until, put};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{address, bequest, init, run, BEQUEST};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

/// Returns a ZooKeeper address at which nothing responds, and the socket that reserves it.
fn unresponsive() -> (String, std::net::TcpListener) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    (format!("zk://{}/x", listener.local_addr().expect("an address")), listener)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_created_once_and_never_changed_by_doing_it_again() {
    let zookeeper = ZooKeeper::shared().await;
    let zk = format!("{}-deep/below/once", zookeeper.url());
    let (code, written) = run(init(&zk, "1,2")).await;
    assert!(code == Some(0) && written.contains("group kv is created"), "{code:?} {written}");
    let (code, written) = run(init(&zk, "2,1")).await;
    assert!(code == Some(0) && written.contains("is there already"), "{code:?} {written}");
    let (code, written) = run(init(&zk, "1,3")).await;
    assert!(code == Some(1) && written.contains("group has other voters"), "{code:?} {written}");
    assert!(written.contains("found=[1, 2]"), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn serving_never_creates_a_cluster_or_a_group() {
    let zookeeper = ZooKeeper::shared().await;
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let zk = zookeeper.url();
    let (code, written) = run(Member::new(1, &zk, dir.path()).command()).await;
    assert!(code == Some(1) && written.contains("no cluster at this address yet"), "{code:?} {written}");
    assert!(written.contains(&format!("cannot join group=kv at {zk}: no such cluster")), "{written}");
    assert!(written.contains("bequest init"), "what to do: {written}");

    let (code, written) = run(init(&zk, "1,2")).await;
    assert_eq!(code, Some(0), "{written}");
    let mistyped = Member::new(1, &zk, dir.path()).command().args(["--log", "warn"]);
    let (code, written) = run(mistyped.env("BEQUEST_GROUP", "kv").args(["--group", "other"])).await;
    // The flag is given twice: that is refused before anything else.
    assert!(code == Some(2) && written.contains("--group"), "{code:?} {written}");
    let arguments = ["serve", "--node", "1", "--zk", &zk, "--group", "other"];
    let addresses = [address().to_string(), address().to_string()];
    let command = bequest().args(arguments).args(["--listen", &addresses[0], "--http", &addresses[1]]);
    let (code, written) = run(command.arg("--data-dir").arg(dir.path().join("2"))).await;
    assert!(code == Some(1) && written.contains("no such group"), "{code:?} {written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taken_port_is_named_with_what_to_do() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    let taken = taken.local_addr().map(|address| (taken, address)).expect("it is bound");
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    // Ports are taken before ZooKeeper is asked, so none is needed.
    let (zk, _reserved) = unresponsive();
    let mut http = Member::new(1, &zk, dir.path());
    http.set_http(taken.1);
    let (code, written) = run(http.command()).await;
    assert!(code == Some(1) && written.contains(&format!("cannot listen for HTTP: address={}", taken.1)), "{written}");
    assert!(written.contains("stop what uses it, or choose another (--http)"), "{written}");
    let mut peer = Member::new(1, &zk, dir.path());
    peer.listen = taken.1;
    let (code, written) = run(peer.command()).await;
    assert!(code == Some(1) && written.contains(&format!("cannot listen for peers: address={}", taken.1)), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_this_host_lacks_is_not_reported_as_taken() {
    let (dir, (zk, _reserved)) = (tempfile::tempdir().expect("a directory"), unresponsive());
    // Reserved for documentation. It is only bound, never dialled.
    let absent = "203.0.113.1:7101".parse().expect("an address");
    let mut nodes = [1, 2].map(|id| Member::new(id, &zk, dir.path()));
    (nodes[0].listen, nodes[1].http_listen) = (absent, absent);
    for node in nodes {
        let output = node.refused().await;
        assert!(output.contains("no network interface of this host") && !output.contains("stop what"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_addresses_and_values_are_refused_by_name() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let (zk, _reserved) = unresponsive();
    let mut anywhere = Member::new(1, &zk, dir.path());
    anywhere.http_listen.set_ip(std::net::Ipv4Addr::UNSPECIFIED.into());
    let (code, written) = run(anywhere.command()).await;
    assert!(code == Some(1) && written.contains("set --http-advertise HOST:PORT"), "{code:?} {written}");
    let (code, written) = run(Member::new(1, &zk, dir.path()).command().args(["--election-timeout", "1ms"])).await;
    assert!(code == Some(1) && written.contains("election_timeout"), "{code:?} {written}");
    let (code, written) = run(bequest().args(["init", "--zk", &zk, "--voters", "1,1"])).await;
    assert!(code == Some(1) && written.contains("bad voters"), "{code:?} {written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_node_is_not_started_twice() {
    let pair = ProcessCluster::pair(&[], &[]).await;
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let twin = Member::new(2, &pair.zk, dir.path());
    let (code, written) = run(twin.command()).await;
    assert!(code == Some(1) && written.contains("node already running: id=2"), "{code:?} {written}");
    assert!(written.contains(&pair.nodes[1].listen.to_string()), "where it answers: {written}");
    pair.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_zookeeper_says_so_and_can_be_ended() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let (zk, _reserved) = unresponsive();
    let waiting = Member::new(1, &zk, dir.path());
    let command = waiting.command().args(["--log-format", "json"]);
    let process = command.log(dir.path().join("log")).spawn().expect("the program starts");
    let status = get_until(waiting.http, "/status", |_| true).await.json();
    process.check_running().expect("it waits");
    assert_eq!((status["role"].as_str(), status["mode"].as_str()), (Some("birth"), Some("no-keeper")), "{status}");
    let health = ask(waiting.http, "GET", "/health", b"").await.expect("an answer");
    assert_eq!(health.status, 503, "{health:?}");
    let write = ask(waiting.http, "PUT", "/kv/x", b"1").await.expect("an answer");
    assert_eq!((write.status, write.json()["error"].as_str()), (503, Some("starting")));
    process.terminate().expect("it runs");
    let status = tokio::time::timeout(TIMEOUT, process.wait()).await.expect("it ends");
    assert!(status.success(), "{status}: {}", process.log_tail());
    let log = std::fs::read_to_string(dir.path().join("log")).expect("it logged");
    let is_json =
        |line: &str| serde_json::from_str::<serde_json::Value>(line).is_ok_and(|line| line["level"].is_string());
    assert!(log.lines().count() > 0 && log.lines().all(is_json), "every line of the log is JSON: {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rebirth_says_what_is_missing() {
    let rebirth = || Process::builder(env!("CARGO_BIN_EXE_rebirth"));
    let (code, written) = run(rebirth().args(["--zookeeper", "/nowhere"])).await;
    assert!(code == Some(2) && written.contains("no zookeeper-*.jar in /nowhere"), "{code:?} {written}");
    let (code, written) = run(rebirth().args(["--program", "/nowhere/bequest"])).await;
    assert!(code == Some(2) && written.contains("pass --program"), "{code:?} {written}");
    let empty = tempfile::tempdir().expect("temporary folders can be made");
    std::fs::write(empty.path().join("x"), "x").expect("it can be written to");
    let (code, written) = run(rebirth().arg("--dir").arg(empty.path())).await;
    assert!(code == Some(2) && written.contains("is not empty"), "{code:?} {written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_cannot_be_written_serves() {
    let zookeeper = ZooKeeper::shared().await;
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let zk = zookeeper.url();
    let (code, written) = run(init(&zk, "1,2")).await;
    assert_eq!(code, Some(0), "{written}");
    let (http, listen, data_dir) = (address(), address(), dir.path().join("1"));
    // Each line to there fails as on a full disk.
    let shell = ["-c", "exec \"$0\" \"$@\" 2>/dev/full", BEQUEST];
    let serve = ["serve", "--node", "1", "--zk", &zk, "--group", "kv", "--log", "info"];
    let places = ["--listen".to_owned(), listen.to_string(), "--http".to_owned(), http.to_string()];
    let node = Process::builder("sh").args(shell).args(serve).args(places).arg("--data-dir").arg(data_dir);
    let node = node.spawn().expect("it starts");
    put(http, "/kv/x", b"1").await;
    node.check_running().expect("it goes on");
}
