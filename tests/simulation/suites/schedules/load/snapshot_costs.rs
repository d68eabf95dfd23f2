//! What snapshots cost over seeded histories of loads, overwrites, deletions and failovers.
//!
//! The bounds are those of the manual. They are measured on the store, for engines that report different sizes.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest::unstable::replica::MachineEvent;
use bequest_recovery::catalog::total_bytes;
use bequest_recovery::pack::UploadId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{LOADED, Stage};
use crate::faults::mix::{MILLI, Mix, SECOND, StoreMix, delay};
use crate::setting;
use crate::suites::schedules::store::RELIABLE;

/// Stands for one MiB. All sizes are the defaults, scaled down alike.
const MIB: u64 = 4 << 10;
const STORE: StoreMix = StoreMix { pack_bytes: 8 * MIB, delay: delay(20 * MILLI, 20 * MILLI), ..RELIABLE };
const DEFAULT: Mix = Mix { store: Some(STORE), wal_bytes: 256 * MIB, ..LOADED };
const REPLAY_LIMIT: u64 = 96 * MIB;
const LIMITED: Mix = Mix { adjust: |config| config.replay_limit = Some(REPLAY_LIMIT), ..DEFAULT };

const SEEDS: u64 = 3;
const PHASES: usize = 10;
/// The state that is never deleted.
const BASE_BYTES: u64 = 64 * MIB;
/// The log moves to the store in steps, so each bound has this much slack.
const SLACK: u64 = 16 * MIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reports {
    LiveBytes,
    FileSizes,
    Nothing,
}

/// An LSM tree. Overwritten and deleted values stay in its files, and thus in its snapshots, until a compaction.
#[derive(Debug, Default)]
struct Engine {
    live: u64,
    garbage: u64,
    /// What has been written since the last compaction.
    uncompacted: u64,
}

impl Engine {
    fn files(&self) -> u64 {
        self.live + self.garbage
    }

    /// Only further writes cause a compaction.
    fn write(&mut self, bytes: u64, added: u64, removed: u64) {
        self.live = self.live + added - removed;
        self.garbage += removed;
        self.uncompacted += bytes;
        if self.uncompacted >= self.files() / 3 {
            self.garbage = 0;
            self.uncompacted = 0;
        }
    }
}

struct History {
    stage: Stage,
    engine: Engine,
    reports: Reports,
    leader: u64,
    written: u64,
    /// The size of the engine's files, by the end of the log at that time.
    sizes: Vec<(u64, u64)>,
    /// The indexes of the published snapshots that have not been deleted.
    snapshots: BTreeMap<UploadId, u64>,
    /// What snapshots that failovers cut short or brought forward may have cost.
    failover_bytes: u64,
    costs: Costs,
}

/// The worst values so far.
#[derive(Clone, Copy, Debug, Default)]
struct Costs {
    log_bytes: u64,
    log_in_states: f64,
    store_in_states: f64,
}

impl History {
    fn new(mix: &'static Mix, reports: Reports) -> Self {
        let mut history = Self {
            stage: Stage::pair(mix),
            engine: Engine::default(),
            reports,
            leader: 1,
            written: 0,
            sizes: Vec::new(),
            snapshots: BTreeMap::new(),
            failover_bytes: 0,
            costs: Costs::default(),
        };
        history.load(BASE_BYTES);
        history
    }

    fn load(&mut self, bytes: u64) {
        (0..bytes / MIB).for_each(|_| self.write(MIB, MIB, 0));
    }

    fn overwrite(&mut self, bytes: u64) {
        (0..bytes / MIB).for_each(|_| self.write(MIB, MIB, MIB));
    }

    /// A deletion is far smaller than its value.
    fn delete(&mut self, bytes: u64) {
        (0..bytes / (4 * MIB)).for_each(|_| self.write(MIB / 4, 0, 4 * MIB));
    }

    fn fail_over(&mut self) {
        let old = self.leader;
        self.leader = 3 - old;
        self.failover_bytes += self.engine.files();
        self.stage.play(&format!("kill n{old}; until n{} leads; start n{old}; until n{old} follows", self.leader));
    }

    /// Writes at up to 8 MiB/s.
    fn write(&mut self, bytes: u64, added: u64, removed: u64) {
        self.engine.write(bytes, added, removed);
        self.written += bytes;
        let files = self.engine.files();
        let reported = match self.reports {
            Reports::LiveBytes => Some(self.engine.live),
            Reports::FileSizes => Some(files),
            Reports::Nothing => None,
        };
        for node in [1, 2] {
            self.stage.machine(node).ballast = vec![MIB as usize; (files / MIB) as usize];
            self.stage.0.report_machine(self.stage.pid(node), 0, MachineEvent::Worked(Duration::ZERO, reported));
        }
        self.stage.0.propose_transfer(0, self.stage.pid(self.leader), bytes as usize);
        self.stage.pass(SECOND / 8);
        self.sizes.push((self.stage.end(), files));
        self.measure();
    }

    /// A state's size is the largest that its files have had since the snapshot in question.
    fn measure(&mut self) {
        let Some(catalog) = self.stage.0.groups[0].mirror.published().next() else { return };
        let since = |index| self.sizes.iter().rev().take_while(move |(end, _)| *end >= index).map(|(_, files)| *files);
        let snapshot = catalog.snapshot();
        let state = since(snapshot.end.index).fold(snapshot.bytes, u64::max);
        let log_bytes = total_bytes(catalog.route(snapshot));
        let bucket = &self.stage.0.store.bucket;
        self.snapshots.insert(snapshot.upload, snapshot.end.index);
        self.snapshots.retain(|upload, _| bucket.names().any(|name| name.upload == *upload));
        let oldest = self.snapshots.values().min().copied().unwrap_or(0);
        let stored: u64 = bucket.names().filter_map(|name| bucket.contents(name)).map(|pack| pack.bytes()).sum();
        let in_states = |bytes: u64, state: u64| bytes as f64 / (state + SLACK) as f64;
        self.costs = Costs {
            log_bytes: self.costs.log_bytes.max(log_bytes),
            log_in_states: self.costs.log_in_states.max(in_states(log_bytes, state)),
            store_in_states: self.costs.store_in_states.max(in_states(stored, since(oldest).fold(state, u64::max))),
        };
    }

    fn uploaded(&self) -> u64 {
        self.stage.0.store.bucket.sent_bytes()
    }

    fn uploaded_per_byte(&self) -> f64 {
        self.uploaded().saturating_sub(self.failover_bytes) as f64 / self.written as f64
    }

    fn play(&mut self, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..PHASES {
            let live = self.engine.live;
            match random.random_range(0..6) {
                0 | 1 if live < 3 * BASE_BYTES => self.load(random.random_range(live / 2..=2 * live)),
                2 => self.delete(random.random_range(live / 2..=live).min(live - BASE_BYTES)),
                3 => self.fail_over(),
                _ => self.overwrite(random.random_range(live / 4..=2 * live)),
            }
        }
    }
}

fn each_history(mix: &'static Mix, check: impl Fn(&History) -> bool) {
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    for seed in first..first + setting("BEQUEST_SEEDS").unwrap_or(SEEDS) {
        for reports in [Reports::LiveBytes, Reports::FileSizes, Reports::Nothing] {
            let mut history = History::new(mix, reports);
            history.play(seed);
            let outcome =
                format!("seed={seed} {reports:?} {:.2?} uploaded={:.2}", history.costs, history.uploaded_per_byte());
            println!("{outcome}");
            assert!(check(&history), "{outcome}");
        }
    }
}

#[test]
fn the_log_the_store_and_the_uploads_stay_within_their_bounds() {
    each_history(&DEFAULT, |history| {
        let Costs { log_in_states, store_in_states, .. } = history.costs;
        log_in_states <= 1.125 && store_in_states <= 5.0 && history.uploaded_per_byte() <= 3.5
    });
}

/// The second term of the bound is for a snapshot that a failover has cut short.
#[test]
fn a_replay_limit_bounds_the_log_at_the_stated_cost() {
    each_history(&LIMITED, |history| {
        let failovers = u64::from(history.failover_bytes > 0);
        history.costs.log_bytes <= REPLAY_LIMIT + failovers * REPLAY_LIMIT / 3
    });
    let mut history = History::new(&LIMITED, Reports::FileSizes);
    history.load(3 * BASE_BYTES);
    let before = history.uploaded();
    let written = 20 * REPLAY_LIMIT;
    (0..written / MIB).for_each(|_| history.write(MIB, 0, 0));
    let stated = 1.0 + 1.5 * history.engine.files() as f64 / REPLAY_LIMIT as f64;
    let found = (history.uploaded() - before) as f64 / written as f64;
    assert!((0.85 * stated..=1.05 * stated).contains(&found), "found={found} stated={stated}");
}

#[test]
fn a_state_of_constant_size_is_uploaded_once_per_three_quarters_of_log() {
    for reports in [Reports::LiveBytes, Reports::Nothing] {
        let mut history = History::new(&DEFAULT, reports);
        history.load(3 * BASE_BYTES);
        let before = history.uploaded();
        let written = 12 * history.engine.files();
        (0..written / MIB).for_each(|_| history.write(MIB, 0, 0));
        let uploaded = (history.uploaded() - before) as f64 / written as f64;
        assert!((2.1..2.5).contains(&uploaded) && history.costs.log_in_states <= 1.0, "{uploaded} {:?}", history.costs);
    }
}

/// The live bytes fall to a sixteenth, and the files stay as they are.
#[test]
fn deletions_that_free_no_files_cause_at_most_one_needless_snapshot() {
    let mut history = History::new(&DEFAULT, Reports::LiveBytes);
    history.load(15 * BASE_BYTES);
    let snapshot = *history.stage.catalog().snapshot();
    while *history.stage.catalog().snapshot() == snapshot {
        history.write(MIB, 0, 0);
    }
    history.engine.uncompacted = 0;
    let before = history.uploaded();
    history.delete(15 * BASE_BYTES);
    history.stage.pass(60 * SECOND);
    history.overwrite(BASE_BYTES);
    history.stage.pass(60 * SECOND);
    let uploaded = history.uploaded() - before;
    assert!(uploaded < history.engine.files() * 3 / 2, "uploaded={uploaded} {:?}", history.engine);
}

/// The load ends just after a snapshot, so the last two snapshots suggest that the state grows with the log.
#[test]
fn growth_that_has_ended_does_not_postpone_the_next_snapshot() {
    for reports in [Reports::LiveBytes, Reports::FileSizes, Reports::Nothing] {
        let mut history = History::new(&DEFAULT, reports);
        history.load(BASE_BYTES);
        let snapshot = *history.stage.catalog().snapshot();
        while *history.stage.catalog().snapshot() == snapshot {
            history.load(MIB);
        }
        (0..4 * history.engine.files() / MIB).for_each(|_| history.write(MIB, 0, 0));
        assert!(history.costs.log_in_states <= 1.0, "{reports:?} {:?}", history.costs);
    }
}
