//! The thread of a snapshot. It writes and compresses chunks as fast as the core grants credit.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bequest_recovery::compression::{Chunk, compress};
use crossbeam_channel::{Receiver, RecvTimeoutError};

use crate::driver::inbox::{Delivery, Inbox};
use crate::replica::{GroupNumber, MachineEvent};
use crate::state_machine::applier::SnapshotStream;
use crate::state_machine::late_copy::LateCopy;
use crate::state_machine::traits::{MachineError, ProgressProbe};

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Sends one snapshot to the core.
pub(super) struct ChunkSender {
    pub(super) group: GroupNumber,
    pub(super) inbox: Inbox,
    pub(super) upload: u64,
    pub(super) compresses: bool,
    /// Each message allows that many more chunks. The channel closes if the snapshot is abandoned.
    pub(super) credits: Receiver<u32>,
}

impl ChunkSender {
    /// Starts the thread, which exits after the last chunk, or when it needs credit after being abandoned.
    ///
    /// It holds `copying` until the snapshot has been dropped, and with it any temporary copy.
    pub(super) fn spawn(self, stream: SnapshotStream, copying: Arc<()>) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name("snapshot".into()).spawn(move || {
            // The watcher ends when this is dropped.
            let _watching = stream.progress().map(|probe| self.watch(probe));
            let snapshot = stream.applied();
            let written = self.send_chunks(stream);
            // The core may answer the report with its next request.
            drop(copying);
            match written {
                Some(Ok(copy)) => {
                    if copy > snapshot {
                        self.inbox.put(Delivery::LateCopy { group: self.group, late: LateCopy { snapshot, copy } });
                    }
                    self.report(MachineEvent::SnapshotEnd { upload: self.upload });
                }
                Some(Err(error)) => report_failure(&self.inbox, self.group, self.upload, &error),
                None => {}
            }
        })
    }

    /// Reports the snapshot's progress from a further thread, because a probe may visit every file of the copy.
    ///
    /// The reports continue after the snapshot has been abandoned, since the next snapshot waits for this one's end.
    fn watch(&self, probe: ProgressProbe) -> crossbeam_channel::Sender<()> {
        let (watching, ended) = crossbeam_channel::bounded(0);
        let group = self.group;
        let inbox = self.inbox.clone();
        let spawned = thread::Builder::new().name("snapshot-probe".into()).spawn(move || {
            let mut before = 0;
            while ended.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let Some(value) = probe() else { return };
                if value != before {
                    inbox.machine(group, MachineEvent::SnapshotProgress);
                }
                before = value;
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start a thread; a long snapshot may be reported as stalled");
        }
        watching
    }

    /// Returns the index that the state has reached, or `None` if the snapshot was abandoned.
    fn send_chunks(&self, stream: SnapshotStream) -> Option<Result<u64, MachineError>> {
        let mut credit = 0u64;
        let mut is_abandoned = false;
        let written = stream.write_and_locate(&mut |chunk| {
            // Compress before the wait for credit, so that the work overlaps with the upload of earlier chunks.
            let compressed = if self.compresses { compress(&chunk, None) } else { None };
            while credit == 0 {
                match self.credits.recv() {
                    Ok(more) => credit += u64::from(more),
                    Err(_) => {
                        is_abandoned = true;
                        return Err(MachineError::new("snapshot abandoned"));
                    }
                }
            }
            credit -= 1;
            self.report(MachineEvent::SnapshotChunk { upload: self.upload, chunk: Chunk { plain: chunk, compressed } });
            Ok(())
        });
        match written {
            Err(_) if is_abandoned => None,
            written => Some(written),
        }
    }

    fn report(&self, event: MachineEvent) {
        self.inbox.machine(self.group, event);
    }
}

pub(super) fn report_failure(inbox: &Inbox, group: GroupNumber, upload: u64, error: &MachineError) {
    if error.is_unreadable() {
        inbox.machine(group, MachineEvent::Corrupt(error.to_string()));
    }
    inbox.machine(group, MachineEvent::SnapshotFailed { upload, message: error.to_string() });
}
