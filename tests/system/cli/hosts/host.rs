//! A host with its own network, processes and disks, on which the guide's commands run unchanged.

use std::path::{Path, PathBuf};

use bequest_harness::{Installation, Process, ProcessBuilder};
use tempfile::TempDir;

use crate::support::program::{check, run, run_until, BEQUEST};
use crate::support::wait::TIMEOUT;

const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/cli/hosts/boot");
const NAMESPACES: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Dropping it kills all of its processes and erases its disks.
pub(super) struct Host {
    init: Process,
    number: u8,
    dir: TempDir,
}

impl Host {
    /// Returns why this machine cannot run hosts, if it cannot.
    pub(super) async fn refusal() -> Option<String> {
        let probe = ["setpriv", "--inh-caps", "+dac_read_search", "grep", "-q", "overlay", "/proc/filesystems"];
        let (code, output) = run(Process::builder("unshare").args(NAMESPACES).args(probe)).await;
        (code != Some(0)).then(|| format!("hosts need root, namespaces and overlayfs: {output}"))
    }

    /// Boots the clients' host, 10.0.0.9, which is also the switch. Its network has no route to any other.
    pub(super) async fn switch() -> Self {
        let switch = Self::boot(9).await;
        let bridge = "ip link add name switch up type bridge; ip address add $IP/24 dev switch";
        switch.run(bridge).await;
        switch
    }

    /// Boots an empty host with the address 10.0.0.`number`.
    pub(super) async fn on(switch: &Self, number: u8) -> Self {
        let host = Self::boot(number).await;
        let (near, far) = (switch.init.pid().to_string(), host.init.pid().to_string());
        let cable = ["link", "add", "name", &host.port(), "netns", &near, "type", "veth", "peer", "name", "eth0"];
        check(Process::builder("ip").args(cable).args(["netns", &far]), 0, "").await;
        // A replacement has the same hardware address, so that no ARP entry is out of date.
        host.run("ip link set eth0 address 02:00:00:00:00:0$N up; ip address add $IP/24 dev eth0").await;
        switch.plug(&host).await;
        host
    }

    async fn boot(number: u8) -> Self {
        let (dir, zookeeper) = (tempfile::tempdir().expect("a directory"), Installation::find(None).expect("jars"));
        let home = dir.path().join("home");
        std::fs::create_dir(&home).expect("a writable directory");
        let init = Process::builder("unshare").args(NAMESPACES).arg(BOOT).arg(home).arg(BEQUEST);
        let init = init.arg(zookeeper.class_path()).log(dir.path().join("journal")).spawn().expect("unshare starts");
        init.wait_for_log("booted", TIMEOUT).await.expect("the host boots");
        Self { init, number, dir }
    }

    fn port(&self) -> String {
        format!("port{}", self.init.pid())
    }

    pub(super) async fn plug(&self, host: &Self) {
        self.run(&format!("ip link set {} master switch up", host.port())).await;
    }

    /// From now on, packets to and from `host` vanish.
    pub(super) async fn unplug(&self, host: &Self) {
        self.run(&format!("ip link set {} nomaster", host.port())).await;
    }

    /// A directory that other hosts can read too.
    pub(super) fn shared_dir(&self) -> &Path {
        self.dir.path()
    }

    fn journal(&self) -> PathBuf {
        self.dir.path().join("journal")
    }

    /// Returns a root shell that runs `script` in the host's home directory, and exits at the first failure.
    pub(super) fn shell(&self, script: &str) -> ProcessBuilder {
        let namespaces = Path::new("/proc").join(self.init.pid().to_string()).join("ns");
        let enter = [("net", "net"), ("mount", "mnt"), ("pid", "pid_for_children")];
        let enter = enter.map(|(flag, file)| format!("--{flag}={}", namespaces.join(file).display()));
        (Process::builder("nsenter").args(enter))
            .args(["bash", "-euo", "pipefail", "-c", &format!("cd \"$HOME\"\n{script}")])
            .env("HOME", self.dir.path().join("home"))
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("JOURNAL", self.journal())
            .env("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:-UsePerfData")
            .env("no_proxy", "*")
            .env("N", self.number.to_string())
            .env("IP", format!("10.0.0.{}", self.number))
            .env("ZK", super::zk())
    }

    pub(super) async fn run(&self, script: &str) -> String {
        let (code, output) = run(self.shell(script)).await;
        assert_eq!(code, Some(0), "on host {}:\n{script}\n{output}", self.number);
        output
    }

    /// Repeats `script` until it succeeds.
    pub(super) async fn wait_for(&self, script: &str) -> String {
        run_until(self.shell(script).name(format!("host {}: {script}", self.number)), |code, _| code == Some(0)).await
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("host {}:\n{}", self.number, self.init.log_tail());
        }
    }
}
