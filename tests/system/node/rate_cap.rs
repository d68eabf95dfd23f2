//! What a capped node sends to ZooKeeper in a minute of virtual time.

use bequest::replica::Options;
use bequest::{ProposeError, Role};

use crate::node::cores::{Cores, SECOND, STEP};

const BYTES: u64 = 128 << 10;
const TRANSACTIONS: u64 = 40;

fn capped(options: &mut Options) {
    options.rate_cap.bytes_per_second = Some(BYTES);
    options.rate_cap.transactions_per_second = Some(TRANSACTIONS);
    options.lead_near_zookeeper = true;
    options.early_snapshot_interval = Some(SECOND);
}

/// Applies `load` 100 times per second. Returns the leader's bytes and transactions, in percent of their caps.
fn minute(groups: usize, mut load: impl FnMut(&mut Cores, usize)) -> (Cores, [u64; 2]) {
    let mut cores = Cores::new(groups, capped);
    cores.start_follower(capped);
    cores.run(10 * SECOND);
    cores.hosts[0].sent = [0; 2];
    for round in 0..6_000 {
        load(&mut cores, round);
        cores.run(2 * STEP);
    }
    assert!(cores.all_are(0, Role::Leader) && cores.hosts[0].groups.iter().all(|group| group.status().term == 1));
    let [bytes, transactions] = cores.hosts[0].sent;
    (cores, [bytes * 100 / (60 * BYTES), transactions * 100 / (60 * TRANSACTIONS)])
}

#[test]
fn a_cap_on_transactions_grows_the_batches_and_refuses_nothing() {
    let (cores, [_, transactions]) = minute(3, |cores, round| {
        cores.propose(round % 2, 1, 10);
        cores.read(2);
    });
    let host = &cores.hosts[0];
    assert!((95..=105).contains(&transactions), "{transactions} %");
    assert_eq!(host.refusals, []);
    assert!(host.groups[0].applied > 2_950 && host.groups[1].applied > 2_950 && host.queries > 5_950);
}

#[test]
fn a_cap_on_bytes_is_shared_by_large_writes_other_groups_reads_and_snapshots() {
    let (cores, [bytes, _]) = minute(2, |cores, round| {
        // Each snapshot has new contents.
        cores.hosts[0].state_bytes = Some(200_000 + round);
        cores.propose(0, usize::from(round % 20 == 0), 80_000);
        cores.propose(1, usize::from(round % 100 == 0), 10);
        cores.read(0);
    });
    let host = &cores.hosts[0];
    assert!((95..=108).contains(&bytes), "{bytes} %");
    let busy = ProposeError::Busy { reason: "zookeeper rate cap" };
    assert!(host.refusals.len() > 100 && host.refusals.iter().all(|error| *error == busy));
    assert!(host.groups[0].applied > 30 && host.groups[0].snapshots.len() > 1);
    assert!(host.groups[1].applied > 55 && host.queries > 5_950);
    assert!(host.groups[0].status().reason.contains("--zk-bytes-per-second"));
}
