//! What the program does with signals. Each function installs its handlers at once, and for the life of the process.

use std::fs::File;
use std::future::{Future, poll_fn};
use std::task::Poll;

use anyhow::{Context, Result};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Requests to shut down.
pub(crate) const STOPPING: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
/// Requests to reload or reopen files, by convention.
pub(crate) const NOTIFYING: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

/// For a server: completes at a request to shut down, or when the terminal is closed. Logs and ignores other signals.
pub(crate) fn shutdown() -> Result<impl Future<Output = ()> + Unpin> {
    let mut signals = Signals::listen(&[STOPPING, NOTIFYING].concat())?;
    Ok(Box::pin(async move {
        loop {
            match signals.next().await {
                signal if signals.is_shutdown(signal) => return,
                signal => {
                    tracing::info!(signal = signal.as_raw(), "ignoring a signal; changed files reload by themselves");
                }
            }
        }
    }))
}

/// For a command that must clean up: completes at any signal that would otherwise end it.
pub(crate) fn interruption() -> Result<impl Future<Output = ()> + Unpin> {
    let mut signals = Signals::listen(&[STOPPING, NOTIFYING].concat())?;
    Ok(Box::pin(async move {
        signals.next().await;
    }))
}

pub(crate) struct Signals {
    streams: Vec<(Signal, tokio::signal::unix::Signal)>,
    had_terminal: bool,
}

impl Signals {
    /// Handles `signals`. Under `nohup`, SIGHUP stays ignored, which child processes then inherit.
    pub(crate) fn listen(signals: &[Signal]) -> Result<Self> {
        let wanted = signals.iter().filter(|signal| **signal != Signal::HUP || !is_ignored(Signal::HUP));
        let streams = wanted.map(|one| signal(SignalKind::from_raw(one.as_raw())).map(|stream| (*one, stream)));
        let streams = streams.collect::<Result<_, _>>().context("cannot install a signal handler")?;
        Ok(Self { streams, had_terminal: has_terminal() })
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Returns whether `signal` requests a shutdown. SIGHUP does so only if the terminal is gone.
    pub(crate) fn is_shutdown(&self, signal: Signal) -> bool {
        STOPPING.contains(&signal) || (signal == Signal::HUP && self.had_terminal && !has_terminal())
    }
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Returns whether this process ignores `signal`. Reads Linux's `/proc`, because `sigaction` would need unsafe code.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| (mask >> (signal.as_raw() - 1)) & 1 == 1)
}
