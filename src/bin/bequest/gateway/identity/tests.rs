use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const OURS: &str = "ours";
const THEIRS: &str = "theirs";

/// A node that serves in a group of two.
fn node(group: &str, id: u64) -> Option<Answer> {
    let claim = Claim::Uuid(group.to_owned());
    let status = Status { id, claim: claim.clone(), term: 1, serves: true, ..Status::default() };
    Some(Answer { connection: 0, claim, status: Some(Status { members: vec![1, 2], ..status }) })
}

fn with(answer: Option<Answer>, change: impl FnOnce(&mut Status)) -> Option<Answer> {
    let mut answer = answer?;
    change(answer.status.as_mut()?);
    Some(answer)
}

/// A node that publishes no UUID.
fn outdated(id: u64) -> Option<Answer> {
    node(OURS, id).map(|answer| Answer { claim: Claim::Outdated(id), ..answer })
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
    let strangers = [node(THEIRS, 2), outdated(2), without_status(Claim::Hidden)];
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
    let seen = &mut Identities::new(2);
    for first in [node(OURS, 1), None, without_status(Claim::Pending)] {
        assert_eq!(admitted(seen, [first, node(THEIRS, 2)]), [false, false]);
        assert_eq!(seen.verdict(1), &Verdict::Refused(Refusal::Disputed));
    }
    assert_eq!(admitted(seen, [node(OURS, 1), node(OURS, 2)]), [true, true]);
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
    for stranger in [at_epoch(THEIRS, 0), at_epoch(THEIRS, 1), outdated(1), without_status(Claim::Hidden)] {
        assert_eq!(admitted(seen, [stranger.clone()]), [false], "{stranger:?}");
    }
    assert_eq!(admitted(seen, [at_epoch("restored", 2)]), [true]);
    let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
    assert_eq!(admitted(seen, [node(THEIRS, 1), node(THEIRS, 1)]), [false, false]);
}

#[test]
fn a_demand_for_credentials_that_every_endpoint_makes_at_once_is_followed() {
    let hidden = || without_status(Claim::Hidden);
    let seen = &mut serving([node(OURS, 1), node(OURS, 2)]);
    assert_eq!(admitted(seen, [hidden(), hidden()]), [true, true]);
    assert_eq!(admitted(seen, [None, node(THEIRS, 2)]), [false, false]);
}

#[test]
fn a_group_that_began_hidden_takes_a_uuid_only_once_no_hidden_node_is_admitted() {
    let hidden = || without_status(Claim::Hidden);
    let seen = &mut serving([hidden(), hidden()]);
    assert_eq!(admitted(seen, [hidden(), node(THEIRS, 2)]), [true, false]);
    assert_eq!(seen.uuid(), None);
    assert_eq!(admitted(seen, [node(OURS, 1), None]), [true, false]);
    assert_eq!(seen.uuid(), Some(OURS));
}

#[test]
fn an_outdated_node_is_refused_with_the_upgrade_path_until_it_is_upgraded() {
    let seen = &mut Identities::new(2);
    assert_eq!(admitted(seen, [outdated(1), outdated(2)]), [false, false]);
    let Verdict::Refused(refusal) = seen.verdict(1) else { panic!("{seen:?}") };
    assert!(refusal.to_string().contains("upgrade every node to 0.1.8 first"), "{refusal}");
    assert_eq!(admitted(seen, [outdated(1), node(OURS, 2)]), [false, true]);
    assert_eq!(admitted(seen, [node(OURS, 1), node(OURS, 2)]), [true, true]);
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
        for _ in 0..200 {
            let at = random.random_range(0..3);
            let id = at as u64 + 1;
            let (answer, is_own) = match random.random_range(0..if at == 0 { 3 } else { 6 }) {
                0 => (node(OURS, id), true),
                1 => (None, false),
                2 => (without_status(Claim::Pending), false),
                3 => (node(THEIRS, id), false),
                4 => (outdated(id), false),
                _ => (without_status(Claim::Hidden), false),
            };
            seen.record(at, with(answer.clone(), |status| status.serves = random.random()).or(answer));
            assert_eq!((seen.verdict(at).admits(), seen.uuid()), (is_own, Some(OURS)), "seed={seed} {seen:?}");
        }
    }
}

fn resumed<const N: usize>(before: [Option<Answer>; N]) -> Identities {
    Identities::resume(N, serving(before).group().expect("a group").clone())
}

#[test]
fn a_restarted_gateway_refuses_strangers_and_serves_its_group_beside_them() {
    for stranger in [node(THEIRS, 2), outdated(2), without_status(Claim::Hidden), None] {
        let seen = &mut resumed([node(OURS, 1), node(OURS, 2)]);
        assert_eq!(admitted(seen, [None, stranger.clone()]), [false, false], "{stranger:?}");
        assert_eq!(admitted(seen, [node(OURS, 1), stranger.clone()]), [true, false], "{stranger:?}");
        assert_eq!(admitted(&mut resumed([node(OURS, 1)]), [stranger.clone()]), [false], "{stranger:?}");
    }
}

#[test]
fn a_restarted_gateway_follows_what_every_endpoint_has_changed_meanwhile() {
    let hidden = || without_status(Claim::Hidden);
    for answers in [[node("restored", 1), node("restored", 2)], [hidden(), hidden()]] {
        assert_eq!(admitted(&mut resumed([node(OURS, 1), node(OURS, 2)]), answers), [true, true]);
    }
}

#[test]
fn the_source_of_a_restore_is_not_followed_even_at_every_endpoint() {
    let restored = |id| with(node("restored", id), |status| status.term = 1 << 52);
    let seen = &mut resumed([node(OURS, 1), node(OURS, 2)]);
    assert_eq!(admitted(seen, [restored(1), restored(2)]), [true, true]);
    assert_eq!(admitted(seen, [node(OURS, 1), node(OURS, 2)]), [false, false]);
    assert_eq!(admitted(seen, [restored(1), None]), [true, false]);
}
