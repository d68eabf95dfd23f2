//! Runs commands and checks their output.

use bequest_harness::ProcessBuilder;
use serde_json::Value;

use crate::cli::pair::{bequest, run};

/// Returns the command `bequest LINE --zk ZK`, which logs only errors.
pub(crate) fn command(zk: &str, line: &str) -> ProcessBuilder {
    bequest().args(line.split(' ')).args(["--zk", zk]).env("BEQUEST_LOG", "error")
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
