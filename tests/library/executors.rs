//! Public calls work outside Tokio, and in a runtime without timers or I/O.

use std::time::Duration;

use bequest::ReadError;
use bequest::backup::{BackupJob, RestoreJob, verify};
use bequest::testkit::Cluster;

use crate::TestResult;
use crate::set::{Defect, Set};

async fn call_everything() -> TestResult {
    let mut cluster = Cluster::builder(|_, dir| Set::open(dir, Defect::None)).start().await?;
    let leader = cluster.leader().await?;
    let (client, admin) = (cluster.client(3 - leader)?, cluster.admin());
    let written = client.propose("a").await?.index;
    assert_eq!(client.changes(written).next().await?.command, "a");
    let session = client.open_session().await?;
    session.propose("b").await?;
    session.close().await?;
    assert!(client.barrier().await? > written);
    assert_eq!(client.read("").await?, "ab");
    let never = client.clone().with_timeout(Duration::from_millis(20)).read_at(1 << 40, "").await;
    assert!(matches!(never, Err(ReadError::Busy { .. })), "{never:?}");
    client.election().enter().await?;
    assert_eq!(client.election().members().await?.len(), 2);

    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup");
    let info = BackupJob::new(cluster.group_name(), &file).run(&admin).await?;
    assert_eq!(verify(&file).await?, info);
    RestoreJob::new(&file, 1).name("copy").run(&admin).await?;
    assert_eq!(admin.groups().await?.len(), 2);

    // These load a stored log.
    cluster.restart(leader).await?;
    cluster.rejoin("test", leader).await?;
    assert_eq!(cluster.client(leader)?.read("").await?, "ab");

    // A handle outlives its node, and the node's threads.
    cluster.kill(3 - leader).await;
    assert!(matches!(client.read("").await, Err(ReadError::ShuttingDown | ReadError::Stopped(_))));
    Ok(())
}

#[test]
fn calls_work_outside_a_runtime() -> TestResult {
    async_io::block_on(Box::pin(call_everything()))
}

#[test]
fn calls_work_in_a_runtime_without_timers() -> TestResult {
    tokio::runtime::Builder::new_current_thread().build()?.block_on(Box::pin(call_everything()))
}
