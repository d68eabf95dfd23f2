//! Tests the lifeline's guarantees against the running kernel.
#![cfg(target_os = "linux")]

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bequest_lifeline::{CONNECTIONS_MAX, Lifeline};
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const LIMIT: Duration = Duration::from_secs(20);
const NONCE: u64 = 0x0102_0304_0506_0708;
// States of a socket, as `/proc/net/tcp` writes them.
const CLOSE_WAIT: &str = "08";
const LISTEN: &str = "0A";

fn connect(port: u16) -> TcpStream {
    let mut connection = TcpStream::connect((LOCALHOST, port)).expect("the lifeline listens");
    connection.set_read_timeout(Some(LIMIT)).expect("a socket");
    let mut nonce = [0; 8];
    connection.read_exact(&mut nonce).expect("a nonce");
    assert_eq!(u64::from_le_bytes(nonce), NONCE);
    connection
}

fn assert_ended(mut connection: TcpStream) {
    assert_eq!(connection.read(&mut [0]).expect("an end"), 0);
}

/// The targets of the descriptors from 3 on, in this directory of `/proc`.
fn files(descriptors: &Path) -> Vec<PathBuf> {
    // The threads of other tests can exit at any time.
    let entries = std::fs::read_dir(descriptors).into_iter().flatten().filter_map(Result::ok);
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok_and(|number| number > 2));
    // A descriptor that another test has closed in the meantime is irrelevant.
    own.filter_map(|entry| std::fs::read_link(entry.path()).ok()).collect()
}

/// The `/proc` name of the socket in `state` with the local port `own` and the remote port `other`.
fn socket(own: u16, other: Option<u16>, state: &str) -> Option<PathBuf> {
    let table = std::fs::read_to_string("/proc/self/net/tcp").expect("a table of sockets");
    let own = format!("0100007F:{own:04X}");
    let other = other.map_or("00000000:0000".into(), |port| format!("0100007F:{port:04X}"));
    let mut sockets = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let found = sockets.find(|fields| fields[1..4] == [own.as_str(), &other, state])?;
    Some(format!("socket:[{}]", found[9]).into())
}

/// Closes a connection, and waits until the lifeline's side has seen that.
fn give_up(connection: TcpStream, lifeline: u16) {
    let port = connection.local_addr().expect("connected").port();
    // Dropping it is not enough: a child process that another test is spawning holds a copy until its `exec`.
    connection.shutdown(Shutdown::Both).expect("connected");
    let began = Instant::now();
    while socket(lifeline, Some(port), CLOSE_WAIT).is_none() {
        assert!(began.elapsed() < LIMIT, "the end does not arrive");
        std::thread::yield_now();
    }
}

#[test]
fn its_sockets_are_in_its_threads_table_alone_and_no_signal_handler_runs_there() {
    let lifeline = Lifeline::start(LOCALHOST, NONCE).expect("a lifeline");
    let connection = connect(lifeline.port());
    let socket = socket(lifeline.port(), None, LISTEN).expect("it listens");
    assert!(!files(Path::new("/proc/self/fd")).contains(&socket), "the process has it too");
    let tasks = std::fs::read_dir("/proc/self/task").expect("threads").map(|entry| entry.expect("readable").path());
    let named =
        tasks.filter(|task| std::fs::read_to_string(task.join("comm")).is_ok_and(|name| name == "bequest-life\n"));
    let task = named.into_iter().find(|task| files(&task.join("fd")).contains(&socket)).expect("its thread has it");
    let files = files(&task.join("fd"));
    assert_eq!(files.len(), 2, "more than the port and its connection: {files:?}");
    for standard in 0..3 {
        let file = std::fs::read_link(task.join(format!("fd/{standard}"))).expect("it has one");
        assert_eq!(file, Path::new("/dev/null"), "the process' own would stay open after the process closed it");
    }
    let status = std::fs::read_to_string(task.join("status")).expect("readable");
    let blocked = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("in every status").trim();
    // All but SIGKILL and SIGSTOP, and the two that the C library needs for itself.
    assert_eq!(u64::from_str_radix(blocked, 16).expect("hexadecimal"), !(1 << 8 | 1 << 18 | 1 << 31 | 1 << 32));
    drop(connection);
}

#[test]
fn its_connections_end_with_it_and_the_port_refuses_from_then_on() {
    let lifeline = Lifeline::start(LOCALHOST, NONCE).expect("a lifeline");
    let port = lifeline.port();
    let connections = [connect(port), connect(port)];
    drop(lifeline);
    connections.into_iter().for_each(assert_ended);
    let refused = TcpStream::connect((LOCALHOST, port)).expect_err("nobody listens");
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn one_connection_too_many_ends_the_oldest_unless_another_was_given_up() {
    let lifeline = Lifeline::start(LOCALHOST, NONCE).expect("a lifeline");
    let mut connections: Vec<_> = (0..CONNECTIONS_MAX).map(|_| connect(lifeline.port())).collect();
    give_up(connections.pop().expect("several"), lifeline.port());
    connections.push(connect(lifeline.port()));
    let oldest = connections.remove(0);
    oldest.set_nonblocking(true).expect("a socket");
    assert_eq!((&oldest).read(&mut [0]).expect_err("still there").kind(), ErrorKind::WouldBlock);
    oldest.set_nonblocking(false).expect("a socket");
    connections.push(connect(lifeline.port()));
    assert_ended(oldest);
}

// The environment variable that gives the victim process the test's port.
const VICTIM: &str = "BEQUEST_LIFELINE_VICTIM";

/// The victim: a process with much memory, a lifeline and an ordinary connection, on which it reports that it is ready.
fn live_until_killed(port: &str) {
    let lifeline = Lifeline::start(LOCALHOST, NONCE).expect("a lifeline");
    // A node has many threads, and one of them is usually the last to exit.
    let threads: Vec<_> = (0..32).map(|_| std::thread::spawn(std::thread::park)).collect();
    let memory = std::hint::black_box(vec![1_u8; 512 << 20]);
    let mut ordinary = TcpStream::connect((LOCALHOST, port.parse().expect("a port"))).expect("the test listens");
    ordinary.write_all(&lifeline.port().to_le_bytes()).expect("the test reads");
    // Block until the test exits, in case it never kills this process.
    drop(ordinary.read(&mut [0]));
    drop((memory, threads));
}

/// Starts and kills a victim, and returns which of its connections closed first.
async fn first_to_end(test: &str) -> &'static str {
    let listener = tokio::net::TcpListener::bind((LOCALHOST, 0)).await.expect("a port");
    let port = listener.local_addr().expect("bound").port();
    let mut victim = Command::new(std::env::current_exe().expect("a path"));
    victim.args(["--exact", test]).env(VICTIM, port.to_string()).stdout(Stdio::null());
    let mut victim = victim.spawn().expect("this test once more");
    let accepted = tokio::time::timeout(LIMIT, listener.accept()).await;
    let (mut ordinary, _) = accepted.expect("the victim has its memory").expect("the victim connects");
    let port = ordinary.read_u16_le().await.expect("a port");
    let mut lifeline = tokio::net::TcpStream::connect((LOCALHOST, port)).await.expect("the lifeline listens");
    assert_eq!(lifeline.read_u64_le().await.expect("a nonce"), NONCE);

    let mut ends = JoinSet::new();
    for (name, mut connection) in [("ordinary", ordinary), ("lifeline", lifeline)] {
        ends.spawn(async move {
            // Either end-of-file or a reset.
            assert!(matches!(connection.read(&mut [0]).await, Ok(0) | Err(_)), "{name} says something");
            name
        });
    }
    // Let both tasks start to read.
    tokio::task::yield_now().await;
    victim.kill().expect("it lives");
    let first = ends.join_next().await.expect("two of them").expect("an end");
    victim.wait().expect("killed");
    first
}

#[test]
fn the_lifeline_of_a_killed_process_ends_before_its_memory_is_freed() {
    if let Ok(port) = std::env::var(VICTIM) {
        return live_until_killed(&port);
    }
    // A single-threaded runtime reports the closes in the order in which they happened.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    // Sometimes the lifeline's thread exits last. It then frees the memory, and the ordinary connection closes first.
    let test = "the_lifeline_of_a_killed_process_ends_before_its_memory_is_freed";
    assert!((0..10).any(|_| runtime.block_on(first_to_end(test)) == "lifeline"), "ten times the other one ended first");
}
