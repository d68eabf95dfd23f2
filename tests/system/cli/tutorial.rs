//! Runs the commands of `docs/tutorial.md` in one shell, and compares what they print with the page.

mod embedding;

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use bequest_harness::Process;

use crate::support::program::{BEQUEST, address, example_path};

const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");

/// The language and contents of each code block.
fn blocks(page: &str) -> Vec<(&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')).collect()
}

#[test]
fn the_page_shows_the_whole_program() {
    let shown: Vec<&str> = blocks(TUTORIAL).iter().filter(|block| block.0 == "rust").map(|block| block.1).collect();
    let (_title, program) = include_str!("../../../examples/tutorial.rs").split_once('\n').expect("several lines");
    assert_eq!(shown.join("\n"), program);
}

#[tokio::test]
async fn the_service_survives_a_killed_leader_and_the_loss_of_both_disks() {
    let programs = Path::new(BEQUEST).parent().expect("a directory");
    let ports = ["2281", "8201", "8202"];
    // In two passes, because a free port's number may contain another of the page's.
    let page = ports.iter().fold(TUTORIAL.to_owned(), |page, port| page.replace(port, &format!("<{port}>")));
    let page = ports.iter().fold(page, |page, port| page.replace(&format!("<{port}>"), &address().port().to_string()));
    let (_build, steps) = page.split_once("\n## 2. ").expect("a second step");

    // Each block prints to a file of its own. A failed block ends the run.
    let mut script = String::from(
        r#"set -euo pipefail; trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
        PATH="$PROGRAMS:${EXAMPLE%/*}:$PATH""#,
    );
    let mut expected = Vec::new();
    for (number, (language, text)) in blocks(steps).into_iter().enumerate() {
        match language {
            "sh" => write!(script, "\n{{\n{text}}} > \"$TMPDIR/{number}\" || exit").expect("a string takes any text"),
            "text" => expected.push((number - 1, text)),
            _ => {}
        }
    }
    let dir = tempfile::tempdir().expect("a directory");
    // Unlike the harness, `timeout` also stops the shell's background jobs.
    let shell = Process::builder("timeout").args(["300", "bash", "-c", &script]);
    let shell = shell.env("PROGRAMS", programs).env("EXAMPLE", example_path("tutorial"));
    let shell = shell.env("TMPDIR", dir.path()).env("no_proxy", "*");
    let (status, errors) = shell.run(Duration::from_secs(330)).await.expect("the shell ends");
    assert!(status.success(), "{status}: {errors}");

    assert!(expected.len() >= 4, "{expected:?}");
    for (number, text) in expected {
        assert_eq!(fs::read_to_string(dir.path().join(number.to_string())).expect("the block's output"), text);
    }
}
