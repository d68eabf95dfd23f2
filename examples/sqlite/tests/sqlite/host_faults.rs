//! A check that the host makes fail says nothing about the copy.
#![cfg(target_os = "linux")]

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use bequest::durable::{CouldNotCheck, DurableStateMachine};
use bequest_sqlite::Database;
use tempfile::tempdir;

use crate::replica::{FILE, NUMBERS, Replica};

const TEST: &str = "host_faults::a_failed_open_or_read_makes_no_sound_copy_corrupt";
/// Set in the process that runs with `host_faults.c`.
const IS_CHILD: &str = "BEQUEST_TEST_HOST_FAULTS";
/// `EIO`, `ENOMEM`, `EACCES`, `EBUSY`, `ENFILE`, `EMFILE` and `ENOSPC`.
const ERRORS: [i32; 7] = [5, 12, 13, 16, 23, 24, 28];
const FOREVER: u32 = 1_000_000;

#[test]
fn a_failed_open_or_read_makes_no_sound_copy_corrupt() {
    if env::var_os(IS_CHILD).is_some() {
        return fail_every_call();
    }
    let dir = tempdir().unwrap();
    let library = dir.path().join("faults.so");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sqlite/host_faults.c");
    let mut compiler = Command::new("cc");
    assert!(
        compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).arg("-ldl").status().unwrap().success()
    );
    let mut child = Command::new(env::current_exe().unwrap());
    let output = child.args(["--exact", TEST]).env(IS_CHILD, "1").env("LD_PRELOAD", library).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}

fn fail_every_call() {
    let insert = format!("{NUMBERS} INSERT INTO t SELECT hex(randomblob(3000)) FROM n LIMIT 6");
    let dir = Replica::new(&["CREATE TABLE t (v UNIQUE)", &insert, "DELETE FROM t WHERE rowid = 1"]).snapshot();
    let copy = dir.path().join("victim");
    fs::rename(dir.path().join(FILE), &copy).unwrap();
    let plan = copy.with_extension("fault");
    let mut unchecked = 0;
    for code in ERRORS {
        for failed in [1, FOREVER] {
            for skipped in 0.. {
                fs::write(&plan, format!("{code} {skipped} {failed}")).unwrap();
                if let Err(error) = Database::verify_copy(&copy) {
                    assert!(error.is::<CouldNotCheck>(), "errno={code} skipped={skipped} failed={failed}: {error}");
                    unchecked += 1;
                }
                let left = fs::read_to_string(&plan).unwrap();
                if left.split_whitespace().last() == Some(&failed.to_string()) {
                    break;
                }
            }
        }
    }
    assert!(unchecked > 20 * ERRORS.len(), "too few calls have failed: {unchecked}");
}
