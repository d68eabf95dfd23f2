//! Checks the simulator's disk against the real store, under the same operations, crashes and power losses.
//!
//! A crash is a copy of the files as they were. After a power loss, each page of the Raft logs in that copy is either
//! the last one written or the last one synced. RocksDB's own log is cut anywhere after its last sync, even within a
//! write. The recovered store must be in a state that the simulator's disk allows: all logs end at one of the unsynced
//! writes, and all state machines at one write, which may be earlier or later.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bequest_storage::{KvAnswer, KvCommand, KvMachine, KvOptions, KvQuery, StorageError, kv_answer};
use prost::Message;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::*;
use crate::replica::{Entries, GroupNumber, LocalGroup};

#[allow(dead_code, unreachable_pub, reason = "shared with the simulator, which uses all of it")]
#[path = "../../../../tests/simulation/environment/disk.rs"]
mod disk;

mod machine {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    /// The contents of a key-value state machine.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub(super) struct State {
        pub(super) applied: u64,
        pub(super) pairs: BTreeMap<Bytes, Bytes>,
        pub(super) rows: BTreeMap<Bytes, Bytes>,
    }
}

use disk::Write;
use machine::State;

const GROUPS: usize = 2;
const TURNS: u32 = 600;

fn uuid(group: usize) -> [u8; 16] {
    [group as u8 + 1; 16]
}

fn open(dir: &Path) -> Store {
    // With buffers this small, some unsynced writes reach the data files.
    let small = Options {
        write_buffer_bytes: 96 << 10,
        log_file_bytes: 64 << 10,
        recent_bytes: 32 << 10,
        ..Options::default()
    };
    let (store, opened) = Store::open(dir, small).expect("opens");
    assert!(!matches!(opened, bequest_storage::Opened::Quarantined { .. }), "a loss of power is no damage: {opened:?}");
    store
}

fn all(machine: &KvMachine) -> BTreeMap<Bytes, Bytes> {
    let answer = machine.query(&KvQuery::scan("", None, 0).encode_to_vec()).expect("answers");
    match KvAnswer::decode(answer).expect("decodes").answer {
        Some(kv_answer::Answer::Pairs(page)) if !page.more => {
            page.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
        }
        other => panic!("not all pairs: {other:?}"),
    }
}

/// The name and length of RocksDB's current log file.
fn newest_log(dir: &Path) -> (OsString, u64) {
    let logs = files(&dir.join("rocksdb")).into_iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "log"));
    let (newest, bytes) = logs.max().expect("RocksDB has a log");
    (newest.file_name().expect("has one").to_owned(), bytes)
}

const PAGE_BYTES: usize = 4096;

/// The names and contents of the Raft log's files, by inode.
type LogFiles = BTreeMap<u64, (OsString, Vec<u8>)>;

fn log_files(dir: &Path) -> LogFiles {
    let paths = files(&dir.join("rocksdb/raft")).into_keys();
    let read = |path: PathBuf| {
        let number = path.metadata().expect("is there").ino();
        (number, (path.file_name().expect("has one").to_owned(), std::fs::read(path).expect("reads")))
    };
    paths.map(read).collect()
}

/// The name of the file that is being written.
fn newest(files: &LogFiles) -> Option<OsString> {
    files.values().map(|(name, _)| name).filter(|name| !is_spare(name)).max().cloned()
}

fn is_spare(name: &OsString) -> bool {
    name.to_string_lossy().starts_with("spare")
}

/// The real store, a state machine per group, and the synced data that a power loss must leave.
struct Real {
    dir: PathBuf,
    writer: Writer,
    machines: Vec<KvMachine>,
    /// RocksDB's log file, and its synced length.
    synced: (OsString, u64),
    synced_files: LogFiles,
}

/// Copies a directory in which RocksDB may be working. Repeats until nothing has changed during the copy.
fn copy(from: &Path, to: &Path) {
    loop {
        let before = files(from);
        let _ = std::fs::remove_dir_all(to);
        let copied = before.iter().all(|(path, _)| {
            let place = to.join(path.strip_prefix(from).expect("lies there"));
            std::fs::create_dir_all(place.parent().expect("has one")).expect("creates");
            // RocksDB may have deleted it meanwhile.
            std::fs::copy(path, place).is_ok()
        });
        if copied && files(from) == before {
            return;
        }
    }
}

/// The paths and lengths of all files below a directory.
fn files(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(files(&entry)),
            Ok(metadata) => {
                found.insert(entry, metadata.len());
            }
            Err(_) => {}
        }
    }
    found
}

impl Real {
    fn open(dir: &Path) -> Self {
        let store = open(dir);
        let open = |group| KvMachine::open(&store, uuid(group), KvOptions::default()).expect("opens");
        let machines = (0..GROUPS).map(open).collect();
        let (dirty, _) = crossbeam_channel::bounded(1);
        let (inbox, _) = inbox();
        let groups = (0..GROUPS).map(|group| (GroupNumber(group as u32), uuid(group))).collect();
        let writer = Writer {
            store,
            node: 1,
            sync: DiskSync::Background,
            dirty,
            inbox: Arc::new(inbox),
            groups,
            limits: HashMap::new(),
        };
        let mut real =
            Self { dir: dir.to_owned(), writer, machines, synced: Default::default(), synced_files: LogFiles::new() };
        // Everything that was recovered is durable.
        real.note_synced();
        real.synced_files = log_files(&real.dir);
        real
    }

    fn reopen(&mut self, group: usize) {
        drop(self.machines.remove(group));
        let machine = KvMachine::open(&self.writer.store, uuid(group), KvOptions::default()).expect("opens");
        self.machines.insert(group, machine);
    }

    fn note_synced(&mut self) {
        self.synced = newest_log(&self.dir);
    }

    fn sync(&mut self) {
        let mut written = log_files(&self.dir);
        self.writer.store.sync().expect("syncs");
        if newest(&written) == newest(&self.synced_files) {
            // Without a new file the directory was not synced, so renames are not durable yet.
            for (number, (name, _)) in &mut written {
                if let Some((synced, _)) = self.synced_files.get(number) {
                    name.clone_from(synced);
                }
            }
        }
        self.synced_files = written;
    }

    fn persist(&mut self, group: usize, persist: Persist) {
        let batch = self.writer.batch(GroupNumber(group as u32), persist);
        self.writer.store.write(&[batch], false).expect("writes");
    }

    /// Crashes the store. For a power loss, `lost` is the percentage of unsynced data that is lost.
    fn crash(self, random: &mut StdRng, lost: Option<u64>) {
        let dir = self.dir.clone();
        let left = dir.with_extension("left");
        copy(&dir, &left);
        if let Some(share) = lost {
            let (log, bytes) = newest_log(&left);
            let synced = if log == self.synced.0 { self.synced.1 } else { 0 };
            let file = std::fs::File::options().write(true).open(left.join("rocksdb").join(log)).expect("opens");
            file.set_len(bytes - (bytes - synced) * share / 100).expect("cuts");
            self.lose_pages(&left.join("rocksdb/raft"), random, share);
        }
        // Closing flushes everything into data files, which a crash does not, so replace them with the copy.
        drop(self);
        std::fs::remove_dir_all(&dir).expect("removes");
        std::fs::rename(&left, &dir).expect("moves");
    }

    /// Writes the Raft log's files to `folder` as a power loss may leave them: each page as last synced or last
    /// written.
    fn lose_pages(&self, folder: &Path, random: &mut StdRng, share: u64) {
        std::fs::remove_dir_all(folder).expect("removes");
        std::fs::create_dir(folder).expect("creates");
        let files = log_files(&self.dir);
        let newest = newest(&files);
        for (number, (name, mut bytes)) in files {
            let synced = self.synced_files.get(&number);
            let old = synced.map_or(&[][..], |(_, bytes)| bytes);
            for (place, page) in bytes.chunks_mut(PAGE_BYTES).enumerate() {
                if random.random_ratio(share as u32, 100) {
                    let old = old.chunks(PAGE_BYTES).nth(place).unwrap_or_default();
                    page.fill(0);
                    page[..old.len()].copy_from_slice(old);
                }
            }
            // The directory is synced before the next file is started.
            let may_be_lost = is_spare(&name) || Some(&name) == newest.as_ref();
            let name =
                if may_be_lost && random.random_bool(0.5) { synced.map(|(name, _)| name.clone()) } else { Some(name) };
            if let Some(name) = name {
                std::fs::write(folder.join(name), bytes).expect("writes");
            }
        }
    }

    fn state(&self, group: usize) -> State {
        let machine = &self.machines[group];
        let recovered = machine.recover().expect("recovers");
        State { applied: recovered.applied, pairs: all(machine), rows: recovered.rows.into_iter().collect() }
    }

    /// Loads a group's log as a starting node does.
    fn local(&self, group: usize) -> Option<LocalGroup> {
        self.writer.store.load(uuid(group), 0).expect("loads").map(local_group)
    }
}

fn same(real: &Real, disk: &disk::Disk) -> Result<(), String> {
    same_logs(real, disk)?;
    same_machines(real, disk)
}

fn same_machines(real: &Real, disk: &disk::Disk) -> Result<(), String> {
    for group in 0..GROUPS {
        let expected = disk.group(group).machine;
        let state = real.state(group);
        if state != expected {
            return Err(format!("group {group}: machine real={} model={}", state.applied, expected.applied));
        }
    }
    Ok(())
}

fn same_logs(real: &Real, disk: &disk::Disk) -> Result<(), String> {
    for group in 0..GROUPS {
        let expected = disk.group(group);
        let log = real.local(group);
        if log.as_ref() != expected.log.as_ref() {
            let report = |log: Option<&LocalGroup>| {
                log.map(|log| (log.term, log.commit, log.entries.base(), log.entries.last(), log.known))
            };
            return Err(format!(
                "group {group}: real={:?} model={:?}",
                report(log.as_ref()),
                report(expected.log.as_ref())
            ));
        }
    }
    Ok(())
}

/// Returns a random write that the core could request for this log.
fn change(random: &mut StdRng, group: usize, log: Option<&LocalGroup>) -> Persist {
    let mut persist = Persist::default();
    let (mut entries, term, commit) = match log {
        Some(log) => (log.entries.clone(), log.term, log.commit),
        None => {
            persist.birth = Some(Birth { name: format!("g{group}"), uuid: Uuid(uuid(group)), genesis_czxid: 7 });
            (Entries::new(Position::START), 0, 0)
        }
    };
    if random.random_bool(0.03) {
        let index = entries.base().index + random.random_range(0..500);
        let base = Position { index, term: term.max(1), hash: EntryHash([index as u8; 16]) };
        entries = Entries::new(base);
        persist.reset = Some(base);
    }
    let any = |random: &mut StdRng, entries: &Entries| {
        let base = entries.base().index;
        let last = entries.last().index;
        (base < last).then(|| random.random_range(base + 1..=last))
    };
    if let Some(from) = any(random, &entries)
        && random.random_bool(0.15)
    {
        persist.truncate_from = Some(from);
        entries.truncate(from);
    }
    let mut end = entries.last();
    for _ in 0..random.random_range(0..6) {
        let mut data = vec![0; random.random_range(0..3000)];
        random.fill_bytes(&mut data);
        let term = end.term.max(term).max(1) + u64::from(random.random_bool(0.02));
        let entry = Entry { index: end.index + 1, term, kind: 0, data: data.into(), context: Bytes::new() };
        end = end.next(&entry);
        entries.push(entry.clone(), end.hash);
        persist.entries.push((entry, end.hash));
    }
    if random.random_bool(0.5) {
        persist.hard_state = Some((end.term.max(term), end.index.min(commit + random.random_range(0..9))));
    }
    if let Some(to) = any(random, &entries)
        && random.random_bool(0.1)
    {
        persist.compact = entries.position(to);
    }
    if random.random_bool(0.3) {
        persist.known = Some(replica::Known { term, position: end });
    }
    persist
}

fn command(random: &mut StdRng, pairs: &mut BTreeMap<Bytes, Bytes>) -> Bytes {
    let key = Bytes::from(format!("k{}", random.random_range(0..40)));
    let mut value = vec![0; random.random_range(0..2000)];
    random.fill_bytes(&mut value);
    let value = Bytes::from(value);
    if random.random_bool(0.7) {
        pairs.insert(key.clone(), value.clone());
        KvCommand::put(key, value).encode_to_vec().into()
    } else {
        pairs.remove(&key);
        KvCommand::delete(key).encode_to_vec().into()
    }
}

/// How often each case of interest has occurred.
#[derive(Debug, Default)]
struct Seen {
    lost: u32,
    kept: u32,
    behind: u32,
    ahead: u32,
    deaths: u32,
    restores: u32,
}

/// Finds the model's state that matches the recovered store. The logs must have kept at least `least` unsynced writes.
fn found(real: &Real, disk: &disk::Disk, least: usize, seen: &mut Seen) -> Result<disk::Disk, String> {
    let unsynced = disk.unsynced();
    let all = disk.logged();
    let flushed = disk.machines;
    let after = |logs, machines| {
        let mut disk = disk.clone();
        disk.keep(logs, machines);
        disk
    };
    let logs = (all - unsynced + least..=all).rev().find(|logs| same_logs(real, &after(*logs, flushed)).is_ok());
    let Some(logs) = logs else { return same_logs(real, &after(all, flushed)).map(|()| disk.clone()) };
    let machines = (flushed..=all).rev().find(|machines| same_machines(real, &after(logs, *machines)).is_ok());
    let Some(machines) = machines else { return same_machines(real, &after(logs, flushed)).map(|()| disk.clone()) };
    seen.lost += u32::from(logs < all);
    seen.kept += u32::from(logs > all - unsynced);
    seen.behind += u32::from(same_machines(real, disk).is_err());
    seen.ahead += u32::from(machines > logs);
    Ok(after(logs, machines))
}

fn run(seed: u64, seen: &mut Seen) {
    let mut random = StdRng::seed_from_u64(seed);
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path().join("data");
    let mut disk = disk::Disk::default();
    let mut real = Real::open(&dir);
    for turn in 0..TURNS {
        let group = random.random_range(0..GROUPS);
        match random.random_range(0..100) {
            0..50 => {
                let persist = change(&mut random, group, disk.group(group).log.as_ref());
                disk.write(Write::Log(group, Box::new(persist.clone())));
                real.persist(group, persist);
            }
            50..85 => {
                let State { applied, mut pairs, mut rows } = disk.group(group).machine;
                let applied = applied + 1;
                let command = command(&mut random, &mut pairs);
                let row = (Bytes::from_static(b"row"), Bytes::from(applied.to_string()));
                rows.insert(row.0.clone(), row.1.clone());
                real.machines[group].apply(applied, &command);
                real.machines[group].commit(applied, &[(row.0, Some(row.1))]).expect("commits");
                disk.write(Write::Machine(group, State { applied, pairs, rows }));
            }
            85..88 => {
                // Restore one group's snapshot into the other. It is durable once the state machine is closed.
                let mut chunks = Vec::new();
                let view = real.machines[1 - group].snapshot().expect("a view");
                let written: Result<(), StorageError> = view.write_to(&mut |chunk| {
                    chunks.push(chunk);
                    Ok(())
                });
                written.expect("written");
                let State { pairs, .. } = disk.group(1 - group).machine;
                let applied = disk.group(group).machine.applied + 10;
                let mut restore = real.machines[group].restore().expect("begins");
                for chunk in &chunks {
                    restore.write(chunk).expect("takes");
                }
                restore.finish(applied, &[]).expect("finishes");
                real.reopen(group);
                real.note_synced();
                disk.write(Write::Machine(group, State { applied, pairs, rows: BTreeMap::new() }));
                disk.flush_machines();
                seen.restores += 1;
            }
            88..93 => {
                real.sync();
                disk.sync();
            }
            93..95 => {
                // The process crashes, but the operating system keeps what it wrote.
                real.crash(&mut random, None);
                real = Real::open(&dir);
                disk = found(&real, &disk, disk.unsynced(), seen)
                    .unwrap_or_else(|what| panic!("seed {seed} turn {turn}: after a death: {what}"));
                seen.deaths += 1;
            }
            95..98 => {
                let share = random.random_range(0..=100);
                real.crash(&mut random, Some(share));
                real = Real::open(&dir);
                // A prefix of the writes must remain. The store decides which.
                disk = found(&real, &disk, 0, seen)
                    .unwrap_or_else(|what| panic!("seed {seed} turn {turn}: no prefix of the writes is left: {what}"));
            }
            _ => same(&real, &disk).unwrap_or_else(|what| panic!("seed {seed} turn {turn}: {what}")),
        }
    }
}

#[test]
fn the_simulated_disk_matches_the_real_store_after_crashes_and_power_losses() {
    let mut seen = Seen::default();
    for seed in 0..4 {
        run(seed, &mut seen);
    }
    eprintln!("{seen:?}");
    assert!(seen.lost > 10 && seen.kept > 10 && seen.deaths > 10 && seen.restores > 10, "{seen:?}");
    assert!(seen.ahead > 0, "machines are ahead of their logs after a loss of power: {seen:?}");
    assert!(seen.behind > 10, "machines are behind their logs after a death: {seen:?}");
}
