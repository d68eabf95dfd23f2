//! Shared fixtures. A test runs its nodes either as [`processes`] or [`embedded`] in the test binary.

pub(crate) mod counter;
pub(crate) mod embedded;
pub(crate) mod http;
pub(crate) mod leader;
pub(crate) mod noise;
pub(crate) mod processes;
pub(crate) mod program;
pub(crate) mod small_disk;
pub(crate) mod stalls;
pub(crate) mod sum;
pub(crate) mod wait;
pub(crate) mod zookeeper;

use std::io::Write;

pub(crate) type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Reports that the current test cannot run here. Bypasses libtest, which hides the output of passing tests.
pub(crate) fn skipped(reason: &str) {
    let thread = std::thread::current();
    drop(writeln!(std::io::stderr(), "skipped {}: {reason}", thread.name().unwrap_or("a test")));
}
