//! Deleted keys and deleted states leave no cost behind.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::*;

/// Puts or deletes the keys, and hands the changes to RocksDB.
fn change(machine: &mut KvMachine, keys: &[String], is_put: bool) {
    let index = machine.applied() + 1;
    for key in keys.iter().cloned() {
        apply(machine, index, &if is_put { KvCommand::put(key, "job") } else { KvCommand::delete(key) });
    }
    machine.commit(index, &[]).expect("commits");
    machine.live.database.write_back().expect("writes");
}

#[test]
fn a_queue_steps_over_no_more_tombstones_at_ten_times_the_age() {
    let orders: [fn(u32) -> u32; 4] = [|job| job, |job| !job, u32::reverse_bits, |job| job.rotate_right(1)];
    set_perf_stats(PerfStatsLevel::EnableCount);
    for order in orders {
        let dir = tempfile::tempdir().expect("scratch directory");
        let mut machine = open(&Store::open(dir.path(), Options::default()).expect("opens").0);
        let costs = [0..1_000, 1_000..10_000].map(|jobs| {
            let keys = Vec::from_iter(jobs.map(|job| format!("jobs/{:08x}", order(job))));
            let mut counters = PerfContext::default();
            for keys in <[_; 2]>::from(keys.split_at(keys.len() - 2)) {
                counters.reset();
                for is_put in [true, false] {
                    change(&mut machine, keys, is_put);
                    assert_eq!(scan(&machine, "jobs/", None, 1).1, is_put);
                }
            }
            counters.metric(PerfMetric::InternalDeleteSkippedCount)
        });
        assert!(costs[1] < 2 * costs[0], "{costs:?}");
    }
}

#[test]
fn scans_between_runs_of_deleted_keys_agree_with_a_model() {
    for seed in 0..4 {
        let (_dir, _store, mut machine) = scratch();
        let mut random = StdRng::seed_from_u64(seed);
        let mut model = std::collections::BTreeSet::new();
        // Each odd key directly follows an even one.
        let key = |number: usize| format!("{:03}{}", number / 2, "\0".repeat(number % 2));
        for step in 0..300 {
            let first = random.random_range(0..1000);
            let is_put = random.random_bool(0.5);
            let count = if is_put && random.random_bool(0.7) { 1 } else { random.random_range(1..400) };
            let keys = Vec::from_iter((first..first + count).map(key));
            change(&mut machine, &keys, is_put);
            for key in keys {
                let _ = if is_put { model.insert(key) } else { model.remove(&key) };
            }
            let prefix = &key(random.random_range(0..1400))[..random.random_range(0..2)];
            let after = random.random_bool(0.5).then(|| key(random.random_range(0..1400)));
            let limit = [1, 5, 2000][random.random_range(0..3)];
            let mut wanted = model.iter().filter(|key| key.starts_with(prefix) && Some(*key) > after.as_ref());
            let (pairs, more) = scan(&machine, prefix, after.as_deref(), limit);
            let is_equal = pairs.iter().map(|pair| &pair.key).eq(wanted.by_ref().take(limit as usize));
            assert!(is_equal && more == wanted.next().is_some(), "seed={seed} step={step}");
        }
    }
}

#[test]
fn a_restore_brings_back_keys_that_scans_have_learned_to_skip() {
    let (_dir, _store, mut machine) = scratch();
    let keys = Vec::from_iter((0..200).map(|key| key.to_string()));
    change(&mut machine, &keys, true);
    let snapshot = chunks(&machine);
    change(&mut machine, &keys, false);
    assert_eq!(all(&machine).len(), 0);
    let mut restore = machine.restore().expect("begins");
    snapshot.iter().for_each(|chunk| restore.write(chunk).expect("writes"));
    restore.finish(9, &[]).expect("finishes");
    change(&mut machine, &keys[100..], false);
    assert_eq!(all(&machine).len(), 100);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "RocksDB compacts in the background")]
fn an_idle_store_gives_back_the_files_of_many_small_groups() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let mut value = vec![0; 100 << 10];
    let options = Options { write_buffer_bytes: 256 << 10, log_file_bytes: 256 << 10, ..Options::default() };
    let store = Store::open(dir.path(), options).expect("opens").0;
    let groups = (0..30).map(|number| [number; 16]);
    StdRng::seed_from_u64(1).fill_bytes(&mut value);
    for uuid in groups.clone() {
        let entry =
            LogEntry { index: 1, term: 1, kind: 0, data: value.clone().into(), context: Bytes::new(), hash: uuid };
        let meta = Some(GroupMeta { uuid, name: uuid[0].to_string(), genesis_czxid: 1 });
        store.write(&[LogBatch { meta, entries: vec![entry], ..LogBatch::new(uuid) }], false).expect("writes");
        let mut machine = KvMachine::open(&store, uuid, KvOptions::default()).expect("opens");
        put(&mut machine, "key", &value);
        machine.commit(1, &[]).expect("commits");
    }
    let database = &store.shared.database;
    let rocks = database.rocks().expect("runs");
    let family = database.family(STATE).expect("exists");
    database.flush_states().expect("flushes");
    groups.for_each(|uuid| store.forget(uuid).expect("forgets"));
    assert_eq!(store.shared.latch.directory().log().read_dir().expect("lists").count(), 2);
    let bytes = || rocks.property_int_value_cf(&family, properties::LIVE_SST_FILES_SIZE).expect("answers");
    let mut samples = (0..6000).inspect(|_| std::thread::sleep(std::time::Duration::from_millis(10)));
    assert!(samples.any(|_| bytes() < Some(1 << 20)), "{:?}", bytes());
}
