//! Crashes, exits and pauses of processes.

use bequest::unstable::replica::status::ReplicaRole;
use rand::RngExt;

use crate::environment::process::{DiskJob, Replica};
use crate::environment::rng::{Component, StreamId};
use crate::environment::world::{Pid, Place, SimEvent, World};

/// How a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Termination {
    /// It is killed. The kernel closes its connections, and keeps its writes to the Raft logs.
    Process,
    /// Its host loses power. No connection is reset, and unsynced writes may be lost.
    Power,
    /// It exits by itself.
    Exit,
}

impl World {
    pub fn node_stops(&mut self, pid: Pid, error: &bequest::NodeError) {
        if self.expects_stops {
            self.node_stops.push((pid, error.clone()));
            self.terminate(pid, Termination::Exit);
            return;
        }
        if matches!(error, bequest::NodeError::Denied { .. }) && self.was_denied(pid) {
            self.restart_after_denial(pid);
            return;
        }
        let node = self.processes.get(&pid).map_or(0, |process| process.place.node);
        assert!(
            self.twins.contains_key(&node)
                && matches!(
                    error,
                    bequest::NodeError::NodeAlreadyRunning { .. } | bequest::NodeError::Superseded { .. }
                ),
            "{pid:?} stops for no fault that justifies it: {error}"
        );
        self.counts.one(match error {
            bequest::NodeError::Superseded { .. } => "twin superseded",
            _ => "twin refused to start",
        });
        self.terminate(pid, Termination::Exit);
        // The operator notices the duplicate, and restarts the node on its own host.
        self.schedule_restart(pid);
    }

    /// Ends a process, without scheduling a restart.
    pub fn terminate(&mut self, pid: Pid, termination: Termination) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (place, instance) = (process.place, process.instance);
        let roles: Vec<ReplicaRole> = process.replicas.iter().map(Replica::role).collect();
        for role in roles.iter().filter(|_| termination != Termination::Exit) {
            self.counts.one(match termination {
                Termination::Power => "dead: power",
                _ => "dead: process",
            });
            self.counts.one(match role {
                ReplicaRole::Leader => "dead: while leading",
                ReplicaRole::Candidate => "dead: while succeeding",
                ReplicaRole::Starting => "dead: while being born",
                ReplicaRole::Resigning => "dead: while resigning",
                _ => "dead: while following",
            });
        }
        self.note(("death", pid.0, termination), || {
            format!("{pid:?} at {place:?} dies ({termination:?}) as {roles:?}")
        });
        self.note_torn_disk(pid, termination);
        self.abandon_session(pid, termination);
        self.close_links(pid, termination);
        if termination != Termination::Exit {
            self.tear_next_writes(pid, termination);
        }
        self.processes.remove(&pid);
        self.forget_tokens(pid);
        self.last_places.insert(pid, place);
        match termination {
            Termination::Process => self.disks.entry(place).or_default().lose_process(),
            Termination::Power => {
                let mut rng = self.rng(StreamId::Process(instance, Component::Termination));
                let unsynced = self.disks.entry(place).or_default().unsynced();
                let kept = rng.random_range(0..=unsynced);
                let lost =
                    kept < unsynced && self.try_inject(&rng, "unsynced", || format!("loses {}", unsynced - kept));
                self.disks.entry(place).or_default().lose_power(if lost { kept } else { unsynced });
            }
            // An exit closes the local store, which flushes the state machines.
            Termination::Exit => self.disks.entry(place).or_default().flush_machines(),
        }
        if self.processes.is_empty() {
            self.counts.one("all dead at once");
        }
    }

    /// Models a crash during each group's next log write. A prefix of that write may reach the disk, and the writes
    /// queued behind it are lost.
    pub fn tear_next_writes(&mut self, pid: Pid, termination: Termination) {
        if self.is_manual || self.disk_broken(pid) {
            return;
        }
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let (place, instance) = (process.place, process.instance);
        let next = process.replicas.iter_mut().map(|replica| std::mem::take(&mut replica.writes).pop_front());
        let next: Vec<_> = next.collect();
        for (group, job) in next.into_iter().enumerate() {
            let Some(DiskJob::Persist(persist)) = job else { continue };
            let mut parts = persist.parts(1);
            let mut rng = self.rng(StreamId::Process(instance, Component::Disk(group)));
            let (all, done) = (parts.len(), rng.random_range(0..=parts.len()));
            if done > 0 && self.try_inject(&rng, "in part", || format!("wrote {done} of {all} parts")) {
                parts.truncate(done);
                let disk = self.disks.entry(place).or_default();
                parts.into_iter().for_each(|part| disk.write_log(group, part));
                // A power loss may still undo the write.
                if termination == Termination::Process {
                    self.counts.one(if done < all { "dead: within a write" } else { "dead: right after a write" });
                }
            }
        }
    }

    /// Schedules the restart of a dead process's node, on the node's own host.
    pub fn schedule_restart(&mut self, pid: Pid) {
        let Some(place) = self.last_places.get(&pid).copied().filter(|_| !self.is_manual) else { return };
        let mut rng = self.rng(StreamId::Starts(place));
        let delay = self.draw_duration(&mut rng, self.mix.downtime);
        self.after(delay, SimEvent::Start(Place { node: place.node, host: 0 }));
    }

    /// Pauses a process, as SIGSTOP does.
    pub fn pause(&mut self, pid: Pid) {
        let now = self.now;
        if let Some(process) = self.processes.get_mut(&pid) {
            process.paused = true;
            process.zk_client.falls_silent(now);
            if let Some(session) = process.zk_client.session {
                self.watch_session(session);
            }
        }
    }

    /// Resumes a paused process.
    pub fn resume(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid).filter(|process| process.paused) else { return };
        process.paused = false;
        process.resumed_at = self.now;
        let stood = process.clock.resume(self.now);
        process.zk_client.clock_stopped_for(stood);
        let frozen = std::mem::take(&mut process.frozen);
        // Dispatch these now, or later events would overtake them.
        for event in frozen {
            self.dispatch(event);
        }
        self.end_silence(pid);
    }
}
