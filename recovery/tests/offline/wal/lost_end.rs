//! The last segments are missing, and only ZooKeeper's count of created children shows it.

use std::cell::RefCell;
use std::collections::VecDeque;

use bequest_recovery::entry::Position;
use bequest_recovery::export::{ExportError, Summary, salvage};
use bequest_recovery::keeper::{Outcome, Reply, Request, Stat};
use bequest_recovery::path::{BUCKET_SEGMENTS, WalName};
use bequest_recovery::reader::{End, Pass, Reader};
use bequest_recovery::writer::{Writer, WriterEvent};
use bytes::Bytes;

use super::export::{Busy, export_quietly, ready, via};
use super::stored::Objects;
use super::world::{SESSION, World, acknowledged, cut, done, unknown};

const FIRST: WalName = WalName { term: 1, node: 1 };

/// One leader has written this many segments of one entry each.
fn written(segments: u64) -> (World, Writer) {
    let mut world = World::new();
    let (mut writer, _) = world.lead(1);
    for _ in 0..segments {
        world.append(&mut writer, 1);
    }
    (world, writer)
}

/// Deletes the first leader's segment with this index, and returns what puts it back.
fn delete(world: &mut World, index: u64) -> (String, Bytes) {
    let path = world.paths.segment(FIRST, index - 1, index);
    let data = world.zoo.head().get(&path).expect("a segment").data.clone();
    world.zoo.tamper(&path, None);
    (path, data)
}

fn salvaged(world: &mut World) -> Result<Summary, ExportError> {
    let world = RefCell::new(world);
    let zk = via(|request| Ok(world.borrow_mut().execute(&request)));
    ready(salvage(&zk, Some(&Objects::default()), "g", None, &mut |_| Ok(())))
}

/// Observers, exports and one candidate after another find the entries from `first` on missing.
#[track_caller]
fn assert_is_lost_from(world: &mut World, first: u64) {
    for is_sealed in [false, true, false, true] {
        if is_sealed {
            world.seal(2);
        }
        let end = world.read(is_sealed, Position::START);
        let is_named = |what: &str| what.contains("The WAL has lost its end");
        assert!(matches!(&end, End::Damaged { index, what, .. } if *index == first && is_named(what)), "{end:?}");
    }
    let error = export_quietly(world).expect_err("the end is lost");
    assert!(matches!(&error, ExportError::Corrupt(defect) if defect.index == first), "{error}");
    let summary = salvaged(world).expect("the rest is intact");
    assert_eq!((summary.end.index + 1, summary.lost_end.map(|defect| defect.index)), (first, Some(first)));
}

#[test]
fn lost_segments_and_buckets_are_noticed_on_both_sides_of_a_bucket_s_end() {
    let lengths = [4, BUCKET_SEGMENTS - 1, BUCKET_SEGMENTS, BUCKET_SEGMENTS + 1, BUCKET_SEGMENTS + 3];
    for (segments, lost) in lengths.into_iter().flat_map(|segments| (1..=4).map(move |lost| (segments, lost))) {
        for deletes_buckets in [false, true] {
            let (mut world, _) = written(segments);
            let kept = segments - lost;
            for index in kept + 1..=segments {
                delete(&mut world, index);
            }
            if deletes_buckets {
                world.zoo.tamper(&world.paths.bucket(FIRST, kept.next_multiple_of(BUCKET_SEGMENTS)), None);
            }
            assert_is_lost_from(&mut world, kept + 1);
        }
    }
}

#[test]
fn a_wal_that_is_emptied_together_with_the_end_marker_before_it_is_noticed() {
    for segments in [3, BUCKET_SEGMENTS] {
        let (mut world, _) = written(segments);
        let (mut second, tail) = world.lead(2);
        world.append(&mut second, 1);
        world.zoo.tamper(&world.paths.bucket(WalName { term: 2, node: 2 }, 0), None);
        world.zoo.tamper(&world.paths.segment(FIRST, tail.last.ordinal, tail.last.index), None);
        assert_is_lost_from(&mut world, segments + 1);
    }
    let (mut world, _) = written(3);
    world.zoo.tamper(&world.paths.wal(WalName::ROOT), None);
    world.zoo.tamper(&world.paths.bucket(FIRST, 0), None);
    assert_is_lost_from(&mut world, 1);
}

#[test]
fn a_candidate_that_has_the_remaining_log_notices_the_loss_too() {
    let (mut world, mut writer) = written(3);
    let committed = writer.end();
    world.append(&mut writer, 1);
    delete(&mut world, 4);
    world.seal(2);
    for known in [committed, writer.end()] {
        let end = world.read(true, known);
        assert!(matches!(end, End::Damaged { index: 4, .. }), "{end:?}");
    }
}

#[test]
fn a_salvage_keeps_a_snapshot_beyond_the_wal_and_accepts_no_other_damage() {
    // The snapshots are at the indexes 3 and 6, and the log ends at 46.
    let mut world = Busy::with_snapshots(2).world;
    assert_eq!(salvaged(&mut world).map(|summary| (summary.end.index, summary.lost_end)).ok(), Some((46, None)));
    let (path, data) = delete(&mut world, 20);
    delete(&mut world, 46);
    let error = salvaged(&mut world).expect_err("a gap");
    assert!(matches!(&error, ExportError::Corrupt(defect) if defect.what == "gap"), "{error}");
    world.zoo.tamper(&path, Some(data));
    for index in 5..46 {
        delete(&mut world, index);
    }
    let summary = salvaged(&mut world).expect("the snapshot is intact");
    assert_eq!((summary.base.index, summary.end.index, summary.lost_end.is_some()), (6, 6, true));
}

#[test]
fn segments_that_are_put_back_are_no_loss_and_hide_none() {
    for (deleted, put_back, lost_from) in
        [(&[3][..], 1, None), (&[6], 1, None), (&[4, 5, 6], 3, None), (&[2, 4], 2, None), (&[3, 6], 1, Some(6))]
    {
        let (mut world, writer) = written(6);
        let copies: Vec<_> = deleted.iter().map(|index| delete(&mut world, *index)).collect();
        for (path, data) in copies.into_iter().take(put_back) {
            world.zoo.tamper(&path, Some(data));
        }
        if let Some(first) = lost_from {
            assert_is_lost_from(&mut world, first);
            continue;
        }
        world.seal(2);
        for known in [Position::START, writer.end()] {
            assert_eq!(done(world.read(true, known)).end, writer.end(), "{deleted:?}");
        }
    }
}

#[test]
fn resent_refused_and_trimmed_appends_are_no_loss() {
    let mut world = World::new();
    let mut leader = world.keep(1);
    for round in 0..BUCKET_SEGMENTS + 3 {
        world.append_kept(&mut leader);
        let append = world.sent.last().expect("the append").clone();
        assert!(matches!(world.execute(&append), Outcome::Refused(_)), "a duplicate");
        if round % 50 == 0 || round >= BUCKET_SEGMENTS - 2 {
            let end = leader.writer.end();
            world.snapshot_at(&mut leader, end, &[b"state"]);
        }
        assert_eq!(world.tail_of_observer().end, leader.writer.end());
    }
    assert_eq!(world.lead(2).1.end, leader.writer.end());
}

#[test]
fn a_leader_that_appends_between_any_two_reads_raises_no_alarm() {
    for segments in BUCKET_SEGMENTS - 12..=BUCKET_SEGMENTS {
        let (mut world, mut writer) = written(segments);
        let pass = Pass { committed: writer.end(), ..world.pass(false) };
        let (mut reader, asks) = Reader::new(pass, None);
        let mut asks = VecDeque::from(asks);
        let end = loop {
            let ask = asks.pop_front().expect("a pass ends");
            world.append(&mut writer, 1);
            match reader.take(ask.tag, SESSION, world.execute(&ask.request)) {
                (more, None) => asks.extend(more),
                (_, Some(end)) => break end,
            }
        };
        assert!(done(end).end.index > segments);
    }
}

#[test]
fn the_counts_are_among_the_reads_that_follow_the_seal() {
    let (mut world, writer) = written(5);
    world.seal(2);
    let pass = Pass { committed: writer.end(), ..world.pass(true) };
    let places: Vec<_> = writer.last_places().collect();
    let (mut reader, asks) = Reader::ahead(pass.clone(), FIRST, &places);
    reader.open(pass, SESSION);
    let end = asks.into_iter().find_map(|ask| {
        let (more, end) = reader.take(ask.tag, SESSION, world.execute(&ask.request));
        assert!(more.is_empty(), "another round trip: {more:?}");
        end
    });
    assert_eq!(done(end.expect("the pass has ended")).end, writer.end());
}

#[test]
fn the_count_survives_the_wrap_of_the_child_version() {
    for (created, listed) in [(11, 8), (1 << 30, 0), ((1 << 30) + 5, 7), (i32::MAX, 3)] {
        let stat =
            Stat { cversion: created.wrapping_mul(2).wrapping_sub(listed), num_children: listed, ..Stat::default() };
        assert_eq!(i32::try_from(stat.created_children()), Ok(created));
    }
}

/// Sends the interrupted appends again, and returns the requests and the events.
fn resend(world: &mut World, writer: &mut Writer) -> (Vec<Request>, Vec<WriterEvent>) {
    assert!(writer.must_reissue());
    let asks = writer.reissue();
    let mut events = Vec::new();
    for ask in &asks {
        let outcome = world.execute(&ask.request);
        events.extend(world.settle(writer, ask.tag, outcome));
    }
    (asks.into_iter().map(|ask| ask.request).collect(), events)
}

#[test]
fn the_leader_appends_behind_deleted_segments_and_readers_see_the_gap() {
    for segments in [5, BUCKET_SEGMENTS] {
        let (mut world, mut writer) = written(segments);
        delete(&mut world, segments - 1);
        let (last, _) = delete(&mut world, segments);
        let known = writer.end();
        let asks = [(); 2].map(|()| cut(&mut writer, 1, 1));
        for ask in asks {
            let outcome = world.execute(&ask.request);
            assert_eq!(world.settle(&mut writer, ask.tag, outcome), []);
        }
        assert_eq!((writer.take_lost(), writer.take_lost()), (Some(last), None));
        let (requests, events) = resend(&mut world, &mut writer);
        assert_eq!(acknowledged(&events), Some(segments + 2));
        let end = world.read(false, Position::START);
        assert!(matches!(&end, End::Damaged { index, what, .. } if *index == segments - 1 && what == "gap"), "{end:?}");
        assert_eq!(done(world.read(false, known)).end, writer.end());
        delete(&mut world, segments + 1);
        assert!(matches!(world.execute(&requests[0]), Outcome::Refused(_)), "a duplicate arrives after the trim");
    }
}

#[test]
fn a_bridge_whose_reply_was_lost_is_acknowledged_once_it_is_found() {
    let (mut world, mut writer) = written(3);
    delete(&mut world, 3);
    world.append(&mut writer, 1);
    let bridge = writer.reissue().remove(0);
    assert_eq!(world.execute(&bridge.request), Outcome::Ok(Reply::Done));
    world.settle(&mut writer, bridge.tag, unknown());
    assert_eq!(resend(&mut world, &mut writer).1, [WriterEvent::Acknowledged { index: 4 }]);
}

#[test]
fn the_leader_bridges_neither_a_rollback_nor_a_lost_bucket() {
    for is_rollback in [true, false] {
        let (mut world, mut writer) = written(3);
        let backup = world.zoo.backup();
        world.append(&mut writer, 1);
        if is_rollback {
            world.zoo.roll_back(&backup);
            world.session = world.zoo.connect(0);
        } else {
            world.zoo.tamper(&world.paths.bucket(FIRST, 0), None);
        }
        let path = world.paths.segment(FIRST, 3, 4);
        let event = if is_rollback {
            WriterEvent::RolledBack { path, index: 4 }
        } else {
            WriterEvent::Vanished { path, index: 4 }
        };
        assert_eq!(world.append(&mut writer, 1), [event]);
        assert_eq!(writer.take_lost(), None);
    }
}

#[test]
fn the_leader_recognizes_a_rollback_to_before_its_last_bucket() {
    let (mut world, mut writer) = written(3);
    let backup = world.zoo.backup();
    for _ in 0..BUCKET_SEGMENTS {
        world.append(&mut writer, 1);
    }
    world.zoo.roll_back(&backup);
    world.session = world.zoo.connect(0);
    assert!(matches!(world.append(&mut writer, 1)[..], [WriterEvent::RolledBack { .. }]));
}
