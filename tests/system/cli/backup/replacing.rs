//! A backup to a file that exists.

use std::fs::{self, File};

use super::files;
use crate::support::TestResult;
use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_survives_restores_and_its_file_survives_other_groups() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &[]).await;
    let dir = tempfile::tempdir()?;
    let run = async |zk: &str, line: &str, code, part| check(command(zk, line).dir(dir.path()), code, part).await;
    let source = cluster.zk.clone();
    run(&source, "backup --output first", 0, "backed up").await;
    File::create(dir.path().join("timer"))?;
    for key in ["a", "b"] {
        cluster.put(key).await;
        run(&source, "backup --output timer", 0, "backed up").await;
    }
    let empty = format!("{source}-empty");
    run(&empty, "init --voters 1,2", 0, "created").await;
    let saved = fs::read(dir.path().join("timer"))?;
    run(&empty, "backup --output timer", 1, "it is the backup of another group").await;
    assert_eq!((fs::read(dir.path().join("timer"))?, files(dir.path()).len()), (saved, 2));

    for (input, epoch) in [("timer", 1), ("first", 3)] {
        cluster.lose_both_disks().await;
        cluster.zk = format!("{source}-{epoch}");
        run(&cluster.zk, &format!("restore --input {input} --epoch {epoch}"), 0, "restored").await;
        run(&cluster.zk, "backup --output timer", 0, "backed up").await;
        for node in &mut cluster.nodes {
            node.zk.clone_from(&cluster.zk);
            node.start();
        }
        cluster.put("c").await;
        run(&cluster.zk, "backup --output timer", 0, "backed up").await;
        run(&source, "backup --output timer", 1, "it is a later backup").await;
    }
    // A rescue knows its origin too, so it does not pass for the restore of an unrelated group.
    cluster.nodes[0].shut_down().await?;
    run(&empty, "backup --output unrelated", 0, "backed up").await;
    let rescue = |file| bequest().args(["backup", "--output", file, "--data-dir"]).arg(&cluster.nodes[0].data_dir);
    check(rescue("unrelated").dir(dir.path()), 1, "it is the backup of another group").await;
    check(rescue("first").dir(dir.path()), 0, "rescued").await;
    run(&source, "backup --output timer --overwrite", 0, "epoch=0").await;
    run(&source, "backup --verify timer", 0, "epoch=0").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_cannot_be_compared_is_replaced_only_on_request() -> TestResult {
    let zookeeper = ZooKeeper::shared().await;
    let dir = tempfile::tempdir()?;
    let run = async |line, code, part| check(command(&zookeeper.url(), line).dir(dir.path()), code, part).await;
    run("init --voters 1", 0, "created").await;
    run("backup --output file", 0, "backed up").await;
    let file = dir.path().join("file");
    let good = fs::read(&file)?;
    let newer = [&good[..15], &[2], &good[16..]].concat();
    for (content, cause) in
        [(&b"notes"[..], "not a bequest backup"), (&good[..good.len() - 1], "truncated"), (&newer, "newer release")]
    {
        fs::write(&file, content)?;
        assert!(run("backup --output file", 1, cause).await.contains("--overwrite"));
        assert_eq!(fs::read(&file)?, content);
        run("backup --output file --overwrite", 0, "backed up").await;
        assert_eq!(fs::read(&file)?, good);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rescue_of_a_node_that_is_behind_keeps_a_later_backup() {
    let mut cluster = ProcessCluster::pair(&[], &[]).await;
    cluster.put("a").await;
    let (_, follower) = cluster.settled().await;
    cluster.nodes[follower].shut_down().await.expect("a graceful shutdown");
    let rescue = bequest().args(["backup", "--output", "file", "--data-dir"]).arg(&cluster.nodes[follower].data_dir);
    let rescue = rescue.dir(cluster.dir());
    for _ in 0..2 {
        check(rescue.clone(), 0, "rescued").await;
    }
    crate::support::http::put(cluster.nodes[1 - follower].http, "/kv/b", b"value").await;
    check(command(&cluster.zk, "backup --output file").dir(cluster.dir()), 0, "backed up").await;
    check(rescue.clone(), 1, "it is a later backup").await;
    check(rescue.arg("--overwrite"), 0, "rescued").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_overtaken_keeps_the_later_one() -> TestResult {
    let cluster = ProcessCluster::single(&[]).await;
    let backup = |name: &str| command(&cluster.zk, "backup").args(["--output", name]).dir(cluster.dir());
    check(backup("file"), 0, "backed up").await;
    // The test takes the part of a backup that is about to rename its file.
    let locked = File::open(cluster.dir().join("file"))?;
    locked.lock()?;
    let slow = backup("file").env("BEQUEST_LOG", "info").log(cluster.dir().join("slow.log")).spawn()?;
    slow.wait_for_log("waiting for another process", TIMEOUT).await?;
    cluster.put("key").await;
    check(backup("later"), 0, "backed up").await;
    let later = fs::read(cluster.dir().join("later"))?;
    fs::rename(cluster.dir().join("later"), cluster.dir().join("file"))?;
    locked.unlock()?;
    assert_eq!(slow.wait().await.code(), Some(1));
    assert!(slow.log_tail().contains("it is a later backup"), "{}", slow.log_tail());
    assert_eq!(fs::read(cluster.dir().join("file"))?, later);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_stays_in_the_list_until_it_is_deleted_or_its_file_is_moved() -> TestResult {
    const BACKUP: &str = "backup --all-groups --output saved";
    let zookeeper = ZooKeeper::shared().await;
    let dir = tempfile::tempdir()?;
    let run = async |zk: &str, line: &str, code, part| check(command(zk, line).dir(dir.path()), code, part).await;
    let saved = dir.path().join("saved");
    let [old, new, foreign] = ["", "-new", "-foreign"].map(|suffix| format!("{}{suffix}", zookeeper.url()));
    for (zk, name) in [(&old, "a"), (&old, "b"), (&foreign, "c")] {
        run(zk, &format!("init --voters 1 --group {name}"), 0, "created").await;
    }
    run(&old, BACKUP, 0, "2 of 2").await;
    let before = files(&saved);
    run(&foreign, BACKUP, 1, "this cluster knows none of its groups").await;
    assert_eq!(files(&saved), before);

    run(&new, "restore --input saved/a.backup --epoch 1", 0, "restored").await;
    assert!(run(&new, BACKUP, 1, "name=b error=\"the cluster lacks this group").await.contains("backed up 1 of 2"));
    run(&new, "backup --all-groups --verify saved", 0, "verified 2 of 2").await;
    fs::rename(saved.join("b.backup"), dir.path().join("b.backup"))?;
    run(&new, BACKUP, 0, "1 of 1").await;

    fs::write(saved.join("groups.json"), "notes")?;
    run(&new, BACKUP, 1, "the directory is kept").await;
    run(&old, &format!("{BACKUP} --overwrite"), 0, "2 of 2").await;
    Ok(())
}
