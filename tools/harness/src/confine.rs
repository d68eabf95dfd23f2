//! Gives this program private network and mount namespaces, so that whatever it creates there vanishes when it exits.
//!
//! The program re-executes itself under `unshare`. Root can always do that. Other users need the kernel to allow user
//! namespaces.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// The environment variable that marks the re-executed program.
const INSIDE: &str = "BEQUEST_INSIDE";
/// A script that tests everything that must work inside the namespaces.
const PROBE: &str =
    "mount -t tmpfs tmpfs /run && ip link set lo up && ip netns add probe && nsenter --net=/run/netns/probe true";

/// Re-executes this program in new namespaces. Returns only if it is already inside them (`Ok`), or on failure.
///
/// # Errors
/// A message, if the system does not permit it.
pub fn enter() -> Result<(), String> {
    if std::env::var_os(INSIDE).is_some() {
        // The names of network namespaces are stored below /run, where they would outlive this program.
        return run("mount", &["-t", "tmpfs", "tmpfs", "/run"]).and_then(|()| run("ip", &["link", "set", "lo", "up"]));
    }
    let mut unshare: Vec<OsString> = ["--net", "--mount", "--propagation", "private"].map(OsString::from).to_vec();
    if !rustix::process::geteuid().is_root() {
        unshare.extend(["--user", "--map-root-user"].map(OsString::from));
    }
    let probe = Command::new("unshare").args(&unshare).args(["sh", "-c", PROBE]).stdin(Stdio::null()).output();
    match probe {
        Err(error) => return Err(format!("cannot run unshare: {error}")),
        Ok(output) if !output.status.success() => {
            let refusal = String::from_utf8_lossy(&output.stderr);
            return Err(refusal.lines().next().unwrap_or("refused without a word").to_owned());
        }
        Ok(_) => {}
    }
    let executable =
        std::env::current_exe().map_err(|error| format!("cannot find out where this program is: {error}"))?;
    let mut command = Command::new("unshare");
    command.args(unshare).arg(executable).args(std::env::args_os().skip(1)).env(INSIDE, "1");
    // `exec` replaces this process, and returns only on failure.
    let error = command.exec();
    Err(format!("cannot run unshare: {error}"))
}

/// Runs a command, and discards its output.
///
/// # Errors
/// A message, if it fails or cannot be run.
pub fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let command_line = || format!("{program} {}", arguments.join(" "));
    match Command::new(program).args(arguments).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{}: {}", command_line(), String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("{}: {error}", command_line())),
    }
}

/// Whether `program` is in `PATH`.
pub fn is_installed(program: &str) -> bool {
    crate::process::find_program(program).is_some()
}
