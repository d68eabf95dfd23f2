//! Holds back one part of a process, so that a script can choose the order of events.

use std::collections::BTreeMap;
use std::fmt;

use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::mix::Micros;

/// A point at which a process's events can be held back. They wait there in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldPoint {
    /// Writes to its disk.
    Disk,
    /// Jobs of its state machine.
    Machine,
    /// Steps of its core. All inputs that arrive meanwhile are handled in one step.
    Core,
    /// Its requests that ZooKeeper has not served yet.
    Requests,
    /// Responses on their way from ZooKeeper.
    Replies,
    /// Messages on their way from other nodes.
    Messages,
}

/// The events that are held back, by process and hold point.
pub type Held = BTreeMap<(Pid, HoldPoint), Vec<SimEvent>>;

impl HoldPoint {
    pub const ALL: [Self; 6] = [Self::Disk, Self::Machine, Self::Core, Self::Requests, Self::Replies, Self::Messages];

    fn of(event: &SimEvent) -> Option<(Pid, Self)> {
        match event {
            SimEvent::DiskWrite(pid, _) => Some((*pid, Self::Disk)),
            SimEvent::MachineJob(pid, _) => Some((*pid, Self::Machine)),
            SimEvent::Step(pid) => Some((*pid, Self::Core)),
            SimEvent::Serve(pid, _) => Some((*pid, Self::Requests)),
            SimEvent::Arrive(pid, ..) => Some((*pid, Self::Replies)),
            SimEvent::Message { to, .. } => Some((*to, Self::Messages)),
            _ => None,
        }
    }
}

impl fmt::Display for HoldPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "disk",
            Self::Machine => "machine",
            Self::Core => "core",
            Self::Requests => "requests",
            Self::Replies => "replies",
            Self::Messages => "messages",
        })
    }
}

impl World {
    /// Queues the event if it is held back, and returns it otherwise.
    pub fn hold_back(&mut self, event: SimEvent) -> Option<SimEvent> {
        match HoldPoint::of(&event).and_then(|place| self.held.get_mut(&place)) {
            Some(waiting) => {
                waiting.push(event);
                None
            }
            None => Some(event),
        }
    }

    /// Starts to hold a process's events at this point.
    pub fn hold(&mut self, pid: Pid, part: HoldPoint) {
        self.held.entry((pid, part)).or_default();
    }

    /// Releases all held events in order and ends the hold, or releases only the first `count` and keeps the hold.
    ///
    /// Returns `false` if there was no hold, or if fewer than `count` events were waiting.
    pub fn release(&mut self, pid: Pid, part: HoldPoint, count: Option<usize>) -> bool {
        let Some(mut waiting) = self.held.remove(&(pid, part)) else { return false };
        let enough = count.is_none_or(|count| count <= waiting.len());
        if let Some(count) = count.filter(|_| enough) {
            let rest = waiting.split_off(count);
            // Dispatch these before the hold is restored for later events.
            waiting.into_iter().for_each(|event| self.dispatch(event));
            self.held.insert((pid, part), rest);
        } else {
            for (place, event) in waiting.into_iter().enumerate() {
                self.after(1 + place as Micros, event);
            }
        }
        enough
    }
}
