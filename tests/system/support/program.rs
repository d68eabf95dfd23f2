//! Runs `bequest` and other programs to completion, and checks their output.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_harness::{DEFAULT_GROUP, Process, ProcessBuilder, free_address};
use serde_json::Value;

use super::wait::{TIMEOUT, eventually};

pub(crate) const BEQUEST: &str = env!("CARGO_BIN_EXE_bequest");

pub(crate) fn bequest() -> ProcessBuilder {
    Process::builder(BEQUEST).env("BEQUEST_LOG", "info")
}

/// The path of a built example. `cargo test` builds them, but not with a `--test` filter.
pub(crate) fn example_path(name: &str) -> PathBuf {
    let path = Path::new(BEQUEST).with_file_name("examples").join(name);
    assert!(path.exists(), "{} is missing: run `scripts/cargo build --workspace --examples` first", path.display());
    path
}

/// A free loopback address for a program to listen on.
pub(crate) fn address() -> SocketAddr {
    free_address().expect("a free port")
}

/// Returns the command `bequest LINE --zk ZK`, which logs only errors.
pub(crate) fn command(zk: &str, line: &str) -> ProcessBuilder {
    bequest().args(line.split(' ')).args(["--zk", zk]).env("BEQUEST_LOG", "error")
}

/// Returns the command that creates the group `kv`.
pub(crate) fn init(zk: &str, voters: &str) -> ProcessBuilder {
    bequest_harness::init(Path::new(BEQUEST), zk, DEFAULT_GROUP, voters).env("BEQUEST_LOG", "info")
}

/// Runs a command, and returns its exit code and output.
pub(crate) async fn run(command: ProcessBuilder) -> (Option<i32>, String) {
    let (status, output) = command.run(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
    (status.code(), output)
}

/// Runs a command, and checks its exit code and a part of its output.
pub(crate) async fn check(command: ProcessBuilder, code: i32, part: &str) -> String {
    let (actual, output) = run(command).await;
    assert!(actual == Some(code) && output.contains(part), "expected {code} and {part:?}, got {actual:?}: {output}");
    output
}

/// Runs a command with `--json`, and returns its result.
pub(crate) async fn json_of(zk: &str, line: &str) -> Value {
    let output = check(command(zk, line).arg("--json"), 0, "{").await;
    serde_json::from_str(&output).expect(&output)
}

/// Runs a command that must exit with an error, and returns its output.
pub(crate) async fn refused(command: ProcessBuilder) -> String {
    let output = check(command, 1, "").await;
    no_defect(&output);
    output
}

/// Repeats a command until `wanted` accepts its exit code and output. Returns that output.
pub(crate) async fn run_until(command: ProcessBuilder, wanted: impl Fn(Option<i32>, &str) -> bool) -> String {
    eventually(&format!("another result of {command:?}"), async || {
        let (code, output) = run(command.clone()).await;
        if wanted(code, &output) {
            return Ok(output);
        }
        // Starting a process is expensive, so poll less often.
        tokio::time::sleep(Duration::from_millis(200)).await;
        Err(format!("exit code {code:?}: {output}"))
    })
    .await
}

/// Asserts that the output reports no panic or internal error.
pub(crate) fn no_defect(output: &str) {
    assert!(!["panicked", "defect:", "assertion"].iter().any(|word| output.contains(word)), "{output}");
}

/// Probes for a tool or a privilege. Returns the error if the probe fails.
pub(crate) async fn probe_failure(program: &str, arguments: &[&str]) -> Option<String> {
    match Process::builder(program).args(arguments).run(TIMEOUT).await {
        Ok((status, _)) if status.success() => None,
        Ok((status, output)) => Some(format!("{program}: {status} {output}")),
        Err(error) => Some(error.to_string()),
    }
}
