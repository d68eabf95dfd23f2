use super::*;

fn tick(index: u64, seconds: u64) -> Apply {
    entry(index, Control::Tick(Duration::from_secs(seconds)).encode())
}

fn take_times(durable: &Mutex<Durable>) -> Vec<(u64, u64)> {
    let times = std::mem::take(&mut durable.lock().expect("not poisoned").times);
    times.into_iter().map(|(index, now)| (index, now.as_secs())).collect()
}

#[test]
fn every_replica_gets_the_same_calls_whether_it_recovered_restored_or_kept_running() {
    let (mut running, durable) = fresh();
    running.apply(vec![plain(1, b"before any tick"), tick(2, 3), tick(3, 4)]).expect("applies");
    assert_eq!(take_times(&durable), [(2, 3), (3, 7)]);
    let recovered = recover(&durable);
    let (mut restored, other) = fresh();
    restore(&mut restored, running.snapshot().expect("a view"));
    for (mut applier, durable) in [(running, &durable), (recovered, &durable), (restored, &other)] {
        applier.apply(vec![plain(4, b"a"), entry(5, Bytes::new()), tick(6, 1)]).expect("applies");
        assert_eq!(take_times(durable), [(4, 7), (6, 8)]);
    }
}

#[test]
fn an_error_in_advance_time_discards_the_batch_and_stops_the_replica() {
    let (mut applier, durable) = fresh();
    let error = applier.apply(vec![plain(1, b"a"), tick(2, 13)]).expect_err("fails");
    assert_eq!(error.to_string(), "cannot advance time at index=2: state machine failed: disk read failed");
    assert_eq!(recover(&durable).applied(), 0);
}

#[test]
fn a_state_that_has_dropped_its_time_row_fails_the_audit() {
    let (mut applier, durable) = fresh();
    applier.apply(vec![tick(1, 3)]).expect("applies");
    for expected in [Ok(()), Err(GroupError::RowsLost { applied: 1 })] {
        let journal = Journal { durable: durable.clone(), commands: Vec::new() };
        let (_, audit) = Applier::recover_bound(Box::new(journal), Some(Uuid([7; 16]))).expect("recovers");
        assert_eq!(audit.expect("there is no binding").check_entry(1, 0, &tick(1, 3).entry.data), expected);
        durable.lock().expect("not poisoned").rows.clear();
    }
}

#[test]
fn snapshot_header_3_and_the_time_row_are_stable() {
    let without_limit = b"bequest\x03\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xca\x9a\x3b\0\0\0\0\xfd\x7e\x17\x44";
    let with_limit =
        b"bequest\x03\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xca\x9a\x3b\0\0\0\0\x09\0\0\0\0\0\0\0\x62\x06\x6f\x7b";
    for (first, fixture, limit) in [
        (Command::Internal.encode(), &without_limit[..], None),
        (Control::SetStateLimit(9).encode(), &with_limit[..], Some(9)),
    ] {
        let (mut source, _) = fresh();
        source.apply(vec![entry(1, first), tick(2, 1)]).expect("applies");
        assert_eq!(chunks_of(source.snapshot().expect("a view")), [fixture]);

        let (mut target, durable) = fresh();
        let mut restoring = target.restore().expect("begins");
        restoring.write(Bytes::from_static(fixture)).expect("a header");
        restoring.finish(2).expect("complete");
        let recovered = recover(&durable);
        assert_eq!((recovered.time.now(), recovered.state_limit()), (Some(Duration::from_secs(1)), limit));
        assert_eq!(durable.lock().expect("not poisoned").rows[&b"time"[..]], b"\x01\0\0\0\0\x3b\x9a\xca\0"[..]);
    }
}
