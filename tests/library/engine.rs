//! A durable state machine that acts like RocksDB without its WAL: it copies late, and writes its file only in a flush.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest::backup::{BackupError, BackupJob, Entries, RestoreJob};
use bequest::durable::{
    self, CopyJob, CopyKind, CouldNotCheck, Durable, DurableClient, DurableStateMachine, FlushJob, Received,
};
use bequest::limits::default_limits;
use bequest::testkit::{Cluster, Rule, check_state_machine};
use bequest::unstable::apply::Applier;
use bequest::unstable::command::Command;
use bequest::unstable::replica::Apply;
use bequest::{Bytes, Limits, ReasonCode, RowChange, Stamp, StateMachine};
use bequest_recovery::backup::{FileReader, FileWriter, Item, verify};
use bequest_recovery::entry::Entry;
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::{eventually, require};

/// A copy waits this long for two later commands.
const COPY_WAIT: Duration = Duration::from_millis(200);
const LATER_COMMANDS: u64 = 2;
const COMMAND_BYTES: usize = 1_000;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Contents {
    /// The number of commands. It shows one that is skipped or applied twice.
    count: u64,
    version: u32,
    /// `verify_copy` has no `self`, so the copy tells it to fail.
    is_uncheckable: bool,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// What a test changes and observes on all nodes.
#[derive(Default)]
struct Host {
    copies_the_file: AtomicBool,
    cannot_check: AtomicBool,
    cannot_open_copies: AtomicBool,
    /// `Late` unless it is set.
    copy_kind: Mutex<Option<CopyKind>>,
    flush_fails: AtomicBool,
    /// The count in the last copy that was later than its snapshot.
    late_count: AtomicU64,
}

struct Engine {
    path: PathBuf,
    host: Arc<Host>,
    contents: Contents,
    /// The job of a snapshot, and the count that it waits for.
    waiting_copy: Option<(Sender<Contents>, u64)>,
    /// A copy is written when it is closed. The state itself is not, as after a kill.
    is_copy: bool,
}

type Machine = Durable<Engine>;

fn read(path: &Path) -> durable::Result<Contents> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Contents::default()),
        bytes => Ok(rmp_serde::from_slice(&bytes?)?),
    }
}

fn write(path: &Path, contents: &Contents) -> durable::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(path.parent().ok_or("no parent")?)?;
    rmp_serde::encode::write(&mut file, contents)?;
    file.persist(path)?;
    Ok(())
}

impl Engine {
    fn open(path: &Path, host: &Arc<Host>, is_copy: bool) -> durable::Result<Self> {
        Ok(Self { path: path.to_owned(), host: host.clone(), contents: read(path)?, waiting_copy: None, is_copy })
    }
}

impl DurableStateMachine for Engine {
    type Command = String;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = (u64, u32);

    fn apply(&mut self, _index: u64, _padding: String, _stamp: Stamp) -> durable::Result<u64> {
        self.contents.count += 1;
        Ok(self.contents.count)
    }

    fn commit(&mut self, rows: &[RowChange]) -> durable::Result<()> {
        for (key, value) in rows {
            match value {
                Some(value) => self.contents.rows.insert(key.to_vec(), value.to_vec()),
                None => self.contents.rows.remove(&key[..]),
            };
        }
        if let Some((job, _)) = self.waiting_copy.take_if(|(_, count)| self.contents.count >= *count)
            && job.send(self.contents.clone()).is_ok()
        {
            self.host.late_count.store(self.contents.count, Ordering::Relaxed);
        }
        if self.is_copy {
            write(&self.path, &self.contents)?;
        }
        Ok(())
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        if self.host.flush_fails.swap(false, Ordering::Relaxed) {
            return Some(Box::new(|| Err("the disk is full".into())));
        }
        let path = self.path.clone();
        let contents = self.contents.clone();
        Some(Box::new(move || write(&path, &contents)))
    }

    fn rows(&self) -> durable::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(self.contents.rows.clone().into_iter().collect())
    }

    fn has_data(&self) -> durable::Result<Option<bool>> {
        Ok(Some(self.contents.count > 0))
    }

    fn query(&self, (): ()) -> durable::Result<(u64, u32)> {
        Ok((self.contents.count, self.contents.version))
    }

    fn snapshot(&mut self, to: PathBuf) -> durable::Result<CopyJob> {
        if self.host.copies_the_file.load(Ordering::Relaxed) {
            fs::copy(&self.path, to)?;
            return Ok(Box::new(|| Ok(())));
        }
        let is_uncheckable = self.host.cannot_check.load(Ordering::Relaxed);
        let view = self.contents.clone();
        let (job, later) = channel();
        self.waiting_copy = Some((job, view.count + LATER_COMMANDS));
        Ok(Box::new(move || {
            let copy = later.recv_timeout(COPY_WAIT).unwrap_or(view);
            drop(later);
            write(&to, &Contents { is_uncheckable, ..copy })
        }))
    }

    fn copy_kind(&self) -> CopyKind {
        self.host.copy_kind.lock().expect("no panic").unwrap_or(CopyKind::Late)
    }

    fn verify_copy(path: &Path) -> durable::Result<()> {
        if read(path)?.is_uncheckable {
            return Err(CouldNotCheck::new("IO error: the lock is held").into());
        }
        Ok(())
    }

    fn open_copy(&self, path: &Path) -> durable::Result<Self> {
        if self.host.cannot_open_copies.load(Ordering::Relaxed) {
            return Err("the copy lacks its options".into());
        }
        Self::open(path, &self.host, true)
    }

    fn restore(&mut self, copy: Received) -> durable::Result<()> {
        copy.move_to(&self.path)?;
        *self = Self::open(&self.path, &self.host, false)?;
        Ok(())
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=2
    }

    fn upgrade_to(&mut self, _version: u32) -> durable::Result<()> {
        self.contents.version += 1;
        Ok(())
    }

    fn state_digest(&self, _index: u64) -> Option<u64> {
        Some(self.contents.count)
    }
}

fn open(dir: &Path, host: &Arc<Host>) -> Machine {
    Durable::new(Engine::open(&dir.join("state"), host, false).expect("a readable state"), dir)
}

fn host_with(kind: CopyKind) -> Arc<Host> {
    Arc::new(Host { copy_kind: Some(kind).into(), ..Host::default() })
}

async fn start(host: &Arc<Host>) -> Cluster<Machine> {
    let host = host.clone();
    let builder = Cluster::builder(move |_, dir| open(dir, &host));
    builder.limits(Limits { wal_bytes: 64 << 10, ..default_limits() }).start().await.expect("it starts")
}

async fn client(cluster: &Cluster<Machine>, node: u64) -> DurableClient<Engine> {
    let client = cluster.client(node).expect("a running node").with_timeout(Duration::from_secs(120));
    DurableClient::new(client).await.expect("the same state machine")
}

async fn add(client: &DurableClient<Engine>) -> u64 {
    client.propose("x".repeat(COMMAND_BYTES)).await.expect("no error").answer
}

/// Writes in a session until the newest snapshot is a late copy. Returns the index of each command.
async fn write_until_late(cluster: &Cluster<Machine>, host: &Host) -> Vec<u64> {
    let leader = client(cluster, cluster.leader().await.expect("a leader")).await;
    let session = leader.open_session().await.expect("a session");
    let mut indexes = Vec::new();
    loop {
        let request = session.request("x".repeat(COMMAND_BYTES)).expect("it encodes");
        indexes.push(request.send().await.expect("no error").index);
        if indexes.len() > 100 && host.late_count.load(Ordering::Relaxed) == indexes.len() as u64 {
            return indexes;
        }
    }
}

async fn wipe_all(cluster: &mut Cluster<Machine>) -> TestResult {
    cluster.wipe(1).await?;
    Ok(cluster.wipe(2).await?)
}

#[test]
fn a_late_copy_conforms_only_if_it_is_declared_and_has_the_last_batches() -> TestResult {
    let commands = ["a", "b", "c"].map(|padding| Machine::encode_command(&padding.to_owned()).expect("encodes"));
    let queries = [Machine::encode_query(&())?];
    let host = Arc::<Host>::default();
    assert!(check_state_machine(|dir| open(dir, &host), &commands, &queries)?.is_durable);
    host.copies_the_file.store(true, Ordering::Relaxed);
    let violation = check_state_machine(|dir| open(dir, &host), &commands, &queries).expect_err("a stale copy");
    assert_eq!(violation.rule, Rule::Snapshot, "{violation}");
    let host = host_with(CopyKind::View);
    let violation = check_state_machine(|dir| open(dir, &host), &commands, &queries).expect_err("it is undeclared");
    assert!(violation.detail.contains("return `CopyKind::Late`"), "{violation}");
    Ok(())
}

#[tokio::test]
async fn late_copies_apply_no_command_twice_after_rebirths_and_restarts() -> TestResult {
    let host = Arc::default();
    let mut cluster = start(&host).await;
    let mut count = write_until_late(&cluster, &host).await.len() as u64;
    for is_wiped in [true, false, true] {
        let session = client(&cluster, 1).await.open_session().await?;
        let request = session.request("once".to_owned())?;
        count += 1;
        assert_eq!(request.send().await?.answer, count);
        if is_wiped {
            wipe_all(&mut cluster).await?;
        }
        for node in [1, 2] {
            cluster.restart(node).await?;
            let client = client(&cluster, node).await;
            assert_eq!(client.propose_in_session(request.numbers(), "once".to_owned()).await?.answer, count);
            assert_eq!(client.read(()).await?, (count, 1));
        }
        for _ in 0..40 {
            count += 1;
            assert_eq!(add(&client(&cluster, 2).await).await, count);
        }
    }
    assert_eq!(cluster.client(1)?.status().divergence, None);
    Ok(())
}

/// Writes until the group's newest snapshot is a late copy, and stays so. Returns the index of each command.
async fn publish_late_copy(cluster: &Cluster<Machine>, host: &Host) -> Vec<u64> {
    let indexes = write_until_late(cluster, host).await;
    let leader = cluster.client(cluster.leader().await.expect("a leader")).expect("it runs");
    let is_newest = |status: &bequest::Status| status.snapshot_index + 2 * LATER_COMMANDS >= indexes[indexes.len() - 1];
    eventually("the last copy is published", async || require(leader.status(), is_newest)).await;
    indexes
}

/// Restarts a node that cannot restore its snapshot, and returns the cause.
async fn fail_to_restart(cluster: &mut Cluster<Machine>, node: u64) -> String {
    match cluster.restart(node).await {
        Ok(()) => cluster.client(node).expect("it runs").ended().await.expect("a cause").to_string(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn a_stored_late_copy_is_refused_until_it_is_declared() -> TestResult {
    let host = host_with(CopyKind::Late);
    let mut cluster = start(&host).await;
    cluster.kill(2).await;
    let count = publish_late_copy(&cluster, &host).await.len() as u64;
    wipe_all(&mut cluster).await?;
    *host.copy_kind.lock().expect("no panic") = Some(CopyKind::View);
    for node in [1, 2] {
        let error = fail_to_restart(&mut cluster, node).await;
        assert!(error.contains("return `CopyKind::Late`"), "{error}");
        cluster.kill(node).await;
    }
    *host.copy_kind.lock().expect("no panic") = Some(CopyKind::Late);
    for node in [1, 2] {
        cluster.restart(node).await?;
        assert_eq!(client(&cluster, node).await.read(()).await?.0, count);
    }
    Ok(())
}

#[tokio::test]
async fn a_backup_with_a_late_copy_is_restored_unless_it_is_cut_before_that_copy() -> TestResult {
    let host = Arc::default();
    let mut cluster = start(&host).await;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup");
    let admin = cluster.admin();
    let name = cluster.group_name().to_owned();
    let indexes = publish_late_copy(&cluster, &host).await;
    let copy = indexes[indexes.len() - 1];
    let first_restorable = async || {
        BackupJob::new(&name, &file).run(&admin).await.expect("a backup");
        *Entries::open(&file, 0..=0).await.expect("a backup").restorable()[0].start()
    };
    eventually("the copy's entry", async || require(first_restorable().await, |first| *first == copy)).await;
    let uuid = admin.group(&name).await?.uuid;

    wipe_all(&mut cluster).await?;
    admin.delete_group(&name, uuid).await?;
    RestoreJob::new(&file, 1).run(&admin).await?;
    for _ in 0..2 {
        cluster.restart(1).await?;
        assert_eq!(client(&cluster, 1).await.read(()).await?, (indexes.len() as u64, 1));
    }

    // The second backup has the first one's log inside its snapshot.
    let second = dir.path().join("second");
    BackupJob::new(&name, &second).run(&admin).await?;
    let destroy = async |cluster: &mut Cluster<Machine>| {
        wipe_all(cluster).await?;
        admin.delete_group(&name, admin.group(&name).await?.uuid).await?;
        TestResult::Ok(())
    };
    destroy(&mut cluster).await?;
    let snapshot = verify(fs::File::open(&file)?)?.base;
    for (input, cut) in [(&file, snapshot), (&file, copy - 1), (&second, snapshot)] {
        let refused = RestoreJob::new(input, 2).up_to(cut).run(&admin).await;
        assert!(
            matches!(&refused, Err(BackupError::Index(error)) if *error.available[0].start() == copy),
            "{refused:?}"
        );
    }
    RestoreJob::new(&file, 2).up_to(copy).run(&admin).await?;
    cluster.restart(1).await?;
    assert_eq!(client(&cluster, 1).await.read(()).await?.0, indexes.len() as u64);

    end_log_at(&file, copy)?;
    for (epoch, cut) in [(3, snapshot), (4, copy - 1)] {
        destroy(&mut cluster).await?;
        RestoreJob::new(&file, epoch).up_to(cut).run(&admin).await?;
        let error = fail_to_restart(&mut cluster, 1).await;
        assert!(error.contains("ends before its snapshot's copy"), "cut={cut}: {error}");
    }
    Ok(())
}

/// Drops a backup's entries after `last`. Like one of release 0.1.8, it then does not show how late its copy is.
fn end_log_at(file: &Path, last: u64) -> TestResult {
    let bytes = fs::read(file)?;
    let mut reader = FileReader::new(&bytes[..])?;
    let mut writer = FileWriter::new(Vec::new(), verify(&bytes[..])?.base)?;
    loop {
        match reader.read()? {
            Item::Entries(entries) => {
                entries.into_iter().filter(|entry| entry.index <= last).try_for_each(|entry| writer.entry(entry))?;
            }
            Item::Chunk(chunk) => writer.chunk(&chunk)?,
            Item::End(summary) => return Ok(fs::write(file, writer.finish(&summary.metadata)?)?),
        }
    }
}

/// Writes until a snapshot fails with `cause`, and then checks that a rebirth has every write.
async fn survive_failing_snapshots(mut cluster: Cluster<Machine>, host: &Host, cause: &str) -> TestResult {
    let clients = [client(&cluster, 1).await, client(&cluster, 2).await];
    let is_failing = |client: &DurableClient<Engine>| {
        let status = client.client().status();
        status.reason_code == ReasonCode::SnapshotFailing && status.reason.contains(cause)
    };
    let mut count = 0;
    while !clients.iter().any(is_failing) {
        assert!(count < 5_000, "no snapshot has failed");
        count = add(&clients[0]).await;
    }
    wipe_all(&mut cluster).await?;
    host.cannot_open_copies.store(false, Ordering::Relaxed);
    for node in [1, 2] {
        cluster.restart(node).await?;
        assert_eq!(client(&cluster, node).await.read(()).await?.0, count);
    }
    Ok(())
}

#[tokio::test]
async fn an_undeclared_late_copy_is_not_published() -> TestResult {
    let host = host_with(CopyKind::View);
    survive_failing_snapshots(start(&host).await, &host, "return `CopyKind::Late`").await
}

#[cfg(feature = "object-store")]
#[tokio::test]
async fn an_undeclared_late_copy_is_not_published_in_a_store() -> TestResult {
    let host = host_with(CopyKind::View);
    let cluster = start(&host).await;
    let store = tempfile::tempdir()?;
    cluster.admin().move_to_store(cluster.group_name(), &format!("file://{}", store.path().display())).await?;
    survive_failing_snapshots(cluster, &host, "return `CopyKind::Late`").await
}

#[tokio::test]
async fn a_copy_that_cannot_be_opened_is_not_published() -> TestResult {
    let host = Arc::new(Host { cannot_open_copies: true.into(), ..Host::default() });
    survive_failing_snapshots(start(&host).await, &host, "the copy lacks its options").await
}

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Writes the snapshot of index 2 from a copy whose rows have the index `copy`, as the applier or as a wrapper would.
fn write_copy_at(copy: u64, kind: CopyKind, is_wrapped: bool) -> Outcome<Vec<Bytes>> {
    let host = host_with(kind);
    host.copies_the_file.store(true, Ordering::Relaxed);
    let dir = tempfile::tempdir()?;
    let mut machine = open(dir.path(), &host);
    machine.commit(copy, &[])?;
    machine.begin_flush().ok_or("no job")?().map_err(|error| error.to_string())?;
    machine.commit(2, &[])?;
    let mut chunks = Vec::new();
    let mut collect = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    if is_wrapped {
        machine.snapshot()?.write_to(&mut collect)?;
    } else {
        let mut source = Applier::recover(Box::new(machine))?;
        source.snapshot()?.write_to(&mut collect)?;
    }
    Ok(chunks)
}

/// Restores that snapshot, which was published unchecked. Returns the state's index.
fn restore_copy_at(copy: u64, kind: CopyKind) -> Outcome<u64> {
    let host = host_with(kind);
    let dir = tempfile::tempdir()?;
    let mut target = Applier::recover(Box::new(open(dir.path(), &host)))?;
    let mut restoring = target.restore()?;
    for chunk in write_copy_at(copy, CopyKind::DataOnly, false)? {
        restoring.write(chunk)?;
    }
    restoring.finish(2)?;
    drop(target);
    Ok(open(dir.path(), &host).recover()?.applied)
}

#[test]
fn a_copy_of_another_index_than_its_snapshot_is_refused_unless_its_kind_explains_that() -> TestResult {
    use CopyKind::{DataOnly, Late, View};
    for (copy, kind, restored) in [(2, View, 2), (2, Late, 2), (3, Late, 3), (1, DataOnly, 2), (3, DataOnly, 2)] {
        write_copy_at(copy, kind, false)?;
        write_copy_at(copy, kind, true)?;
        assert_eq!(restore_copy_at(copy, kind)?, restored, "copy={copy} {kind:?}");
    }
    for (copy, kind, remedy) in
        [(3, View, "CopyKind::Late"), (1, View, "every committed"), (1, Late, "every committed")]
    {
        let error = restore_copy_at(copy, kind).expect_err("another index").to_string();
        assert!(error.contains(&format!("copy={copy} snapshot=2")) && error.contains(remedy), "{error}");
        for is_wrapped in [false, true] {
            assert_eq!(write_copy_at(copy, kind, is_wrapped).expect_err("another index").to_string(), error);
        }
    }
    Ok(())
}

#[test]
fn a_snapshot_that_is_taken_behind_a_restored_late_copy_can_be_restored() -> TestResult {
    let host = Arc::<Host>::default();
    let dirs = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    let [mut first, mut second, mut third] =
        dirs.each_ref().map(|dir| Applier::recover(Box::new(open(dir.path(), &host))).expect("an empty state"));
    let apply = |applier: &mut Applier, command: Command| {
        let entry = Entry { index: applier.applied() + 1, term: 1, data: command.encode(), ..Entry::default() };
        applier.apply(vec![Apply { entry, token: None }]).map(drop)
    };
    let padding = Command::Plain(Machine::encode_command(&String::new())?);
    apply(&mut first, padding.clone())?;
    let snapshot = first.snapshot()?;
    for command in [Command::OpenSession, padding.clone(), padding] {
        apply(&mut first, command)?;
    }
    let mut restoring = second.restore()?;
    snapshot.write_to(&mut |chunk| restoring.write(chunk))?;
    restoring.finish(1)?;
    let mut restoring = third.restore()?;
    second.snapshot()?.write_to(&mut |chunk| restoring.write(chunk))?;
    restoring.finish(1)?;
    assert_eq!((third.applied(), third.state_index()), (1, 4));
    Ok(())
}

#[tokio::test]
async fn a_copy_that_could_not_be_checked_makes_no_state_corrupt() -> TestResult {
    let host = Arc::<Host>::default();
    let cluster = start(&host).await;
    let leader = cluster.client(cluster.leader().await?)?;
    let writer = client(&cluster, 1).await;
    host.cannot_check.store(true, Ordering::Relaxed);
    for _ in 0..25 {
        add(&writer).await;
    }
    let is_failing = |status: &bequest::Status| status.reason.contains("could not check the copy: IO error");
    let status = eventually("a failed snapshot", async || require(leader.status(), is_failing)).await;
    assert_eq!(status.reason_code, ReasonCode::SnapshotFailing, "{status:?}");
    host.cannot_check.store(false, Ordering::Relaxed);
    for count in 26..=100 {
        assert_eq!(add(&writer).await, count);
    }
    Ok(())
}

#[cfg(feature = "object-store")]
#[tokio::test]
async fn a_restart_needs_no_store_although_only_flushes_are_durable() -> TestResult {
    let host = Arc::default();
    let mut cluster = start(&host).await;
    let dir = tempfile::tempdir()?;
    let store = dir.path().join("store");
    fs::create_dir(&store)?;
    cluster.admin().move_to_store(cluster.group_name(), &format!("file://{}", store.display())).await?;
    let leader = cluster.leader().await?;
    let writer = client(&cluster, leader).await;
    for _ in 0..200 {
        add(&writer).await;
    }
    let leader = cluster.leader().await?;
    cluster.kill(leader).await;
    cluster.kill(3 - leader).await;
    fs::rename(&store, dir.path().join("away"))?;
    cluster.restart(leader).await?;
    assert_eq!(client(&cluster, leader).await.read(()).await?, (200, 1));
    Ok(())
}

#[tokio::test]
async fn a_failed_flush_stops_its_replica_and_the_other_one_serves() -> TestResult {
    let host = Arc::<Host>::default();
    let cluster = start(&host).await;
    let clients = [client(&cluster, 1).await, client(&cluster, 2).await];
    host.flush_fails.store(true, Ordering::Relaxed);
    let write = async {
        loop {
            drop(clients[0].propose("x".repeat(COMMAND_BYTES)).await);
            tokio::task::yield_now().await;
        }
    };
    let (cause, survivor) = tokio::select! {
        cause = clients[0].client().ended() => (cause, &clients[1]),
        cause = clients[1].client().ended() => (cause, &clients[0]),
        never = write => never,
    };
    let cause = cause.ok_or("no cause")?.to_string();
    assert!(cause.contains("cannot flush up to index=") && cause.contains("the disk is full"), "{cause}");
    add(survivor).await;
    Ok(())
}
