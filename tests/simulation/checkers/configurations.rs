//! The configurations that a group's ballot has had, and the rules for changing them.

use bequest_recovery::admin::Change;
use bequest_recovery::ballot::Configuration;
use bequest_recovery::priority;
use bequest_recovery::record::Ballot;

#[derive(Debug)]
pub struct Configurations {
    /// Oldest first. At level 1, the first one comes from the genesis.
    all: Vec<Configuration>,
    /// What the ballot holds now.
    stored: Option<Configuration>,
}

impl Configurations {
    pub fn new(genesis: Configuration, stored: Option<Configuration>) -> Self {
        Self { all: vec![stored.clone().unwrap_or(genesis)], stored }
    }

    pub fn current(&self) -> &Configuration {
        self.all.last().expect("there is always a configuration")
    }

    pub fn is_upgraded(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns the configurations from this revision on.
    pub fn since(&self, revision: u64) -> impl Iterator<Item = &Configuration> {
        self.all.iter().filter(move |config| config.revision >= revision)
    }

    /// Checks a new ballot. Returns whether it changes the configuration.
    pub fn ballot_written(&mut self, ballot: &Ballot) -> bool {
        if ballot.config == self.stored {
            assert!(ballot.vacant || ballot.retirement().is_none(), "a node sealed a retired group: {ballot:?}");
            assert!(ballot.vacant || self.current().members.contains(&ballot.node), "a non-member sealed: {ballot:?}");
            assert!(ballot.vacant || ballot.priority(ballot.node) > 0, "a copy sealed: {ballot:?}");
            return false;
        }
        assert!(ballot.vacant, "a seal changed the configuration: {ballot:?}");
        let new = ballot.config.clone().expect("the level never falls");
        assert_eq!(new.revision, self.current().revision + 1, "a change was based on an old revision");
        assert!(self.all.iter().all(|old| old.change_id != new.change_id), "a change took effect twice: {new:?}");
        let store = &self.current().snapshot_store;
        assert!(store.is_empty() || *store == new.snapshot_store, "a change replaced the snapshot store: {new:?}");
        assert!(new.is_compressed || !self.current().is_compressed, "a change turned compression off: {new:?}");
        self.all.push(new.clone());
        self.stored = Some(new);
        true
    }

    /// Checks a change that was reported as successful. `revision` was current when the call started.
    pub fn check_success(&self, change: &Change, id: u64, revision: u64) {
        let settings =
            |config: &Configuration| (config.members.clone(), config.limits.clone(), config.priorities.clone());
        let apply = |config: &Configuration| {
            let (mut members, mut limits, mut priorities) = settings(config);
            match change {
                Change::Add(node) if !members.contains(node) => members.push(*node),
                Change::Remove(node) => members.retain(|member| member != node),
                Change::SetLimits(new) => limits = new.clone(),
                Change::SetPriority(node, priority) => drop(priorities.insert(*node, *priority)),
                Change::Delete(_) => priorities.clear(),
                _ => {}
            }
            members.sort_unstable();
            let priorities = priority::trimmed(&priorities, &members);
            (members, limits, priorities)
        };
        assert!(self.since(revision).any(|config| apply(config) == settings(config)), "a change was lost: {change:?}");
        assert!(self.current().is_compressed || *change != Change::Compress, "the compression was lost");
        if let Change::MoveToStore(location) = change {
            assert_eq!(self.current().snapshot_store, location.to_string(), "a move was lost");
        }
        if let Some([old, new]) = self.all.windows(2).find(|pair| pair[1].change_id == id) {
            assert_eq!(apply(old), settings(new), "a change overwrote another: {change:?}");
        }
    }
}
