use super::*;
use crate::command::{Part, SPLIT_COMMAND_BYTES_MAX};

/// The three entries of a command.
fn run(first: u64, data: &'static [u8; 7]) -> Vec<Apply> {
    let command = Command::Plain(Bytes::from_static(data)).encode();
    (first..).zip(Part::split(&command, 3)).map(|(index, data)| entry(index, data)).collect()
}

fn commands(durable: &Mutex<Durable>) -> Vec<Vec<u8>> {
    durable.lock().expect("not poisoned").commands.clone()
}

#[test]
fn commits_and_snapshots_stay_before_an_unfinished_run() {
    let (mut running, durable) = fresh();
    let run = run(2, b"1234567");
    running.apply(vec![plain(1, b"a"), run[0].clone()]).expect("applies");
    running.apply(run[1..2].to_vec()).expect("applies");
    assert_eq!((running.applied(), durable.lock().expect("not poisoned").commits), (3, 1));

    let recovered = recover(&durable);
    let (mut restored, other) = fresh();
    restore(&mut restored, running.snapshot().expect("a view"));
    for (mut applier, durable, rest) in [(running, &durable, 2), (recovered, &durable, 0), (restored, &other, 0)] {
        let answers = applier.apply(run[rest..].to_vec()).expect("applies");
        assert_eq!(answers.last(), Some(&(Token(4), Answer::Machine("4".into()))));
        assert_eq!(commands(durable), [&b"a"[..], b"1234567"]);
        assert_eq!(recover(durable).applied(), 4);
    }
}

#[test]
fn another_entry_discards_an_unfinished_run() {
    let (mut applier, durable) = fresh();
    applier.apply(run(1, b"dropped")[..2].to_vec()).expect("applies");
    applier.apply(vec![entry(3, Bytes::new())]).expect("applies");
    assert_eq!(recover(&durable).applied(), 3);
    applier.apply(run(4, b"applied")).expect("applies");
    assert_eq!(commands(&durable), [b"applied"]);
}

#[test]
fn a_part_that_no_leader_can_have_written_stops_the_replica() {
    let split = |data: Bytes, bytes| Part::split(&data, bytes).collect::<Vec<_>>();
    let parts = split(Command::Plain("1234567".into()).encode(), 3);
    for (entries, expected) in [
        (parts[1..].to_vec(), "out of sequence"),
        (vec![parts[0].clone(), parts[2].clone()], "out of sequence"),
        (vec![parts[0].clone(), parts[0].clone()], "out of sequence"),
        (split(Control::SetStateLimit(1).encode(), 1), "unknown kind"),
        (split(parts[0].clone(), 3), "unknown kind"),
        (split(vec![0; SPLIT_COMMAND_BYTES_MAX + 1].into(), 1 << 20), "too large"),
    ] {
        let entries = (1..).zip(entries).map(|(index, data)| entry(index, data)).collect();
        let error = fresh().0.apply(entries).expect_err("invalid");
        assert!(matches!(&error, GroupError::UnknownEntry { what, .. } if what.contains(expected)), "{error}");
    }
}
