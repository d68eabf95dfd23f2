//! `create_from` is repeated with a state whose snapshot has other bytes each time.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::path::Path;

use bequest::admin::{Bootstrapped, GroupBuilder, create_from};
use bequest::backup::{BackupJob, RestoreJob};
use bequest::testkit::Cluster;
use bequest::{Admin, Typed, TypedStateMachine};
use serde::{Deserialize, Serialize};

use super::{Outcome, destroy};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Names(HashMap<u8, String>, HashSet<u8>);

impl TypedStateMachine for Names {
    type Command = ();
    type Answer = ();
    type Query = ();
    type QueryAnswer = usize;

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

fn names(letters: &str) -> Typed<Names> {
    Typed::new(Names((0..16).map(|key| (key, letters.repeat(128 << 10))).collect(), (0..16).collect()))
}

/// Cancels `work` once it has claimed the name. It may finish first, which a repetition must also handle.
async fn interrupt(admin: &Admin, work: impl Future) {
    tokio::select! {
        _ = Box::pin(work) => {}
        () = async { while admin.group("test").await.expect("a group").is_deleted {} } => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn create_from_finishes_its_own_attempts_and_replaces_nothing_else() -> Outcome {
    let mut cluster = Cluster::builder(|_, _: &Path| Typed::new(Names::default())).start().await?;
    let (admin, dir, group) = (cluster.admin(), tempfile::tempdir()?, GroupBuilder::new("test", &[1, 2]));
    let with_store = group.clone().snapshot_store(&format!("file://{}/store", dir.path().display()));
    for group in [&group].into_iter().chain(cfg!(feature = "object-store").then_some(&with_store)) {
        let create = |letter| Box::pin(create_from(&admin, group.clone(), names(letter)));
        destroy(&mut cluster).await?;
        interrupt(&admin, create("xy")).await;
        create("xy").await?;
        assert_eq!(create("xy").await?, Bootstrapped::AlreadyThere);
        for other in ["yy", "yx"] {
            let error = create(other).await.expect_err("another state").to_string();
            assert!(error.contains("never overwritten"), "{error}");
        }
        cluster.restart(1).await?;
        assert_eq!(cluster.typed_client(1)?.read(()).await?, 16);
    }
    let file = dir.path().join("backup");
    BackupJob::new("test", &file).run(&admin).await?;
    destroy(&mut cluster).await?;
    interrupt(&admin, RestoreJob::new(&file, 9).zk_bytes_per_second(64 << 10).run(&admin)).await;
    let error = create_from(&admin, group, names("xy")).await.expect_err("a restore").to_string();
    assert!(error.contains("another restore is unfinished"), "{error}");
    Ok(())
}
