//! Lists the log of a backup, and drops a command that stops every replica.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::SystemTime;

use bequest::backup::{BackupError, BackupJob, Entries, EntryKind, LogEntry, RestoreJob, entry};
use bequest::testkit::Cluster;
use bequest::{Stamp, Typed, TypedStateMachine};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::{Outcome, destroy};
use crate::wait::eventually;

#[derive(Serialize, Deserialize)]
enum Change {
    Divide { by: u64, note: String },
    Describe(BTreeMap<(i8, bool), Option<f64>>),
}

/// The quotients of 100, by the divisors so far.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Quotients {
    values: Vec<u64>,
    #[serde(skip)]
    is_fixed: bool,
}

impl TypedStateMachine for Quotients {
    type Command = Change;
    type Answer = ();
    type Query = ();
    type QueryAnswer = Vec<u64>;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Divide { by: 0, .. } if self.is_fixed => self.values.push(0),
            Change::Divide { by, .. } => self.values.push(100 / by),
            Change::Describe(_) => {}
        }
    }

    fn query(&self, (): ()) -> Vec<u64> {
        self.values.clone()
    }

    fn uses_stamps(&self) -> bool {
        true
    }
}

type Machine = Typed<Quotients>;

fn divide(by: u64, note_bytes: usize) -> Change {
    Change::Divide { by, note: "n".repeat(note_bytes) }
}

/// Waits until a replica has stopped, and returns the index in its reason.
async fn failed_index(cluster: &Cluster<Machine>, node: u64) -> Outcome<u64> {
    let client = cluster.client(node)?;
    let index = || client.status().reason.to_string().split_once("apply: index=")?.1.split(':').next()?.parse().ok();
    Ok(eventually("the replica to stop", async || index().ok_or_else(|| client.status().reason)).await)
}

async fn assert_has(cluster: &mut Cluster<Machine>, values: &[u64]) -> Outcome {
    for node in [1, 2] {
        cluster.restart(node).await?;
    }
    for node in [1, 2] {
        assert_eq!(cluster.typed_client(node)?.read(()).await?, values);
    }
    Ok(())
}

async fn list(file: &Path) -> Result<Vec<LogEntry>, BackupError> {
    Entries::open(file, 0..=u64::MAX).await?.collect()
}

#[tokio::test]
async fn a_large_poison_command_is_dropped_even_after_it_was_restored_twice() -> Outcome {
    let (mut cluster, dir) = (Cluster::builder(|_, _| Machine::default()).start().await?, tempfile::tempdir()?);
    let (file, admin, client) = (dir.path().join("backup"), cluster.admin(), cluster.typed_client(1)?);
    let first = client.propose(divide(1, 0)).await?.index;
    client.propose(divide(2, 300_000)).await?;
    assert!(client.propose(divide(0, 600_000)).await.is_err());
    let index = failed_index(&cluster, 1).await?;
    assert_eq!(failed_index(&cluster, 2).await?, index);
    for epoch in [1, 2] {
        BackupJob::new(cluster.group_name(), &file).run(&admin).await?;
        destroy(&mut cluster).await?;
        RestoreJob::new(&file, epoch).run(&admin).await?;
        match cluster.restart(1).await {
            Ok(()) => assert_eq!(failed_index(&cluster, 1).await?, index),
            Err(error) => assert!(error.to_string().contains(&format!("apply: index={index}:")), "{error}"),
        }
    }
    BackupJob::new(cluster.group_name(), &file).run(&admin).await?;
    destroy(&mut cluster).await?;

    let poison = entry(&file, index - 2).await?;
    assert!(matches!(poison.kind, EntryKind::Command { parts: 3, .. }) && poison.stamp.is_some());
    assert!((poison.index, &poison.data) == (index, &Machine::encode_command(&divide(0, 600_000))?));
    assert_eq!(poison.text(34), r#"{"Divide": {"by": 0, "note": "nnnn..."#);
    let later = Vec::from_iter(list(&file).await?.into_iter().map(|entry| entry.index).filter(|later| *later >= index));
    let (_, info) = RestoreJob::new(&file, 3).up_to(index - 1).run(&admin).await?;
    let dropped = info.dropped.ok_or("nothing was dropped")?;
    assert_eq!((dropped.indexes.len(), dropped.entries, dropped.commands), (3, later.len() as u64, 1));
    assert_eq!(Vec::from_iter(dropped.indexes.into_iter().flatten()), later);
    assert_has(&mut cluster, &[100, 50]).await?;
    cluster.typed_client(2)?.propose(divide(4, 300_000)).await?;
    assert_has(&mut cluster, &[100, 50, 25]).await?;

    // Earlier states can be restored too, down to the empty one.
    for (epoch, index, values) in [(4, first, &[100][..]), (5, 0, &[])] {
        destroy(&mut cluster).await?;
        RestoreJob::new(&file, epoch).up_to(index).run(&admin).await?;
        assert_has(&mut cluster, values).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_fixed_build_applies_the_poison_command_and_loses_nothing() -> Outcome {
    let is_fixed = Arc::new(AtomicBool::new(false));
    let build = is_fixed.clone();
    let open = move |_, _: &Path| Typed::new(Quotients { values: Vec::new(), is_fixed: build.load(SeqCst) });
    let mut cluster = Cluster::builder(open).start().await?;
    cluster.typed_client(1)?.propose(divide(1, 0)).await?;
    assert!(cluster.typed_client(1)?.propose(divide(0, 0)).await.is_err());
    assert_eq!(failed_index(&cluster, 1).await?, failed_index(&cluster, 2).await?);
    is_fixed.store(true, SeqCst);
    assert_has(&mut cluster, &[100, 0]).await
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a stamp is a wall-clock time")]
async fn an_entry_has_its_session_and_stamp_and_any_bytes_are_shown_as_inert_text() -> Outcome {
    let (cluster, dir) = (Cluster::builder(|_, _| Machine::default()).start().await?, tempfile::tempdir()?);
    let (file, began) = (dir.path().join("backup"), SystemTime::now());
    let session = cluster.client(2)?.open_session().await?;
    let change = Change::Describe([((-1, true), Some(f64::NAN)), ((2, false), None)].into());
    let request = session.request(Machine::encode_command(&change)?)?;
    request.send().await?;
    BackupJob::new(cluster.group_name(), &file).run(&cluster.admin()).await?;
    let opening = list(&file).await?.into_iter().find(|entry| entry.kind == EntryKind::OpenSession);
    assert_eq!(opening.and_then(|entry| entry.opened_session), Some(session.id()));
    let mut found = list(&file).await?.into_iter().find(|entry| entry.request.is_some()).ok_or("no request")?;
    assert_eq!(found.request, Some(request.numbers()));
    assert!(matches!(found.stamp, Some(Stamp { time, .. }) if time.elapsed()? <= began.elapsed()?), "{found:?}");
    assert_eq!(found.text(usize::MAX), r#"{"Describe": {[-1, true]: NaN, [2, false]: null}}"#);

    let typed = |body: &[u8]| [b"\xc1bq\x01", body].concat();
    for (data, expected) in [
        (typed(b"\x92\xc4\x02\xff\n\xa4\"\xe2\x80\xae"), r#"[b"\xff\n", "\"\u{202e}"]"#),
        (typed(b"\xdd\xff\xff\xff\xff"), r#""\xc1bq\u{1}\xdd\xff\xff\xff\xff""#),
        ("grüß\r".into(), r#""grüß\r""#),
    ] {
        found.data = data.into();
        assert_eq!(found.text(usize::MAX), expected);
    }
    found.data = typed(&[0x91; 100_000]).into();
    assert!(found.text(20).starts_with(r#""\xc1bq"#));
    let (mut random, mut decoded) = (StdRng::seed_from_u64(1), 0);
    for _ in 0..20_000 {
        let mut body = Vec::from_iter((0..random.random_range(1..12)).map(|_| random.random::<u8>()));
        body[0] = [body[0], 0x9f + body.len() as u8, 0x8f + body.len() as u8][random.random_range(0..3)];
        found.data = typed(&body).into();
        let (text, chars_max) = (found.text(usize::MAX), random.random_range(1..30));
        assert!(!text.chars().any(char::is_control), "{text:?}");
        decoded += u32::from(!text.starts_with(r#""\xc1bq"#));
        let cut = if text.chars().count() > chars_max { "..." } else { "" };
        assert_eq!(found.text(chars_max), text.chars().take(chars_max).collect::<String>() + cut);
    }
    assert!(decoded > 5000, "{decoded}");
    Ok(())
}
