//! What goes wrong before anything runs is said in a sentence that says what to do.

use bequest::OpenError;
use bequest_harness::Process;

use crate::support::http::put;
use crate::support::processes::Member;
use crate::support::program::{BEQUEST, address, bequest, check, init, run};
use crate::support::zookeeper::{ZooKeeper, unresponsive};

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
    let error = peer.open().await.expect_err("the port is taken");
    assert!(matches!(&error, OpenError::Listen { address, .. } if *address == taken.1.to_string()), "{error}");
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
    // The node's command already has this flag.
    check(Member::new(1, &zk, dir.path()).command().args(["--group", "other"]), 2, "--group").await;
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
