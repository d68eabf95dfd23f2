//! Several groups on one node, and a state machine of the user's own that misbehaves.

use std::sync::mpsc::{Receiver, channel};

use bequest::admin::GroupBuilder;
use bequest::{GroupError, MachineError, ProposeError, ReadError, ReplicaRole, Restore, Snapshot, StateMachine};
use bytes::Bytes;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, await_status, leads};
use crate::support::leader::{get, put};
use crate::support::wait::TIMEOUT;

/// Remembers the last command, in memory; one command is more than it can take, and at another it may wait to be told.
#[derive(Default)]
struct Last(Bytes, Option<Receiver<()>>);

impl StateMachine for Last {
    fn apply(&mut self, _index: u64, command: &Bytes) -> Bytes {
        assert_ne!(&command[..], b"poison", "cannot digest this");
        if let (b"hang", Some(told)) = (&command[..], &self.1) {
            let _ = told.recv();
        }
        std::mem::replace(&mut self.0, Bytes::copy_from_slice(command))
    }

    fn query(&self, _query: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.0.clone())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Err(MachineError::new("small logs need none"))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Err(MachineError::new("there is no snapshot"))
    }
}

/// Creates the default group, and the group `notes` with these members.
async fn with_notes(members: &[u64]) -> TestResult<Cluster> {
    Cluster::start().await?.with_group(GroupBuilder::new("notes", members)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_of_one_node_share_its_links_and_live_each_for_itself() -> TestResult {
    let cluster = with_notes(&[1, 2]).await?;
    let (one, orders) = cluster.lead(1).await?;
    let notes = one.join("notes", Last::default()).await?.client();
    leads(&notes).await;
    let (two, orders_two) = cluster.join(2).await?;
    let notes_two = two.join("notes", Last::default()).await?.client();
    for number in 0..50 {
        put(&orders, &format!("k{number}"), "v").await?;
        notes.group().propose(format!("n{number}")).await?;
    }
    // One of them moves; the other stays where it is.
    notes.election().resign().await?;
    leads(&notes_two).await;
    assert_eq!(notes_two.group().propose("from two").await?, "n49");
    assert_eq!(orders.status().role, ReplicaRole::Leader);
    put(&orders, "k0", "still one").await?;
    // A dead process takes all of its groups with it, to the one heir.
    drop((orders, notes, one));
    leads(&orders_two).await;
    assert_eq!(get(&orders_two, "k0").await?, Some("still one".into()));
    assert_eq!(notes_two.group().read("").await?, "from two");
    two.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_panics_stops_its_group_at_the_index_and_no_other() -> TestResult {
    let cluster = with_notes(&[1]).await?;
    let (one, orders) = cluster.lead(1).await?;
    let notes = one.join("notes", Last::default()).await?.client();
    leads(&notes).await;
    notes.group().propose("fine").await?;
    let poison = tokio::time::timeout(TIMEOUT, notes.group().propose("poison")).await?.expect_err("not applied");
    assert_eq!(poison, ProposeError::Unknown, "another release may apply it");
    let status = await_status(&notes, "the stop", |status| status.stopped.is_some()).await;
    let stopped = status.stopped.ok_or("stopped")?;
    let named =
        matches!(&stopped, GroupError::Failed { message } if message.contains("index=") && message.contains("digest"));
    assert!(named, "{stopped}");
    let after = notes.group().propose("fine again").await.expect_err("stopped");
    assert!(matches!(after, ProposeError::Stopped(_)), "{after}");
    let after = notes.read_stale("").await.expect_err("stopped");
    assert!(matches!(after, ReadError::Stopped(_)), "{after}");
    leads(&orders).await;
    put(&orders, "k", "v").await?;
    one.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_never_returns_loses_its_group_to_the_other_node() -> TestResult {
    let cluster = with_notes(&[1, 2]).await?;
    let (one, _) = cluster.join(1).await?;
    let (tell, told) = channel();
    let notes = one.join("notes", Last(Bytes::new(), Some(told))).await?.client();
    leads(&notes).await;
    let (two, _) = cluster.join(2).await?;
    let notes_two = two.join("notes", Last::default()).await?.client();
    notes.group().propose("fine").await?;
    let hangs = tokio::spawn({
        let notes = notes.clone();
        async move { notes.group().propose("hang").await }
    });
    // It has half a minute.
    leads(&notes_two).await;
    assert_eq!(notes_two.group().propose("more").await?, "hang");
    let reason = notes.status().reason;
    assert!(reason.contains("the state machine does not answer"), "{reason}");
    drop(tell);
    assert_eq!(hangs.await??, "fine");
    one.shutdown().await?;
    two.shutdown().await?;
    Ok(())
}
