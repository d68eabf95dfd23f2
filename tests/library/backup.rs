//! Backup, rescue and restore of a custom durable state machine, through the library.

mod poison;
mod repeated;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};

use bequest::backup::{BackupJob, RescueJob, RestoreJob, Stage, verify};
use bequest::limits::default_limits;
use bequest::storage::{GroupMeta, HardState, Identity, LogBatch, LogEntry, Options, Store};
use bequest::testkit::{Cluster, ClusterError};
use bequest::{GroupError, JoinError, Limits, ProposeError, StateMachine};

use crate::set::{Defect, Set};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns a cluster whose set is 0 to 39, and the state machine directory of node 1.
async fn filled(wal_bytes: u64) -> Outcome<(Cluster<Set>, PathBuf)> {
    let first_dir = Arc::new(Mutex::new(None));
    let seen = first_dir.clone();
    let builder = Cluster::builder(move |_, dir: &Path| {
        seen.lock().expect("not poisoned").get_or_insert(dir.to_owned());
        Set::open(dir, Defect::None)
    });
    let cluster = builder.limits(Limits { wal_bytes, ..default_limits() }).start().await?;
    for item in 0..40 {
        cluster.client(1)?.propose(vec![item; 2000]).await?;
    }
    let dir = first_dir.lock().expect("not poisoned").clone().ok_or("no node started")?;
    Ok((cluster, dir))
}

async fn destroy(cluster: &mut Cluster<impl StateMachine>) -> Outcome {
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    let (admin, name) = (cluster.admin(), cluster.group_name());
    admin.delete_group(name, admin.group(name).await?.uuid).await?;
    Ok(())
}

async fn assert_serves(cluster: &mut Cluster<Set>, epoch: u64) -> Outcome {
    for node in [1, 2] {
        cluster.restart(node).await?;
        assert_eq!(cluster.client(node)?.read("").await?, Vec::from_iter(0..40));
    }
    for answer in ["added", "removed"] {
        let committed = cluster.client(2)?.propose(vec![99]).await?;
        assert_eq!((committed.index >> 52, committed.answer), (epoch, answer.into()));
    }
    Ok(())
}

#[tokio::test]
async fn a_restored_group_has_the_state_but_not_the_sessions_and_can_be_backed_up_again() -> Outcome {
    // With and without a snapshot.
    for wal_bytes in [64 << 10, 1 << 20] {
        let ((mut cluster, _), dir) = (filled(wal_bytes).await?, tempfile::tempdir()?);
        let (file, admin) = (dir.path().join("backup"), cluster.admin());
        let session = cluster.client(cluster.leader().await?)?.open_session().await?.id();
        for epoch in [1, 5] {
            let info = BackupJob::new(cluster.group_name(), &file).run(&admin).await?;
            assert_eq!(verify(&file).await?, info);
            destroy(&mut cluster).await?;
            let (restored, _) = RestoreJob::new(&file, epoch).run(&admin).await?;
            assert_ne!(restored.uuid, info.uuid);
            assert_serves(&mut cluster, epoch).await?;
        }
        let request = bequest::session::SessionRequest { session, sequence: 1, lowest_open: 1 };
        let retried = cluster.client(cluster.leader().await?)?.propose_in_session(request, vec![1]).await;
        assert_eq!(retried, Err(ProposeError::SessionGone { session }));
    }
    Ok(())
}

#[tokio::test]
async fn a_rescued_group_cannot_be_joined_until_its_cancelled_restore_is_repeated() -> Outcome {
    let ((mut cluster, machine_dir), dir) = (filled(64 << 10).await?, tempfile::tempdir()?);
    let (file, admin) = (dir.path().join("backup"), cluster.admin());
    cluster.kill(1).await;
    let job = RescueJob::open(machine_dir.with_file_name("node"), cluster.group_name(), &file).await?;
    let info = job.run(move |_| Ok(Set::open(&machine_dir, Defect::None))).await?;
    assert_eq!((info.rescued.map(|rescued| rescued.node), info.members), (Some(1), vec![1]));
    destroy(&mut cluster).await?;

    // The job waits in its first report of the upload until it has been cancelled.
    let ((uploading, mut began), (resume, paused)) = (tokio::sync::mpsc::unbounded_channel(), mpsc::channel::<()>());
    let job = RestoreJob::new(&file, 1).members(&[1, 2]).on_progress(move |progress| {
        if progress.stage == Stage::Uploading && uploading.send(()).is_ok() {
            let _ = paused.recv();
        }
    });
    tokio::select! {
        result = job.run(&admin) => panic!("not paused: {result:?}"),
        _ = began.recv() => {}
    }
    let joined = cluster.restart(1).await;
    assert!(matches!(joined, Err(ClusterError::Join(JoinError::Group(GroupError::Restoring { .. })))), "{joined:?}");
    drop(resume);
    assert!(began.recv().await.is_none() && admin.group(cluster.group_name()).await?.is_restoring);

    RestoreJob::new(&file, 1).members(&[1, 2]).run(&admin).await?;
    assert_serves(&mut cluster, 1).await
}

#[tokio::test]
async fn a_rescue_includes_the_log_only_if_it_is_known_to_continue_the_state() -> Outcome {
    for (commit, applied, expected) in [(2, 2, 5), (4, 3, 5), (2, 3, 3), (5, 7, 7)] {
        let dir = tempfile::tempdir()?;
        let (store, _) = Store::open(dir.path().join("node"), Options::default())?;
        store.set_identity(Identity { cluster: [1; 16], node: 1 })?;
        let entry = |index| LogEntry { index, term: 1, kind: 0, data: "".into(), context: "".into(), hash: [0; 16] };
        let batch = LogBatch {
            meta: Some(GroupMeta { uuid: [2; 16], name: "g".into(), genesis_czxid: 1 }),
            entries: (1..=5).map(entry).collect(),
            hard_state: Some(HardState { term: 1, commit }),
            ..LogBatch::new([2; 16])
        };
        store.write(&[batch], true)?;
        drop(store);
        let (mut set, file) = (Set::open(dir.path(), Defect::None), dir.path().join("backup"));
        set.commit(applied, &[])?;
        let info = RescueJob::open(dir.path().join("node"), "g", &file).await?.run(|_| Ok(set)).await?;
        assert_eq!((info.index, verify(&file).await?), (expected, info), "commit={commit} applied={applied}");
    }
    Ok(())
}
