//! A typed durable state machine in a directory, through its adapter and on a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bequest::backup::{BackupJob, RestoreJob};
use bequest::durable::{self, CopyJob, Durable, DurableClient, DurableStateMachine, Received};
use bequest::limits::default_limits;
use bequest::testkit::{Cluster, ClusterBuilder, check_state_machine};
use bequest::{Bytes, Limits, MachineError, Recovered, RowChange, Stamp, StateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::{eventually, require};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    None,
    CommitDropsRows,
    CommitKeepsDeletedRows,
    RestoreDoesNothing,
    DiesBeforeMove,
    DiesAfterMove,
}

/// The length and the seed of each note, and the version under which it was applied.
type Notes = Vec<(usize, u64, u32)>;

#[derive(Default, Serialize, Deserialize)]
struct Contents {
    notes: Notes,
    upgrades: u32,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

struct Journal {
    dir: PathBuf,
    contents: Contents,
    defect: Defect,
}

type Machine = Durable<Journal>;

impl Journal {
    fn open(dir: &Path, defect: Defect) -> durable::Result<Self> {
        fs::create_dir_all(dir)?;
        let contents = match fs::read(dir.join("contents")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Contents::default(),
            read => rmp_serde::from_slice(&read?)?,
        };
        Ok(Self { dir: dir.to_owned(), contents, defect })
    }
}

impl DurableStateMachine for Journal {
    type Command = String;
    type Answer = usize;
    type Query = ();
    type QueryAnswer = Notes;

    fn apply(&mut self, _index: u64, note: String, stamp: Stamp) -> durable::Result<usize> {
        self.contents.notes.push((note.len(), stamp.seed, self.contents.upgrades + 1));
        Ok(self.contents.notes.len())
    }

    fn commit(&mut self, rows: &[RowChange]) -> durable::Result<()> {
        for (key, value) in rows {
            match (value, self.defect) {
                (_, Defect::CommitDropsRows) | (None, Defect::CommitKeepsDeletedRows) => None,
                (Some(value), _) => self.contents.rows.insert(key.to_vec(), value.to_vec()),
                (None, _) => self.contents.rows.remove(&key[..]),
            };
        }
        Ok(fs::write(self.dir.join("contents"), rmp_serde::to_vec(&self.contents)?)?)
    }

    fn rows(&self) -> durable::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(self.contents.rows.clone().into_iter().collect())
    }

    fn query(&self, (): ()) -> durable::Result<Notes> {
        Ok(self.contents.notes.clone())
    }

    fn snapshot(&mut self, to: PathBuf) -> durable::Result<CopyJob> {
        let view = rmp_serde::to_vec(&self.contents)?;
        Ok(Box::new(move || Ok(fs::create_dir(&to).and_then(|()| fs::write(to.join("contents"), view))?)))
    }

    fn open_copy(&self, path: &Path) -> durable::Result<Self> {
        Self::open(path, self.defect)
    }

    fn restore(&mut self, copy: Received) -> durable::Result<()> {
        match self.defect {
            Defect::RestoreDoesNothing => return Ok(()),
            Defect::DiesBeforeMove => return Err("died".into()),
            Defect::DiesAfterMove => return copy.move_to(&self.dir).and(Err("died".into())),
            _ => copy.move_to(&self.dir)?,
        }
        *self = Self::open(&self.dir, self.defect)?;
        Ok(())
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=2
    }

    fn upgrade_to(&mut self, _version: u32) -> durable::Result<()> {
        self.contents.upgrades += 1;
        Ok(())
    }

    fn state_digest(&self, _index: u64) -> Option<u64> {
        Some(self.contents.notes.iter().fold(0, |digest, (_, seed, _)| digest ^ seed))
    }
}

fn open(dir: &Path, defect: Defect) -> Machine {
    Durable::new(Journal::open(&dir.join("journal"), defect).expect("a readable state"), dir)
}

/// Applies one note whose seed is its index, and commits it with a row of this name.
fn write(machine: &mut Machine, index: u64, row: &'static str) -> Result<(), MachineError> {
    machine.set_stamp(Stamp::new(UNIX_EPOCH, index));
    machine.try_apply(index, &Machine::encode_command(&"note".to_owned()).expect("encodes"))?;
    machine.commit(index, &[(row.into(), Some("value".into()))])
}

fn recovered(applied: u64, row: &'static str) -> Recovered {
    Recovered { applied, rows: vec![(row.into(), "value".into())] }
}

/// Restores a snapshot with another index and other rows than its files have, as the replay of a backup can.
fn restore(machine: &mut Machine) -> Result<(), MachineError> {
    let dir = tempfile::tempdir().expect("a directory");
    let mut source = open(dir.path(), Defect::None);
    write(&mut source, 7, "source")?;
    let mut restore = machine.restore()?;
    source.snapshot()?.write_to(&mut |chunk| restore.write(chunk))?;
    restore.finish(9, &recovered(9, "restored").rows)
}

fn builder() -> ClusterBuilder<Machine> {
    Cluster::builder(|_, dir| open(dir, Defect::None)).limits(Limits { wal_bytes: 64 << 10, ..default_limits() })
}

async fn client(cluster: &Cluster<Machine>, node: u64) -> DurableClient<Journal> {
    let client = cluster.client(node).expect("a running node").with_timeout(std::time::Duration::from_secs(120));
    DurableClient::new(client).await.expect("the same state machine")
}

/// Writes more than the WAL holds, so that the beginning is only in snapshots.
async fn fill(client: &DurableClient<Journal>, before: usize) {
    for count in before + 1..=before + 25 {
        assert_eq!(client.propose("x".repeat(4000)).await.expect("no error").answer, count);
    }
}

#[test]
fn it_conforms_and_is_durable() -> TestResult {
    let commands = ["a", "bb", "ccc"].map(|note| Machine::encode_command(&note.to_owned()).expect("encodes"));
    assert!(check_state_machine(|dir| open(dir, Defect::None), &commands, &[Machine::encode_query(&())?])?.is_durable);
    Ok(())
}

#[test]
fn format_1_of_the_index_row_is_stable_and_others_are_refused() -> TestResult {
    let dir = tempfile::tempdir()?;
    open(dir.path(), Defect::None).commit(0x0102, &[])?;
    let mut journal = Journal::open(&dir.path().join("journal"), Defect::None).expect("readable");
    assert_eq!(journal.rows().expect("rows"), [(b"index".to_vec(), b"\x01\0\0\0\0\0\0\x01\x02".to_vec())]);
    assert_eq!(open(dir.path(), Defect::None).recover()?, Recovered { applied: 0x0102, rows: Vec::new() });
    for value in [Some("\x02\0\0\0\0\0\0\0\x01"), Some("\x01\0"), Some(""), None] {
        journal.commit(&[("other".into(), Some("".into())), ("index".into(), value.map(Bytes::from))]).expect("stored");
        let error = open(dir.path(), Defect::None).recover().expect_err("an unknown row");
        assert!(error.to_string().contains("cannot read the state machine's index row"), "{error}");
    }
    Ok(())
}

#[test]
fn a_crash_in_a_restore_leaves_either_state_with_its_own_index_and_rows() -> TestResult {
    let query = Machine::encode_query(&())?;
    for (defect, expected, seed) in
        [(Defect::DiesBeforeMove, recovered(1, "old"), 1), (Defect::DiesAfterMove, recovered(9, "restored"), 7)]
    {
        let dir = tempfile::tempdir()?;
        let mut machine = open(dir.path(), defect);
        write(&mut machine, 1, "old")?;
        assert!(restore(&mut machine).is_err_and(|error| error.to_string().contains("died")));
        for error in [write(&mut machine, 2, "old").err(), machine.query(&query).err(), machine.snapshot().err()] {
            assert!(error.is_some_and(|error| error.to_string().contains("join the group again")), "{defect:?}");
        }
        let mut machine = open(dir.path(), Defect::None);
        assert_eq!(machine.recover()?, expected);
        assert_eq!(Machine::decode_query_answer(&machine.query(&query)?)?, [(4, seed, 1)]);
    }
    Ok(())
}

#[test]
fn a_state_machine_that_mishandles_rows_is_stopped_at_once() -> TestResult {
    for (defect, method) in [
        (Defect::CommitDropsRows, "`commit`"),
        (Defect::CommitKeepsDeletedRows, "`commit`"),
        (Defect::RestoreDoesNothing, "`restore`"),
    ] {
        let dir = tempfile::tempdir()?;
        let mut machine = open(dir.path(), defect);
        let written = write(&mut machine, 1, "old");
        assert_eq!(written.is_err(), defect == Defect::CommitDropsRows);
        let error = written.and_then(|()| restore(&mut machine)).expect_err("lost rows").to_string();
        assert!(error.contains(&format!("`rows` does not return what {method} was given")), "{defect:?}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn notes_stamps_versions_and_sessions_survive_kills_and_wipes() -> TestResult {
    let mut cluster = builder().start().await?;
    let first = cluster.client(1)?;
    eventually("version 2", async || require(first.status(), |status| status.version == 2)).await;
    let (session, command) = (first.open_session().await?, Machine::encode_command(&"once".to_owned())?);
    let request = session.request(command)?;
    assert_eq!(Machine::decode_answer(&request.send().await?)?, 1);

    let leader = cluster.leader().await?;
    let survivor = client(&cluster, 3 - leader).await;
    tokio::join!(fill(&survivor, 1), cluster.kill(leader));
    let notes = survivor.read(()).await?;
    assert!(notes.iter().all(|(_, _, version)| *version == 2), "{notes:?}");
    assert!(notes.windows(2).all(|pair| pair[0].1 != pair[1].1), "each command has its own seed: {notes:?}");

    // The first restart restores over an old state, the second recovers, and the third starts from nothing.
    for is_wiped in [false, false, true] {
        if is_wiped {
            cluster.wipe(1).await?;
            cluster.wipe(2).await?;
        }
        cluster.restart(leader).await?;
        let client = client(&cluster, leader).await;
        let retried = client.propose_in_session(request.numbers(), "once".to_owned()).await?;
        assert_eq!((retried.answer, &client.read(()).await?), (1, &notes));
    }
    Ok(())
}

#[cfg(feature = "object-store")]
#[tokio::test]
async fn the_state_returns_from_a_snapshot_store_after_all_disks_are_wiped() -> TestResult {
    let store = tempfile::tempdir()?;
    let mut cluster = builder().start().await?;
    cluster.admin().move_to_store(cluster.group_name(), &format!("file://{}", store.path().display())).await?;
    fill(&client(&cluster, 1).await, 0).await;
    let notes = client(&cluster, 1).await.read(()).await?;
    let leader = cluster.client(cluster.leader().await?)?;
    eventually("a stored snapshot", async || leader.status().store.and_then(|it| it.contents).ok_or("none")).await;
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(2).await?;
    assert_eq!(client(&cluster, 2).await.read(()).await?, notes);
    Ok(())
}

#[tokio::test]
async fn a_restored_backup_binds_the_state_to_the_new_group() -> TestResult {
    let (mut cluster, dir) = (builder().start().await?, tempfile::tempdir()?);
    let (admin, name, file) = (cluster.admin(), cluster.group_name().to_owned(), dir.path().join("backup"));
    fill(&client(&cluster, 1).await, 0).await;
    let notes = client(&cluster, 1).await.read(()).await?;
    let info = BackupJob::new(&name, &file).run(&admin).await?;
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    admin.delete_group(&name, info.uuid).await?;
    RestoreJob::new(&file, 1).run(&admin).await?;
    for _ in 0..2 {
        cluster.restart(1).await?;
        assert_eq!(client(&cluster, 1).await.read(()).await?, notes);
    }
    Ok(())
}
