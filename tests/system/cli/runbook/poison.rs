//! Runs the runbook's recovery from a poison command, on two nodes of a durable state machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest::{
    Client, GroupError, JoinError, MachineError, Node, Recovered, Restore, RowChange, Snapshot, StateMachine,
};
use bequest_harness::Process;
use bytes::Bytes;

use super::{RUNBOOK, commands};
use crate::support::program::{BEQUEST, check, command, json_of};
use crate::support::wait::{TIMEOUT, eventually};
use crate::support::zookeeper::ZooKeeper;

pub(super) const TITLE: &str = "Recover from a poison command\n";
const POISON: &[u8] = b"!\x1b[2J\xff";

/// Keeps the first byte of each command in a file, and panics at [`POISON`].
struct Initials {
    file: PathBuf,
    stored: (Vec<u8>, u64, BTreeMap<Vec<u8>, Vec<u8>>),
}

impl StateMachine for Initials {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let rows = self.stored.2.clone().into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Ok(Recovered { applied: self.stored.1, rows })
    }

    fn apply(&mut self, _: u64, command: &Bytes) -> Bytes {
        assert!(command != POISON, "poisoned");
        self.stored.0.push(command[0]);
        Bytes::new()
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.stored.1 = applied;
        for (key, value) in rows {
            self.stored.2.remove(&key[..]);
            self.stored.2.extend(value.as_ref().map(|value| (key.to_vec(), value.to_vec())));
        }
        fs::write(&self.file, rmp_serde::to_vec(&self.stored).expect("it encodes")).expect("a writable file");
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.stored.0.clone().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(View(self.stored.0.clone())))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restoring(self, Vec::new())))
    }
}

struct View(Vec<u8>);

impl Snapshot for View {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        self.0.chunks(16).try_for_each(|bytes| chunk(bytes.to_vec().into()))
    }
}

struct Restoring<'a>(&'a mut Initials, Vec<u8>);

impl Restore for Restoring<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1.extend(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.0.stored = (self.1, applied, rows.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect());
        self.0.commit(applied, &[])
    }
}

/// The process on one host.
struct Service {
    id: u64,
    dir: PathBuf,
    running: Option<(Node, Client)>,
}

impl Service {
    async fn start(&mut self, zk: &str) -> Result<(), JoinError> {
        let builder = Node::builder(self.id).zookeeper(zk).listen("127.0.0.1:0").data_dir(self.dir.join("node"));
        let (node, file) = (builder.open().await.expect("the node opens"), self.dir.join("state/file"));
        fs::create_dir_all(self.dir.join("state")).expect("a writable directory");
        let stored = fs::read(&file).map(|bytes| rmp_serde::from_slice(&bytes).expect("it decodes"));
        match node.join("orders", Initials { file, stored: stored.unwrap_or_default() }).await {
            Ok(group) => self.running = Some((node, group.client().with_timeout(TIMEOUT))),
            Err(error) => {
                drop(node.shutdown().await);
                return Err(error);
            }
        }
        Ok(())
    }

    fn client(&self) -> &Client {
        &self.running.as_ref().expect("a started service").1
    }

    /// Waits until the replica has stopped, and returns the index in its reason.
    async fn failed_index(&self) -> String {
        eventually("the replica to stop", async || {
            let reason = self.client().status().reason.to_string();
            let rest = reason.split_once("state machine panicked in apply: index=");
            rest.and_then(|(_, rest)| rest.split(':').next()).map(str::to_owned).ok_or(reason)
        })
        .await
    }
}

/// Runs the section, and returns what its commands print. `option` is that of the snapshot store.
async fn run_section(services: &mut [Service; 2], zk: &str, dir: &Path, option: &str) -> String {
    let section = RUNBOOK.split("\n## ").find(|section| section.starts_with(TITLE)).expect("the section");
    let (index, mut printed) = (services[0].failed_index().await, String::new());
    assert_eq!(services[1].failed_index().await, index);
    for (host, line) in commands(section) {
        let service = &mut services[host];
        match line {
            r#"systemctl stop "$SERVICE""# => drop(service.running.take().expect("it runs").0.shutdown().await),
            r#"systemctl start "$SERVICE""# => service.start(zk).await.expect("the node joins"),
            _ => {
                if line.starts_with("mv ") {
                    let joined = service.start(zk).await;
                    assert!(matches!(joined, Err(JoinError::Group(GroupError::ForeignState { .. }))), "{joined:?}");
                }
                let uuid = printed.split_whitespace().find_map(|field| field.strip_prefix("uuid=")).unwrap_or_default();
                let option = if line.starts_with("bequest restore") { option } else { "" };
                let script = format!("bequest() {{ \"$PROGRAM\" \"$@\"; }}; {line}{option}");
                let shell = Process::builder("bash").args(["-euc", &script]).dir(dir).env("PROGRAM", BEQUEST);
                let shell = shell.env("ZK", zk).env("GROUP", "orders").env("INDEX", &index).env("UUID", uuid);
                printed += &check(shell.env("EPOCH", "1").env("STATE", service.dir.join("state")), 0, "").await;
            }
        }
    }
    assert!(printed.contains(&format!("dropped_indexes={index}-")), "{printed}");
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn the_group_serves_again_with_every_acknowledged_write() {
    let zookeeper = ZooKeeper::shared().await;
    for has_store in [false, true] {
        let (zk, dir) = (format!("{}-{has_store}", zookeeper.url()), tempfile::tempdir().expect("a directory"));
        let store = dir.path().join("store");
        fs::create_dir(&store).expect("a writable directory");
        let option = if has_store { format!(" --snapshot-store file://{}", store.display()) } else { String::new() };
        check(command(&zk, &format!("init --group orders --voters 1,2 --wal-bytes 64KiB{option}")), 0, "created").await;
        let mut services = [1, 2].map(|id| Service { id, dir: dir.path().join(id.to_string()), running: None });
        for service in &mut services {
            service.start(&zk).await.expect("the node joins");
        }
        // More than the WAL holds, so the backup has a snapshot.
        let (client, mut expected) = (services[0].client().clone(), Vec::from_iter(100..150));
        for initial in &expected {
            client.propose(vec![*initial; 2000]).await.expect("a write");
        }
        let racing = client.clone().with_timeout(Duration::from_secs(3));
        let send_poison = async {
            tokio::select! {
                outcome = client.propose(POISON) => assert!(outcome.is_err(), "{outcome:?}"),
                _ = services[0].failed_index() => {}
            }
        };
        let (before, (), after) = tokio::join!(racing.propose("<"), send_poison, racing.propose(">"));
        let index: u64 = services[0].failed_index().await.parse().expect("a number");

        let printed = run_section(&mut services, &zk, dir.path(), &option).await;
        assert!(printed.contains(r#"kind=command bytes=6 preview="!\u{1b}[2J\xff""#), "{printed}");
        assert_eq!(fs::read(dir.path().join("poison.command")).expect("the command"), POISON);
        let state = services[0].client().read("").await.expect("a read");
        let raced = state.strip_prefix(&expected[..]).expect("every earlier write");
        for (initial, outcome) in [(b'<', before), (b'>', after)] {
            let is_dropped = printed.contains(&format!("preview=\"{}\"", char::from(initial)));
            assert!(!(is_dropped && raced.contains(&initial)), "{printed}");
            assert!(outcome.ok().is_none_or(|written| written.index < index && raced.contains(&initial)));
        }
        expected.extend(raced.iter().chain(b"+"));
        assert_eq!(services[1].client().propose("+").await.expect("a write").index >> 52, 1);
        for service in &services {
            assert_eq!(service.client().read("").await.expect("a read"), expected);
        }
        assert_eq!(json_of(&zk, "group list").await["groups"][0]["snapshot_store"].is_string(), has_store);
    }
}
