//! Leases in group time, and after a restored backup.

use std::time::Duration;

use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::{LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, TxnRequest};
use bequest_etcd::store::{Answer, Command, StoreError};
use tonic::Code;

use super::replica::{AMPLE, Replica, assert_refused, grant, put, put_leased, put_request, renew, txn_request};

const SECOND: Duration = Duration::from_secs(1);
const INSTANT: Duration = Duration::from_nanos(1);

#[test]
fn a_lease_ends_exactly_at_its_deadline_in_one_revision() {
    let mut replica = Replica::new(AMPLE);
    assert_eq!(replica.store.next_deadline(), None);
    for command in [grant(7, 10), put_leased("b", 7), put_leased("a", 7), put_leased("c", 7), put("c", "detached")] {
        replica.run(command);
    }
    replica.tick(4 * SECOND);
    let Answer::LeaseRenew(renewed) = replica.run(renew(&[8, 7])) else { panic!("another answer") };
    assert_eq!(renewed.ttls, [0, 10]);

    let mut replica = Replica::open(replica.close(), AMPLE);
    assert_eq!(replica.store.next_deadline(), Some(14 * SECOND));
    replica.tick(14 * SECOND - INSTANT);
    assert_eq!(replica.names(), ["a", "b", "c"]);
    replica.tick(14 * SECOND);
    assert_eq!((replica.names(), replica.reader.revision()), (vec!["c".into()], 6));
    assert_eq!((replica.store.next_deadline(), replica.reader.lease_count()), (None, 0));
    let lease = replica.reader.lease_time_to_live(&LeaseTimeToLiveRequest { id: 7, keys: true });
    assert_eq!(lease.expect("no error").ttl, -1);
    assert_eq!(replica.try_run(put_leased("a", 7)), Err(StoreError::LeaseNotFound));
}

#[test]
fn grants_choose_distinct_ids_and_bound_the_ttl() {
    let mut replica = Replica::new(AMPLE);
    let granted = [i64::MIN, 0, 9_000_000_000].map(|ttl| match replica.run(grant(0, ttl)) {
        Answer::LeaseGrant(lease) => lease,
        other => panic!("{other:?}"),
    });
    assert_eq!(granted.each_ref().map(|lease| lease.ttl), [2, 2, 9_000_000_000]);
    assert!(granted.iter().all(|lease| lease.id > 0) && replica.reader.lease_count() == 3);
    assert_eq!(replica.try_run(grant(granted[0].id, 5)), Err(StoreError::LeaseExists));
    assert_eq!(replica.try_run(grant(0, i64::MAX)), Err(StoreError::LeaseTtlTooLarge));
    assert_eq!(replica.reader.revision(), 1);
}

#[test]
fn a_task_moves_when_its_workers_lease_ends() {
    let key = |name: &str| format!("/bequest/placement/pool/{name}");
    let mut replica = Replica::new(AMPLE);
    replica.run(grant(1, 5));
    replica.run(grant(2, 50));
    replica.run(put_leased(&key("workers/first"), 1));
    replica.run(put(&key("tasks/poll"), ""));
    replica.run(put_leased(&key("workers/second"), 2));
    assert_eq!(replica.names()[0], key("assignments/first/poll"));
    assert_refused(replica.try_run(put(&key("assignments/second/poll"), "run")), Code::InvalidArgument, "assignments");

    let mut replica = Replica::open(replica.close(), AMPLE);
    replica.tick(5 * SECOND);
    assert_eq!(replica.names(), ["assignments/second/poll", "tasks/poll", "workers/second"].map(key));
}

#[test]
fn a_restored_backup_raises_the_revision_restarts_leases_and_pauses_grants() {
    let mut original = Replica::new(AMPLE);
    original.run(grant(1, 20));
    original.run(put_leased("held", 1));
    original.tick(19 * SECOND);
    let (backup, first) = (original.chunks(), 3 << 52);
    let mut restored = Replica::new(AMPLE);
    restored.restore(&backup, first).expect("a valid snapshot");
    // A replica may also replay the original log, and meet the epoch in an entry.
    original.index = first - 1;
    original.tick(19 * SECOND);
    assert_eq!(restored.chunks(), original.chunks());

    let mut restored = Replica::open(restored.crash(), AMPLE);
    restored.now = 19 * SECOND;
    assert_eq!((restored.reader.revision(), restored.reader.compacted()), (3 << 40, 3 << 40));
    assert_eq!(restored.events_from(3), Err(StoreError::Compacted));
    restored.run(put("new", ""));
    let revisions: Vec<_> = restored.keys_at(0).expect("readable").iter().map(|kv| kv.mod_revision).collect();
    assert_eq!(revisions, [2, (3 << 40) + 1]);

    restored.tick(39 * SECOND - INSTANT);
    assert_eq!(restored.names(), ["held", "new"]);
    assert_refused(restored.try_run(grant(2, 5)), Code::Unavailable, "try again in 1 s");
    restored.tick(39 * SECOND);
    assert_eq!(restored.names(), ["new"]);
    restored.run(grant(2, 3_600));

    restored.restore(&restored.chunks(), 4 << 52).expect("a valid snapshot");
    assert_eq!(restored.store.next_deadline(), Some((39 + 60) * SECOND), "the pause is capped");
}

/// Returns the replica after a restart, and one that has restored its snapshot.
fn restarted_and_restored(replica: Replica) -> [Replica; 2] {
    let now = replica.now;
    let mut restored = Replica::new(AMPLE);
    restored.restore(&replica.chunks(), replica.index).expect("a valid snapshot");
    [Replica::open(replica.close(), AMPLE), restored].map(|replica| Replica { now, ..replica })
}

fn renewed(replica: &mut Replica, ids: &[i64]) -> Vec<i64> {
    let Answer::LeaseRenew(renewed) = replica.run(renew(ids)) else { panic!("another answer") };
    renewed.ttls
}

#[test]
fn after_lost_writes_a_lease_keeps_its_keys_for_one_ttl_and_cannot_be_used() {
    let mut replica = Replica::new(AMPLE);
    replica.run(grant(1, 20));
    replica.run(put_leased("lock/1", 1));
    replica.tick(19 * SECOND);
    replica.lose_writes(1);
    for mut replica in restarted_and_restored(replica) {
        replica.tick(39 * SECOND - INSTANT);
        assert_eq!(renewed(&mut replica, &[1]), [0]);
        assert_eq!(replica.try_run(put_leased("other", 1)), Err(StoreError::LeaseNotFound));
        let skipped = txn_request([Request::RequestPut(PutRequest { lease: 1, ..put_request("lock/1", "") })]);
        let relock = TxnRequest { failure: txn_request([Request::RequestTxn(skipped)]).success, ..Default::default() };
        assert_eq!(replica.try_run(Command::Txn(relock)), Err(StoreError::LeaseNotFound));
        assert_eq!(replica.names(), ["lock/1"]);

        replica.tick(39 * SECOND);
        assert!(replica.names().is_empty());
        assert_eq!(replica.chunks()[0][0], 1, "release 0.1.8 can read the snapshot again");
        replica.run(grant(1, 5));
        replica.run(put_leased("lock/1", 1));
        assert_eq!(renewed(&mut replica, &[1]), [5]);
    }
}

#[test]
fn a_later_restore_with_every_write_keeps_live_leases_and_revives_no_stale_one() {
    let mut replica = Replica::new(AMPLE);
    replica.run(grant(1, 100));
    replica.lose_writes(1);
    replica.tick(60 * SECOND);
    replica.run(grant(2, 100));
    replica.index = (2 << 52) - 1;
    replica.tick(60 * SECOND);
    assert_eq!(renewed(&mut replica, &[1, 2]), [0, 100]);
    replica.tick(100 * SECOND);
    assert_eq!(replica.reader.lease_count(), 1);
    replica.lose_writes(3);
    assert_eq!(renewed(&mut replica, &[2]), [0]);
}

#[test]
fn locks_wait_for_stale_leases_that_may_hold_one_and_not_for_those_of_data() {
    const WORKER: &str = "/bequest/placement/pool/workers/new";
    let mut replica = Replica::new(AMPLE);
    for command in [grant(1, 100), grant(2, 200), put_leased("a/2", 2), grant(3, 3_600), put_leased("event", 3)] {
        replica.run(command);
    }
    // Its keys have been rewritten with another lease.
    replica.run(grant(4, 601));
    replica.lose_writes(1);
    for mut replica in restarted_and_restored(replica) {
        replica.tick(60 * SECOND);
        replica.run(grant(0xab, 600));
        replica.run(put_leased("data", 0xab));
        for key in ["b/ab", WORKER] {
            assert_refused(replica.try_run(put_leased(key, 0xab)), Code::Unavailable, "lease=2; try again in 141 s");
        }
        replica.run(Command::LeaseRevoke(LeaseRevokeRequest { id: 2 }));
        replica.tick(100 * SECOND - INSTANT);
        assert_refused(replica.try_run(put_leased("b/ab", 0xab)), Code::Unavailable, "lease=1; try again in 1 s");
        replica.tick(100 * SECOND);
        replica.run(put_leased("b/ab", 0xab));
        replica.run(put_leased(WORKER, 0xab));
    }
}

#[test]
fn after_lost_writes_every_assignment_stops_and_returns_only_with_a_higher_token() {
    /// More than the placer writes in one turn.
    const TASKS: usize = 1_100;
    let key = |name: &str| format!("/bequest/placement/pool/{name}");
    let assignments = |replica: &Replica| {
        let keys = replica.keys_at(0).expect("readable").into_iter();
        Vec::from_iter(keys.filter(|kv| kv.key.starts_with(key("assignments/").as_bytes())))
    };
    let mut replica = Replica::new(AMPLE);
    replica.run(grant(1, 5));
    replica.run(put_leased(&key("workers/a"), 1));
    for task in 0..TASKS {
        replica.apply(&put(&key(&format!("tasks/{task}")), "")).expect("accepted");
    }
    replica.commit();
    replica.lose_writes(1);
    assert_eq!(assignments(&replica).iter().filter(|kv| kv.value == "stop").count(), TASKS);

    replica.tick(5 * SECOND);
    replica.run(grant(2, 5));
    replica.run(put_leased(&key("workers/a"), 2));
    replica.tick(5 * SECOND);
    let is_new = |kv: &&bequest_etcd::proto::KeyValue| kv.value == "run" && kv.create_revision > 1 << 40;
    assert_eq!(assignments(&replica).iter().filter(is_new).count(), TASKS);
}
