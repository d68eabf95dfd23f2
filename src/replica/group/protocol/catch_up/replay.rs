//! Merges entries that were read from the WAL into the local log.

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;

use super::authority::Authority;
use crate::replica::context::Context;
use crate::replica::group::protocol::log::local_log::LogParts;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::raft::engine::{Engine, conf_state};
use crate::replica::raft::log::Log;
use crate::replica::{Apply, Entries, MachineEffect, Persist};

/// Restarts raft-rs on the merged log. Takes the entries out of `tail`.
///
/// I1: the WAL wins every conflict. Local entries beyond its end may be kept if they continue it.
pub(crate) fn replay(shared: &mut Shared, cx: &mut Context<'_>, authority: Authority, tail: &mut Tail) {
    let Shared { protocol, integrity, .. } = shared;
    protocol.log.saw_in_zookeeper(tail.end);
    let (pointer, pointer_version) = &tail.pointer;
    protocol.snapshots.reset(pointer.clone(), *pointer_version);
    let mut persist = Persist { birth: protocol.log.create_if_missing(&protocol.info), ..Persist::default() };
    let was_running = protocol.log.is_running();
    let LogParts { mut log, term, commit, mut delivered } = protocol.log.take_parts(&protocol.info, &protocol.apply);
    if tail.snapshot.is_some() {
        assert!(
            !was_running || delivered <= tail.base.index,
            "restored an older state: applied={delivered} {:?}",
            tail.base
        );
        // I7: the snapshot may contain forwarded proposals, which must not be retried.
        if !planted!(RestoreIgnoredByAttempts) {
            protocol.forwarder.writes.abandon_attempts(cx);
        }
        // A state that was kept may be ahead of the manifest.
        delivered = protocol.apply.baseline();
        if log.position(tail.base.index) != Some(tail.base) && !planted!(RestoreKeepsTheOldLog) {
            log = Log::new(Entries::new(tail.base), conf_state(protocol.info.voters()));
            persist.reset = Some(tail.base);
        }
    } else if planted!(NoReplay) {
        tail.entries.clear();
        tail.end = log.last();
    }
    merge(&mut log, std::mem::take(&mut tail.entries), &mut persist);
    protocol.counters.recovered.wal += persist.entries.len() as u64;
    assert!(log.position(tail.end.index) == Some(tail.end), "log does not hold the WAL's end: {:?}", tail.end);
    // If the leader logs a state limit, the local entries beyond the WAL are dropped. A fenced leader may have accepted
    // them after the limit changed, so they must not precede the new limit. They are in no WAL, hence uncommitted, and
    // any other candidate would discard them too.
    if authority.is_holder() && protocol.ballot.current().logged_state_limit().is_some() && log.last() != tail.end {
        persist.truncate_from = Some(tail.end.index + 1);
        log.truncate(tail.end.index + 1);
    }

    // I5: an observer must not apply ahead of the leader, which may not know yet that the end is committed.
    let knows_commit = authority.is_holder() && !planted!(SuccessorKnowsNoCommit);
    let commit = if knows_commit { tail.end.index } else { commit.min(log.last().index) };
    let commit = commit.max(delivered).max(log.base().index);
    assert!(commit <= log.last().index, "committed beyond the log: {commit}");
    let term = match authority {
        Authority::Holder { .. } => authority.replay_term(protocol),
        Authority::Observer => authority.replay_term(protocol).max(term),
    };
    persist.hard_state = Some((term, commit));
    protocol.log.persist(cx, persist);
    protocol.log.start(Engine::new(cx.config.node, log, term, commit, delivered));
    protocol.clear_condition();
    integrity.recovery_succeeded();
    protocol.hints.set_pass_interrupted(false);
}

/// Skips the `entries` that the log already holds, and replaces the rest of the log with the others, if there are any.
/// Entries are compared by hash (I4).
fn merge(log: &mut Log, mut entries: Vec<(Entry, EntryHash)>, persist: &mut Persist) {
    let is_held = |(entry, hash): &&(Entry, EntryHash)| {
        log.position(entry.index).is_some_and(|held| held.hash == *hash || planted!(LocalLogIsToldByIndex))
    };
    entries.drain(..entries.iter().take_while(is_held).count());
    if let Some((first, _)) = entries.first() {
        persist.truncate_from = (first.index <= log.last().index).then_some(first.index);
        log.append_verified(&entries);
        persist.entries = entries;
    }
}

/// At startup, writes the gap-free prefix that a pass has read, so that the disk works in parallel with the network.
///
/// The prefix is part of the log however the pass ends. The holder of the ballot also applies it.
pub(super) fn replay_prefix(
    protocol: &mut Protocol,
    cx: &mut Context<'_>,
    authority: Authority,
    read: &[(Entry, EntryHash)],
) {
    let Some(new) = continuation(protocol, read) else { return };
    protocol.counters.recovered.wal += new.len() as u64;
    let term = authority.replay_term(protocol);
    let birth = protocol.log.create_if_missing(&protocol.info);
    let local = protocol.log.stored_mut().expect("the log exists and raft-rs is not running");
    for (entry, hash) in new {
        local.entries.push(entry.clone(), *hash);
    }
    let (first, last) = (protocol.apply.baseline() + 1, local.entries.last());
    // An observer can read entries of a term that it has not seen in the ballot yet.
    local.term = local.term.max(term).max(last.term);
    // Entries that are only on disk, and entries of unknown kinds, are left to the normal path.
    if authority.is_holder() && first >= local.entries.whole_from() {
        let unapplied = || local.entries.range(first, last.index).map(|(entry, _)| entry);
        if unapplied().all(|entry| entry.kind == 0) {
            let list = unapplied().map(|entry| Apply { entry: entry.clone(), token: None }).collect();
            local.commit = last.index;
            protocol.apply.advance_baseline(last.index);
            cx.machine(protocol.info.number(), MachineEffect::Apply(list));
        }
    }
    let hard_state = Some((local.term, local.commit));
    protocol.log.saw_in_zookeeper(last);
    protocol.log.persist(cx, Persist { birth, entries: new.to_vec(), hard_state, ..Persist::default() });
}

/// Returns the part of `read` that continues the stored log, if it is safe to add before the pass has ended.
fn continuation<'a>(protocol: &Protocol, read: &'a [(Entry, EntryHash)]) -> Option<&'a [(Entry, EntryHash)]> {
    if protocol.log.is_running() {
        return None;
    }
    let stored = protocol.log.stored().map(|local| &local.entries);
    let last = stored.map_or(Position::START, Entries::last);
    let (first, _) = read.first()?;
    let overlap = (last.index + 1).checked_sub(first.index)?;
    let (held, new) = read.split_at((overlap as usize).min(read.len()));
    let continues = held.last().is_none_or(|(entry, hash)| (entry.index, *hash) == (last.index, last.hash));
    // I6: a node that has seen more than its log holds must keep its data intact, in case ZooKeeper was rolled back.
    let known = protocol.log.known();
    let index = known.position.index;
    let has_seen_later_term = known.term > protocol.ballot.current().term;
    let has_applied_more = protocol.apply.baseline() > last.index;
    let lacks_known_entry = index > 0 && stored.and_then(|entries| entries.position(index)) != Some(known.position);
    let has_seen_more = has_seen_later_term || has_applied_more || lacks_known_entry;
    (continues && !has_seen_more && !new.is_empty()).then_some(new)
}
