//! Checks the sources for the size of the documented API, for hidden items, and for folded statements and branches.

use std::path::{Path, PathBuf};

const ROOT_NAMES_MAX: usize = 50;
/// Leaves room for swaps and natural pairs.
const TUPLE_BINDINGS_MAX: usize = 40;

/// Counts the names that the top-level `pub` items of a source file document.
fn documented_names(source: &str) -> usize {
    let (mut names, mut item) = (0, String::new());
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        item += line.trim();
        // Only the last line of a top-level item ends like this without being indented.
        if line.starts_with(' ') || !line.ends_with([';', '}']) {
            continue;
        }
        let item = std::mem::take(&mut item);
        names += match item.split_once("pub ") {
            Some((attributes, _)) if attributes.contains("doc(hidden)") => 0,
            Some((_, imports)) if imports.starts_with("use ") => {
                assert!(!imports.contains('*'), "a glob cannot be counted: {item}");
                imports.replace(",}", "}").split(',').count()
            }
            Some(_) => 1,
            None => 0,
        };
    }
    names
}

/// Returns the first line of each item that is hidden from the documentation.
fn hidden_items(source: &str) -> Vec<&str> {
    let is_code = |line: &&str| !line.starts_with("#[") && !line.starts_with("//");
    source.split("doc(hidden)").skip(1).filter_map(|rest| rest.lines().skip(1).map(str::trim).find(is_code)).collect()
}

fn sources(path: &Path) -> Vec<PathBuf> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.expect("an entry").path())).collect(),
        Err(_) => {
            path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
        }
    }
}

#[test]
fn the_crate_root_documents_at_most_fifty_names() {
    let sample =
        "mod a;\n#[doc(hidden)]\npub mod b;\npub mod c {\n    pub use d;\n}\npub use {\n    e::{F, G},\n    H,\n};";
    assert_eq!(documented_names(sample), 4);
    let names = documented_names(include_str!("../../src/lib.rs"));
    println!("the crate root documents {names} names");
    assert!((30..=ROOT_NAMES_MAX).contains(&names), "{names} names; put new ones in a module");
}

#[test]
fn each_documented_crate_hides_only_its_module_unstable() {
    let sample =
        "pub mod a;\n#[doc(hidden)]\n#[cfg(b)]\npub use c;\nimpl D {\n    #[doc(hidden)]\n    pub fn e() {}\n}";
    assert_eq!(hidden_items(sample), ["pub use c;", "pub fn e() {}"]);
    assert_eq!(hidden_items(include_str!("../../src/lib.rs")), ["pub mod unstable;"]);
    assert_eq!(hidden_items(include_str!("../../storage/src/lib.rs")), ["pub mod unstable {"]);

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = ["src", "storage/src"].map(|folder| sources(&root.join(folder))).concat();
    assert!(files.len() > 50, "only {} files were found", files.len());
    let is_checked = |file: &&PathBuf| !file.ends_with("src/lib.rs");
    let mut found = Vec::new();
    for file in files.iter().filter(is_checked) {
        let source = std::fs::read_to_string(file).expect("a readable file");
        // A trait's method cannot be less visible than the trait. It is the only hidden item that has no `pub`.
        let items = hidden_items(&source).into_iter().filter(|item| !item.starts_with("fn "));
        found.extend(items.map(|item| format!("{}: {item}", file.display())));
    }
    assert!(found.is_empty(), "document these, make them private, or move them to `unstable`:\n{}", found.join("\n"));
}

/// Whether a line begins a statement like `let (a, b) = (x, y);`.
fn binds_a_tuple(line: &str) -> bool {
    let statement = line.trim_start();
    let pattern = statement.strip_prefix("let ").unwrap_or(statement);
    pattern.starts_with('(') && pattern.contains(") = (") && !pattern.contains(" else ")
}

#[test]
fn few_statements_bind_several_values_at_once() {
    assert!(binds_a_tuple("    let (a, b) = (x, y);") && binds_a_tuple("(self.a, self.b) = (x, y);"));
    assert!(!binds_a_tuple("let (a, b) = pair();"));
    assert!(!binds_a_tuple("let (Some(a), Some(b)) = (x, y) else { return };"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["src", "recovery/src", "recovery/security/src", "storage/src", "etcd/src", "tools/harness/src"];
    let mut found = Vec::new();
    for file in folders.iter().flat_map(|folder| sources(&root.join(folder))) {
        let source = std::fs::read_to_string(&file).expect("a readable file");
        let lines = source.lines().filter(|line| binds_a_tuple(line));
        found.extend(lines.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    println!("{} statements bind a tuple", found.len());
    assert!(found.len() <= TUPLE_BINDINGS_MAX, "write one statement per value:\n{}", found.join("\n"));
}

/// Whether a line has a filter that ignores its item, and so is a branch in disguise.
fn filters_by_a_condition(line: &str) -> bool {
    line.contains(".filter(|_|")
}

#[test]
fn no_branch_is_written_as_a_filter() {
    assert!(filters_by_a_condition("    leader.filter(|_| is_linked)"));
    assert!(!filters_by_a_condition("    leader.filter(|leader| is_linked(leader))"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = ["src", "recovery"].map(|folder| sources(&root.join(folder))).concat();
    assert!(files.len() > 50, "only {} files were found", files.len());
    let mut found = Vec::new();
    for file in files {
        let source = std::fs::read_to_string(&file).expect("a readable file");
        let lines = source.lines().filter(|line| filters_by_a_condition(line));
        found.extend(lines.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    assert!(found.is_empty(), "write the branch as `if` or `match`:\n{}", found.join("\n"));
}
