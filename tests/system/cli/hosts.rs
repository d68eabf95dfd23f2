//! The parts of `docs/guides/three-hosts.md` that need no hosts. `scripts/checks/systemd` follows the whole guide.

use bequest_harness::Process;

use crate::support::program::check;

const GUIDE: &str = include_str!("../../../docs/guides/three-hosts.md");
const UPGRADING: &str = include_str!("../../../docs/guides/upgrading.md");
const SETTINGS: &str = include_str!("../../../deploy/bequest.env");

/// Returns the first shell block under a heading of either guide.
fn block(heading: &str) -> &'static str {
    let mut sections = GUIDE.split("\n## ").chain(UPGRADING.split("\n### "));
    let section = sections.find(|section| section.lines().next() == Some(heading)).expect(heading);
    section.split("```").find_map(|block| block.strip_prefix("sh\n")).expect("a shell block")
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
        let script = block(heading).replace("/etc/zookeeper/zoo.cfg", "$0").replace("systemctl", ":");
        let bash = Process::builder("bash").dir(env!("CARGO_MANIFEST_DIR"));
        // An operator may run the commands twice.
        check(bash.args(["-ec", &script.repeat(2)]).arg(file.path()), 0, "").await;
        let config = std::fs::read_to_string(&file).expect("a readable file");
        assert!(after.split(' ').all(|setting| config.lines().any(|line| line == setting)), "{after}:\n{config}");
    }
}

#[tokio::test]
async fn the_zookeeper_unit_is_valid_and_agrees_with_the_guide() {
    let unit = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/zookeeper.service");
    // An unknown key is only a warning.
    let output = check(Process::builder("systemd-analyze").args(["verify", unit]), 0, "").await;
    assert!(!output.contains("zookeeper.service"), "{output}");
    let zk = SETTINGS.lines().find_map(|line| line.strip_prefix("BEQUEST_ZK=")).expect("an address");
    assert!(GUIDE.contains(&format!("`{zk}`")));
    assert_eq!(GUIDE.matches("```sh\n").count(), 12, "a new block needs a step in scripts/checks/systemd");
}
