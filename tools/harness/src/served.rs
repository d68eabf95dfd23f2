//! Locates the `bequest` executable and builds its command lines.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::process::find_program;
use crate::{Error, Process, ProcessBuilder};

/// The settings that children inherit. Others, such as addresses and limits, describe another cluster of the user.
const INHERITED: [&str; 6] = ["LOG", "LOG_FORMAT", "BEAT", "ELECTION_TIMEOUT", "SESSION_TIMEOUT", "SYNC_DISK"];

/// The `bequest` executable: `given`, else the one next to the running program, else the one in `PATH`.
///
/// # Errors
/// [`Error::NoNodeProgram`] if it does not exist.
pub fn node_program(given: Option<&Path>) -> Result<PathBuf, Error> {
    let sibling = std::env::current_exe().unwrap_or_default().with_file_name("bequest");
    let program = match given {
        Some(program) => program.to_owned(),
        None if sibling.is_file() => sibling,
        None => find_program("bequest").unwrap_or(sibling),
    };
    if program.is_file() {
        // Nodes may be started in other directories.
        return Ok(program.canonicalize().unwrap_or(program));
    }
    Err(Error::NoNodeProgram { program })
}

/// `bequest init` for `group`. `voters` are node ids separated by commas.
pub fn init(program: &Path, zk: &str, group: &str, voters: &str) -> ProcessBuilder {
    subcommand(program, &["init"], zk, group).name("bequest init").args(["--voters", voters])
}

/// `bequest serve` for `group`. The caller adds the data directory and the log file.
pub fn serve(program: &Path, id: u64, zk: &str, group: &str, listen: SocketAddr, http: SocketAddr) -> ProcessBuilder {
    subcommand(program, &["serve"], zk, group)
        .name(format!("node {id}"))
        .args(["--node", &id.to_string()])
        .args(["--listen", &listen.to_string()])
        .args(["--http", &http.to_string()])
}

/// Any subcommand that takes `--zk` and `--group`, such as `["member", "add", "3"]`.
///
/// It inherits no `AWS_*` variable, so that it cannot reach the user's own object store by accident.
pub fn subcommand(program: &Path, arguments: &[&str], zk: &str, group: &str) -> ProcessBuilder {
    let command = Process::builder(program).args(arguments).args(["--group", group]).without_env_where(|key| {
        key.starts_with("AWS_") || key.strip_prefix("BEQUEST_").is_some_and(|setting| !INHERITED.contains(&setting))
    });
    // Every user of the host can read a process's arguments, so credentials go through the environment.
    if zk.contains('@') { command.env("BEQUEST_ZK", zk) } else { command.args(["--zk", zk]) }
}
