//! Checks the README and the manual against the repository: links, cited paths, examples and the Rust version.

use std::path::{Path, PathBuf};

pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
#[cfg(feature = "programs")]
const README: &str = include_str!("../../README.md");

fn files_in(folder: &str, extension: &str) -> Vec<PathBuf> {
    let entries = Path::new(ROOT).join(folder).read_dir().expect("a folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

pub(crate) fn manual() -> Vec<PathBuf> {
    ["docs", "docs/guides", "docs/reference", "docs/internals"].map(|folder| files_in(folder, "md")).concat()
}

fn pages() -> Vec<PathBuf> {
    [files_in("", "md"), files_in("tests", "md"), manual()].concat()
}

/// A page without its code blocks.
fn prose(page: &Path) -> String {
    std::fs::read_to_string(page).expect("a readable page").split("```").step_by(2).collect()
}

/// The anchor that GitHub gives to a line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    Some(title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect())
}

#[test]
fn rust_code_is_an_excerpt_of_compiled_code() {
    let read = |path: &PathBuf| std::fs::read_to_string(path).expect("a readable file");
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let files = [
        "examples",
        "examples/append_log",
        "examples/queue/src",
        "examples/rocksdb/src",
        "examples/sqlite/src",
        "tests/system/cli/tutorial",
    ]
    .map(|folder| files_in(folder, "rs"))
    .concat();
    let sources: Vec<String> = files.iter().map(|file| unindented(&read(file))).collect();
    let mut checked = 0;
    for page in pages() {
        for block in read(&page).split("```").filter_map(|block| block.strip_prefix("rust\n")).map(unindented) {
            assert!(sources.iter().any(|source| source.contains(&block)), "{}: not compiled:\n{block}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 15, "only {checked} blocks were found");
}

#[test]
fn every_page_is_in_a_table_of_contents() {
    for page in manual().iter().filter(|page| !page.ends_with("docs/README.md")) {
        let path = page.strip_prefix(ROOT).expect("a path in the repository");
        let (contents, path) = if path.starts_with("docs/internals") {
            (include_str!("../../design.md"), path)
        } else {
            (include_str!("../../docs/README.md"), path.strip_prefix("docs").expect("a page of the manual"))
        };
        assert!(contents.contains(&format!("]({}) |", path.display())), "not listed: {}", path.display());
    }
}

#[test]
fn every_link_and_anchor_resolves() {
    let mut checked = 0;
    for page in pages() {
        let text = prose(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(target.exists(), "{}: no such file: {link}", page.display());
            let found = fragment.is_empty() || prose(&target).lines().filter_map(anchor).any(|name| name == fragment);
            assert!(found, "{}: no such heading: {link}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 20, "only {checked} links were found");
}

#[test]
fn every_cited_path_exists() {
    let root = Path::new(ROOT);
    let is_source_folder = |name: &str| !["", "..", "target"].contains(&name) && root.join(name).is_dir();
    let mut cited = Vec::new();
    for page in pages() {
        let text = prose(&page);
        let words = text.split('`').skip(1).step_by(2).flat_map(str::split_whitespace);
        let paths = words
            .filter(|word| word.split_once('/').is_some_and(|(top, _)| is_source_folder(top) || word.ends_with(".rs")));
        cited.extend(paths.map(|path| (page.clone(), path.to_owned())));
    }
    assert!(cited.len() > 100, "only {} paths were found", cited.len());
    cited.retain(|(_, path)| !root.join(path).exists());
    assert!(cited.is_empty(), "missing: {cited:#?}");
}

#[cfg(feature = "programs")]
/// The major and minor version; a missing minor version is 0.
fn numbers(version: &str) -> (u32, u32) {
    let mut parts = version.split('.').map(|part| part.parse().expect("a number"));
    (parts.next().expect("a version"), parts.next().unwrap_or(0))
}

#[cfg(feature = "programs")]
#[test]
fn the_rust_that_is_promised_builds_every_crate() {
    let run = |program: &str, arguments: &[&str]| {
        let output = std::process::Command::new(program).args(arguments).output().expect("it runs");
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let rust = run("rustc", &["-vV"]);
    let host = rust.lines().find_map(|line| line.strip_prefix("host: ")).expect("a host");
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let arguments = ["metadata", "--locked", "--offline", "--format-version=1", "--filter-platform", host];
    let metadata = run(env!("CARGO"), &[&arguments[..], &["--manifest-path", folder]].concat());
    let metadata: serde_json::Value = serde_json::from_str(&metadata).expect("JSON");
    let promised = env!("CARGO_PKG_RUST_VERSION");
    assert!(README.contains(&format!("{promised} or later")), "README.md must promise Rust {promised}");
    let packages = metadata["packages"].as_array().expect("a list");
    assert!(packages.len() > 100, "{} packages", packages.len());
    for package in packages {
        if let Some(needed) = package["rust_version"].as_str() {
            assert!(numbers(needed) <= numbers(promised), "{} needs Rust {needed}", package["name"]);
        }
    }
}

/// The numbers in a row of a table in the performance page, after its label.
fn measured(label: &str) -> Vec<f64> {
    let page = prose(&Path::new(ROOT).join("docs/reference/performance.md"));
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {label} |"))).expect(label);
    row.split_whitespace().filter_map(|word| word.replace(',', "").parse().ok()).collect()
}

/// The other figures of the README are in tables that `scripts/draw/tables` writes.
#[test]
fn the_times_of_a_rebirth_are_those_of_the_performance_page() {
    let readme = prose(&Path::new(ROOT).join("README.md")).replace('\n', " ");
    let small_seconds = measured("Snapshot of 256 MiB")[0] / 1e3;
    let large_gib = measured("Step")[0];
    let large_seconds = measured("Rebirth, until the first write")[0] * large_gib;
    for claim in
        [format!("256 MiB serves again in {small_seconds:.1} s"), format!("takes {large_seconds:.0} s at best")]
    {
        assert!(readme.contains(&claim), "the README should say: {claim}");
    }
}
