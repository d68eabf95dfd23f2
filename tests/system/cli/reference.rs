//! Compares `docs/reference/commands.md` with the programs' help and output.

use bequest_harness::Process;
use serde_json::Value;

use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command, run_until};

const PAGE: &str = include_str!("../../../docs/reference/commands.md");
/// The blocks of the help that every command of `bequest` has.
const GLOBAL_BLOCKS: [&str; 2] = ["Logging:", "ZooKeeper security:"];

/// The text between a heading and the next one of any level.
fn section(heading: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("no heading `{heading}`"));
    rest.split("\n#").next().unwrap_or(rest)
}

fn sample(heading: &str, language: &str) -> &'static str {
    section(heading).split("```").find_map(|block| block.strip_prefix(language)).expect("a sample").trim()
}

/// Checks the section of one command against its help, and returns its subcommands.
fn check_section(name: &str, help: &str) -> Vec<String> {
    let (common, mut rows, mut subcommands) = (section("Common flags"), Vec::new(), Vec::new());
    let own = if name == "bequest" { common } else { section(name) };
    for block in help.split("\n\n") {
        let title = block.lines().next().unwrap_or_default();
        if let Some(usage) = title.strip_prefix("Usage: ") {
            assert!(own.contains(&format!("`{usage}`")), "{name} lacks `{usage}`");
        }
        for (item, text) in block.lines().skip(1).filter_map(|line| line.trim().split_once("  ")) {
            if title == "Commands:" {
                subcommands.extend((item != "help").then(|| format!("{name} {item}")));
            } else if item.starts_with(['-', '<', '[']) && !["-h, --help", "-V, --version"].contains(&item) {
                let row = format!("| `{item}` | {} |", text.trim());
                let is_named = own.contains(&format!("`{}`", item.split(' ').next().unwrap_or(item)));
                let is_common = common.contains(&row) && (is_named || GLOBAL_BLOCKS.contains(&title));
                assert!(own.contains(&row) || is_common, "{name} lacks this row:\n{row}");
                rows.push(row);
            }
        }
    }
    for row in own.lines().filter(|line| ["| `-", "| `<", "| `["].iter().any(|start| line.starts_with(start))) {
        assert!(name == "bequest" || rows.iter().any(|known| known == row), "{name} has no such flag:\n{row}");
    }
    subcommands
}

#[tokio::test]
async fn every_command_and_flag_is_listed_as_in_the_help() {
    let rebirth = check(Process::builder(env!("CARGO_BIN_EXE_rebirth")).arg("-h"), 0, "Usage").await;
    check_section("rebirth", &rebirth);
    let (mut pending, mut checked) = (vec!["bequest".to_owned()], 0);
    while let Some(name) = pending.pop() {
        let help = check(bequest().args(name.split(' ').skip(1)).arg("-h"), 0, "Usage").await;
        pending.extend(check_section(&name, &help));
        checked += 1;
    }
    assert_eq!(checked - 1, PAGE.matches("# bequest ").count(), "the page has a command that does not exist");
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
