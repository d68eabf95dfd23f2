//! Runs a state machine's flushes on their own thread, one at a time.

use std::thread::{self, JoinHandle};

use crate::driver::inbox::Inbox;
use crate::error::GroupError;
use crate::replica::{GroupNumber, MachineEvent};
use crate::state_machine::applier::{Applier, guard};
use crate::state_machine::files::describe;

#[derive(Default)]
pub(super) struct Flusher {
    thread: Option<JoinHandle<()>>,
    /// The core has asked for a flush that has not begun.
    is_requested: bool,
}

impl Flusher {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Begins the requested flush, unless the last one is still running.
    pub(super) fn advance(&mut self, applier: &mut Applier, group: GroupNumber, inbox: &Inbox) {
        if !self.is_requested || self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        self.is_requested = false;
        let index = applier.resumable();
        let job = match applier.begin_flush() {
            Ok(Some(job)) => job,
            Ok(None) => {
                report(inbox, group, Ok(index));
                return;
            }
            Err(error) => {
                report(inbox, group, Err(error));
                return;
            }
        };
        let inbox = inbox.clone();
        let flush = move || {
            let failed = |cause| GroupError::Failed { message: format!("cannot flush up to index={index}: {cause}") };
            let flushed = guard("flush", job).and_then(|result| result.map_err(|error| failed(describe(&*error))));
            report(&inbox, group, flushed.map(|()| index));
        };
        match thread::Builder::new().name("bequest-flush".into()).spawn(flush) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread to flush the state; a restart may need a snapshot");
            }
        }
    }

    /// Returns once no flush is running.
    pub(super) fn wait(&mut self) {
        if let Some(thread) = self.take_thread() {
            drop(thread.join());
        }
    }

    pub(super) fn take_thread(&mut self) -> Option<JoinHandle<()>> {
        self.thread.take()
    }
}

fn report(inbox: &Inbox, group: GroupNumber, flushed: Result<u64, GroupError>) {
    match flushed {
        Ok(index) => inbox.machine(group, MachineEvent::Flushed(index)),
        Err(error) => inbox.machine(group, MachineEvent::Failed(error)),
    }
}
