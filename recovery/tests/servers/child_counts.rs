//! A read pass relies on ZooKeeper's count of created children. Servers must keep it exact when they replay their logs
//! over snapshots that were written under load, and when they refuse a transaction after its first creation.

use std::time::Duration;

use bequest_harness::{Ensemble, Installation, ZooKeeperServer};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use zookeeper_client::{Client, Error, MultiWriteError};

use crate::support::{anyone, installations};

/// Small, so that buckets come and go between two snapshots.
const BUCKET: u64 = 8;
/// The number of segments that the trim leaves.
const KEPT: u64 = 3;

fn bucket(ordinal: u64) -> String {
    format!("/wal/{:010}", ordinal / BUCKET)
}

fn segment(ordinal: u64) -> String {
    format!("{}/{ordinal:020}", bucket(ordinal))
}

/// Creates a segment and trims an old one. If `is_refused`, the last operation fails.
async fn append(client: &Client, ordinal: u64, is_refused: bool) -> Result<(), MultiWriteError> {
    let mut multi = client.new_multi_writer();
    multi.add_check_version("/wal", i32::try_from(ordinal).expect("a short test"))?;
    if ordinal.is_multiple_of(BUCKET) {
        multi.add_create(&bucket(ordinal), b"", &anyone())?;
    }
    multi.add_create(&segment(ordinal), &[7; 100], &anyone())?;
    if let Some(old) = ordinal.checked_sub(KEPT) {
        multi.add_delete(&segment(old), None)?;
        if (old + 1).is_multiple_of(BUCKET) {
            multi.add_delete(&bucket(old), None)?;
        }
    }
    // The version of the WAL counts the appends independently of its children.
    multi.add_set_data("/wal", b"", is_refused.then_some(i32::MAX))?;
    multi.commit().await.map(drop)
}

/// Appends until the connection fails. Refused and repeated attempts surround each append.
async fn write(address: &str) -> Result<(), Error> {
    let client = Client::connector().with_fail_eagerly().connect(address).await?;
    loop {
        let (_, stat) = client.get_data("/wal").await?;
        let ordinal = u64::from(stat.version.unsigned_abs());
        let attempts = [true, false, false].map(|is_refused| append(&client, ordinal, is_refused));
        futures::future::join_all(attempts).await;
    }
}

/// Checks one server's counts, and returns the number of appends.
async fn check_counts(server: &ZooKeeperServer) -> u64 {
    let client = Client::connect(&server.address().to_string()).await.expect("the server accepts clients");
    client.sync("/").await.expect("the server has a leader");
    let count = async |path: &str| {
        let (_, stat) = client.get_data(path).await.unwrap_or_else(|error| panic!("{path}: {error}"));
        (u64::from(stat.version.unsigned_abs()), u64::from((stat.cversion + stat.num_children).unsigned_abs() / 2))
    };
    let (appends, buckets) = count("/wal").await;
    assert_eq!(buckets, appends.div_ceil(BUCKET), "buckets on {} after {appends} appends", server.address());
    if let Some(last) = appends.checked_sub(1) {
        let (_, segments) = count(&bucket(last)).await;
        assert_eq!(segments, last % BUCKET + 1, "segments on {} after {appends} appends", server.address());
    }
    appends
}

/// Kills a follower, the leader or all servers in turn, each time in the middle of the appends.
async fn counts_stay_exact(installation: Installation, kills: usize) {
    let server = ZooKeeperServer::builder().installation(installation).setting("snapCount", 20);
    let mut ensemble = Ensemble::builder(3).server(server).start().await.expect("the ensemble starts");
    let client = Client::connect(&ensemble.addresses()).await.expect("the ensemble accepts clients");
    client.create("/wal", b"", &anyone()).await.expect("the ensemble takes writes");
    drop(client);
    let mut random = StdRng::seed_from_u64(1);
    let mut appends = 0;
    for round in 0..kills {
        let leader = ensemble.wait_until_settled().await.expect("a leader");
        let victims = [vec![(leader + 1) % 3], vec![leader], vec![0, 1, 2]][round % 3].clone();
        let address = ensemble.servers()[(leader + 2) % 3].address().to_string();
        let goal = appends + random.random_range(40..120);
        let deadline = Instant::now() + Duration::from_secs(60);
        let kill = async {
            let client = Client::connect(&address).await.expect("the server accepts clients");
            while u64::from(client.get_data("/wal").await.expect("the WAL").1.version.unsigned_abs()) < goal {
                assert!(Instant::now() < deadline, "the appends have stopped");
            }
            for victim in &victims {
                ensemble.servers_mut()[*victim].kill().await.expect("it runs");
            }
        };
        let load = async {
            // The kills break its connection, and must go on.
            drop(write(&address).await);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = kill => {}
            () = load => {}
        }
        for victim in victims {
            ensemble.servers_mut()[victim].launch().expect("it starts");
        }
        ensemble.wait_until_settled().await.expect("a leader");
        for server in ensemble.servers() {
            appends = check_counts(server).await;
            assert!(appends >= goal, "appends were lost: {appends} of {goal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_counts_created_children_exactly_after_each_kind_of_kill() {
    for installation in installations() {
        counts_stay_exact(installation, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "kills servers 90 times"]
async fn every_server_counts_created_children_exactly_through_many_kills() {
    for installation in installations() {
        counts_stay_exact(installation, 90).await;
    }
}
