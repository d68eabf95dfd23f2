//! Two helper processes that end a supervised command when its supervisor cannot.
//!
//! - The *guard* kills the command's process group when the supervisor dies, or stops extending the deadline.
//! - The *launcher* becomes the command once the guard exists. It first asks Linux to kill it when the supervisor dies,
//!   in case the guard is killed too. Doing that between fork and exec would need unsafe code.
//!
//! Both are this program, started with a hidden first argument.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bequest::etcd::recipes::BootTime;
use rustix::process::{Pid, Signal, getppid, kill_process_group};

use crate::signals;

const GUARD: &str = "__guard";
const LAUNCHER: &str = "__launch";
/// What shells return for a command that they cannot start.
pub(super) const CANNOT_START: u8 = 127;

/// Returns the command of a launcher, which starts `command` after one byte on its stdin.
pub(super) fn launcher(command: &[OsString]) -> io::Result<Command> {
    let mut launcher = helper(LAUNCHER)?;
    launcher.arg(std::process::id().to_string()).args(command);
    Ok(launcher)
}

/// Returns the command of a guard, which reads later [deadlines](encode) from its stdin.
pub(super) fn guard(group: Pid, deadline: BootTime) -> io::Result<Command> {
    let mut guard = helper(GUARD)?;
    guard.args([group.as_raw_nonzero().to_string(), encode(deadline)]).stdout(Stdio::null());
    Ok(guard)
}

/// Encodes a deadline for the guard. Deadlines are absolute, so a delay in the pipe does not extend them.
pub(super) fn encode(deadline: BootTime) -> String {
    deadline.since_boot().as_millis().to_string()
}

fn decode(text: &str) -> Option<BootTime> {
    Some(BootTime::ZERO + Duration::from_millis(text.parse().ok()?))
}

fn helper(name: &str) -> io::Result<Command> {
    // The link still works after an upgrade has replaced the file.
    let program = if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { std::env::current_exe()? };
    let mut command = Command::new(program);
    // The helper gets its own process group, so that no signal for the supervisor's group reaches it.
    command.arg0("bequest").arg(name).process_group(0).stdin(Stdio::piped());
    Ok(command)
}

/// Acts as a helper if this process was started as one, and returns the helper's exit code. Returns `None` otherwise.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let pid = |text: &OsString| Pid::from_raw(text.to_str()?.parse().ok().filter(|pid| *pid > 0)?);
    match arguments.as_slice() {
        [name, group, deadline] if name == GUARD => {
            // Killing group 1 would signal every process.
            let group = pid(group).filter(|group| !group.is_init())?;
            ignore_signals();
            wait_for_deadline(decode(deadline.to_str()?)?);
            let _ = kill_process_group(group, Signal::KILL);
            Some(ExitCode::SUCCESS)
        }
        [name, supervisor, program, rest @ ..] if name == LAUNCHER => {
            if let Err(error) = launch(pid(supervisor)?, Command::new(program).args(rest)) {
                let _ = writeln!(io::stderr(), "bequest: cannot start {program:?}: {error}");
            }
            Some(CANNOT_START.into())
        }
        _ => None,
    }
}

/// Makes the guard survive the usual signals. `systemctl kill` signals every process of a unit, and if the guard died
/// of that, the command would be restarted.
fn ignore_signals() {
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() {
        // The handlers outlive their listener.
        runtime.block_on(async { drop(signals::interruption()) });
    }
}

/// Returns when the latest deadline has passed, or stdin has ended.
fn wait_for_deadline(mut deadline: BootTime) {
    let (sender, deadlines) = mpsc::channel();
    let read = move || io::stdin().lines().map_while(|line| decode(&line.ok()?)).try_for_each(|time| sender.send(time));
    if std::thread::Builder::new().spawn(read).is_err() {
        return;
    }
    loop {
        match deadlines.recv_timeout(deadline.remaining().min(BootTime::POLL_INTERVAL)) {
            Ok(later) => deadline = later,
            Err(RecvTimeoutError::Timeout) if !deadline.remaining().is_zero() => {}
            Err(_) => return,
        }
    }
}

/// Returns only if the command did not start.
fn launch(supervisor: Pid, command: &mut Command) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    if io::stdin().read(&mut [0])? == 0 || getppid() != Some(supervisor) {
        return Ok(());
    }
    // The command gets no stdin, because a read from the terminal would stop its background process group.
    Err(command.stdin(Stdio::null()).exec())
}
