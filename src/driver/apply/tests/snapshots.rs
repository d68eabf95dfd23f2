//! Snapshots that take long.

use super::*;

fn take(bench: &Bench, upload: u64) {
    bench.machine.submit(MachineJob::SnapshotTake { upload, credit: 1, compresses: false });
}

/// Applies a command, and starts the snapshot 7.
fn begin(bench: &Bench) {
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    take(bench, 7);
    assert_eq!([bench.next(), bench.next()], ["taken 7 at 1", "chunk of 7"]);
}

#[test]
fn a_snapshot_waits_for_an_abandoned_one_and_commands_do_not() {
    let bench = Bench::joined();
    let gate = bench.register.gate.lock().expect("not poisoned");
    begin(&bench);
    bench.machine.submit(MachineJob::SnapshotAbandon { upload: 7 });
    take(&bench, 8);
    take(&bench, 9);
    drop(bench.apply(2, b"b"));
    assert_eq!(bench.next(), "applied 2 ready=false");
    assert_eq!(bench.next_within(Duration::from_millis(300)), None);
    drop(gate);
    assert_eq!([bench.next(), bench.next()], ["taken 9 at 2", "chunk of 9"]);
    assert_eq!(bench.next_within(Duration::from_millis(300)), None);
}

#[test]
fn a_snapshot_that_is_abandoned_while_it_waits_never_begins() {
    let bench = Bench::joined();
    let gate = bench.register.gate.lock().expect("not poisoned");
    begin(&bench);
    take(&bench, 8);
    bench.machine.submit(MachineJob::SnapshotAbandon { upload: 8 });
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"a")));
    drop(gate);
    assert_eq!(bench.next_within(Duration::from_millis(300)), None);
}

#[test]
fn commands_do_not_wait_for_the_probe_of_a_snapshot() {
    let bench = Bench::joined();
    let (probed, probes) = crossbeam_channel::unbounded();
    bench.register.probed.set(probed).expect("set once");
    let gate = bench.register.gate.lock().expect("not poisoned");
    begin(&bench);
    probes.recv_timeout(LIMIT).expect("a probe");
    drop(bench.apply(2, b"b"));
    assert_eq!(bench.next(), "applied 2 ready=false");
    drop(gate);
    assert_eq!(bench.next(), "progress");
}
