//! Compares `docs/reference/commands.md` and the man pages with the programs' help and output.

use bequest_harness::Process;
use serde_json::Value;

use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command, run_until};

const PAGE: &str = include_str!("../../../docs/reference/commands.md");

/// The text between a heading and the next one of any level.
fn section(heading: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("no heading `{heading}`"));
    rest.split("\n#").next().unwrap_or(rest)
}

fn sample(heading: &str, language: &str) -> &'static str {
    section(heading).split("```").find_map(|block| block.strip_prefix(language)).expect("a sample").trim()
}

#[tokio::test]
async fn every_command_is_listed_and_has_a_man_page_with_its_flags_and_variables() {
    let dir = tempfile::tempdir().expect("a directory");
    let rebirth = || Process::builder(env!("CARGO_BIN_EXE_rebirth"));
    check(bequest().arg("man-pages").arg(dir.path().join("missing")), 1, "cannot write the man pages").await;
    check(bequest().arg("man-pages").arg(dir.path()), 0, "").await;
    check(rebirth().arg("--man-pages").arg(dir.path()), 0, "").await;
    let (mut pending, mut checked) = (vec!["bequest".to_owned(), "rebirth".to_owned()], 0);
    while let Some(name) = pending.pop() {
        assert!(PAGE.contains(&format!("`{name}")), "the page lacks {name}");
        let program = if name == "rebirth" { rebirth() } else { bequest() };
        let help = check(program.args(name.split(' ').skip(1)).arg("-h"), 0, "Usage").await;
        let file = dir.path().join(format!("{}.1", name.replace(' ', "-")));
        let manual = std::fs::read_to_string(file).expect("a man page").replace("\\-", "-");
        for word in help.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)) {
            let is_setting = (word.starts_with("--") && word != "--") || word.starts_with("BEQUEST_");
            assert!(!is_setting || manual.contains(word), "the man page of {name} lacks {word}");
        }
        let commands = help.split("\n\n").find_map(|block| block.strip_prefix("Commands:\n")).unwrap_or_default();
        let commands = commands.lines().filter_map(|line| line.split_whitespace().next());
        pending.extend(commands.filter(|item| *item != "help").map(|item| format!("{name} {item}")));
        checked += 1;
    }
    assert_eq!(checked, std::fs::read_dir(dir.path()).expect("a directory").count());
}

/// The words of a line that do not depend on the cluster: the first two, and the keys of its `key=value` pairs.
fn shape(line: &str) -> Vec<&str> {
    let is_severity = |word: &str| ["ok", "unchecked", "warning", "error"].contains(&word);
    let words = line.split_whitespace().enumerate().filter(|(at, word)| *at < 2 || word.contains('='));
    words.map(|(_, word)| if is_severity(word) { "severity" } else { word.split('=').next().unwrap_or(word) }).collect()
}

/// The path of every field of a JSON value.
fn fields(value: &Value) -> Vec<String> {
    let with_children = |(name, child): (&String, &Value)| {
        fields(child).iter().map(|path| format!("{name}.{path}")).chain([name.clone()]).collect::<Vec<_>>()
    };
    match value {
        Value::Object(object) => object.iter().flat_map(with_children).collect(),
        Value::Array(items) => items.iter().flat_map(fields).collect(),
        _ => Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_samples_have_the_shape_of_real_output() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    let status = sample("bequest status", "text").lines().map(shape);
    run_until(command(&cluster.zk, "status"), |_, output| output.lines().map(shape).eq(status.clone())).await;

    // The sample leaves findings out, and their severities depend on the server.
    let findings = sample("bequest doctor", "text").lines().map(shape);
    let has_all = |output: &str| findings.clone().all(|shown| output.lines().any(|line| shape(line) == shown));
    run_until(command(&cluster.zk, "doctor"), |_, output| has_all(output)).await;

    let shown: Value = serde_json::from_str(sample("The status of one node", "json")).expect("valid JSON");
    let leader = &cluster.nodes[cluster.leader().await];
    leader.status_until("the fields of the sample", |status| fields(status) == fields(&shown)).await;
}
