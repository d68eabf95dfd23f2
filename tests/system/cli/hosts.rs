//! Follows `docs/guides/three-hosts.md` on three hosts in namespaces, with the shipped units and settings.

mod host;

use bequest_harness::Process;
use futures::future::join_all;

use crate::support::program::check;
use crate::support::skipped;
use host::Host;

const GUIDE: &str = include_str!("../../../docs/guides/three-hosts.md");
const UPGRADING: &str = include_str!("../../../docs/guides/upgrading.md");
const SETTINGS: &str = include_str!("../../../examples/bequest.env");

/// Writes to the nodes in turn until the file `stop` exists, and appends each acknowledged key to `acknowledged`.
const WRITER: &str = r#"
    for key in $(seq 1000 9999); do
        if [ -e stop ]; then exit; fi
        code=$(curl -sL -m 1 -o /dev/null -w '%{http_code}' -X PUT -d "$key" "zoo$((2 + key % 2)):8101/kv/$key") || :
        if [ "$code" = 200 ]; then echo "$key" >> acknowledged; fi
        sleep 0.1
    done"#;

fn zk() -> &'static str {
    SETTINGS.lines().find_map(|line| line.strip_prefix("BEQUEST_ZK=")).expect("an address")
}

/// Returns the shell blocks under a heading of either guide.
fn blocks<const COUNT: usize>(heading: &str) -> [&'static str; COUNT] {
    let mut sections = GUIDE.split("\n## ").chain(UPGRADING.split("\n## "));
    let section = sections.find(|section| section.lines().next() == Some(heading)).expect(heading);
    let blocks: Vec<_> = section.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    blocks.try_into().expect("the test runs every block of the section")
}

async fn follow(heading: &str, hosts: &[Host]) {
    let [block] = blocks(heading);
    join_all(hosts.iter().map(|host| host.run(block))).await;
}

async fn install_zookeeper(hosts: &[Host]) {
    follow("Install ZooKeeper", hosts).await;
    // The only change to the shipped settings: a busy test machine pauses for longer than they allow.
    let tolerate = "sed -i 's/^silenceLimit=.*/silenceLimit=20/' /etc/zookeeper/zoo.cfg";
    join_all(hosts.iter().map(|host| host.run(tolerate))).await;
}

/// Compiles the launcher once, as for hosts without a JDK. A host that is replaced later runs the unit unchanged.
async fn start_ensemble(clients: &Clients, hosts: &[Host]) {
    install_zookeeper(hosts).await;
    let classes = clients.0.shared_dir().join("classes").display().to_string();
    clients.0.run(&format!("javac -cp '/opt/zookeeper/lib/*' -d {classes} examples/FastFailover.java")).await;
    let install = format!(
        "cp -rT {classes} /opt/zookeeper/conf
        sed -i 's|/etc/zookeeper/FastFailover.java|FastFailover|' /etc/systemd/system/zookeeper.service"
    );
    join_all(hosts.iter().map(|host| host.run(&install))).await;
    follow("Start a new ensemble", hosts).await;
    clients.0.wait_for("exec 3<>/dev/tcp/zoo1/2181; printf srvr >&3; grep Mode: <&3").await;
}

/// Counts the doctor's findings with this severity and check.
fn count(report: &str, kind: [&str; 2]) -> usize {
    report.lines().filter(|line| line.split_whitespace().take(2).eq(kind)).count()
}

/// The clients' host, on which [`WRITER`] runs.
struct Clients(Host);

impl Clients {
    async fn wait_for_writes(&self) {
        let before = self.0.run("touch acknowledged; wc -l < acknowledged").await;
        self.0.wait_for(&format!("(( $(wc -l < acknowledged) >= {} + 3 ))", before.trim())).await;
    }

    async fn assert_no_write_is_lost(&self, node: u8) {
        let keys = self.0.run("cat acknowledged").await;
        let read = format!("curl -fsSL -m 10 -w '\\n' $(printf 'zoo{node}:8101/kv/%s ' {})", keys.replace('\n', " "));
        assert_eq!(self.0.wait_for(&read).await, keys);
    }

    /// Returns the doctor's report once the guide's check passes.
    async fn check_the_cluster(&self) -> String {
        let [block] = blocks("Check the cluster");
        self.0.wait_for(block).await
    }

    async fn wait_for_zookeeper_leader(&self, hosts: &str) -> usize {
        let find =
            format!("bequest doctor --zk $ZK 2>/dev/null | grep -Po '^ok +zookeeper_leader server=zoo\\K[{hosts}]'");
        self.0.wait_for(&find).await.trim().parse().expect("a host's number")
    }
}

/// Installs the cluster as the guide says, and starts writing to it.
async fn install() -> Option<(Clients, Vec<Host>, Process)> {
    if let Some(refusal) = Host::refusal().await {
        skipped(&refusal);
        return None;
    }
    let clients = Clients(Host::switch().await);
    let hosts = join_all([1, 2, 3].map(|number| Host::on(&clients.0, number))).await;
    start_ensemble(&clients, &hosts).await;
    follow("Create the group", &hosts[..1]).await;
    follow("Install the nodes", &hosts[1..]).await;
    let report = clients.check_the_cluster().await;
    for (check, expected) in [("timers", 3), ("settings", 3), ("heap", 3), ("node_latency", 2)] {
        assert_eq!(count(&report, ["ok", check]), expected, "{report}");
    }
    let writer = clients.0.shell(WRITER).spawn().expect("the writer starts");
    clients.wait_for_writes().await;
    Some((clients, hosts, writer))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_and_replacement_of_a_host_loses_no_write() {
    let Some((clients, mut hosts, _writer)) = install().await else { return };
    follow("Move ZooKeeper's leader", &hosts[..1]).await;
    // The worst case: the host of ZooKeeper's leader, whose node leads too.
    let lost = clients.wait_for_zookeeper_leader("23").await;
    let other = 5 - lost;
    let transfer = format!(r#"curl -s -H content-type:application/json -d '{{"group":"kv","to":{lost}}}'"#);
    clients.0.wait_for(&format!("{transfer} zoo{other}:8101/leader/transfer; curl -f zoo{lost}:8101/leader")).await;
    clients.wait_for_writes().await;

    clients.0.unplug(&hosts[lost - 1]).await;
    clients.wait_for_writes().await;
    clients.assert_no_write_is_lost(other as u8).await;

    drop(hosts.remove(lost - 1));
    let new = [Host::on(&clients.0, lost as u8).await];
    install_zookeeper(&new).await;
    follow("Replace a host", &new).await;
    follow("Install the nodes", &new).await;
    clients.check_the_cluster().await;

    // Only the new host has a node now, and ZooKeeper's quorum needs it.
    clients.0.unplug(&hosts[1]).await;
    clients.wait_for_writes().await;
    clients.assert_no_write_is_lost(lost as u8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts fourteen ZooKeeper servers"]
async fn the_cluster_recovers_from_the_loss_of_two_hosts() {
    for survivor in [3, 1] {
        lose_two_hosts(survivor).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "restarts every ZooKeeper server three times"]
async fn slow_timers_are_shortened_without_losing_a_write() {
    add_the_launcher("tickTime=2000 syncLimit=20", "Shorten the timers of an existing ensemble").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "restarts every ZooKeeper server three times"]
async fn the_files_of_earlier_releases_are_upgraded_without_losing_a_write() {
    add_the_launcher("tickTime=100 syncLimit=5", "ZooKeeper files").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "restarts two ZooKeeper servers twice"]
async fn the_replacement_of_either_disk_loses_no_write() {
    let Some((clients, hosts, _writer)) = install().await else { return };
    for (host, disk) in hosts.chunks(1).zip(["log", "data"]) {
        host[0].run(&format!("systemctl stop zookeeper; rm -r /var/lib/zookeeper/{disk}/*")).await;
        // Repeating the installation must not let the server vote with one disk.
        install_zookeeper(host).await;
        host[0].run("systemctl start zookeeper").await;
        host[0].wait_for("grep 'Replace a disk' $JOURNAL && ! systemctl is-active zookeeper").await;
        clients.wait_for_writes().await;
        follow("Replace a disk", host).await;
        clients.check_the_cluster().await;
    }
    clients.0.unplug(&hosts[2]).await;
    hosts[1].run("systemctl stop bequest; rm -r /var/lib/bequest/*; systemctl start bequest").await;
    clients.wait_for_writes().await;
    clients.assert_no_write_is_lost(2).await;
}

#[tokio::test]
async fn the_guides_shorten_no_timeout_of_another_tenant() {
    let (shorten, upgrade) = ("Shorten the timers of an existing ensemble", "ZooKeeper files");
    for (heading, before, after) in [
        (
            shorten,
            "tickTime=2000\ninitLimit=300\nsyncLimit=10\nleader.other=1\nmaxSessionTimeout=120000",
            "tickTime=100 initLimit=6000 syncLimit=200 minSessionTimeout=4000 maxSessionTimeout=120000 leader.other=1",
        ),
        (
            shorten,
            "tickTime=1\n tickTime = 4510\r\n#tickTime=2\nsyncLimit: 3\nmaxSessionTimeout=-1\n",
            "syncLimit=136 maxSessionTimeout=90200",
        ),
        (shorten, "connectToLearnerMasterLimit=2\n", "connectToLearnerMasterLimit=60 maxSessionTimeout=60000"),
        (upgrade, "tickTime=2000\nsyncLimit=5", "syncLimit=5 datadir.autocreate=false"),
        (upgrade, "tickTime=100\nsyncLimit=50\n", "syncLimit=50"),
        (upgrade, "tickTime=100\nsyncLimit=5\n", "syncLimit=40 txnLogSizeLimitInKb=32768 preAllocSize=4096"),
    ] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, before).expect("a writable file");
        let [block] = blocks(heading);
        let script = block.replace("/etc/zookeeper/zoo.cfg", "$0").replace("systemctl", ":");
        let bash = Process::builder("bash").dir(env!("CARGO_MANIFEST_DIR"));
        // An operator may run the commands twice.
        check(bash.args(["-ec", &script.repeat(2)]).arg(file.path()), 0, "").await;
        let config = std::fs::read_to_string(&file).expect("a readable file");
        assert!(after.split(' ').all(|setting| config.lines().any(|line| line == setting)), "{after}:\n{config}");
    }
}

/// Starts from an unmodified ZooKeeper with `timers`. Follows `heading` on each server, and then adds the launcher.
async fn add_the_launcher(timers: &str, heading: &str) {
    let Some((clients, hosts, _writer)) = install().await else { return };
    let before = format!(
        "sed -Ei '/^(tickTime|syncLimit|datadir|txnLog|preAlloc)/d' /etc/zookeeper/zoo.cfg
        printf '%s\\n' {timers} >> /etc/zookeeper/zoo.cfg
        sed -i s/FastFailover/org.apache.zookeeper.server.quorum.QuorumPeerMain/ /etc/systemd/system/zookeeper.service
        systemctl restart zookeeper"
    );
    join_all(hosts.iter().map(|host| host.run(&before))).await;
    assert_eq!(count(&clients.check_the_cluster().await, ["warning", "timers"]), 3);
    for [round] in [heading, "Timeouts"].map(blocks) {
        for host in &hosts {
            host.run(round).await;
            clients.check_the_cluster().await;
            clients.wait_for_writes().await;
        }
    }
    assert_eq!(count(&clients.check_the_cluster().await, ["ok", "timers"]), 3);
    clients.assert_no_write_is_lost(2).await;
}

async fn lose_two_hosts(survivor: u8) {
    let Some((clients, mut hosts, writer)) = install().await else { return };
    let lost: Vec<_> = (1..=3).filter(|number| *number != survivor).collect();
    let at = |number: u8| usize::from(number) - 1;
    for number in &lost {
        clients.0.unplug(&hosts[at(*number)]).await;
    }
    if survivor != 1 {
        let url = format!("zoo{survivor}:8101/kv/$(head -1 acknowledged)");
        clients.0.wait_for(&format!("curl -s zoo{survivor}:8101/status | grep -q no-keeper")).await;
        clients.0.run(&format!("curl -fsS \"{url}?stale=true\"; ! curl -fsS -m 1 \"{url}\"")).await;
    }
    clients.0.plug(&hosts[at(lost[1])]).await;
    clients.wait_for_writes().await;

    // The quorum includes the survivor, so this time it has every acknowledged write.
    clients.0.run("touch stop").await;
    writer.wait().await;
    for number in lost {
        clients.0.unplug(&hosts[at(number)]).await;
        hosts[at(number)] = Host::on(&clients.0, number).await;
    }
    let [back_up, restore] = blocks("Recover from the loss of two hosts");
    hosts[at(survivor)].run(back_up).await;
    start_ensemble(&clients, &hosts).await;
    hosts[at(survivor)].run(restore).await;
    follow("Install the nodes", &hosts[1..]).await;
    clients.check_the_cluster().await;
    clients.assert_no_write_is_lost(2).await;
}

#[tokio::test]
async fn the_zookeeper_unit_is_valid_and_agrees_with_the_guide() {
    let unit = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/zookeeper.service");
    // An unknown key is only a warning.
    let output = check(Process::builder("systemd-analyze").args(["verify", unit]), 0, "").await;
    assert!(!output.contains("zookeeper.service"), "{output}");
    assert!(GUIDE.contains(&format!("`{}`", zk())));
    assert_eq!(GUIDE.matches("```sh\n").count(), 12, "a new block needs a test");
}
