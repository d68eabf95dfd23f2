//! Checks that every fault in `tests/faults.md` cites tests that exist.

use std::collections::BTreeSet;
use std::path::Path;

const PAGE: &str = include_str!("../faults.md");

/// The two cells of every row in the tables whose first column has this title.
fn rows(title: &str) -> Vec<(&'static str, &'static str)> {
    let tables = PAGE.split("\n\n").filter(|block| block.starts_with(&format!("| {title} |")));
    let cells = |line: &'static str| line.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | ");
    let lines = tables.flat_map(|table| table.lines().skip(2));
    lines.map(|line| cells(line).unwrap_or_else(|| panic!("malformed row: {line}"))).collect()
}

fn defines_test(source: &str, name: &str) -> bool {
    source.split_once(&format!("fn {name}()")).is_some_and(|(before, _)| {
        let above = before.trim_end().trim_end_matches("async").trim_end().lines().rev().map(str::trim);
        let mut attributes = above.take_while(|line| line.starts_with("#["));
        attributes.any(|line| line == "#[test]" || line.ends_with(", test)]") || line.starts_with("#[tokio::test"))
    })
}

/// The simulator's macro `schedules!` makes a test of each function that it lists.
fn lists_schedule(source: &str, name: &str) -> bool {
    let list = source.split_once("\nschedules! {").and_then(|(_, rest)| rest.split_once('}'));
    list.is_some_and(|(list, _)| list.contains(&format!("::{name},")))
}

/// Checks a citation: a script, or a Rust file followed by tests in it, each in backticks.
fn check(citation: &str) -> Result<(), String> {
    let words: Vec<&str> = citation.split('`').skip(1).step_by(2).collect();
    let (path, tests) = words.split_first().ok_or_else(|| format!("neither a suite nor a file: {citation}"))?;
    let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
    let source = source.map_err(|error| format!("{path}: {error}"))?;
    if path.ends_with(".rs") && tests.is_empty() {
        return Err(format!("{path}: no test is named"));
    }
    match tests.iter().find(|test| !defines_test(&source, test) && !lists_schedule(&source, test)) {
        Some(test) => Err(format!("{path}: no test {test}")),
        None => Ok(()),
    }
}

#[test]
fn every_fault_has_one_row() {
    let mut faults = BTreeSet::new();
    for (fault, _) in rows("Fault") {
        assert!(faults.insert(fault), "listed twice: {fault}");
    }
    assert!(faults.len() >= 70, "only {} faults are listed", faults.len());
}

#[test]
fn every_row_cites_tests_that_exist() {
    let (suites, faults) = (rows("Suite"), rows("Fault"));
    let citations = suites.iter().chain(&faults).flat_map(|(_, tests)| tests.split("; "));
    let files = citations.filter(|citation| suites.iter().all(|(suite, _)| suite != citation));
    let errors: Vec<String> = files.filter_map(|citation| check(citation).err()).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn a_function_without_a_test_attribute_is_not_a_test() {
    let source = "#[tokio::test]\n#[ignore]\nasync fn slow() {}\n\n#[cfg(test)]\nfn helper() {}\n";
    assert_eq!(["slow", "helper", "absent"].map(|name| defines_test(source, name)), [true, false, false]);
}
