//! Handles a supervisor's signals, and passes them on to its running commands.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::sync::watch;

use crate::signals::{NOTIFYING, STOPPING, Signals};

/// The running commands. Each leads its own process group.
#[derive(Clone, Default)]
struct Commands(Arc<Mutex<HashSet<Pid>>>);

impl Commands {
    fn lock(&self) -> MutexGuard<'_, HashSet<Pid>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends `signal` to each command, but not to its process group: a command may handle a signal that would kill its
    /// children.
    fn forward(&self, signal: Signal) {
        let mut commands = 0_usize;
        for pid in self.lock().iter() {
            if kill_process(*pid, signal).is_ok() {
                commands += 1;
            }
        }
        if signal != Signal::WINCH {
            tracing::info!(signal = signal.as_raw(), commands, "signal forwarded");
        }
    }

    /// Stops the commands and this process, and returns after SIGCONT. The guards keep running, so they kill the
    /// commands if the pause outlasts the lease.
    fn suspend(&self) {
        let commands = self.lock();
        let signal_all = |signal| {
            for pid in commands.iter() {
                let _ = kill_process_group(*pid, signal);
            }
        };
        signal_all(Signal::STOP);
        // This is the main thread, so the signal takes effect before the call returns.
        let _ = kill_process(getpid(), Signal::STOP);
        signal_all(Signal::CONT);
    }
}

pub(super) struct Relay {
    commands: Commands,
    shutdown: watch::Receiver<Option<Signal>>,
}

impl Relay {
    pub(super) fn start() -> Result<Self> {
        let mut signals = Signals::listen(&[&STOPPING[..], &NOTIFYING, &[Signal::WINCH, Signal::TSTP]].concat())?;
        let (requests, shutdown) = watch::channel(None);
        let relay = Self { commands: Commands::default(), shutdown };
        let commands = relay.commands.clone();
        tokio::spawn(async move {
            loop {
                match signals.next().await {
                    signal if signals.is_shutdown(signal) => _ = requests.send_replace(Some(signal)),
                    Signal::TSTP => commands.suspend(),
                    signal => commands.forward(signal),
                }
            }
        });
        Ok(relay)
    }

    /// Waits until a shutdown has been requested, and returns the signal that did so.
    pub(super) async fn shutdown(&self) -> Signal {
        let requested = self.shutdown.clone().wait_for(Option::is_some).await.ok().and_then(|signal| *signal);
        requested.expect("the relay's task runs as long as the runtime")
    }

    /// Passes signals on to a command until the result is dropped.
    pub(super) fn attach(&self, command: Pid) -> Attached {
        self.commands.lock().insert(command);
        Attached { commands: self.commands.clone(), pid: command }
    }
}

/// Keeps a command among those that get the supervisor's signals, until it is dropped.
pub(super) struct Attached {
    commands: Commands,
    pid: Pid,
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.commands.lock().remove(&self.pid);
    }
}
