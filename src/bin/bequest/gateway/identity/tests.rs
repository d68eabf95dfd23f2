use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

const OURS: &str = "ours";
const THEIRS: &str = "theirs";

/// A node that serves in a group of two. Each group's leader has its own addresses.
fn node(group: &str, id: u64) -> Option<Answer> {
    let claim = Claim::Uuid(group.to_owned());
    let leader = Some(format!("leader of {group}"));
    let status = Status { id, claim: claim.clone(), term: 1, leader, serves: true, ..Status::default() };
    Some(Answer { connection: 0, claim, status: Some(Status { members: vec![1, 2], ..status }) })
}

fn with(answer: Option<Answer>, change: impl FnOnce(&mut Status)) -> Option<Answer> {
    let mut answer = answer?;
    change(answer.status.as_mut()?);
    Some(answer)
}

/// A node of release 0.1.6, on the endpoint's status connection with this number.
fn older(group: &str, id: u64, connection: u64) -> Option<Answer> {
    node(group, id).map(|answer| Answer { connection, claim: Claim::Unpublished, ..answer })
}

/// An answer on a connection that has never shown a status.
fn without_status(claim: Claim) -> Option<Answer> {
    Some(Answer { connection: u64::MAX, claim, status: None })
}

/// Polls every endpoint a few times, and returns which are admitted.
fn admitted<const N: usize>(seen: &mut Identities, answers: [Option<Answer>; N]) -> [bool; N] {
    for _ in 0..3 {
        for (at, answer) in answers.iter().enumerate() {
            seen.record(at, answer.clone());
        }
    }
    std::array::from_fn(|at| seen.verdict(at).admits())
}

fn serving<const N: usize>(answers: [Option<Answer>; N]) -> Identities {
    let mut seen = Identities::new(N);
    assert_eq!(admitted(&mut seen, answers), [true; N]);
    seen
}

#[test]
fn a_stranger_is_refused_even_while_it_alone_answers() {
    let strangers = [node(THEIRS, 2), older(THEIRS, 2, 1), without_status(Claim::Hidden)];
    for stranger in strangers.into_iter().chain([without_status(Claim::Pending), None]) {
        for is_seen_beside_the_group in [true, false] {
            let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
            if is_seen_beside_the_group {
                assert_eq!(admitted(seen, [node(OURS, 1), stranger.clone()]), [true, false], "{stranger:?}");
            }
            assert_eq!(admitted(seen, [None, None]), [false, false]);
            assert_eq!(admitted(seen, [None, stranger.clone()]), [false, false], "{stranger:?}");
            assert_eq!(admitted(seen, [node(OURS, 1), node(OURS, 2)]), [true, true], "{stranger:?}");
        }
    }
}

#[test]
fn nothing_is_admitted_before_every_endpoint_has_been_polled() {
    let mut seen = Identities::new(2);
    seen.record(0, node(THEIRS, 1));
    assert_eq!((seen.verdict(0), seen.uuid()), (&Verdict::Unknown, None));
    assert_eq!(admitted(&mut seen, [node(OURS, 1), None]), [true, false]);
}

#[test]
fn a_dispute_at_the_start_ends_only_by_agreement() {
    for own in [node(OURS, 1), older(OURS, 1, 0)] {
        for stranger in [node(THEIRS, 2), older(THEIRS, 2, 0)] {
            let seen = &mut Identities::new(2);
            for first in [own.clone(), None, without_status(Claim::Pending)] {
                assert_eq!(admitted(seen, [first, stranger.clone()]), [false, false]);
                assert_eq!(seen.verdict(1), &Verdict::Refused(Refusal::Disputed));
            }
            assert_eq!(admitted(seen, [own.clone(), node(OURS, 2)]), [true, true]);
        }
    }
}

#[test]
fn a_restore_is_followed_once_every_endpoint_has_changed() {
    let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
    assert_eq!(admitted(seen, [node("restored", 1), None]), [false, false]);
    assert_eq!(admitted(seen, [node("restored", 1), node(THEIRS, 2)]), [false, false]);
    assert_eq!(admitted(seen, [node("restored", 1), node("restored", 2)]), [true, true]);
    assert_eq!(admitted(seen, [node(OURS, 1), None]), [false, false]);
    assert_eq!(seen.uuid(), Some("restored"));
}

#[test]
fn one_nodes_word_changes_the_group_only_with_a_higher_epoch() {
    let at_epoch = |group, epoch: u64| with(node(group, 1), |status| status.term = (epoch << 52) + 9);
    let seen = &mut serving([at_epoch(OURS, 1)]);
    for stranger in [at_epoch(THEIRS, 0), at_epoch(THEIRS, 1), older(THEIRS, 1, 1), without_status(Claim::Hidden)] {
        assert_eq!(admitted(seen, [stranger.clone()]), [false], "{stranger:?}");
    }
    assert_eq!(admitted(seen, [at_epoch("restored", 2)]), [true]);
    let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
    assert_eq!(admitted(seen, [node(THEIRS, 1), node(THEIRS, 1)]), [false, false]);
}

#[test]
fn a_rolling_upgrade_and_downgrade_keep_every_running_node_admitted() {
    let seen = &mut serving([older(OURS, 1, 0), older(OURS, 2, 0)]);
    for answers in [
        [older(OURS, 1, 0), None],
        [older(OURS, 1, 0), node(OURS, 2)],
        [None, node(OURS, 2)],
        [older(OURS, 1, 1), None],
        [node(OURS, 1), node(OURS, 2)],
        [node(OURS, 1), older(OURS, 2, 1)],
        [None, older(OURS, 2, 1)],
        [older(OURS, 1, 2), older(OURS, 2, 1)],
        [older(OURS, 1, 3), None],
    ] {
        let found = admitted(seen, answers.clone());
        assert!((0..2).all(|at| found[at] || answers[at].is_none()), "{found:?} {answers:?}");
    }
    assert_eq!(seen.uuid(), Some(OURS));
}

#[test]
fn a_change_that_every_endpoint_makes_at_once_is_followed() {
    let hidden = || without_status(Claim::Hidden);
    for answers in [[older(OURS, 1, 1), older(OURS, 2, 1)], [hidden(), hidden()]] {
        let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
        assert_eq!(admitted(seen, answers), [true, true]);
        assert_eq!(admitted(seen, [None, node(THEIRS, 2)]), [false, false]);
    }
    let seen = &mut serving([older(OURS, 1, 0)]);
    assert_eq!(admitted(seen, [node(OURS, 1)]), [true]);
}

#[test]
fn older_nodes_expose_a_stranger_by_its_leader() {
    let newer = node(THEIRS, 2).map(|answer| Answer { connection: 1, ..answer });
    for stranger in [newer, older(THEIRS, 2, 1)] {
        let seen = &mut serving([older(OURS, 1, 0), older(OURS, 2, 0)]);
        assert_eq!(admitted(seen, [older(OURS, 1, 0), stranger.clone()]), [true, false]);
        assert!(seen.verdict(1).is_foreign());
        assert_eq!(admitted(seen, [None, stranger.clone()]), [true, false]);
        assert_eq!(admitted(seen, [older(OURS, 1, 1), stranger]), [true, false]);
        assert_eq!(seen.uuid(), None);
    }
}

#[test]
fn a_confirmed_older_node_stays_admitted_when_it_replaces_a_leader_that_is_cut_off() {
    let seen = &mut serving([node(OURS, 1), older(OURS, 2, 0)]);
    let deposed = with(node(OURS, 1), |status| status.lost = vec![2]);
    let successor = with(older(OURS, 2, 0), |status| status.leader = Some("another".to_owned()));
    assert_eq!(admitted(seen, [deposed, successor.clone()]), [true, true]);
    assert_eq!(admitted(seen, [None, successor]), [false, true]);
}

#[test]
fn an_older_stranger_needs_evidence_at_a_new_endpoint_and_is_exposed_at_an_old_one() {
    let seen = &mut Identities::new(2);
    assert_eq!(admitted(seen, [node(OURS, 1), None]), [true, false]);
    assert_eq!(admitted(seen, [None, older(THEIRS, 2, 1)]), [false, false]);

    let seen = &mut serving([node(OURS, 1), older(OURS, 2, 0)]);
    admitted(seen, [None, older(THEIRS, 2, 1)]);
    assert_eq!(admitted(seen, [node(OURS, 1), older(THEIRS, 2, 1)]), [true, false]);
}

#[test]
fn a_member_that_stops_accepting_the_credentials_stays_admitted_while_its_process_lasts() {
    let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
    let refusal = without_status(Claim::Hidden).map(|answer| Answer { connection: 0, ..answer });
    assert_eq!(admitted(seen, [refusal, None]), [true, false]);
    assert_eq!(admitted(seen, [without_status(Claim::Hidden), None]), [false, false]);
}

#[test]
fn while_one_endpoint_stays_with_the_group_no_stranger_is_ever_admitted() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut seen = serving([node(OURS, 1), node(OURS, 2), node(OURS, 3)]);
        for connection in 0..200 {
            let at = random.random_range(0..3);
            let id = at as u64 + 1;
            let (answer, is_own) = match random.random_range(0..if at == 0 { 3 } else { 6 }) {
                0 => (node(OURS, id), true),
                1 => (None, false),
                2 => (without_status(Claim::Pending), false),
                3 => (node(THEIRS, id), false),
                4 => (older(THEIRS, id, connection + 1), false),
                _ => (without_status(Claim::Hidden), false),
            };
            seen.record(at, with(answer.clone(), |status| status.serves = random.random()).or(answer));
            assert_eq!((seen.verdict(at).admits(), seen.uuid()), (is_own, Some(OURS)), "seed={seed} {seen:?}");
        }
    }
}
