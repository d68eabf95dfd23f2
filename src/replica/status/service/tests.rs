//! The check of load balancers, on every combination of conditions of two nodes with three groups.

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Sound,
    /// It answers, and has served well before.
    Reported,
    ReportedSinceItsStart,
    Rebuilding,
    Starting,
    Unjoined,
    FailedToJoin,
    Stopped,
}

use Condition::*;

type Node = [Condition; 3];

fn nodes() -> impl Iterator<Item = Node> {
    const ALL: [Condition; 8] =
        [Sound, Reported, ReportedSinceItsStart, Rebuilding, Starting, Unjoined, FailedToJoin, Stopped];
    (0..8 * 8 * 8).map(|number| [number % 8, number / 8 % 8, number / 64].map(|digit| ALL[digit]))
}

fn answers(condition: Condition) -> bool {
    matches!(condition, Sound | Reported | ReportedSinceItsStart)
}

/// Judges a node whose callers have been better off on the peer wherever they are not served well.
fn judge(own: Node, peer: Option<Node>) -> Result<(), &'static str> {
    let serves = |group: usize| peer.is_some_and(|peer| peer[group] == Sound);
    let unjoined =
        (0..3).filter(|group| matches!(own[*group], Unjoined | FailedToJoin | Stopped) && serves(*group)).count();
    let view = |group: usize| {
        let condition = own[group];
        let mut peers = Peers::default();
        peers[0] = Some(Peer { node: NodeId(2), serves: serves(group), unjoined: unjoined as u32 });
        let callers = match (condition, peer) {
            (Sound, _) => Callers::Served,
            (_, Some(_)) if !serves(group) => Callers::Waiting,
            _ => Callers::BetterOffElsewhere,
        };
        let running = Service {
            presence: Presence::Running,
            callers,
            peers,
            answers: answers(condition),
            has_answered: condition != Starting,
            has_served: !matches!(condition, Starting | ReportedSinceItsStart),
            ..Service::default()
        };
        match condition {
            Unjoined => Service::default(),
            FailedToJoin => Service::default().stopped(),
            Stopped => running.stopped(),
            _ => running,
        }
    };
    BalancerCheck::default().judge(&[0, 1, 2].map(view))
}

#[test]
fn a_node_that_answers_fails_only_while_its_peer_passes() {
    for own in nodes().filter(|own| own.iter().copied().any(answers)) {
        assert_eq!(judge(own, None), Ok(()), "{own:?} alone");
        for peer in nodes().filter(|peer| judge(own, Some(*peer)).is_err()) {
            assert_eq!(judge(peer, Some(own)), Ok(()), "{own:?} beside {peer:?}");
        }
    }
}

#[test]
fn a_node_with_any_fault_fails_beside_a_sound_peer() {
    for own in nodes() {
        let has = |conditions: &[Condition]| own.iter().any(|condition| conditions.contains(condition));
        let causes = [
            (has(&[Stopped, FailedToJoin]), "stopped"),
            (has(&[Unjoined, Starting, ReportedSinceItsStart]), "starting"),
            (has(&[Reported, Rebuilding]), "better_elsewhere"),
        ];
        let cause = causes.into_iter().find_map(|(holds, cause)| holds.then_some(cause));
        assert_eq!(judge(own, Some([Sound; 3])).err(), cause, "{own:?}");
    }
}

#[test]
fn a_group_that_has_stopped_everywhere_hides_no_other_fault() {
    assert!(judge([Stopped, Sound, Rebuilding], Some([Stopped, Sound, Sound])).is_err());
}
