use super::*;
use crate::format::epoch::first_index;
use crate::format::record::{self, RecordError};
use crate::genesis::{DEFAULT_LIMITS, first_ballot};

fn uuid(number: u8) -> Bytes {
    Uuid([number; 16]).to_bytes()
}

fn config() -> Configuration {
    Configuration::new(&[1, 2], DEFAULT_LIMITS)
}

fn created(number: u8) -> Ballot {
    first_ballot(Uuid([number; 16]), config(), 0)
}

/// A group that descends from the group 1.
fn restored(number: u8, epoch: u64, is_copy: bool) -> Ballot {
    first_ballot(Uuid([number; 16]), Configuration { origin: uuid(1), is_copy, ..config() }, first_index(epoch))
}

fn successor(epoch: u64) -> Box<Successor> {
    let address = "zk://new:2181/prod".to_owned();
    Box::new(Successor { address, name: "kv".to_owned(), uuid: uuid(3), epoch, is_direct: true })
}

fn conflict(served: &Ballot, joined: &Ballot) -> Option<Conflict> {
    Served::of("kv", served).conflict(joined)
}

#[test]
fn a_node_joins_its_own_group_a_later_restore_and_a_new_group() {
    assert_eq!(conflict(&restored(2, 1, false), &restored(2, 1, false)), None);
    assert_eq!(conflict(&created(1), &restored(2, 1, false)), None);
    assert_eq!(conflict(&restored(2, 1, false), &restored(3, 2, false)), None);
    assert_eq!(conflict(&created(1), &created(9)), None);
    assert_eq!(conflict(&restored(2, 1, false), &created(9)), None);
}

#[test]
fn a_node_refuses_an_epoch_that_is_not_higher() {
    assert_eq!(conflict(&restored(2, 1, false), &restored(3, 1, false)), Some(Conflict::RepeatedEpoch));
    assert_eq!(conflict(&restored(2, 5, false), &restored(3, 2, false)), Some(Conflict::RepeatedEpoch));
}

#[test]
fn a_node_returns_to_a_replaced_group_only_if_that_was_reinstated() {
    let served = restored(3, 2, false);
    assert_eq!(conflict(&served, &created(1)), Some(Conflict::Replaced));
    let reinstated = |epoch| created(1).configured(Configuration { successor: Some(successor(epoch)), ..config() });
    assert_eq!(conflict(&served, &reinstated(2)), None);
    assert_eq!(conflict(&served, &reinstated(1)), Some(Conflict::Replaced));
}

#[test]
fn only_the_nodes_of_its_source_refuse_a_copy() {
    assert_eq!(conflict(&created(1), &restored(2, 1, true)), Some(Conflict::Copy));
    assert_eq!(conflict(&restored(2, 1, false), &restored(3, 2, true)), Some(Conflict::Copy));
    assert_eq!(conflict(&created(9), &restored(2, 1, true)), None);
}

#[test]
fn only_an_earlier_group_of_the_served_history_shows_a_rollback() {
    let served = Served::of("kv", &restored(3, 2, false));
    let found = |ballot| served.rollback(&ballot, 1).map(|evidence| evidence.found);
    assert_eq!(found(created(1)).as_deref(), Some("epoch 0"));
    assert_eq!(found(restored(2, 1, false)).as_deref(), Some("epoch 1"));
    assert_eq!(found(restored(4, 3, false)), None);
    assert_eq!(found(created(9)), None);
}

fn retired() -> Ballot {
    let rollback = Rollback { node: 2, seen: "wal index 9".to_owned(), found: "index 4".to_owned() };
    let config = Configuration {
        retirement: Some(Box::new(Retirement { is_replaced: true, rollback: Some(rollback), is_moving: true })),
        successor: Some(successor(3)),
        earlier_epoch: 1,
        origin: uuid(1),
        is_copy: true,
        is_compressed: true,
        ..config()
    };
    first_ballot(Uuid([2; 16]), config, first_index(2))
}

#[test]
fn a_stored_retirement_opens() {
    let fixture = Bytes::from_static(include_bytes!("../fixtures/ballot-5.bin"));
    // The fixture also has the reserved field 29.
    assert_eq!(record::open(&fixture, None), Ok(retired()));
}

#[test]
fn a_stored_memory_of_a_node_opens() {
    let fixture = Bytes::from_static(include_bytes!("../fixtures/served-1.bin"));
    let served = Served::of("kv", &restored(2, 3, false));
    assert_eq!(record::seal(&served), fixture);
    assert_eq!(record::open(&fixture, None), Ok(served));
}

#[test]
fn only_a_retired_group_has_the_format_that_earlier_releases_refuse() {
    let field = |ballot: Ballot| match record::open::<Ballot>(&record::seal(&ballot), None) {
        Err(RecordError::Field { field, .. }) => field,
        other => panic!("not refused: {other:?}"),
    };
    assert_eq!(field(Ballot { format: 4, ..retired() }), "retirement");
    assert_eq!(field(Ballot { format: 5, ..created(1) }), "retirement");
    let config = Configuration { retirement: None, ..retired().config.expect("a configuration") };
    assert_eq!(retired().configured(config).format, 4);
}
