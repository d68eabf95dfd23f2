//! Tests of the RocksDB example.

mod deployment;
mod load;
mod machine;
mod recovery;
mod service;

#[test]
fn the_adapter_has_at_most_200_lines() {
    let adapter = include_str!("../../src/adapter.rs");
    assert!(adapter.contains("impl DurableStateMachine for Store") && !adapter.contains("rustfmt::skip"));
    let lines = adapter.lines().count();
    assert!(lines <= 200, "the adapter has {lines} lines, with its imports, comments and blank lines");
}
