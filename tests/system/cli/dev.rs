//! `bequest dev`.

use std::fs;
use std::path::Path;

use bequest_harness::Process;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::etcd::etcdctl;
use crate::support::http::{get_until, send};
use crate::support::program::{BEQUEST, bequest, check, run};
use crate::support::wait::TIMEOUT;

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).expect("a process ID"), signal).expect("the signal is sent");
}

/// Does what curl does with these arguments, so that the tests do not need it.
async fn curl(arguments: &str) -> String {
    let after = |flag| arguments.split(' ').skip_while(|word| *word != flag).nth(1);
    let (method, body) = (after("-X").unwrap_or("GET"), after("-d").unwrap_or_default());
    let (host, path) = arguments.split_once("http://").and_then(|(_, url)| url.split_once('/')).expect("a URL");
    send(host.parse().expect("an address"), method, &format!("/{path}"), &[], body.as_bytes()).await.text()
}

/// Counts the processes that have `dir` in their command line.
fn processes_using(dir: &Path) -> usize {
    let entries = fs::read_dir("/proc").expect("the process list").flatten();
    let commands = entries.filter_map(|entry| fs::read_to_string(entry.path().join("cmdline")).ok());
    commands.filter(|command| command.contains(&*dir.to_string_lossy())).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_installed_dev_cluster_serves_the_printed_commands_and_cleans_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let [program, temporary, log] = ["installed", "temp dir", "log"].map(|name| dir.path().join(name));
    // A copy made by this process could still be open for writing in another test's child, and then cannot be executed.
    assert_eq!(run(Process::builder("cp").arg(BEQUEST).arg(&program)).await.0, Some(0));
    fs::create_dir(&temporary).expect("a directory");
    let command = Process::builder(&program).args(["dev", "--port", "0"]).dir(dir.path()).env("TMPDIR", &temporary);
    // Settings of another cluster must not reach this one.
    let command = command.env("BEQUEST_STATE_BYTES", "1").env("BEQUEST_HTTP_ADVERTISE", "no address");
    let dev = command.log(&log).spawn().expect("the program starts");
    dev.wait_for_log("Press Ctrl-C", TIMEOUT).await.expect("the instructions");
    assert_eq!(processes_using(&temporary), 3);

    let output = fs::read_to_string(&log).expect("the output");
    let curls: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("  curl ")).collect();
    assert_eq!(curls.len(), 4, "{output}");
    for (line, expected) in curls.iter().zip(["\"index\"", "hello", "\"role\"", "hello"]) {
        let response = curl(line).await;
        assert!(response.contains(expected), "curl {line}: {response}");
    }
    let leader = output.lines().find_map(|line| line.strip_prefix("  kill -9 ")?.split(';').next()?.parse().ok());
    signal(leader.expect("the leader's process ID"), Signal::KILL);
    let survivor = curls[3].split('/').nth(2).and_then(|address| address.parse().ok()).expect("an address");
    get_until(survivor, "/kv/greeting", |response| response.text() == "hello").await;
    dev.wait_for_log("restarted", TIMEOUT).await.expect("the killed node restarts");
    get_until(survivor, "/status", |status| status.json()["mode"] == "full").await;

    let interrupt = async |dev: Process| {
        signal(dev.pid(), Signal::INT);
        let status = tokio::time::timeout(TIMEOUT, dev.wait()).await.expect("the program exits");
        assert!(status.success(), "{status}: {}", dev.log_tail());
        assert_eq!((processes_using(&temporary), fs::read_dir(&temporary).expect("the directory").count()), (0, 0));
    };
    interrupt(dev).await;

    let command = bequest().args(["dev", "--port", "0"]).env("TMPDIR", &temporary).log(dir.path().join("second"));
    let starting = command.spawn().expect("the program starts");
    starting.wait_for_log("Starting", TIMEOUT).await.expect("the first line");
    interrupt(starting).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dev_cluster_with_the_etcd_api_serves_the_printed_commands() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let command = bequest().args(["dev", "--api", "etcd", "--port", "0"]).env("TMPDIR", dir.path());
    let dev = command.log(&log).spawn().expect("the program starts");
    dev.wait_for_log("Press Ctrl-C", TIMEOUT).await.expect("the instructions");
    let output = fs::read_to_string(&log).expect("the output");
    let lines: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("  etcdctl --endpoints ")).collect();
    assert_eq!(lines.len(), 4, "{output}");
    for (line, expected) in lines.iter().zip(["OK", "hello", "IS LEADER", "hello"]) {
        let (endpoints, arguments) = line.split_once(' ').expect("a command");
        check(etcdctl(endpoints, arguments), 0, expected).await;
    }
    signal(dev.pid(), Signal::INT);
    assert!(tokio::time::timeout(TIMEOUT, dev.wait()).await.expect("the program exits").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_names_a_missing_zookeeper_and_a_port_in_use() {
    let (code, output) = run(bequest().args(["dev", "--zookeeper", "/nowhere"])).await;
    assert!(code == Some(1) && output.contains("no zookeeper-*.jar in /nowhere"), "{output}");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let (code, output) = run(bequest().args(["dev", "--port", &port])).await;
    assert!(code == Some(1) && output.contains(&format!("port={port}; choose another")), "{output}");
}
