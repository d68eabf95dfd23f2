//! A restore replaces the database file under its readers and snapshots, and may be interrupted by a crash.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bequest::durable::DurableStateMachine;
use bequest_sqlite::{Database, Readers, Settings};
use serde_json::json;
use tempfile::tempdir;

use crate::replica::{FILE, NUMBERS, Replica, settings, statement};

const SELECT: &str = "SELECT min(v), max(v), count(*) FROM t";

/// A replica whose 300 rows have this value. They are only in its WAL.
fn holding(value: u64) -> Replica {
    let insert = format!("{NUMBERS} INSERT INTO t SELECT {value}, zeroblob({value} + 100) FROM n LIMIT 300");
    Replica::new(&["CREATE TABLE t (v, padding)", &insert])
}

async fn read(readers: &Arc<Readers>) -> u64 {
    let rows = json!(readers.clone().query(statement(SELECT)).await.unwrap().rows);
    assert_eq!(rows, json!([[rows[0][0], rows[0][0], 300]]));
    rows[0][0].as_u64().unwrap()
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_query_sees_the_old_file_after_a_restore() {
    let mut replica = holding(0);
    let readers = Readers::new(replica.path(), 4, Duration::MAX);
    let restored = Arc::new(AtomicU64::new(0));
    let query = |_| {
        let readers = readers.clone();
        let restored = restored.clone();
        tokio::spawn(async move {
            loop {
                let expected = restored.load(SeqCst);
                let found = read(&readers).await;
                assert!(found >= expected, "found={found} expected={expected}");
                if found == 40 {
                    return;
                }
            }
        })
    };
    let queries: Vec<_> = (0..6).map(query).collect();
    for value in (1..40).step_by(2) {
        replica.restore(&mut holding(value));
        restored.store(value, SeqCst);
        // The readers must also share the new file's WAL with the writer.
        replica.execute(&["UPDATE t SET v = v + 1"]).unwrap();
        replica.commit();
        restored.store(value + 1, SeqCst);
        assert_eq!(read(&readers).await, value + 1);
    }
    for query in queries {
        query.await.unwrap();
    }
    assert_eq!(replica.reopen().rows(SELECT), json!([[40, 40, 300]]));
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_restore_moves_the_file_and_idle_readers_do_not_keep_the_old_one() {
    let mut replica = holding(1);
    let readers = Readers::new(replica.path(), 1, Duration::MAX);
    assert_eq!(read(&readers).await, 1);
    let old = replica.path().metadata().unwrap().ino();
    fs::set_permissions(replica.path(), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    replica.restore(&mut holding(2));
    assert_ne!(replica.path().metadata().unwrap().ino(), old);
    assert_eq!(replica.path().metadata().unwrap().mode() & 0o777, 0o600);
    let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| entry.ok()?.path().read_link().ok());
    let own = open.filter(|file| file.parent() == replica.path().parent());
    let deleted: Vec<_> = own.filter(|file| file.to_string_lossy().ends_with("(deleted)")).collect();
    assert!(deleted.is_empty(), "{deleted:?}");
    assert_eq!(read(&readers).await, 2);
}

#[test]
fn a_snapshot_that_outlives_a_restore_has_the_old_state_and_leaves_the_new_journal_alone() {
    let mut replica = holding(1);
    let copy = tempdir().unwrap();
    let job = replica.database.snapshot(copy.path().join(FILE)).unwrap();
    replica.execute(&["UPDATE t SET v = 2"]).unwrap();
    replica.restore(&mut holding(3));
    replica.execute(&["UPDATE t SET v = 4"]).unwrap();
    replica.commit();
    job().unwrap();
    assert_eq!(Replica::open(copy, settings()).rows(SELECT), json!([[1, 1, 300]]));
    assert!(replica.wal_bytes() > 0);
    assert_eq!(replica.reopen().rows(SELECT), json!([[4, 4, 300]]));
}

#[test]
fn a_snapshot_of_several_steps_has_none_of_the_later_writes() {
    let large = Settings::new(64 << 20);
    let insert = format!("{NUMBERS} INSERT INTO t SELECT 1, zeroblob(60000) FROM n LIMIT 300");
    let mut replica = Replica::at(3, large, &["CREATE TABLE t (v, padding)", &insert]);
    let copy = tempdir().unwrap();
    let job = std::thread::spawn(replica.database.snapshot(copy.path().join(FILE)).unwrap());
    while !job.is_finished() {
        replica.execute(&["UPDATE t SET v = v + 1 WHERE rowid IN (1, 300)"]).unwrap();
        replica.commit();
    }
    job.join().unwrap().unwrap();
    Database::verify_copy(&copy.path().join(FILE)).unwrap();
    assert_eq!(Replica::open(copy, large).rows(SELECT), json!([[1, 1, 300]]));
}

#[test]
fn a_crash_at_any_step_of_a_replacement_leaves_the_new_file_without_the_old_journal() {
    let old = holding(1);
    let new = holding(2).snapshot();
    for remaining in [&["", "-wal", "-shm"][..], &["", "-wal"], &["", "-shm"], &[""]] {
        for is_linked in [false, true] {
            let dir = tempdir().unwrap();
            let real = dir.path().join(if is_linked { "real" } else { FILE });
            for suffix in remaining {
                fs::copy(beside(&old.path(), suffix), beside(&real, suffix)).unwrap();
            }
            fs::copy(new.path().join(FILE), beside(&real, "-restored")).unwrap();
            if is_linked {
                std::os::unix::fs::symlink(&real, dir.path().join(FILE)).unwrap();
            }
            let mut replica = Replica::open(dir, settings());
            assert_eq!(replica.rows(SELECT), json!([[2, 2, 300]]), "{remaining:?}");
            Database::verify_copy(&replica.snapshot().path().join(FILE)).unwrap();

            replica.restore(&mut holding(3));
            assert_eq!(replica.path().is_symlink(), is_linked);
            assert!(!beside(&real, "-restored").exists());
            assert_eq!(replica.reopen().rows(SELECT), json!([[3, 3, 300]]));
        }
    }
}
