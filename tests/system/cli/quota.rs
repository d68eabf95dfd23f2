//! Groups under ZooKeeper's hard quotas.

use bequest::admin::{Admin, Bootstrapped, GroupBuilder};
use bequest::limits::default_limits;
use bequest_harness::ZooKeeperServer;
use futures::future::join_all;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use crate::cli::monitoring::doctor::Findings;
use crate::support::http::{get_until, put_on_any};
use crate::support::noise::noise;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command};
use crate::support::zookeeper::{ZooKeeper, store_at_level_1};

const NONE: i64 = -1;

/// A stopped cluster on a server that enforces quotas, and a session of its operator.
struct Operator {
    cluster: ProcessCluster,
    client: Client,
}

impl Operator {
    async fn start() -> Self {
        let server = ZooKeeperServer::builder().tick_ms(2000).setting("enforceQuota", true);
        let zookeeper = ZooKeeper::configured(server).await;
        let client = Client::connect(&zookeeper.address().to_string()).await.expect("a session");
        Self { cluster: ProcessCluster::new(zookeeper), client }
    }

    fn url(&self, path: &str) -> String {
        format!("zk://{}{path}", self.cluster.zookeeper.address())
    }

    async fn put(&self, path: &str, data: &[u8]) {
        self.client.mkdir(path, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.expect("a znode");
        self.client.set_data(path, data, None).await.expect("a write");
    }

    /// Writes what ZooKeeper's `setquota` does. The server fills in the statistics.
    async fn set_quota(&self, path: &str, bytes: i64, count: i64) {
        let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
        self.client.mkdir(path, &mode).await.expect("a znode");
        let limits = format!("count=-1,bytes=-1=;byteHardLimit={bytes};countHardLimit={count}");
        self.put(&format!("/zookeeper/quota{path}/zookeeper_limits"), limits.as_bytes()).await;
        self.client.mkdir(&format!("/zookeeper/quota{path}/zookeeper_stats"), &mode).await.expect("a znode");
    }

    /// Sets the quota that a message asks for.
    async fn grant(&self, path: &str, message: &str) {
        self.set_quota(path, number_after(message, "setquota -B "), number_after(message, "setquota -N ")).await;
    }
}

fn number_after(text: &str, prefix: &str) -> i64 {
    text.split_once(prefix).and_then(|(_, rest)| rest.split(' ').next()?.parse().ok()).expect(text)
}

#[tokio::test(flavor = "multi_thread")]
async fn given_limits_that_do_not_fit_get_remedies_that_work() {
    let operator = Operator::start().await;
    for (quota, root) in [("/root", "/root"), ("/above", "/above/a/b")] {
        let zk = &operator.url(root);
        let init = |group| {
            command(zk, "init --voters 1,2 --state-bytes 8MiB --wal-bytes 8MiB --wal-segments 900")
                .args(["--group", group])
        };
        operator.set_quota(quota, 100_000, 100).await;
        for group in ["first", "second"] {
            operator.grant(quota, &check(init(group), 0, "is created").await).await;
            Findings::of(zk, 0).await.has("ok", "quota", &[quota]);
        }
        let raise = || command(zk, "group limits --group first --state-bytes 64MiB");
        let warning = check(raise(), 0, "changed the limits").await;
        let fitting = warning.split('`').find(|part| part.starts_with("--state-bytes")).expect(&warning);
        check(command(zk, &format!("group limits --group first {fitting}")), 0, "ZooKeeper quota").await;
        Findings::of(zk, 0).await.has("ok", "quota", &[quota]);
        operator.grant(quota, &warning).await;
        assert!(!check(raise(), 0, "changed the limits").await.contains("setquota"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_quota_that_refuses_the_migration_locks_no_node_out() {
    let mut operator = Operator::start().await;
    let zk = &operator.cluster.zk.clone();
    check(command(zk, "init --voters 1,2 --compression=false"), 0, "is created").await;
    store_at_level_1(zk, "kv").await;
    check(command(zk, "group kind kv"), 0, "").await;
    let group = format!("{}/groups/kv", operator.cluster.zookeeper.chroot());
    operator.set_quota(&group, 1, NONE).await;
    operator.cluster.nodes[0].start();
    let node = operator.cluster.nodes[0].http;
    get_until(node, "/status", |status| status.text().contains("QuotaExceeded")).await;
    check(command(zk, "group list"), 0, "level=1").await;

    operator.set_quota(&group, 1 << 40, NONE).await;
    operator.cluster.write(3, 10).await;
    check(command(zk, "upgrade"), 0, "upgraded group kv").await;
    operator.cluster.write(3, 10).await;
    operator.cluster.written.is_served_by(&operator.cluster.nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_quota_on_one_group_allows_lower_limits_and_repairs() {
    let operator = Operator::start().await;
    let zk = &operator.url("/late");
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    operator.set_quota("/late/groups/kv", 64 << 20, NONE).await;
    check(command(zk, "init --voters 1,2"), 0, "setquota -B").await;
    check(command(zk, "init --voters 1,2 --group free"), 0, "--state-bytes 512MiB").await;
    check(command(zk, "member add 3").env("BEQUEST_LOG", "warn"), 0, "writes can stop").await;
    check(command(zk, "group limits --state-bytes 100MiB"), 0, "setquota -B").await;
    let report = check(command(zk, "doctor"), 0, "warning   quota group=kv").await;
    let fitting = report.split('`').find(|part| part.starts_with("--state-bytes")).expect(&report);
    check(command(zk, &format!("group limits {fitting}")), 0, "changed the limits").await;
    Findings::of(zk, 0).await.has("ok", "quota", &["/late/groups/kv"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_quota_keeps_room_for_other_data_and_clusters() {
    let operator = Operator::start().await;
    operator.set_quota("/team", 40_000_000, NONE).await;
    for name in 0..10 {
        operator.put(&format!("/team/app/{name}"), &vec![0; 1_000_000]).await;
    }
    let mut free = 30_000_000;
    for root in ["/team/one", "/team/deeper/two", "/team/three"] {
        let output = check(command(&operator.url(root), "init --voters 1,2"), 0, "is created").await;
        let peak = number_after(&output, "can need ");
        assert!((free * 4 / 10..free * 6 / 10).contains(&peak), "free={free}: {output}");
        free -= peak;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_succeeds_and_names_the_quota_that_its_limits_need() {
    let (operator, dir) = (Operator::start().await, tempfile::tempdir().expect("a directory"));
    let (source, target, file) = (&operator.url("/source"), &operator.url("/target"), &dir.path().join("backup"));
    check(command(source, "init --voters 1,2"), 0, "is created").await;
    check(command(source, "backup").arg("--output").arg(file), 0, "backed up").await;
    operator.set_quota("/target", 8 << 20, 500).await;
    let restore = command(target, "restore --epoch 1").arg("--input").arg(file).env("BEQUEST_LOG", "warn");
    operator.grant("/target", &check(restore, 0, "writes can stop").await).await;
    Findings::of(target, 0).await.has("ok", "quota", &["/target"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_lowers_only_default_limits() {
    let operator = Operator::start().await;
    operator.set_quota("/library", 12 << 20, 2000).await;
    let admin = Admin::connect(&operator.url("/library")).await.expect("an address");
    admin.create(GroupBuilder::new("kv", &[1]).limits(default_limits())).await.expect("a group");
    let given = admin.group("kv").await.expect("the group");
    assert_eq!(given.limits, default_limits());
    admin.delete_group("kv", given.uuid).await.expect("a deletion");
    for expected in [Bootstrapped::Created, Bootstrapped::AlreadyThere] {
        assert_eq!(admin.create(bequest::etcd::group_builder("kv", &[1])).await, Ok(expected));
    }
    let group = admin.group("kv").await.expect("the group");
    assert_eq!(group.limits.wal_bytes, bequest::etcd::WAL_BYTES_MIN);
    assert_eq!(admin.set_limits("kv", default_limits()).await, Ok(true));
    admin.delete_group("kv", group.uuid).await.expect("a deletion");
    assert_eq!(admin.create(GroupBuilder::new("kv", &[1])).await, Ok(Bootstrapped::Created));
    assert!(admin.group("kv").await.expect("the group").limits.state_bytes < 2 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_quota_is_not_taken_for_an_absent_one() {
    let operator = Operator::start().await;
    for (record, is_fitted) in [("limits", false), ("stats", true)] {
        operator.set_quota(&format!("/{record}"), NONE, 500).await;
        let (zk, path) =
            (&operator.url(&format!("/{record}/a")), &format!("/zookeeper/quota/{record}/zookeeper_{record}"));
        operator.client.set_acl(path, &[Acl::new(Permission::ADMIN, AuthId::anyone())], None).await.expect("an ACL");
        let output = check(command(zk, "init --voters 1,2"), 0, "ZooKeeper quota: cannot check").await;
        assert_eq!(output.contains("--wal-segments 100000"), !is_fitted, "{output}");
        Findings::of(zk, 0).await.has("unchecked", "quota", &[path, "NoAuth"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fitted_limits_hold_through_snapshots_failovers_and_a_rebirth() {
    holds(8 << 20, 500, false, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn fitted_limits_hold_under_each_kind_of_quota() {
    for (bytes, count, has_store) in
        [(NONE, 400, false), (1280 << 10, NONE, false), (32 << 20, NONE, false), (8 << 20, 500, true)]
    {
        holds(bytes, count, has_store, 8).await;
    }
}

/// Rewrites a full state in each round, so that snapshots share no chunks, and kills the leader meanwhile.
async fn holds(bytes: i64, count: i64, has_store: bool, rounds: u8) {
    const VALUE_BYTES: usize = 16_000;
    let value = |key: usize, pass: u8| noise((key as u64) << 8 | u64::from(pass), VALUE_BYTES);
    let (mut operator, store) = (Operator::start().await, tempfile::tempdir().expect("a directory"));
    let (zk, root) = (operator.cluster.zk.clone(), &operator.cluster.zookeeper.chroot().to_owned());
    operator.set_quota(root, bytes, count).await;
    let cluster = &mut operator.cluster;
    let store_flag = format!("--snapshot-store=file://{}", store.path().display());
    cluster.init(has_store.then_some(store_flag.as_str()).as_slice()).await;
    let limits = Admin::connect(&zk).await.expect("an address").group("kv").await.expect("the group").limits;
    let (keys, nodes) = (limits.state_bytes.min(8 << 20) as usize / (VALUE_BYTES + 16), cluster.addresses());
    cluster.start_at_once().await;
    for round in 1..=rounds {
        let leader = cluster.leader().await;
        let large = join_all((0..8).map(|first| async move {
            for (pass, key) in (0..4).rev().flat_map(|pass| (first..keys).step_by(8).map(move |key| (pass, key))) {
                put_on_any(&nodes, &format!("/kv/{key}"), &value(key, round * 4 + pass)).await;
            }
        }));
        let small = async {
            for write in 0..300 {
                put_on_any(&nodes, "/kv/small", b"1").await;
                if write == 10 * u32::from(round) {
                    cluster.nodes[leader].kill().await;
                    cluster.nodes[leader].wipe();
                    cluster.nodes[leader].start();
                }
            }
        };
        tokio::join!(large, small);
    }
    cluster.kill_at_once().await;
    cluster.nodes[0].wipe();
    cluster.nodes[0].start();
    for key in 0..keys {
        let read = get_until(nodes[0], &format!("/kv/{key}"), |read| read.status == 200).await;
        assert!(read.body == value(key, rounds * 4), "key {key} is stale");
    }
    Findings::of(&zk, 0).await.has("ok", "quota", &[root]);

    let has_refused = async || {
        let counters =
            bequest_harness::four_letter_word(operator.cluster.zookeeper.address(), "mntr").await.expect("counters");
        counters.contains("quota_exceeded")
    };
    assert!(!has_refused().await, "ZooKeeper has refused a write: {limits:?}");
    // The counter does show a refusal.
    operator.set_quota(root, 1, 1).await;
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    assert!(operator.client.create(&format!("{root}/more"), b"", &mode).await.is_err() && has_refused().await);
}
