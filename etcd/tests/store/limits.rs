//! Limits and alarms.

use bequest_etcd::proto::alarm_request::AlarmAction;
use bequest_etcd::proto::compare::{CompareResult, CompareTarget, TargetUnion};
use bequest_etcd::proto::range_request::{SortOrder, SortTarget};
use bequest_etcd::proto::request_op::Request as Operation;
use bequest_etcd::proto::response_op::Response;
use bequest_etcd::proto::{AlarmMember, AlarmRequest, AlarmType, DeleteRangeRequest, LeaseRevokeRequest};
use bequest_etcd::proto::{Compare, PutRequest, RangeRequest, TxnRequest};
use bequest_etcd::store::{ANSWER_BYTES_MAX, Command, LEASES_MAX, NESTING_MAX, RENEWALS_MAX, StoreError};
use tonic::Code;

use super::replica::{AMPLE, Replica, renew, txn, txn_request};
use super::replica::{assert_refused, compact, delete, everything, grant, put, put_leased, put_request};

fn alarm(action: AlarmAction, member_id: u64, alarm: AlarmType) -> Command {
    Command::Alarm(AlarmRequest { action: action as i32, member_id, alarm: alarm as i32 })
}

#[test]
fn a_full_store_refuses_only_growth() {
    let mut replica = Replica::new(AMPLE);
    replica.store.set_state_limit(3_000);
    let value = || vec![0; 1_000 - 129];
    for command in [grant(1, 5), put("a", value()), put("b", value()), put_leased("c", 1)] {
        replica.run(command);
    }
    let before = replica.keys_at(0);
    let both = ["a", "d"].map(|key| Operation::RequestPut(put_request(key, value())));
    assert_eq!(replica.try_run(txn(both)), Err(StoreError::NoSpace));
    assert_eq!(replica.keys_at(0), before);
    let full = AlarmMember { member_id: 0, alarm: AlarmType::Nospace as i32 };
    assert_eq!(replica.reader.alarms().expect("readable").alarms, [full]);

    replica.store.set_state_limit(1_000);
    assert_eq!(replica.try_run(put("d", "")), Err(StoreError::NoSpace));
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 1 });
    for command in [put("a", value()), revoke, delete("a"), delete("b"), compact(8), put("d", value())] {
        replica.run(command);
    }
    assert_eq!(replica.reader.alarms().expect("readable").alarms, []);
}

#[test]
fn alarms_that_clients_raise_hold_until_they_are_cleared() {
    let mut replica = Replica::new(AMPLE);
    replica.run(put("a", ""));
    replica.run(alarm(AlarmAction::Activate, 2, AlarmType::Nospace));
    replica.run(delete("a"));
    for command in [put("a", ""), grant(0, 5), txn([Operation::RequestPut(put_request("a", ""))])] {
        assert_eq!(replica.try_run(command), Err(StoreError::NoSpace));
    }
    replica.run(alarm(AlarmAction::Deactivate, 2, AlarmType::Nospace));
    replica.run(alarm(AlarmAction::Activate, 1, AlarmType::Corrupt));
    let mut replica = Replica::open(replica.close(), AMPLE);
    assert_eq!(replica.keys_at(0), Err(StoreError::Corrupt));
    assert_eq!(replica.try_run(delete("a")), Err(StoreError::Corrupt));
    replica.run(alarm(AlarmAction::Deactivate, 1, AlarmType::Corrupt));
    replica.run(put("a", ""));

    (0..64).for_each(|member| drop(replica.run(alarm(AlarmAction::Activate, member, AlarmType::Nospace))));
    assert_refused(
        replica.try_run(alarm(AlarmAction::Activate, 64, AlarmType::Nospace)),
        Code::ResourceExhausted,
        "64",
    );
}

#[test]
fn an_answer_that_is_too_large_undoes_its_command() {
    let mut replica = Replica::new(AMPLE);
    (0..16).for_each(|key| drop(replica.run(put(&format!("{key:02}"), vec![key; 1 << 20]))));
    let too_large = Err(StoreError::ResponseTooLarge { bytes_max: ANSWER_BYTES_MAX });
    let write = Operation::RequestPut(put_request("new", ""));
    assert_eq!(replica.try_run(txn([write, Operation::RequestRange(everything())])), too_large);
    let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true };
    assert_eq!(replica.try_run(Command::DeleteRange(all.clone())), too_large);
    let keep = |key| Operation::RequestPut(PutRequest { ignore_value: true, ..put_request(&format!("{key:02}"), "") });
    assert_refused(replica.try_run(txn((0..9).map(keep))), Code::ResourceExhausted, "copy too much: limit=8388608");
    assert_eq!((replica.names().len(), replica.reader.revision()), (16, 17));

    let bytes_max = 1_100_000;
    assert_eq!(replica.reader.range(&everything(), bytes_max), Err(StoreError::ResponseTooLarge { bytes_max }));
    let (sort_target, sort_order) = (SortTarget::Value as i32, SortOrder::Descend as i32);
    let largest = replica.reader.range(&RangeRequest { sort_target, sort_order, limit: 1, ..everything() }, bytes_max);
    let largest = largest.expect("one value fits");
    assert_eq!((&largest.kvs[0].key[..], largest.count, largest.more), (&b"15"[..], 16, true));

    let by_value = RangeRequest { sort_target, sort_order, limit: 1, keys_only: true, ..everything() };
    let repeated = txn_request(vec![Operation::RequestRange(by_value); 65]);
    assert_refused(replica.reader.txn(&repeated, usize::MAX), Code::ResourceExhausted, "reads too much");
    replica.run(Command::DeleteRange(DeleteRangeRequest { prev_kv: false, ..all }));
}

#[test]
fn a_put_that_keeps_a_value_which_its_transaction_deleted_is_undone() {
    let mut replica = Replica::new(AMPLE);
    replica.run(put("b", "kept"));
    let to_the_end = DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let keep = PutRequest { ignore_value: true, ..put_request("b", "") };
    let command = txn([Operation::RequestDeleteRange(to_the_end), Operation::RequestPut(keep)]);
    assert_eq!(replica.try_run(command), Err(StoreError::KeyNotFound));
    assert_eq!(replica.names(), ["b"]);
}

#[test]
fn oversized_commands_are_refused_before_they_are_proposed() {
    let read = Operation::RequestRange(everything());
    let nest = |depth, width| {
        let nested = (1..depth).fold(read.clone(), |inner, _| Operation::RequestTxn(txn_request(vec![inner; width])));
        txn(vec![nested; width])
    };
    Replica::new(AMPLE).run(nest(NESTING_MAX, 1));
    assert_refused(nest(NESTING_MAX + 1, 1).encode(), Code::InvalidArgument, "nested too deeply: limit=16");
    assert_refused(nest(3, 26).encode(), Code::InvalidArgument, "count=18278, limit=16384");
    assert_eq!(nest(2, 65).encode(), Err(StoreError::TooManyOperations));
    assert_refused(renew(&vec![1; RENEWALS_MAX + 1]).encode(), Code::InvalidArgument, "limit=10000");
    let unknown = RangeRequest { sort_order: 3, ..everything() };
    assert_eq!(txn([Operation::RequestRange(unknown)]).encode(), Err(StoreError::InvalidSortOption));
}

#[test]
fn the_number_of_leases_is_limited() {
    let mut replica = Replica::new(AMPLE);
    (1..=LEASES_MAX as i64).for_each(|id| drop(replica.apply(&grant(id, 5)).expect("below the limit")));
    assert_refused(replica.apply(&grant(0, 5)), Code::ResourceExhausted, "too many leases: limit=100000");
}

#[test]
fn a_read_may_visit_every_key_once_beyond_the_limit_on_work() {
    let mut replica = Replica::new(AMPLE);
    // A key and its value count as 2^14 keys, so 64 comparisons of 16 keys use up the limit of 2^24.
    (0..16).for_each(|key| drop(replica.run(put(&format!("{key:02}"), vec![key; (1 << 20) - 64]))));
    let compare = Compare {
        key: "\0".into(),
        range_end: "\0".into(),
        target: CompareTarget::Value as i32,
        result: CompareResult::NotEqual as i32,
        target_union: Some(TargetUnion::Value(Default::default())),
    };
    let first = Operation::RequestRange(RangeRequest { limit: 1, keys_only: true, ..everything() });
    let ranges = |count| TxnRequest { compare: vec![compare.clone(); 64], ..txn_request(vec![first.clone(); count]) };

    let response = replica.reader.txn(&ranges(1), usize::MAX).expect("one pass over the keys");
    let Some(Response::ResponseRange(range)) = &response.responses[0].response else { panic!("{response:?}") };
    assert_eq!((range.kvs.len(), range.count, range.more), (1, 16, true));
    assert_refused(replica.reader.txn(&ranges(2), usize::MAX), Code::ResourceExhausted, "reads too much");
    // The limit decides the effect of a command, so it must be the same in every release.
    assert_refused(replica.try_run(Command::Txn(ranges(1))), Code::ResourceExhausted, "reads too much");
}
