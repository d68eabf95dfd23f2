//! Large ranges, in which readers take shortcuts that commands do not.

use bequest_etcd::proto::range_request::{SortOrder, SortTarget};
use bequest_etcd::proto::request_op::Request as Operation;
use bequest_etcd::proto::response_op::Response;
use bequest_etcd::proto::{KeyValue, RangeRequest};
use bequest_etcd::store::{Answer, Command};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::replica::{AMPLE, Replica, delete, everything, put, txn};

/// Many values are equal.
fn random_write(random: &mut StdRng) -> Command {
    let key = format!("{:04}", random.random_range(0..4_000));
    if random.random_bool(0.2) {
        delete(&key)
    } else {
        put(&key, vec![random.random_range(0..9); random.random_range(0..9)])
    }
}

fn filled(random: &mut StdRng) -> Replica {
    let mut replica = Replica::new(AMPLE);
    (0..8_000).for_each(|_| drop(replica.apply(&random_write(random))));
    replica.commit();
    replica
}

/// A list in progress, and the keys that it has yet to return.
struct List {
    request: RangeRequest,
    remaining: Vec<KeyValue>,
}

#[test]
fn every_page_counts_the_keys_from_its_start_while_other_lists_and_writes_run() {
    let mut random = StdRng::seed_from_u64(1);
    let mut replica = filled(&mut random);
    let mut lists = Vec::<List>::new();
    for step in 0..1_500 {
        if lists.len() < 8 {
            let range_end = ["\0", "3000"][random.random_range(0..2)].into();
            let revision = replica.reader.revision() / 100 * 100;
            let request = RangeRequest { revision, range_end, ..everything() };
            lists.push(List { remaining: replica.reader.range(&request, usize::MAX).expect("readable").kvs, request });
        }
        replica.run(random_write(&mut random));
        let List { mut request, mut remaining } = lists.swap_remove(random.random_range(0..lists.len()));
        request.limit = random.random_range(1..200);
        let page = replica.reader.range(&request, usize::MAX).expect("readable");
        assert_eq!((page.count, page.more), (remaining.len() as i64, remaining.len() > page.kvs.len()), "step={step}");
        assert_eq!(page.kvs, remaining[..remaining.len().min(request.limit as usize)], "step={step}");
        // A client may also repeat or skip keys.
        remaining.drain(..random.random_range(0..2 * page.kvs.len()).min(remaining.len()));
        if let Some(next) = remaining.first() {
            lists.push(List { request: RangeRequest { key: next.key.clone(), ..request }, remaining });
        }
    }
}

#[test]
fn a_reader_and_a_command_get_the_same_range_in_any_order() {
    let mut random = StdRng::seed_from_u64(2);
    let mut replica = filled(&mut random);
    for _ in 0..200 {
        let request = RangeRequest {
            key: format!("{:04}", random.random_range(0..4_000)).into(),
            limit: [0, 1, 30, 1_000][random.random_range(0..4)],
            sort_order: random.random_range(SortOrder::None as i32..=SortOrder::Descend as i32),
            sort_target: random.random_range(SortTarget::Key as i32..=SortTarget::Value as i32),
            keys_only: random.random_bool(0.2),
            count_only: random.random_bool(0.1),
            min_mod_revision: [0, 4_000][random.random_range(0..2)],
            ..everything()
        };
        // The command finds some values among the changes that are not committed yet.
        (0..20).for_each(|_| drop(replica.apply(&random_write(&mut random))));
        let Answer::Txn(mut answer) = replica.run(txn([Operation::RequestRange(request.clone())])) else { panic!() };
        let read = replica.reader.range(&request, usize::MAX).expect("readable");
        for kv in read.kvs.iter().filter(|_| !request.keys_only).take(20) {
            let one = replica.reader.range(&RangeRequest { key: kv.key.clone(), ..Default::default() }, usize::MAX);
            assert_eq!(one.expect("readable").kvs, std::slice::from_ref(kv), "{request:?}");
        }
        assert_eq!(answer.responses.remove(0).response, Some(Response::ResponseRange(read)), "{request:?}");
    }
}
