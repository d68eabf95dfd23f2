//! Random logs, checked against a list of all events and against a replica that keeps restarting.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_etcd::proto::event::EventType;
use bequest_etcd::proto::{Event, KeyValue, LeaseTimeToLiveRequest};
use bequest_etcd::store::{Command, Interest, StoreError};
use rand::RngExt;

use super::replica::{AMPLE, Replica, chunks_of, compact, random_command};
use super::requests::Requests;

/// Small enough to refuse writes, to compact automatically, and never to do either.
const LIMITS: [u64; 3] = [1_000, 16_000, AMPLE];

/// Every event that ever happened.
#[derive(Default)]
struct History(Vec<Event>);

impl History {
    fn changes(&self) -> impl Iterator<Item = (EventType, &KeyValue)> {
        self.0.iter().map(|event| (event.r#type(), event.kv.as_ref().expect("an event has a key")))
    }

    fn keys_at(&self, revision: i64) -> Vec<KeyValue> {
        let mut keys = BTreeMap::new();
        for (kind, kv) in self.changes().filter(|(_, kv)| kv.mod_revision <= revision) {
            match kind {
                EventType::Put => keys.insert(&kv.key, kv.clone()),
                EventType::Delete => keys.remove(&kv.key),
            };
        }
        keys.into_values().collect()
    }

    fn size_bytes(&self, compacted: i64) -> u64 {
        let at_compaction = self.keys_at(compacted);
        let later = self.changes().filter(|(kind, kv)| match kind {
            EventType::Put => kv.mod_revision > compacted,
            EventType::Delete => kv.mod_revision >= compacted,
        });
        let kept = at_compaction.iter().chain(later.map(|(_, kv)| kv));
        kept.map(|kv| (kv.key.len() + kv.value.len() + 128) as u64).sum()
    }
}

fn check_against_history(seed: u64, steps: usize) {
    let limit = LIMITS[seed as usize % LIMITS.len()];
    let (mut replica, mut requests, mut history) = (Replica::new(limit), Requests::new(seed, 2), History::default());
    let mut feed = replica.reader.feed();
    for step in 0..steps {
        let context = format!("seed={seed} step={step}");
        for _ in 0..requests.rng.random_range(1..5) {
            replica.now += Duration::from_millis(requests.rng.random_range(0..200));
            let _ = replica.apply(&random_command(&mut requests));
        }
        replica.commit();
        let (revision, compacted) = (replica.reader.revision(), replica.reader.compacted());
        requests.revision = revision;
        while feed.position() <= revision {
            history.0.extend(feed.next(300, &mut |_| Interest::WithPrevious).expect(&context).events);
        }
        assert_eq!(replica.reader.size_bytes(), history.size_bytes(replica.compacted()), "{context}");

        let past = requests.near_revision().max(1);
        let expected = match past {
            _ if past > revision => Err(StoreError::FutureRevision),
            _ if past < compacted => Err(StoreError::Compacted),
            _ => Ok(history.keys_at(past)),
        };
        assert_eq!(replica.keys_at(past), expected, "{context} revision={past}");
        if past > compacted {
            let expected = history.0.iter().filter(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= past));
            assert_eq!(replica.events_from(past), Ok(expected.cloned().collect()), "{context} from={past}");
        }

        let (id, current) = (requests.lease(), history.keys_at(revision));
        let lease = replica.reader.lease_time_to_live(&LeaseTimeToLiveRequest { id, keys: true }).expect(&context);
        let attached: Vec<_> = current.iter().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect();
        assert_eq!(lease.keys, attached, "{context} lease={id}");
    }
    for event in history.0.iter().filter(|event| event.r#type() == EventType::Put) {
        let kv = event.kv.as_ref().expect("an event has a key");
        assert_eq!(event.prev_kv.is_some(), kv.create_revision != kv.mod_revision, "seed={seed}: {event:?}");
    }
    assert!(history.0.len() > steps / 2 && replica.reader.compacted() > 0, "seed={seed}: the run did too little");
}

/// The second replica commits in other batches, sweeps at other times, restarts, crashes and restores.
fn check_replicas_agree(seed: u64, steps: usize) {
    let limit = LIMITS[seed as usize % LIMITS.len()];
    let (mut steady, mut restless, mut requests) = (Replica::new(limit), Replica::new(limit), Requests::new(seed, 2));
    let (mut log, mut held) = (Vec::<(Duration, Command, _)>::new(), None);
    for step in 0..steps {
        let context = format!("seed={seed} step={step}");
        steady.now += Duration::from_millis(requests.rng.random_range(0..200));
        let command = random_command(&mut requests);
        log.push((steady.now, command.clone(), steady.try_run(command)));
        requests.revision = steady.reader.revision();
        if requests.rng.random_bool(0.7) {
            continue;
        }
        for (now, command, answer) in &log[restless.index as usize..] {
            restless.now = *now;
            assert_eq!(&restless.apply(command), answer, "{context}: {command:?}");
        }
        restless.commit();
        assert_eq!(restless.chunks(), steady.chunks(), "{context}");
        assert_eq!(restless.store.state_size_bytes(), steady.store.state_size_bytes(), "{context}");
        assert_eq!(restless.store.next_deadline(), steady.store.next_deadline(), "{context}");
        assert_eq!(restless.reader.hash_kv(0), steady.reader.hash_kv(0), "{context}");
        assert_eq!(restless.reader.hash(), steady.reader.hash(), "{context}");
        let disturbance = requests.rng.random_range(0..40);
        if let Some((snapshot, chunks)) = held.take_if(|_| disturbance < 3) {
            assert_eq!(chunks_of(snapshot), chunks, "{context}: a snapshot changed while it was held");
        }
        match disturbance {
            0 => restless = Replica::open(restless.close(), limit),
            1 | 2 => restless = Replica::open(restless.crash(), limit),
            3 => restless.restore(&steady.chunks(), steady.index).expect(&context),
            // This also flushes, so that a later crash finds a partly swept history.
            4 => restless.reader.defragment().expect(&context),
            5..10 if held.is_none() => held = Some((restless.store.snapshot().expect(&context), steady.chunks())),
            10..14 => restless.store.begin_replay(),
            14 => restless.reader.end_replay().expect(&context),
            _ => {}
        }
    }
}

/// The second replica gets only the accepted commands, at the same indexes and times.
fn check_refusals_have_no_effect(seed: u64, steps: usize) {
    let limit = LIMITS[seed as usize % LIMITS.len()];
    let (mut all, mut accepted, mut requests) = (Replica::new(limit), Replica::new(limit), Requests::new(seed, 2));
    // The alarm that reports a write beyond the state limit is left out.
    let visible = |replica: &Replica| {
        let (reader, oldest) = (&replica.reader, replica.reader.compacted());
        let history = (oldest, replica.keys_at(oldest.max(1)), replica.events_from(oldest.max(0) + 1));
        (history, reader.hash_kv(0), reader.size_bytes(), reader.leases(), replica.store.next_deadline())
    };
    let mut refusals = 0;
    for step in 0..steps {
        all.now += Duration::from_millis(requests.rng.random_range(0..200));
        accepted.now = all.now;
        let command = match requests.rng.random_bool(0.1) {
            true => compact(all.compacted() - requests.rng.random_range(0..3)),
            false => random_command(&mut requests),
        };
        match all.try_run(command.clone()) {
            Ok(answer) => assert_eq!(accepted.run(command.clone()), answer, "seed={seed} step={step}"),
            Err(_) => {
                accepted.tick(all.now);
                refusals += 1;
            }
        }
        requests.revision = all.reader.revision();
        assert_eq!(visible(&all), visible(&accepted), "seed={seed} step={step}: {command:?}");
    }
    assert!(refusals > steps / 10, "seed={seed}: the run did too little");
}

#[test]
fn refused_commands_have_no_effect() {
    (0..3).for_each(|seed| check_refusals_have_no_effect(seed, 400));
}

#[test]
fn reads_events_and_sizes_follow_from_the_history() {
    (0..3).for_each(|seed| check_against_history(seed, 400));
}

#[test]
fn replicas_agree_whatever_restarts_and_restores() {
    (0..3).for_each(|seed| check_replicas_agree(seed, 600));
}

#[test]
#[ignore = "takes about a minute"]
fn many_random_logs_agree() {
    for seed in 3..100 {
        check_against_history(seed, 1_000);
        check_replicas_agree(seed, 1_000);
        check_refusals_have_no_effect(seed, 400);
    }
}
