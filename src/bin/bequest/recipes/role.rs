//! `bequest run` and `bequest role`.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest::etcd::recipes::Role;
use rustix::process::Signal;

use super::connect::{connect, own_name};
use super::helper::CANNOT_START;
use super::supervisor::{End, RestartDelay, Supervisor};
use crate::keys::Keys;
use crate::options::recipes::{ListRole, Run};
use crate::output::{Row, print_list};

/// How long a withdrawn candidate gives the revocation of its lease, which runs in the background.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(500);
/// The status of `--once` if the command was stopped because the role could not be kept: `EX_TEMPFAIL`.
const ROLE_LOST: u8 = 75;

pub(super) async fn run(Run { role: name, once, supervised, target }: Run, keys: &Keys) -> Result<ExitCode> {
    let supervisor = Supervisor::new(&supervised)?;
    let shutdown = || supervisor.relay.shutdown();
    // A job that never ran must not look successful.
    let withdrawn = |signal: Signal| if once { killed_by(signal.as_raw()) } else { ExitCode::SUCCESS };
    let role = tokio::select! {
        client = Box::pin(connect(target, keys)) => Role::new(&client?, &name)?,
        signal = shutdown() => return Ok(withdrawn(signal)),
    };
    let label = own_name(&supervised.presence);
    let mut backoff = RestartDelay::new();
    let mut delay = Duration::ZERO;
    let signal = loop {
        let acquire = async {
            tokio::time::sleep(delay).await;
            tracing::info!(role = name, name = label, "waiting for the role");
            role.acquire(&label, supervised.presence.ttl).await
        };
        let claim = tokio::select! {
            biased;
            signal = shutdown() => break signal,
            claim = Box::pin(acquire) => claim?,
        };
        let started = Instant::now();
        let (end, status) = supervisor.run(&claim, &[("BEQUEST_ROLE", name.as_ref())], shutdown()).await;
        // Release the role even if the command has crashed: the command may work on another host, and its next run gets
        // a higher token.
        claim.release().await;
        delay = match end {
            End::Exited | End::Shutdown if once => return Ok(exit_code(status)),
            End::ClaimStopping | End::Unguarded if once => {
                tracing::error!(role = name, "the role was lost, so the command may not have finished");
                return Ok(ROLE_LOST.into());
            }
            End::Exited | End::Unguarded => backoff.after_run_since(started),
            End::NotStarted | End::ClaimStopping => Duration::ZERO,
            End::Shutdown => return Ok(ExitCode::SUCCESS),
        };
    };
    tokio::time::sleep(WITHDRAWAL_TIME).await;
    Ok(withdrawn(signal))
}

/// Returns what a shell would report for a command.
fn exit_code(status: Option<ExitStatus>) -> ExitCode {
    let code =
        |status: ExitStatus| status.code().map(|code| ExitCode::from(code as u8)).or(status.signal().map(killed_by));
    status.and_then(code).unwrap_or(CANNOT_START.into())
}

fn killed_by(signal: i32) -> ExitCode {
    ExitCode::from(128 + signal as u8)
}

pub(super) async fn list(ListRole { role, format, target }: ListRole, keys: &Keys) -> Result<()> {
    let candidates = Role::new(&connect(target, keys).await?, &role)?.candidates().await?;
    let rows = candidates.into_iter().enumerate().map(|(rank, candidate)| {
        Row(vec![
            ("name", candidate.label.into()),
            ("holder", (rank == 0).into()),
            // The token is a string, because tokens of a restored group exceed what JavaScript's numbers hold.
            ("token", candidate.token.to_string().into()),
        ])
    });
    print_list("candidates", rows, format.json);
    Ok(())
}
