//! How `scripts/cargo` chooses RocksDB. Cargo and the conda clients are mocks: nothing is downloaded or compiled.

use std::fs;
use std::os::unix::fs::{symlink, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cargo");
const SYMBOL: &str = "rocksdb_options_set_track_and_verify_wals_in_manifest";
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
        for name in ["bash", "dirname", "find", "grep", "mkdir", "mktemp", "rm", "sleep", "touch", "wc"] {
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
        let install = format!(r#"mkdir -p "$5"/{{lib,conda-meta}}; touch "$5"/{{lib/librocksdb.so,{record}}}"#);
        self.mock(name, &format!(r#"echo "client $*"; {install}"#));
    }

    /// Runs the script, checks its exit status, and returns its output with the home directory written as `~`.
    fn run(&self, variables: &[(&str, &str)], status: i32) -> String {
        let log = fs::File::create(self.path("log")).expect("log");
        let mut command = Command::new(SCRIPT);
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
