//! The log of a backup whose group was restored several times, and restores of a prefix of it.

use bequest_recovery::backup::LogReader;
use bequest_recovery::replay::ReplayPart;

use super::*;

/// A snapshot and the entries after it.
struct Epoch {
    after: u64,
    snapshot: Vec<Bytes>,
    log: Vec<Entry>,
}

impl Epoch {
    fn last(&self) -> u64 {
        self.after + self.log.len() as u64
    }

    /// The first snapshot of a group that is restored from this epoch.
    fn restored(&self, is_streamed: bool, resume_at: u64) -> Vec<Bytes> {
        let Self { after, snapshot, log } = self;
        let seal = |after, entries: &[Entry]| ReplayChunk { after, entries: entries.to_vec(), resume_at }.seal();
        let parts: Vec<_> = log.chunks(2).map(|entries| seal(entries[0].index - 1, entries)).collect();
        let header = ReplayHeader {
            after: *after,
            last: self.last(),
            resume_at,
            chunks: snapshot.len() as u64,
            ..ReplayHeader::default()
        };
        match is_streamed {
            true => [vec![header.seal()], snapshot.clone(), parts].concat(),
            false if parts.is_empty() => [vec![seal(*after, &[])], snapshot.clone()].concat(),
            false => [parts, snapshot.clone()].concat(),
        }
    }
}

fn random_history(random: &mut StdRng) -> Vec<Epoch> {
    // Only the first chunk of a snapshot is examined, so the state machine's may look like a header.
    let lookalike = ReplayHeader { after: 0, last: 1, resume_at: 7, chunks: 0, ..ReplayHeader::default() }.seal();
    let (mut after, mut snapshot) = if random.random() { (7, vec!["rows".into(), lookalike]) } else { (0, vec![]) };
    let mut epochs = Vec::new();
    for next in 1..=random.random_range(1..5) {
        let epoch = Epoch { after, snapshot, log: entries(after + 1, random.random_range(0..6), 1) };
        (after, snapshot) = (first_index(next), epoch.restored(random.random(), first_index(next)));
        epochs.push(epoch);
    }
    epochs
}

fn read_log(file: &[u8]) -> Result<Vec<Entry>, FileError> {
    let (mut reader, mut log) = (LogReader::new(Cursor::new(file), &verify(file)?, &(0..=u64::MAX))?, Vec::new());
    while let Some(entries) = reader.read()? {
        log.extend(entries);
    }
    Ok(log)
}

fn replayed(chunk: &Bytes) -> Vec<Entry> {
    match ReplayPart::open(chunk) {
        Ok(Some(ReplayPart::Entries(chunk))) if chunk.resume_at == first_index(9) => chunk.entries,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_index_of_a_random_history_is_listed_and_can_be_restored() {
    let mut random = StdRng::seed_from_u64(2);
    for _ in 0..40 {
        let epochs = random_history(&mut random);
        let newest = epochs.last().expect("at least one");
        let file = write(newest.after, &newest.log, &newest.snapshot);
        assert_eq!(read_log(&file).expect("intact"), Vec::from_iter(epochs.iter().flat_map(|epoch| epoch.log.clone())));
        let restorable = Vec::from_iter(epochs.iter().map(|epoch| epoch.after..=epoch.last()));
        assert_eq!(verify(&file[..]).expect("intact").restorable(), restorable);
        for epoch @ Epoch { after, snapshot, log } in &epochs {
            for last in *after..=epoch.last() {
                let target = Target::new(false).with_store(random.random()).up_to(Some(last));
                target
                    .restore_file(&file, 9, |request| Ok(target.execute(&request)), &target.objects)
                    .expect("restore");
                let found = collect_from(&via(|request| Ok(target.execute(&request))), &target.objects, None);
                let chunks = found.expect("a readable group").0.chunks;
                let (front, back) = chunks.split_at(1 + snapshot.len());
                let header = ReplayHeader {
                    after: *after,
                    last,
                    resume_at: first_index(9),
                    chunks: snapshot.len() as u64,
                    may_lack_writes: true,
                    is_cut: last < newest.last(),
                };
                assert_eq!(front, [vec![header.seal()], snapshot.clone()].concat());
                assert_eq!(Vec::from_iter(back.iter().flat_map(replayed)), log[..(last - after) as usize]);
            }
        }
    }
}

#[test]
fn a_snapshot_with_a_missing_or_extra_replay_chunk_is_refused_or_lists_consecutive_entries() {
    let (mut random, mut refused) = (StdRng::seed_from_u64(3), 0);
    for _ in 0..500 {
        let Epoch { after, mut snapshot, log } = random_history(&mut random).pop().expect("at least one");
        if snapshot.is_empty() {
            continue;
        }
        let at = random.random_range(0..snapshot.len());
        match random.random() {
            true => drop(snapshot.remove(at)),
            false => snapshot.insert(random.random_range(0..snapshot.len()), snapshot[at].clone()),
        }
        let file = write(after, &log, &snapshot);
        match read_log(&file) {
            Ok(log) => {
                let announced = verify(&file[..]).expect("intact").entries_after(0).into_iter().flatten();
                assert!(log.iter().map(|entry| entry.index).eq(announced));
            }
            Err(FileError::Corrupt { .. }) => refused += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(refused > 100, "{refused}");
}

/// A backup of a group that was restored from the fixture.
fn nested(log: Vec<Entry>) -> Vec<u8> {
    let source = Epoch { after: 7, snapshot: fixture_chunks(), log };
    write(first_index(1), &entries(first_index(1) + 1, 2, 4), &source.restored(true, first_index(1)))
}

#[test]
fn an_index_outside_the_log_is_refused_with_the_limits_and_the_remedy() {
    let (file, first) = (verify(&nested(entries(8, 3, 3))[..]).expect("intact"), first_index(1));
    let plan = Plan::new(file, "g", &[1], 2, None).expect("valid");
    for (index, remedy) in
        [(6, "older backup"), (11, "skipped"), (first - 1, "skipped"), (first + 3, "newer backup"), (u64::MAX, "newer")]
    {
        let message = plan.clone().up_to(index).expect_err("outside").to_string();
        let values = format!("index={index} available=7-10,{first}-{};", first + 2);
        assert!(message.contains(&values) && message.contains(remedy), "{message}");
    }
}

#[test]
fn kept_entries_are_not_published_if_the_file_has_changed() {
    let (own, other) = (FIXTURE.to_vec(), write(7, &entries(8, 3, 2), &fixture_chunks()));
    for (first, second) in [(own, other), (nested(entries(8, 3, 3)), nested(entries(8, 3, 2)))] {
        let (target, plan) = (Target::new(false), Plan::new(verify(&first[..]).expect("intact"), "g", &[1], 2, None));
        let (zk, random) = (via(|request| Ok(target.execute(&request))), Random { uuid: Uuid([9; 16]), nonce: 1 });
        let plan = plan.expect("valid").up_to(8).expect("restorable");
        let changed = ready(plan.run(&zk, &target.objects, Replaced(&first, &second), random));
        assert!(matches!(changed, Err(RestoreError::File(FileError::Corrupt { .. }))), "{changed:?}");
        assert!(target.view().expect("claimed").ballot.is_restoring());
    }
}

#[test]
fn an_interrupted_or_complete_restore_is_continued_only_with_its_own_index() {
    for (index, other) in [(Some(9), Some(8)), (Some(9), None), (None, Some(9))] {
        for has_store in [false, true] {
            for step in 0.. {
                let (target, sent) = (Target::new(false).with_store(has_store).up_to(index), Cell::new(0));
                let first = target.restore_via(1, |request| {
                    (sent.replace(sent.get() + 1) < step).then(|| target.execute(&request)).ok_or_else(crash)
                });
                let Ok(view) = target.view() else { continue };
                let (before, target) = (target.znodes(), target.up_to(other));
                match (view.ballot.is_restoring(), target.restore(1)) {
                    (true, Err(RestoreError::OtherRestore { .. })) | (false, Err(RestoreError::Exists { .. })) => {}
                    found => panic!("step={step}: {found:?}"),
                }
                assert_eq!(target.znodes(), before);
                // The file's last index is the same as no index.
                let target = target.up_to(index.or(Some(10)));
                target.restore(1).expect("repeated");
                target.assert_restored(1);
                if first.is_ok() {
                    break;
                }
            }
        }
    }
}
