//! One run of a supervised command: its process group and its guard.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use bequest::etcd::recipes::{BootTime, Claim};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid};
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};
use tokio::time::{sleep, timeout};

use super::helper;
use super::relay::{Attached, Relay};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for a killed process group to become empty. Killed processes stay in their group until they are
/// reaped, which a container's first process may never do.
const REAP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running command. If it is dropped, the guard kills the group.
pub(super) struct Child {
    pub(super) group: Group,
    pub(super) guard: Guard,
    attached: Attached,
}

impl Child {
    pub(super) async fn start(
        command: &[OsString],
        variables: &[(&str, &OsStr)],
        claim: &Claim,
        relay: &Relay,
    ) -> io::Result<Self> {
        let mut leader = Command::from(helper::launcher(command)?).envs(variables.iter().copied()).spawn()?;
        let mut gate = leader.stdin.take().expect("piped");
        let id = leader.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("not yet reaped");
        let deadline = claim.valid_until();
        let mut process = Command::from(helper::guard(id, deadline)?).spawn()?;
        let guard = Guard { deadlines: process.stdin.take().expect("piped"), process, deadline };
        // The guard exists, so let the launcher start the command. If the write fails, the launcher has exited, which
        // the caller learns from its status.
        let _ = gate.write_all(b"\n").await;
        Ok(Self { group: Group { leader, id }, guard, attached: relay.attach(id) })
    }

    /// Sends SIGTERM to the group, and SIGKILL after `grace` or when the claim is no longer valid. Returns when the
    /// group is gone.
    pub(super) async fn stop(self, claim: &Claim, grace: Duration) -> io::Result<ExitStatus> {
        let Self { mut group, mut guard, attached } = self;
        group.signal(Signal::TERM);
        // Resume the group, because a stopped process would not handle SIGTERM.
        group.signal(Signal::CONT);
        let guarding = async {
            guard.extend(claim).await;
            std::future::pending().await
        };
        let must_kill = tokio::select! {
            () = group.emptied() => false,
            () = sleep(grace) => true,
            () = expiry(claim) => true,
            never = guarding => never,
        };
        if must_kill {
            group.signal(Signal::KILL);
        }
        // Stop forwarding signals before the group's ID can be reused.
        drop(attached);
        let _ = guard.process.kill().await;
        let status = group.leader.wait().await;
        let _ = timeout(REAP_TIMEOUT, group.emptied()).await;
        status
    }
}

async fn expiry(claim: &Claim) {
    let mut deadline = claim.valid_until();
    loop {
        tokio::select! {
            biased;
            changed = claim.valid_until_changed(deadline) => deadline = changed,
            () = deadline.reached() => return,
        }
    }
}

/// The command and its descendants.
pub(super) struct Group {
    leader: tokio::process::Child,
    id: Pid,
}

impl Group {
    pub(super) fn id(&self) -> i32 {
        self.id.as_raw_nonzero().get()
    }

    /// Waits until the command itself has exited.
    pub(super) async fn exited(&mut self) {
        let _ = self.leader.wait().await;
    }

    async fn emptied(&mut self) {
        self.exited().await;
        loop {
            // As a container's first process, the supervisor inherits the command's orphans.
            while let Ok(Some(_)) = waitpgid(self.id, WaitOptions::NOHANG) {}
            if test_kill_process_group(self.id) == Err(rustix::io::Errno::SRCH) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn signal(&self, signal: Signal) {
        match kill_process_group(self.id, signal) {
            // `SRCH` means that the group is already gone.
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => {
                tracing::error!(pid = self.id(), %error, "cannot signal the command; run it as the same user");
            }
        }
    }
}

pub(super) struct Guard {
    process: tokio::process::Child,
    deadlines: ChildStdin,
    deadline: BootTime,
}

impl Guard {
    /// Passes every renewal on to the guard. Returns if the guard exits.
    pub(super) async fn extend(&mut self, claim: &Claim) {
        loop {
            let deadline = tokio::select! {
                _ = self.process.wait() => return,
                deadline = claim.valid_until_changed(self.deadline) => deadline,
            };
            // A pipe takes so short a line whole or not at all, so the future can be dropped here.
            if self.deadlines.write_all(format!("{}\n", helper::encode(deadline)).as_bytes()).await.is_err() {
                return;
            }
            self.deadline = deadline;
        }
    }
}
