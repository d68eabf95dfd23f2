//! Tests of the SQLite example.

mod deployment;
mod differential;
mod files;
mod host_faults;
mod machine;
mod migrations;
mod operator;
mod proof;
mod replica;
mod restore;
mod service;
mod versions;

#[test]
fn the_adapter_has_at_most_80_lines() {
    let adapter = include_str!("../../src/adapter.rs");
    assert!(adapter.contains("impl DurableStateMachine for Database") && !adapter.contains("rustfmt::skip"));
    let lines = adapter.lines().count();
    assert!(lines <= 80, "the adapter has {lines} lines, with its imports, comments and blank lines");
}
