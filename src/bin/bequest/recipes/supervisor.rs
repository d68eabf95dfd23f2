//! Runs a command while a claim is valid.

use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bequest::etcd::recipes::Claim;
use bequest_recovery::backoff::Backoff;
use rustix::fs::{Access, access};

use super::child::Child;
use super::relay::Relay;
use crate::options::recipes::Supervised;

/// The delays before restarts. After a run that lasted as long as the maximum delay, they start over at the minimum.
const RESTART: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// Why a run has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The command exited by itself, or could not start.
    Exited,
    /// The claim was stopping before the command could start.
    NotStarted,
    ClaimStopping,
    /// The guard has exited. Without it, the command could outlive the claim.
    Unguarded,
    Shutdown,
}

pub(super) struct Supervisor {
    command: Vec<OsString>,
    pub(super) grace: Duration,
    pub(super) relay: Relay,
}

impl Supervisor {
    pub(super) fn new(options: &Supervised) -> Result<Self> {
        let ttl = options.presence.ttl;
        let grace = options.grace.unwrap_or(ttl / 5);
        ensure!(grace <= ttl / 2, "--grace is too long: grace={grace:?} limit={:?}; lower it, or raise --ttl", ttl / 2);
        // Check the program now, or a standby would learn that it cannot run it only when it takes over.
        let program = &options.command[0];
        ensure!(is_runnable(program), "command not found or not executable: {program:?}; check its path and PATH");
        Ok(Self { command: options.command.clone(), grace, relay: Relay::start()? })
    }

    /// Runs the command once, and returns its status if it started. When this returns, its whole process group is gone.
    pub(super) async fn run(
        &self,
        claim: &Claim,
        variables: &[(&str, &OsStr)],
        shutdown: impl Future,
    ) -> (End, Option<ExitStatus>) {
        if claim.stop_reason(self.grace).is_some() {
            return (End::NotStarted, None);
        }
        let token = OsString::from(claim.token().to_string());
        let variables = [variables, &[("BEQUEST_FENCING_TOKEN", &token)]].concat();
        let mut child = match Child::start(&self.command, &variables, claim, &self.relay).await {
            Ok(child) => child,
            Err(error) => {
                tracing::error!(%error, "cannot start the command");
                return (End::Exited, None);
            }
        };
        tracing::info!(pid = child.group.id(), token = claim.token(), "command started");
        let end = tokio::select! {
            biased;
            _ = shutdown => End::Shutdown,
            reason = claim.stopping(self.grace) => {
                tracing::info!(%reason, "stopping the command");
                End::ClaimStopping
            }
            () = child.guard.extend(claim) => {
                tracing::warn!("the guard process has exited; stopping the command");
                End::Unguarded
            }
            () = child.group.exited() => End::Exited,
        };
        let status = child.stop(claim, self.grace).await;
        match &status {
            Ok(status) if end == End::Exited && !status.success() => tracing::warn!(%status, "command exited"),
            Ok(status) if end == End::Exited => tracing::info!(%status, "command exited"),
            Ok(status) => tracing::info!(%status, "command stopped"),
            Err(error) => tracing::error!(%error, "cannot read the command's exit status"),
        }
        (end, status.ok())
    }
}

fn is_runnable(program: &OsStr) -> bool {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.as_encoded_bytes().contains(&b'/') {
        return is_executable(Path::new(program));
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&path).any(|directory| is_executable(&directory.join(program)))
}

/// The delay before a command that has exited starts again.
pub(super) struct RestartDelay(Duration);

impl RestartDelay {
    pub(super) fn new() -> Self {
        Self(RESTART.min)
    }

    pub(super) fn after_run_since(&mut self, started: Instant) -> Duration {
        let delay = if started.elapsed() >= RESTART.max { RESTART.min } else { self.0 };
        self.0 = RESTART.after(delay);
        delay
    }
}
