//! Backups through pipes.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use bequest_harness::{Process, ProcessBuilder};

use super::start_node;
use crate::support::http::put;
use crate::support::processes::ProcessCluster;
use crate::support::program::{BEQUEST, check};
use crate::support::wait::TIMEOUT;

/// Runs `script` in `dir`, with temporary files in `dir/tmp`. A pipeline fails if any of its commands does.
fn shell(dir: &Path, zk: &str, script: &str) -> ProcessBuilder {
    let bash = Process::builder("bash").args(["-e", "-o", "pipefail", "-c", script]).dir(dir);
    bash.env("B", BEQUEST).env("BEQUEST_ZK", zk).env("BEQUEST_LOG", "info").env("TMPDIR", dir.join("tmp"))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_pipe_carries_exactly_the_backup() {
    let (mut source, dir) = (ProcessCluster::single(&[]).await, tempfile::tempdir().expect("a directory"));
    // More than a pipe holds.
    put(source.http(), "/kv/key", &[7; 300_000]).await;
    source.nodes[0].kill().await;
    let (zk, data_dir) = (&source.zk, source.nodes[0].data_dir.display());
    let rescue = format!("$B backup --data-dir {data_dir} --output - | $B backup --verify -");
    for (script, code, output) in [
        ("mkdir tmp; mkfifo fifo; ln -s fifo link; ln -s /dev/stdout out; $B backup --output file", 0, "backed up"),
        ("$B backup --output - | cmp - file", 0, "backed up"),
        ("$B backup --output /dev/stdout --json | cmp - file", 0, "\"index\""),
        ("$B backup --output out | cmp - file", 0, "backed up"),
        ("$B backup --output - >copy; cmp copy file", 0, "backed up"),
        ("$B backup --output /dev/fd/3 3>copy; cmp copy file", 0, "backed up"),
        ("$B backup --output >(cmp - file); wait $!", 0, "backed up"),
        ("cmp fifo file & $B backup --output link; wait $!", 0, "backed up"),
        ("$B backup --output /dev/null", 0, "backed up"),
        ("$B backup --verify - <file", 0, "intact"),
        ("cat file | $B backup --verify /dev/stdin", 0, "intact"),
        ("cat file >fifo & $B backup --verify fifo", 0, "intact"),
        ("(echo header; cat file) >copy; { read; $B backup --verify -; } <copy", 0, "intact"),
        (&rescue, 0, "ACKNOWLEDGED WRITES MAY BE MISSING"),
        ("$B backup --output - | head -c 1 >copy", 1, "broken pipe"),
        ("$B backup --output /dev/full", 1, "No space left"),
        ("$B backup --output - --group other >copy || test ! -s copy", 0, "no such group"),
        ("TMPDIR=missing $B backup --output - >copy", 1, "set TMPDIR"),
        ("cat file | TMPDIR=missing $B backup --verify -", 1, "set TMPDIR"),
        ("head -c -1 file | $B restore --zk $BEQUEST_ZK-new --epoch 1 --input -", 1, "truncated"),
        ("true | $B restore --zk $BEQUEST_ZK-new --epoch 1 --input -", 1, "it is empty"),
        ("gzip <file >file.gz; $B restore --zk $BEQUEST_ZK-new --epoch 1 --input file.gz", 1, "gzip -dc"),
        ("gzip -dc file.gz | $B restore --zk $BEQUEST_ZK-new --epoch 1 --input -", 0, "restored: "),
        ("$B restore --zk $BEQUEST_ZK-new --epoch 1 --input <(cat file)", 0, "already restored"),
    ] {
        check(shell(dir.path(), zk, script), code, output).await;
    }
    assert_eq!(start_node(&format!("{zk}-new"), dir.path().join("node")).await.keys().await, ["key"]);
    let kind = |name| fs::symlink_metadata(dir.path().join(name)).expect("it remains").file_type();
    assert!(kind("fifo").is_fifo() && kind("link").is_symlink() && kind("out").is_symlink());
    assert_eq!(fs::read_dir(dir.path().join("tmp")).expect("a directory").count(), 0);

    // A signal ends the wait for the other end. Opening the FIFO shows that the command has got that far.
    for (number, (command, end)) in [("--output", "<"), ("--verify", ">")].into_iter().enumerate() {
        let log = dir.path().join(format!("{number}.log"));
        let script = format!("$B backup {command} fifo & exec 3{end}fifo; kill $!; wait $!");
        let process = shell(dir.path(), zk, &script).log(log).spawn().expect("bash starts");
        assert_eq!(tokio::time::timeout(TIMEOUT, process.wait()).await.expect("it ends").code(), Some(1));
        assert!(process.log_tail().contains("interrupted"), "{}", process.log_tail());
    }
}
