//! Runs the commands of `docs/guides/runbook.md`, and checks the files that it installs.

mod poison;

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use bequest_harness::{Node, Process};

use crate::support::http::{get_until, put};
use crate::support::program::{BEQUEST, bequest, check};
use crate::support::zookeeper::ZooKeeper;

const RUNBOOK: &str = include_str!("../../../docs/guides/runbook.md");
const UNIT: &str = include_str!("../../../deploy/bequest.service");
const SETTINGS: &str = include_str!("../../../deploy/bequest.env");
/// Creates the cluster that the runbook assumes.
const SETUP: &str = "```sh
bequest init --zk \"$ZK\" --voters 1,2 --zk-heap 4GiB
```
```sh
# on every node
systemctl start bequest
```";

/// A directory that stands for a host's root. The test plays the part of its systemd.
struct Host {
    root: PathBuf,
    node: Node,
    /// The inode of the data directory, which stands for a mount point and so must stay in place.
    volume: u64,
}

impl Host {
    fn new(dir: &Path, id: u64) -> Self {
        let root = dir.join(format!("host-{id}"));
        for folder in ["etc/bequest", "var/lib"] {
            fs::create_dir_all(root.join(folder)).expect("a writable directory");
        }
        let data = root.join("var/lib/bequest");
        if id == 2 {
            fs::create_dir(root.join("volume")).and_then(|()| symlink(root.join("volume"), &data)).expect("a link");
        }
        fs::create_dir_all(data.join("lost+found")).expect("a writable directory");
        let volume = fs::metadata(&data).expect("a directory").ino();
        let node = Node::new(Path::new(BEQUEST), id, "", data).expect("free ports");
        Self { root, node, volume }
    }

    fn configure(&self, zk: &str) {
        fs::write(self.root.join("etc/bequest/bequest.env"), format!("BEQUEST_ZK={zk}\n")).expect("a writable file");
    }

    fn zk(&self) -> String {
        let settings = fs::read_to_string(self.root.join("etc/bequest/bequest.env")).expect("the settings");
        settings.trim().strip_prefix("BEQUEST_ZK=").expect("an address").to_owned()
    }

    async fn run(&mut self, line: &str, new_zk: &str, epoch: u32) {
        match line {
            "systemctl start bequest" => {
                assert_eq!(fs::metadata(&self.node.data_dir).expect("the data directory").ino(), self.volume);
                self.node.zk = self.zk();
                self.node.start().expect("the node starts");
                get_until(self.node.http, "/health", |health| health.status == 200).await;
            }
            // A removed node exits by itself.
            "systemctl stop bequest" | "systemctl disable --now bequest" => {
                if let Some(process) = self.node.process.take() {
                    drop(process.terminate());
                    process.wait().await;
                }
            }
            _ => {
                assert!(
                    ["bequest ", "grep ", "sed ", "{ test "].iter().any(|known| line.starts_with(known)),
                    "unknown: {line}"
                );
                if epoch == 1 && line.contains("old-before-epoch-") {
                    // A node that meets the restored group with its old data names this step.
                    check(self.node.command_for(new_zk), 1, "mv DIR/rocksdb DIR/old-").await;
                }
                let line = line.replace(" /", " \"$ROOT\"/");
                let shell =
                    Process::builder("bash").args(["-euc", &format!("bequest() {{ \"$PROGRAM\" \"$@\"; }}; {line}")]);
                let shell =
                    shell.env("PROGRAM", BEQUEST).env("ROOT", &self.root).env("ZK", self.zk()).env("NEW_ZK", new_zk);
                let shell = shell.env("EPOCH", epoch.to_string());
                check(shell.dir(self.root.parent().expect("the shared directory")), 0, "").await;
            }
        }
    }
}

/// Returns the section's commands in order, each with the number of its host, from 0.
fn commands(section: &str) -> Vec<(usize, &str)> {
    let mut commands = Vec::new();
    for block in section.split("```").filter_map(|block| block.strip_prefix("sh\n")) {
        let hosts = match block.lines().next() {
            Some("# on node 2") => 1..2,
            Some("# on node 3") => 2..3,
            Some("# on every node") => 0..2,
            _ => 0..1,
        };
        for host in hosts {
            let lines = block.lines().filter(|line| !line.starts_with('#'));
            commands.extend(lines.map(|line| (host, line.trim_end_matches(" &&"))));
        }
    }
    commands
}

#[tokio::test(flavor = "multi_thread")]
async fn every_procedure_keeps_the_data_and_indexes_only_rise() {
    let (zookeeper, dir) = (ZooKeeper::own().await, tempfile::tempdir().expect("a directory"));
    let zk = |number: usize| format!("{}-cluster-{number}", zookeeper.url());
    let mut hosts = [1, 2, 3].map(|id| Host::new(dir.path(), id));
    hosts.iter().for_each(|host| host.configure(&zk(0)));
    let (mut keys, mut last_index, mut epoch) = (Vec::<String>::new(), 0, 0);
    let is_run_here = |section: &&str| !section.starts_with(poison::TITLE) && !commands(section).is_empty();
    let sections = RUNBOOK.split("\n## ").skip(1).filter(is_run_here);
    for (number, section) in (1..).zip(std::iter::once(SETUP).chain(sections)) {
        epoch += u32::from(section.contains("BEQUEST_ZK=$NEW_ZK"));
        hosts[2].configure(&hosts[0].zk());
        for (host, line) in commands(section) {
            hosts[host].run(line, &zk(number), epoch).await;
        }
        let http = hosts[0].node.http;
        if section.starts_with("Restore\n") {
            let after_the_backup = keys.pop().expect("a key");
            get_until(http, &after_the_backup, |read| read.status == 404).await;
        }
        keys.push(format!("/kv/{number}"));
        let index = put(http, &keys[keys.len() - 1], b"kept").await;
        assert!(std::mem::replace(&mut last_index, index) < index, "{section}");
        for host in hosts.iter().filter(|host| host.node.process.is_some()) {
            for key in &keys {
                get_until(host.node.http, key, |read| read.text() == "kept").await;
            }
        }
    }
    assert_eq!(last_index >> 52, 3);
    // A status publishes its counters at a limited rate, so they can lag behind a read.
    let status = get_until(hosts[2].node.http, "/status", |status| {
        status.status == 200 && status.json()["applied"].as_u64() >= Some(last_index)
    });
    let status = status.await.json();
    assert!(status["term"].as_u64() > Some(3 << 52), "{status}");
    for field in ["term", "last", "commit", "applied", "snapshot"] {
        assert_eq!(status["exact"][field], status[field].to_string());
    }
}

#[tokio::test]
async fn the_systemd_unit_is_valid_and_its_settings_exist() {
    let dir = tempfile::tempdir().expect("a directory");
    let unit = dir.path().join("bequest.service");
    // The program must exist.
    fs::write(&unit, UNIT.replace("/usr/local/bin/bequest", BEQUEST)).expect("a writable file");
    // An unknown key is only a warning.
    let output = check(Process::builder("systemd-analyze").arg("verify").arg(&unit), 0, "").await;
    assert!(!output.contains("bequest.service"), "{output}");

    let page = include_str!("../../../docs/guides/object-store.md");
    assert!(UNIT.contains("\nReadWritePaths=-/mnt/bequest\n") && page.contains("file:///mnt/bequest"));

    let help = check(bequest().args(["serve", "--help"]), 0, "--data-dir").await;
    for (variable, _) in SETTINGS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='))
    {
        assert!(help.contains(&format!("{variable}]")), "{variable}");
    }
}

#[tokio::test]
async fn completions_exist_for_each_shell() {
    for shell in ["bash", "zsh", "Fish", "elvish", "powershell"] {
        check(bequest().args(["completions", shell]), 0, "data-dir").await;
    }
    let script = r#"source <("$0" completions bash); COMP_WORDS=(bequest restore --ep); COMP_CWORD=2
        _bequest bequest --ep restore; echo "$COMPREPLY""#;
    check(Process::builder("bash").args(["-c", script, BEQUEST]), 0, "--epoch").await;
    check(bequest().args(["completions", "csh"]), 2, "possible values").await;
}
