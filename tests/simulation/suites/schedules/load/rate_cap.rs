//! What a capped node sends to ZooKeeper in a minute.

use bequest::ProposeError;
use bequest::unstable::replica::status::ReplicaRole;

use super::{LOADED, Stage};
use crate::faults::mix::{MILLI, Mix, SECOND};

const BYTES: u64 = 128 << 10;
const TRANSACTIONS: u64 = 40;
const CAPPED: Mix = Mix {
    rate_cap: Some((BYTES, TRANSACTIONS)),
    lead_near_zookeeper: true,
    // With the default floor, the pause after the first snapshot would outlast the minute.
    adjust: |config| (config.reads_in_flight, config.early_snapshot_floor_bytes) = (8_192, 512 << 10),
    ..LOADED
};

/// Applies `load` 100 times per second. Returns the leader's bytes and transactions, in percent of their caps.
fn minute(stage: &mut Stage, load: impl Fn(&mut Stage, usize)) -> [u64; 2] {
    stage.pass(10 * SECOND);
    let meter = stage.meter(1);
    (meter.zookeeper_bytes, meter.transactions) = (0, 0);
    for round in 0..6_000 {
        load(stage, round);
        stage.pass(10 * MILLI);
    }
    assert!(stage.all_are(1, ReplicaRole::Leader) && stage.0.terms().iter().all(|term| *term == 1));
    let meter = stage.meter(1);
    [meter.zookeeper_bytes * 100 / (60 * BYTES), meter.transactions * 100 / (60 * TRANSACTIONS)]
}

#[test]
fn a_cap_on_transactions_grows_the_batches_and_refuses_nothing() {
    let mut stage = Stage::pair(&Mix { groups: 3, ..CAPPED });
    let [_, transactions] = minute(&mut stage, |stage, round| {
        stage.propose(round % 2, 1, 10);
        stage.0.read(2, stage.pid(1));
    });
    assert!((95..=105).contains(&transactions), "{transactions} %");
    assert_eq!(stage.meter(1).refusals, []);
    assert!(stage.applied(1, 0) > 2_950 && stage.applied(1, 1) > 2_950 && stage.count("read") > 5_950);
}

#[test]
fn a_cap_on_bytes_is_shared_by_large_writes_other_groups_reads_and_snapshots() {
    let mut stage = Stage::pair(&Mix { groups: 2, ..CAPPED });
    stage.machine(1).ballast = vec![200_000];
    let [bytes, _] = minute(&mut stage, |stage, round| {
        stage.propose(0, usize::from(round % 20 == 0), 80_000);
        stage.propose(1, usize::from(round % 100 == 0), 10);
        stage.0.read(0, stage.pid(1));
    });
    assert!((95..=108).contains(&bytes), "{bytes} %");
    let (refusals, busy) = (&stage.meter(1).refusals, ProposeError::Busy { reason: "zookeeper rate cap" });
    assert!(refusals.len() > 100 && refusals.iter().all(|error| *error == busy));
    assert!(stage.applied(1, 0) > 30 && stage.process(1).replicas[0].lifecycle.taken.len() > 1);
    assert!(stage.applied(1, 1) > 55 && stage.count("read") > 5_950);
    assert!(stage.status(1).reason.contains("--zk-bytes-per-second"));
}
