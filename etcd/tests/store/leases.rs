//! Leases in group time, and after a restored backup.

use std::time::Duration;

use bequest_etcd::proto::LeaseTimeToLiveRequest;
use bequest_etcd::store::{Answer, StoreError};
use tonic::Code;

use super::replica::{AMPLE, Replica, assert_refused, grant, put, put_leased, renew};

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
