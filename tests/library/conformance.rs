use bequest::testkit::{Rule, check_state_machine};

use crate::set::{Defect, Set};

const COMMANDS: [&str; 5] = ["a", "b", "c", "a", "d"];

#[test]
fn a_correct_durable_state_machine_passes() {
    let result = check_state_machine(|dir| Set::open(dir, Defect::None), &COMMANDS, &[""]);
    assert_eq!(result.map(|conformance| conformance.is_durable), Ok(true));
}

#[test]
fn each_defect_is_reported_under_its_rule() {
    let defects = [
        (Defect::RandomAnswer, Rule::Determinism),
        (Defect::AnswerDependsOnRole, Rule::Determinism),
        (Defect::WritesBeforeCommit, Rule::Recover),
        (Defect::ForgetsIndex, Rule::Recover),
        (Defect::DropsRows, Rule::Rows),
        (Defect::KeepsDeletedRows, Rule::Rows),
        (Defect::RestoreKeepsRows, Rule::Rows),
        (Defect::LiveSnapshot, Rule::Snapshot),
        (Defect::EmptyChunk, Rule::Snapshot),
        (Defect::RestoreMerges, Rule::Restore),
        (Defect::RestoresEarly, Rule::Restore),
        (Defect::KeepsSourceIndex, Rule::Restore),
        (Defect::KeepsSourceRows, Rule::Rows),
        (Defect::AnswersWithUptime, Rule::Determinism),
    ];
    assert_found(defects);
}

#[test]
fn a_clock_in_whole_seconds_is_found_every_time() {
    assert_found([(Defect::AnswersWithSeconds, Rule::Determinism); 10]);
}

/// The checks run side by side, because each takes a second.
fn assert_found(defects: impl IntoIterator<Item = (Defect, Rule)>) {
    std::thread::scope(|scope| {
        for (defect, rule) in defects {
            scope.spawn(move || {
                let result = check_state_machine(|dir| Set::open(dir, defect), &COMMANDS, &[""]);
                assert_eq!(result.as_ref().map_err(|violation| violation.rule), Err(rule), "{defect:?}: {result:?}");
            });
        }
    });
}

#[test]
fn a_check_that_could_show_nothing_is_refused() {
    for (commands, queries) in [(&COMMANDS[..0], &[""][..]), (&COMMANDS[..1], &[""]), (&COMMANDS, &[])] {
        let result = check_state_machine(|dir| Set::open(dir, Defect::None), commands, queries);
        assert_eq!(result.map_err(|violation| violation.rule), Err(Rule::Setup));
    }
}
