//! Knows which states are really faulty, and checks what becomes of the sound ones (I16, I17).
//!
//! The checker applies none of the product's rules. It watches the state machines, the published snapshots, the reports
//! and the replicas' statuses. Only whether a state descends from a reported one does it take from the notes, because
//! the model checker verifies that exactly.
//!
//! A report counts from the moment that its call returns. The only excuse for ignoring it is that it has not left its
//! node's disk yet, or was lost with that disk. That excuse never holds for the node itself.

use std::collections::BTreeMap;

use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::notes::{Doubt, Notes};
use bequest_recovery::path::GroupPaths;

use crate::checkers::coverage::Counts;
use crate::environment::bootstrap;
use crate::environment::process::Replica;
use crate::environment::world::World;
use crate::faults::mix::Micros;

/// What the simulated application reports.
pub const CAUSE: &str = "bad checksum";

#[derive(Clone, Copy, Debug)]
pub struct StateFacts {
    pub applied: u64,
    pub is_faulty: bool,
    /// The index of the last snapshot that the state has restored, or 0.
    pub origin: u64,
}

#[derive(Debug)]
pub enum Fact {
    TookChunk,
    Replaced { old: StateFacts, new: StateFacts },
}

/// What the group can know of a state or a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    /// No report concerns it. It may still have a fault that nobody has found.
    #[default]
    Clean,
    /// A report may or may not count against it: it is in flight, or an operator has overruled it.
    Unclear,
    /// A report against it could be known since this time.
    Reported(Micros),
}

#[derive(Debug, Default)]
struct Member {
    /// The origin of the current state.
    origin: u64,
    /// By origin, because a power loss can bring an earlier state back.
    standings: BTreeMap<u64, Standing>,
    /// While the state is empty: the standing of the lost one, whose last publication may still be in flight.
    lost: Option<Standing>,
    took_chunk_at: Micros,
    /// The notes had a doubt about the state at that time.
    was_in_doubt: bool,
    /// The application has made a report against the present state that ZooKeeper does not have yet.
    is_reporting: bool,
    /// The node's snapshots at the time of its last report, while the report's file exists.
    filed_against: Vec<u64>,
    /// The replica has restored a snapshot, and not yet followed or led with it.
    is_restored: bool,
    /// A restore has replaced a reported state, but ZooKeeper still has the report.
    has_outdated_report: bool,
}

impl Member {
    fn standing(&self) -> Standing {
        self.standings.get(&self.origin).copied().unwrap_or_default()
    }

    fn standing_of_publication(&self) -> Standing {
        self.lost.unwrap_or_else(|| self.standing())
    }

    fn standing_mut(&mut self) -> &mut Standing {
        self.standings.entry(self.origin).or_default()
    }

    fn replace(&mut self, node: u64, old: StateFacts, new: StateFacts, snapshot: Standing) {
        self.origin = old.origin;
        let was_sound = old.applied > 0 && !old.is_faulty && self.standing() == Standing::Clean && !self.was_in_doubt;
        // A report that arrives after the last chunk is concurrent with the installation.
        let is_known = new.is_faulty && matches!(snapshot, Standing::Reported(at) if at < self.took_chunk_at);
        assert!(!(was_sound && is_known), "I16: the sound state of n{node} was replaced: {old:?} by {new:?}");
        // The notes tell states apart by their index, so they cannot know that a reported state is gone if it does not advance.
        let may_stay_reported = new.origin <= old.applied && self.standing() != Standing::Clean;
        let is_clean = snapshot == Standing::Clean && !may_stay_reported;
        self.has_outdated_report |= self.standing() != Standing::Clean;
        (self.origin, self.is_restored) = (new.origin, true);
        *self.standing_mut() = if is_known || is_clean { snapshot } else { Standing::Unclear };
    }

    /// Checks what the replica says of its state.
    fn check_status(&mut self, node: u64, replica: &Replica, origin: Standing, counts: &mut Counts) {
        let Some(status) = replica.status().filter(|it| matches!(it.role, ReplicaRole::Follower | ReplicaRole::Leader))
        else {
            return;
        };
        // The status is older than the state until the core has learned of the restore.
        if status.applied_index < self.origin {
            return;
        }
        if std::mem::take(&mut self.is_restored) && self.standing() == Standing::Clean {
            if origin == Standing::Clean {
                counts.one("sound member's snapshot restored");
                let is_doubted = status.reason.contains("the state is corrupt");
                assert!(!is_doubted, "I17: n{node} has restored a sound member's snapshot: {}", status.reason);
            } else {
                *self.standing_mut() = Standing::Unclear;
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct CorruptionChecker {
    members: BTreeMap<u64, Member>,
    /// By index: the node that published each snapshot, and the snapshot's standing.
    snapshots: BTreeMap<u64, (u64, Standing)>,
}

impl CorruptionChecker {
    /// The application of `node` reports its state.
    pub fn reporting(&mut self, node: u64) {
        let published = self.snapshots.iter().filter(|(_, (author, _))| *author == node).map(|(index, _)| *index);
        let member = self.members.entry(node).or_default();
        member.is_reporting = true;
        member.filed_against = published.collect();
        self.change(node, |standing| if standing == Standing::Clean { Standing::Unclear } else { standing });
    }

    /// The report's file is gone, so the group will never know more of that report than it does now.
    pub fn file_removed(&mut self, node: u64, now: Micros) {
        for index in std::mem::take(&mut self.members.entry(node).or_default().filed_against) {
            if let Some((_, standing @ Standing::Unclear)) = self.snapshots.get_mut(&index) {
                *standing = Standing::Reported(now);
            }
        }
    }

    /// The node's data directory is gone, and with it any report that only that directory had.
    pub fn disk_lost(&mut self, node: u64) {
        self.members.entry(node).or_default().filed_against.clear();
    }

    /// An operator accepts a state, and with it the faults that it has inherited.
    pub fn accepted(&mut self) {
        let states = self.members.values_mut().flat_map(|member| member.standings.values_mut());
        for standing in states.chain(self.snapshots.values_mut().map(|(_, standing)| standing)) {
            if *standing != Standing::Clean {
                *standing = Standing::Unclear;
            }
        }
        for member in self.members.values_mut() {
            member.is_reporting = false;
            member.filed_against.clear();
        }
    }

    /// Whether no report concerns the state of `node`.
    pub fn is_clean(&self, node: u64) -> bool {
        self.members.get(&node).is_none_or(|member| member.standing() == Standing::Clean)
    }

    pub fn snapshot_is_reported(&self, index: u64) -> bool {
        matches!(self.snapshot(index), Standing::Reported(_))
    }

    pub fn snapshot_is_clean(&self, index: u64) -> bool {
        self.snapshot(index) == Standing::Clean
    }

    fn snapshot(&self, index: u64) -> Standing {
        self.snapshots.get(&index).map(|(_, standing)| *standing).unwrap_or_default()
    }

    /// Changes the standing of a node's state and of the snapshots that it has published.
    fn change(&mut self, node: u64, change: impl Fn(Standing) -> Standing) {
        let state = self.members.entry(node).or_default().standing_mut();
        let published = self.snapshots.values_mut().filter(|(author, _)| *author == node);
        for standing in published.map(|(_, standing)| standing).chain([state]) {
            *standing = change(*standing);
        }
    }

    fn observe(&mut self, now: Micros, node: u64, replica: &mut Replica, is_in_doubt: bool, counts: &mut Counts) {
        let mut member = self.members.remove(&node).unwrap_or_default();
        for fact in replica.machine.facts.drain(..) {
            match fact {
                Fact::TookChunk => (member.took_chunk_at, member.was_in_doubt) = (now, is_in_doubt),
                Fact::Replaced { old, new } => {
                    let standing = match self.snapshot(new.origin) {
                        Standing::Unclear if member.filed_against.contains(&new.origin) => Standing::Reported(0),
                        standing => standing,
                    };
                    member.replace(node, old, new, standing);
                }
            }
        }
        let state = replica.machine.state();
        member.lost = (state.applied == 0).then(|| member.standing_of_publication());
        member.origin = state.origin;
        if state.applied == 0 {
            (member.standings, member.has_outdated_report) = Default::default();
        }
        // A replica that has just started may not know yet that its last process replaced the reported state.
        if replica.update.is_none() && std::mem::take(&mut member.is_restored) && state.applied > 0 {
            *member.standing_mut() = Standing::Unclear;
        }
        if replica.update.is_none() && member.has_outdated_report && member.standing() == Standing::Clean {
            *member.standing_mut() = Standing::Unclear;
        }
        member.check_status(node, replica, self.snapshot(state.origin), counts);
        self.members.insert(node, member);
    }
}

impl World {
    pub fn notes(&self) -> Notes {
        let znode = self.zoo.head().get(&GroupPaths::new(&bootstrap::name(0)).notes());
        znode.map(|it| Notes::decode_for(&it.data, bootstrap::uuid(0)).expect("they are intact")).unwrap_or_default()
    }

    /// Runs after every event.
    pub fn check_corruption(&mut self) {
        let Some(mut corruption) = self.corruption.take() else { return };
        let mirror = &self.groups[0].mirror;
        let newest = match mirror.published().next() {
            Some(catalog) => Some(catalog.snapshot().end.index),
            None => mirror.pointer.newest.map(|name| name.index),
        };
        // A publication is fenced, so the ballot names its author.
        let author = mirror.ballot.0.node;
        let standing = corruption.members.entry(author).or_default().standing_of_publication();
        if let Some(index) = newest {
            corruption.snapshots.entry(index).or_insert((author, standing));
        }
        let reporting =
            Vec::from_iter(corruption.members.iter().filter(|(_, it)| it.is_reporting).map(|(node, _)| *node));
        for node in reporting {
            if self.notes().report(node) == Some(CAUSE) {
                corruption.members.entry(node).or_default().is_reporting = false;
                let reported = Standing::Reported(self.now);
                corruption.change(node, |standing| if standing == Standing::Unclear { reported } else { standing });
            }
        }
        for (node, member) in corruption.members.iter_mut().filter(|(_, it)| it.has_outdated_report) {
            member.has_outdated_report = self.notes().report(*node).is_some();
        }
        let has_facts = self.processes.values().any(|process| !process.replicas[0].machine.facts.is_empty());
        let notes = if has_facts { self.notes() } else { Notes::default() };
        for process in self.processes.values_mut() {
            let node = process.place.node;
            let is_in_doubt = notes.state_doubt(node) != Doubt::NONE;
            corruption.observe(self.now, node, &mut process.replicas[0], is_in_doubt, &mut self.counts);
        }
        self.corruption = Some(corruption);
    }
}
