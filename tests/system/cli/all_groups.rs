//! `--all-groups`, against a sharded service that embeds the library.

use std::fs;

use bequest::admin::GroupBuilder;
use bequest::limits::default_limits;
use bequest::{Limits, Node, NodeBuilder, Typed, TypedClient};
use bequest_recovery::path::GroupPaths;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, await_status};
use crate::support::program::{bequest, check, command, json_of};
use crate::support::sum::Sum;
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

const SHARDS: [&str; 3] = ["a", "b", "c"];
const LIST: &str = include_str!("all_groups/groups-1.json");

async fn sharded() -> TestResult<Cluster> {
    let cluster = Cluster::empty().await;
    for name in SHARDS {
        let limits = Limits { wal_bytes: 256 << 10, ..default_limits() };
        cluster.create(GroupBuilder::new(name, &[1, 2]).api("sums").limits(limits)).await?;
    }
    Ok(cluster)
}

/// Starts a node, adds each shard's number to its sum, and checks that this is the `round`th time.
async fn serve(builder: NodeBuilder, round: u64) -> TestResult<(Node, Vec<TypedClient<Sum>>)> {
    let (node, mut shards) = (Box::pin(builder.open()).await?, Vec::new());
    for (number, name) in (1..).zip(SHARDS) {
        let group = node.join_api(name, "sums", |_| Ok(Typed::new(Sum::default()))).await?;
        let shard = TypedClient::<Sum>::new(group.client().with_timeout(TIMEOUT)).await?;
        assert_eq!(shard.propose(number).await?.answer, number * round, "{name}");
        shards.push(shard);
    }
    Ok((node, shards))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_restore_continue_past_a_failure_and_finish_when_repeated() -> TestResult {
    let (old, new) = (sharded().await?, Cluster::empty().await);
    let (_one, (_two, shards)) = (serve(old.builder(1), 1).await?, serve(old.builder(2), 2).await?);
    for _ in 0..48 {
        shards[0].client().propose(vec![0; 16 << 10]).await?;
    }
    await_status(shards[0].client(), "a snapshot", |status| status.snapshot_index > 0).await;
    let dir = old.scratch.path().join("saved");
    let backup = command(&old.url, "backup --all-groups").arg("--output").arg(&dir);
    let verify = bequest().args(["backup", "--all-groups", "--verify"]).arg(&dir);
    let restore = format!("restore --all-groups --epoch 1 --voters 3,4 --input {}", dir.display());

    old.create(GroupBuilder::new("gone", &[1])).await?;
    check(backup.clone().env("BEQUEST_GROUP", "a"), 0, "backed up 4 of 4 groups").await;
    let admin = old.admin().await?;
    admin.delete_group("gone", admin.group("gone").await?.uuid).await?;
    let file = dir.join("b.backup");
    fs::remove_file(&file)?;
    fs::create_dir(&file)?;
    let output = check(backup.clone(), 1, "1 of 3 groups failed: first=b").await;
    assert!(output.contains("name=b error=\"cannot write") && output.contains("name=c api=sums"), "{output}");
    fs::remove_dir(&file)?;
    check(verify.clone(), 1, "name=b error=\"cannot read").await;
    check(backup, 0, "backed up 3 of 3 groups").await;
    check(verify, 0, "verified 3 of 3 groups").await;
    assert_eq!(fs::read_to_string(dir.join("groups.json"))?, LIST);

    let saved = fs::read(&file)?;
    fs::copy(dir.join("gone.backup"), &file)?;
    check(command(&new.url, &restore), 1, "name=b error=\"backup is of another group").await;
    fs::write(&file, saved)?;
    let report = json_of(&new.url, &restore).await;
    assert_eq!([0, 1, 2].map(|row| report["groups"][row]["changed"].as_bool()), [false, true, false].map(Some));
    assert_eq!(new.admin().await?.group_names().await?, SHARDS);

    let (three, four) = (serve(new.builder(3), 3).await?.0, serve(new.builder(4), 4).await?.0);
    check(command(&new.url, &restore), 0, "restored 3 of 3 groups").await;
    three.shutdown().await?;
    four.shutdown().await?;
    serve(new.builder(3), 5).await?.0.shutdown().await?;
    serve(new.on_new_host(4), 6).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_can_be_repeated_with_the_higher_epoch_that_one_group_needs() -> TestResult {
    let (old, new) = (sharded().await?, Cluster::empty().await);
    let _one = serve(old.builder(1), 1).await?;
    let run = async |url, line, code, part| check(command(url, line).dir(old.scratch.path()), code, part).await;
    run(&old.url, "backup --all-groups --output saved", 0, "3 of 3").await;
    run(&new.url, "restore --input saved/b.backup --epoch 1", 0, "restored").await;
    let admin = new.admin().await?;
    admin.delete_group("b", admin.group("b").await?.uuid).await?;
    run(&new.url, "restore --all-groups --input saved --epoch 1", 1, "group b: bad epoch").await;
    run(&new.url, "restore --all-groups --input saved --epoch 2", 0, "restored 3 of 3").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_replaced_in_every_group_although_some_fail_at_first() -> TestResult {
    let cluster = sharded().await?;
    let (_one, (two, _)) = (serve(cluster.builder(1), 1).await?, serve(cluster.builder(2), 2).await?);
    let run = async |line, code, part| check(command(&cluster.url, line), code, part).await;
    cluster.create(GroupBuilder::new("ancient", &[1])).await?;
    let (zookeeper, ballot) = (cluster.zookeeper_client().await?, GroupPaths::new("ancient").ballot());
    let (intact, _) = zookeeper.get_data(&ballot).await?;
    zookeeper.set_data(&ballot, b"corrupt", None).await?;
    let output = run("member add 3 --all-groups", 1, "name=ancient error=\"cannot read znode").await;
    assert_eq!(output.matches("changed=true").count(), 3, "{output}");
    zookeeper.set_data(&ballot, &intact, None).await?;
    let (three, _) = serve(cluster.builder(3), 3).await?;

    run("member remove 1 --all-groups", 1, "name=ancient error=\"cannot remove the last member").await;
    let output = run("member add 3 --all-groups", 0, "node 3 is a member of 4 of 4 groups").await;
    assert_eq!(output.matches("changed=false").count(), 3, "{output}");
    run("member remove 1 --all-groups", 0, "node 1 is absent from 4 of 4 groups").await;
    let members: Vec<_> = cluster.admin().await?.groups().await?.into_iter().map(|group| group.members).collect();
    assert_eq!(members, [vec![2, 3], vec![3], vec![2, 3], vec![2, 3]]);
    two.shutdown().await?;
    three.shutdown().await?;
    serve(cluster.on_new_host(3), 4).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_version_of_every_group_is_held_and_released() -> TestResult {
    let cluster = sharded().await?;
    for (flags, summary, holds) in [(" --hold 2", "held", 3), ("", "read", 3), (" --release", "released", 0)] {
        let version = command(&cluster.url, &format!("group version --all-groups{flags}"));
        let output = check(version, 0, &format!("{summary} 3 of 3 groups")).await;
        assert_eq!(output.matches(" hold=2").count(), holds, "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_does_not_find_its_group_lists_the_others() -> TestResult {
    let cluster = sharded().await?;
    let lines = "leader,drill,rebuild 1,upgrade,member list,member add 3,group version,group limits,group store,\
        group accept 1,backup --output file,status --group d,role --role r,\
        serve --node 1 --listen 127.0.0.1:0 --http 127.0.0.1:0 --data-dir data";
    for line in lines.split(',') {
        check(command(&cluster.url, line).dir(cluster.scratch.path()), 1, "--group can select: a, b, c").await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_flags_bad_directories_and_an_empty_cluster_are_refused() -> TestResult {
    let cluster = Cluster::start().await?;
    let dir = cluster.scratch.path();
    let all = |line| command(&cluster.url, line).arg("--all-groups").dir(dir);
    for (line, code, part) in [
        ("member remove 1 --group orders", 2, "either --group or --all-groups"),
        ("restore --input . --epoch 1 --group other", 2, "either --group or --all-groups"),
        ("restore --input . --epoch 1 --to-index 5", 2, "cannot be used with"),
        ("backup --output saved --data-dir .", 2, "cannot be used with"),
        ("backup --output -", 1, "needs a writable directory"),
        ("restore --input . --epoch 1", 1, "expected a directory from `bequest backup --all-groups`"),
    ] {
        check(all(line), code, part).await;
    }
    for (from, to, part) in [("1", "2", "format=2"), ("b", "../b", "bad group name"), ("]}", "", "EOF")] {
        fs::write(dir.join("groups.json"), LIST.replace(from, to))?;
        check(all("restore --input . --epoch 1"), 1, part).await;
    }
    let admin = cluster.admin().await?;
    admin.delete_group("orders", admin.group("orders").await?.uuid).await?;
    check(all("backup --output ."), 1, "the cluster has no groups").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_groups_are_restored_without_their_zookeeper_and_retired_once_it_returns() -> TestResult {
    let (mut zookeeper, new) = (ZooKeeper::own().await, Cluster::empty().await);
    let old = zookeeper.url();
    let run = async |url, line: &str, part| {
        check(command(url, line).env("BEQUEST_LOG", "warn").dir(new.scratch.path()), 0, part).await
    };
    // A wait for each of these groups would take minutes.
    for group in 0..12 {
        run(&old, &format!("init --group shard-{group} --voters 1,2"), "").await;
    }
    run(&old, "backup --all-groups --output saved", "12 of 12").await;
    zookeeper.server_mut().stop().await?;
    let restore = "restore --all-groups --input saved --epoch 1";
    let output = run(&new.url, restore, "restored 12 of 12").await;
    assert_eq!(output.matches("THE OLD GROUP IS NOT RETIRED").count(), 12, "{output}");

    zookeeper.server_mut().restart().await?;
    let output = run(&new.url, &format!("{restore} --replaces {old}"), "restored 12 of 12").await;
    assert_eq!(output.lines().filter(|line| line.contains("retired=[") && line.contains(&old)).count(), 12, "{output}");
    Ok(())
}
