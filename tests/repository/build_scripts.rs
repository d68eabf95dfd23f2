//! How the scripts choose RocksDB, protoc and packages. Cargo, apt and the conda clients are mocks.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cargo");
const SYMBOL: &str = "rocksdb_options_set_track_and_verify_wals_in_manifest";
const LOCATIONS: [(&str, &str); 2] = [("ZOOKEEPER_HOME", "zookeeper"), ("LIBCLANG_PATH", "clang")];
const PRINT_ENVIRONMENT: &str =
    r#"echo "cargo lib=[${ROCKSDB_LIB_DIR-unset}] flags=[${CARGO_ENCODED_RUSTFLAGS-$RUSTFLAGS}]""#;

/// A child forked while another thread writes a mock inherits the descriptor, and the mock then fails with `ETXTBSY`.
static WRITE_OR_SPAWN: Mutex<()> = Mutex::new(());

/// A home directory, and a `PATH` that holds only basic utilities and mocks.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().expect("temporary directory"));
        host.mock("cargo", PRINT_ENVIRONMENT);
        let path = std::env::var_os("PATH").expect("PATH");
        for name in ["bash", "dirname", "env", "find", "grep", "mkdir", "mktemp", "rm", "sed", "sleep", "touch", "wc"] {
            let real = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.exists()).expect(name);
            symlink(real, host.path("bin").join(name)).expect("symlink");
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let _guard = WRITE_OR_SPAWN.lock();
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
        fs::write(&path, text).expect("write");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("chmod");
    }

    fn mock(&self, name: &str, body: &str) {
        self.write(&format!("bin/{name}"), &format!("#!/usr/bin/env bash\n{body}\n"));
    }

    fn mock_conda(&self, name: &str) {
        let record = format!("conda-meta/rocksdb-{}-0.json", locked_version());
        let install =
            format!(r#"mkdir -p "$5"/{{lib,conda-meta}}; touch "$5"/{{lib/librocksdb.{{so,dylib}},{record}}}"#);
        self.mock(name, &format!(r#"echo "client $*"; {install}"#));
    }

    fn run(&self, variables: &[(&str, &str)], status: i32) -> String {
        self.script("cargo", variables, status)
    }

    /// Runs a script, checks its exit status, and returns its output with the home directory written as `~`.
    fn script(&self, line: &str, variables: &[(&str, &str)], status: i32) -> String {
        let log = fs::File::create(self.path("log")).expect("log");
        let mut words = line.split(' ');
        let mut command = Command::new(Path::new(SCRIPT).with_file_name(words.next().expect("a name")));
        command.args(words);
        command.env_clear().env("HOME", self.0.path()).env("PATH", self.path("bin")).envs(variables.iter().copied());
        command.env("CARGO_TARGET_DIR", self.path("target")).current_dir(self.0.path());
        let guard = WRITE_OR_SPAWN.lock();
        let mut child = command.stdout(log.try_clone().expect("log")).stderr(log).spawn().expect("script");
        drop(guard);
        let exit = child.wait().expect("script");
        let output = fs::read_to_string(self.path("log")).expect("log");
        assert_eq!(exit.code(), Some(status), "{output}");
        output.replace(self.0.path().to_str().expect("UTF-8"), "~")
    }
}

/// The RocksDB version that the bindings are generated for.
fn locked_version() -> &'static str {
    let (_, package) = include_str!("../../Cargo.lock").split_once("name = \"librocksdb-sys\"").expect("package");
    package.split(['+', '"']).nth(2).expect("version")
}

#[test]
fn each_conda_client_installs_the_locked_version_once() {
    let version = locked_version();
    let lib = format!("~/.cache/bequest/rocksdb-{version}/lib");
    let linked = format!("cargo lib=[{lib}] flags=[-C link-arg=-Wl,-rpath,{lib}]\n");
    for client in ["micromamba", "mamba", "conda"] {
        let host = Host::new();
        host.mock_conda(client);
        let output = host.run(&[("ROCKSDB_LIB_DIR", "")], 0);
        assert!(output.contains(&format!("--override-channels --channel conda-forge rocksdb={version}=")), "{output}");
        assert!(output.ends_with(&linked), "{output}");
        assert_eq!(host.run(&[], 0), linked);
        assert_eq!(host.run(&[("ROCKSDB_COMPILE", "1")], 0), "cargo lib=[unset] flags=[]\n");
    }
}

#[test]
fn an_interrupted_installation_is_completed() {
    let host = Host::new();
    host.mock_conda("conda");
    for file in ["conda-meta/history", "lib/librocksdb.so"] {
        host.write(&format!(".cache/bequest/rocksdb-{}/{file}", locked_version()), "");
    }
    let output = host.run(&[], 0);
    assert!(output.contains("client install") && output.contains("-rpath"), "{output}");
}

#[test]
fn the_users_library_and_flags_are_kept_and_nested_scripts_add_nothing() {
    let host = Host::new();
    host.mock_conda("conda");
    host.mock("cargo", &format!("[[ $1 == nested ]] || exec '{SCRIPT}' nested\n{PRINT_ENVIRONMENT}"));
    for (dir, flags) in [
        ("own", "-D x -C link-arg=-Wl,-rpath,~/own"),
        ("a b,c", "-D\x1fx\x1f-Clink-arg=-Xlinker\x1f-Clink-arg=-rpath=~/a b,c"),
    ] {
        host.write(&format!("{dir}/librocksdb.so"), SYMBOL);
        let output = host.run(&[("ROCKSDB_LIB_DIR", dir), ("RUSTFLAGS", "-D x")], 0);
        assert_eq!(output, format!("cargo lib=[~/{dir}] flags=[{flags}]\n"));
    }
}

#[test]
fn a_missing_or_old_library_is_refused_before_the_build() {
    let host = Host::new();
    host.write("old/librocksdb.so", "rocksdb_open");
    for (dir, cause) in [("missing", "no RocksDB library found"), ("old", SYMBOL)] {
        let output = host.run(&[("ROCKSDB_LIB_DIR", dir)], 1);
        assert!(output.contains(cause) && output.ends_with("or unset it\n"), "{output}");
    }
}

#[test]
fn without_a_working_conda_client_the_build_falls_back_to_source() {
    let (absent, failing) = (Host::new(), Host::new());
    failing.mock("micromamba", "exit 1");
    for host in [absent, failing] {
        let output = host.run(&[], 0);
        assert!(output.contains("from source") && output.ends_with("cargo lib=[unset] flags=[]\n"), "{output}");
    }
}

#[test]
fn a_source_build_reports_progress_and_keeps_the_exit_status() {
    let host = Host::new();
    let compile = r#"out=$CARGO_TARGET_DIR/release/build/librocksdb-sys-0/out; mkdir -p "$out"
        until grep -q 'compiling RocksDB' ~/log || ((SECONDS > 60)); do touch "$out"/{1..5}.o; sleep 0.2; done; exit 7"#;
    host.mock("cargo", compile);
    let output = host.run(&[], 7);
    assert!(output.contains("compiling RocksDB: 5 of about"), "{output}");
}

#[test]
fn the_systems_library_is_used_without_conda_if_its_version_suffices() {
    for (version, suffices) in
        [("7.8.3", false), ("9.9.3", false), ("9.10.0", true), (locked_version(), true), ("99.0.0", false)]
    {
        let host = Host::new();
        host.write(&format!("system/librocksdb.so.{version}"), "");
        symlink(format!("librocksdb.so.{version}"), host.path("system/librocksdb.so")).expect("symlink");
        host.mock("c++", "echo ~/bin/../system/librocksdb.so");
        assert_eq!(host.run(&[], 0).contains("~/system] flags"), suffices, "{version}");
        assert!(host.script("cargo install", &[], 0).contains("lib=[unset]"), "{version}");
        host.mock_conda("conda");
        assert!(host.run(&[], 0).contains("lib=[~/.cache"), "{version}");
    }
}

#[test]
fn debians_rocksdb_is_installed_only_if_it_saves_a_build() {
    for (version, compile, installs) in [("7.8.3-2", "", false), ("9.10.0-1", "", true), ("9.10.0-1", "1", false)] {
        let host = Host::new();
        host.mock("id", "echo 0");
        host.mock("apt-get", r#"touch ~/updated; echo "apt-get $*" >&2"#);
        host.mock("apt-cache", &format!("[[ ! -f ~/updated ]] || echo '  Candidate: {version}'"));
        let output = host.script("install", &[("ROCKSDB_COMPILE", compile)], 0);
        let command = output.lines().find(|line| line.starts_with("apt-get install")).expect("Java is missing");
        assert_eq!(command.contains("librocksdb-dev"), installs, "{output}");
    }
}

#[test]
fn without_apt_the_scripts_name_what_is_missing_and_then_work() {
    let host = Host::new();
    let output = host.script("demo", &LOCATIONS, 1);
    assert!(output.contains("set JAVA_HOME") && output.contains("c++ in PATH"), "{output}");
    host.write("jdk/bin/java", "");
    host.mock("c++", "");
    host.mock("getconf", "echo 2");
    host.write("target/release/rebirth", "#!/bin/sh\necho demonstrated");
    let jdk = host.path("jdk");
    let variables = [LOCATIONS[0], LOCATIONS[1], ("JAVA_HOME", jdk.to_str().expect("UTF-8"))];
    let output = host.script("demo", &variables, 0);
    assert!(output.ends_with("demonstrated\n") && !output.contains("missing"), "{output}");
    let output = host.script("test", &variables, 0);
    assert!(output.contains("missing: etcdctl in PATH") && output.contains("cargo lib="), "{output}");
}

#[test]
fn apple_silicon_gets_a_protoc_that_raft_accepts() {
    let host = Host::new();
    host.mock("rustc", "echo aarch64-apple-darwin");
    host.mock("cargo", r#"echo "protoc=[$PROTOC]""#);
    host.mock("protoc", "echo libprotoc 33.1");
    host.mock("protoc-21", "echo libprotoc 3.21.12");
    for variables in [&[][..], &[("PROTOC", "protoc")]] {
        assert!(host.run(variables, 1).contains("set PROTOC to the protoc of protobuf 21"));
    }
    assert!(host.run(&[("PROTOC", "protoc-21")], 0).ends_with("protoc=[protoc-21]\n"));
    host.mock("micromamba", r#"mkdir -p "$5/bin"; command -p cp ~/bin/protoc-21 "$5/bin/protoc""#);
    assert!(host.run(&[], 0).ends_with("protoc=[~/.cache/bequest/protoc/bin/protoc]\n"));
}

#[test]
fn macos_links_a_dylib() {
    let host = Host::new();
    host.write("a b/librocksdb.dylib", SYMBOL);
    let output = host.run(&[("OSTYPE", "darwin24"), ("ROCKSDB_LIB_DIR", "a b")], 0).replace("-Clink-arg=", "");
    assert_eq!(output, "cargo lib=[~/a b] flags=[-Xlinker\x1f-rpath\x1f-Xlinker\x1f~/a b]\n");
}

#[test]
fn the_readmes_install_needs_no_cached_library_and_another_says_so() {
    assert!(include_str!("../../README.md").contains("ROCKSDB_COMPILE=1 scripts/cargo install"));
    let host = Host::new();
    host.mock_conda("conda");
    assert!(host.script("cargo install", &[], 0).contains("at run time; set ROCKSDB_COMPILE=1"));
    assert_eq!(host.script("cargo install", &[("ROCKSDB_COMPILE", "1")], 0), "cargo lib=[unset] flags=[]\n");
}

#[test]
fn a_tier_refuses_a_filter_instead_of_running_other_tests() {
    let host = Host::new();
    host.mock("suite-0", r#"echo "ran $*""#);
    for arguments in ["quick suite-0 cli::", "rest suite-0 cli::", "rest suite-0 --skip=cli::"] {
        let output = host.script(&format!("lib/run-tier {arguments}"), &[], 1);
        assert!(output.starts_with("a tier takes no filter"), "{output}");
    }
    assert_eq!(host.script("lib/run-tier rest suite-0 --nocapture", &[], 0), "ran --nocapture\n");
}

#[test]
fn each_test_runs_in_one_tier() {
    let host = Host::new();
    let listed =
        ["endurance_checks_the_writes", "an_aged_group", "append_measures", "overload_offers", "steady_reports"];
    let tests = listed.join(" ");
    let list = format!(r#"for name in {tests}; do [[ " $* " != *" $name "* ]] || echo "$name: test"; done"#);
    host.mock("run-0", &format!(r#"if [[ $1 == --list ]]; then {list}; else echo "$*"; fi"#));
    let run = |tier| host.script(&format!("lib/run-tier {tier} run-0"), &[("CARGO_PKG_NAME", "bequest-bench")], 0);

    assert_eq!(run("quick"), format!("--exact {}\n", listed[0]));
    assert_eq!(run("long"), format!("--exact {}\n", listed[1..].join(" ")));
    assert_eq!(run("rest"), format!("--exact --skip {}\n", listed.join(" --skip ")));
}

#[test]
fn each_mode_of_the_nightly_script_reads_its_further_arguments() {
    let host = Host::new();
    host.mock("date", "echo 1");
    for mode in ["--sample", "--daily", "--release"] {
        let output = host.script(&format!("nightly {mode} typo"), &[], 1);
        assert!(output.contains("unknown step 'typo'"), "{output}");
    }
}

#[test]
fn every_nightly_step_runs_at_least_once_a_week() {
    let list = Host::new().script("nightly --list", &[("BEQUEST_FIRST_SEED", "1")], 0);
    let schedules =
        Vec::from_iter(list.lines().filter_map(|line| line.split([' ', ',']).filter(|it| !it.is_empty()).nth(1)));
    assert!(schedules.contains(&"daily") && schedules.contains(&"Sun") && !schedules.contains(&"never"), "{list}");
}

#[test]
fn the_nightly_script_refuses_a_seed_that_is_no_number() {
    let output = Host::new().script("nightly --release", &[("BEQUEST_FIRST_SEED", "1e3")], 1);
    assert!(output.contains("BEQUEST_FIRST_SEED=1e3 is not a number"), "{output}");
}
