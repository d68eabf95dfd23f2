use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::*;

#[derive(Clone, Debug, PartialEq)]
struct Stored {
    value: &'static [u8],
    lease: i64,
    created: i64,
    modified: i64,
}

impl Stored {
    fn record(&self) -> Record<'_> {
        Record { value: self.value, lease: self.lease, create_revision: self.created, mod_revision: self.modified }
    }
}

/// A store that checks every plan: one owner per task, rising tokens, and the same plan from a rebuilt index.
struct Model {
    keys: BTreeMap<String, Stored>,
    revision: i64,
    placer: Placer,
    tokens: BTreeMap<(String, String), i64>,
    stops: usize,
    rng: StdRng,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            keys: Default::default(),
            revision: 1,
            placer: Placer::default(),
            tokens: Default::default(),
            stops: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    fn write(&mut self, key: String, value: &'static [u8], lease: i64) {
        let created = self.keys.get(&key).map_or(self.revision, |old| old.created);
        let stored = Stored { value, lease, created, modified: self.revision };
        self.placer.put(key.as_bytes(), stored.record());
        self.keys.insert(key, stored);
    }

    fn put(&mut self, keys: impl IntoIterator<Item = String>, lease: i64) -> usize {
        self.revision += 1;
        for key in keys {
            self.placer.admit(key.as_bytes(), lease).expect("a valid key");
            self.write(key, b"", lease);
        }
        self.plan()
    }

    fn delete(&mut self, doomed: impl Fn(&str, &Stored) -> bool) -> usize {
        self.revision += 1;
        let placer = &mut self.placer;
        self.keys.retain(|key, stored| {
            let is_doomed = doomed(key, stored);
            if is_doomed {
                placer.delete(key.as_bytes());
            }
            !is_doomed
        });
        self.plan()
    }

    fn plan(&mut self) -> usize {
        let mut shuffled: Vec<_> = self.keys.iter().collect();
        shuffled.shuffle(&mut self.rng);
        let mut rebuilt = Placer::default();
        shuffled.into_iter().for_each(|(key, stored)| rebuilt.put(key.as_bytes(), stored.record()));
        let writes = self.placer.plan();
        assert_eq!(writes, rebuilt.plan(), "a restarted replica must decide alike");
        assert_eq!(self.placer.entries, rebuilt.entries);
        assert!(writes.len() <= WRITES_MAX);
        self.revision += 1;
        let mut owned: BTreeSet<_> = self.assignments().map(|(pool, _, task, _)| (pool.into(), task.into())).collect();
        for write in &writes {
            let key = String::from_utf8(write.key.clone()).expect("text");
            let Some(Key { pool, subject: Subject::Assignment { worker, task } }) = Key::parse(&write.key) else {
                panic!("not an assignment: {key}")
            };
            if write.value == keys::STOP {
                let old = &self.keys[&key];
                assert_eq!((old.value, old.lease), (keys::RUN, write.lease), "{key}");
                assert!(old.modified < self.revision, "written twice: {key}");
                self.stops += 1;
            } else {
                let id: (String, String) = (pool.into(), task.into());
                assert!(owned.insert(id.clone()), "two owners: {key}");
                assert!(self.keys.contains_key(&keys::task(pool, task)), "{key}");
                assert_eq!(self.keys[&keys::worker(pool, worker)].lease, write.lease, "{key}");
                assert!(self.tokens.insert(id, self.revision) < Some(self.revision), "{key}");
            }
            self.write(key, write.value, write.lease);
        }
        writes.len()
    }

    fn assignments(&self) -> impl Iterator<Item = (&str, &str, &str, &Stored)> {
        self.keys.iter().filter_map(|(key, stored)| match Key::parse(key.as_bytes())? {
            Key { pool, subject: Subject::Assignment { worker, task } } => Some((pool, worker, task, stored)),
            _ => None,
        })
    }

    /// Lets workers release what they were asked to, until nothing changes.
    fn settle(&mut self) {
        for _ in 0..20 {
            if self.delete(|_, stored| stored.value == keys::STOP) == 0 {
                return;
            }
        }
        panic!("placement does not settle");
    }

    /// Returns the number of tasks on each worker, after checking that exactly the current tasks run.
    fn loads(&self, pool: &str) -> Vec<usize> {
        let names = |prefix: String| self.keys.keys().filter_map(move |key| key.strip_prefix(&prefix));
        let mut loads: BTreeMap<_, _> = names(keys::worker(pool, "")).map(|worker| (worker, 0)).collect();
        for (_, worker, task, stored) in self.assignments().filter(|assignment| assignment.0 == pool) {
            assert!(self.keys[&keys::task(pool, task)].modified < stored.created, "{task} runs an old version");
            assert_eq!(self.keys[&keys::worker(pool, worker)].lease, stored.lease);
            *loads.get_mut(worker).expect("a live worker") += 1;
        }
        assert!(loads.is_empty() || loads.values().sum::<usize>() == names(keys::task(pool, "")).count());
        loads.into_values().collect()
    }
}

fn tasks(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|task| keys::task("p", &task.to_string()))
}

#[test]
fn random_histories_keep_one_owner_per_task_and_end_balanced() {
    for seed in 0..40 {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        let mut rng = StdRng::seed_from_u64(seed);
        for step in 1..=120 {
            let pool = ["a", "b"].choose(&mut rng).expect("a pool");
            let worker = keys::worker(pool, &rng.random_range(0..5).to_string());
            let task = keys::task(pool, &rng.random_range(0..20).to_string());
            let lease = model.keys.get(&worker).map(|stored| stored.lease);
            match rng.random_range(0..12) {
                0..=4 => model.put([task], 0),
                5 => model.delete(|key, _| key == task),
                6 | 7 => model.put([worker], lease.filter(|_| rng.random()).unwrap_or(step)),
                8 => model.delete(|key, _| key == worker),
                9 => model.delete(|_, stored| Some(stored.lease) == lease),
                _ => model.delete(|_, stored| Some(stored.lease) == lease && stored.value == keys::STOP),
            };
            if step % 30 == 0 {
                model.settle();
                for loads in [model.loads("a"), model.loads("b")] {
                    assert!(loads.iter().all(|load| loads.iter().all(|other| *load <= other + 1)), "{loads:?}");
                }
            }
        }
        model.delete(|_, _| true);
        assert!(model.placer.pools.is_empty() && model.placer.changed.is_empty() && model.placer.entries == 0);
    }
}

#[test]
fn a_new_worker_takes_only_its_share_and_a_dead_one_moves_only_its_own() {
    for count in [0, 1, 7, 10, 24] {
        let mut model = Model::new(0);
        model.put(tasks(count), 0);
        for workers in 1..=6 {
            model.stops = 0;
            model.put([keys::worker("p", &workers.to_string())], workers as i64);
            model.settle();
            assert_eq!(model.stops, if workers == 1 { 0 } else { count / workers }, "{count} on {workers}");
        }
        model.stops = 0;
        for lease in 1..=5 {
            let lost = model.assignments().filter(|assignment| assignment.3.lease == lease).count();
            assert_eq!(model.delete(|_, stored| stored.lease == lease), lost);
            model.settle();
        }
        assert_eq!((model.stops, model.loads("p")), (0, vec![count]));
    }
}

#[test]
fn a_moved_task_waits_for_its_release() {
    let mut model = Model::new(0);
    model.put(tasks(2), 0);
    assert_eq!(model.put([keys::worker("p", "old")], 1), 2);
    assert_eq!(model.put([keys::worker("p", "new")], 2), 1);
    assert_eq!(model.plan(), 0);
    assert!(model.assignments().all(|(_, worker, ..)| worker == "old"));
    assert_eq!(model.delete(|_, stored| stored.value == keys::STOP), 1);
    assert_eq!(model.loads("p"), [1, 1]);
}

#[test]
fn large_changes_continue_in_later_commands() {
    let mut model = Model::new(0);
    model.put(tasks(2 * WRITES_MAX + 1), 0);
    assert_eq!(model.put([keys::worker("p", "w")], 1), WRITES_MAX);
    assert_eq!([model.plan(), model.plan(), model.plan()], [WRITES_MAX, 1, 0]);
}

#[test]
fn clients_write_only_valid_tasks_and_leased_workers_within_the_limits() {
    let mut model = Model::new(0);
    let admit = |model: &Model, key: &str, lease| model.placer.admit(key.as_bytes(), lease);
    assert_eq!(admit(&model, "/bequest/placements", 0), Ok(()));
    assert_eq!(admit(&model, &keys::assignment("p", "w", "t"), 1), Err(Refusal::Assignment));
    assert_eq!(admit(&model, &keys::worker("p", "w"), 0), Err(Refusal::NoLease));
    for name in ["", "a/b", "a\n", &"x".repeat(NAME_BYTES_MAX + 1)] {
        assert_eq!(admit(&model, &keys::task("p", name), 0), Err(Refusal::Malformed), "{name:?}");
    }
    model.put((0..WORKERS_MAX).map(|worker| keys::worker("q", &worker.to_string())), 1);
    assert_eq!(admit(&model, &keys::worker("q", "0"), 2), Ok(()));
    assert_eq!(admit(&model, &keys::worker("q", "more"), 2), Err(Refusal::TooManyWorkers));
    tasks(ENTRIES_MAX - WORKERS_MAX).for_each(|key| model.write(key, b"", 0));
    assert_eq!(admit(&model, &keys::task("p", "0"), 0), Ok(()));
    assert_eq!(admit(&model, &keys::worker("p", "first"), 2), Ok(()));
    assert_eq!(admit(&model, &keys::task("p", "more"), 0), Err(Refusal::TooManyEntries));
}

#[test]
fn only_the_canonical_form_of_a_key_parses() {
    let pieces: [&[u8]; 9] = [b"/", b"/", b"p", b"/tasks/", b"/workers/", b"/assignments/", b"\0", b"\xc3", b"\xa9"];
    let mut rng = StdRng::seed_from_u64(1);
    let mut parsed = 0;
    for _ in 0..20_000 {
        let mut key = PREFIX.to_vec();
        for _ in 0..rng.random_range(0..6) {
            key.extend_from_slice(pieces.choose(&mut rng).expect("a piece"));
        }
        let Some(Key { pool, subject }) = Key::parse(&key) else { continue };
        let canonical = match subject {
            Subject::Worker(worker) => keys::worker(pool, worker),
            Subject::Task(task) => keys::task(pool, task),
            Subject::Assignment { worker, task } => keys::assignment(pool, worker, task),
        };
        assert_eq!(canonical.as_bytes(), key);
        parsed += 1;
    }
    assert!(parsed > 0);
}
