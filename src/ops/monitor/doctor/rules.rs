//! Judges what the servers have said about themselves. Nothing here does I/O.

use std::collections::BTreeSet;

use super::facts::Version;
use super::report::{Check, Finding};
use super::server::Answers;

const OLDEST: Version = Version([3, 6, 0]);
/// The first release without the known bugs that lose committed transactions.
const RECOMMENDED: Version = Version([3, 9, 4]);
const DEFAULT_SESSION_TIMEOUT_MS: u64 = 6000;
const FSYNC_MS_MAX: u64 = 1000;
/// The longest wait for a silent leader without a warning: four times that of `examples/zoo.cfg`.
const SYNC_LIMIT_MS_MAX: u64 = 2000;
/// The shortest time without a warning in which a server may have to copy all data.
const INIT_LIMIT_MS_MIN: u64 = 10_000;
const INIT_LIMIT_MS_ADVISED: u64 = 60_000;

/// What the cluster's groups ask of the ensemble.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demands {
    /// `None` if no group could be read.
    pub(super) heap_bytes: Option<u64>,
    /// A member was last started with bequest 0.1.0.
    pub(super) has_first_release: bool,
}

pub(super) fn server(name: &str, answers: &Answers, demands: Demands) -> Vec<Finding> {
    let check = |check| Check::new(check).server(name);
    let mut findings = vec![version(&check("version"), answers), heap(&check("heap"), answers, demands)];
    findings.extend(settings(&check("settings"), answers));
    findings.extend(timers(&check("timers"), answers));
    findings.extend(counters(&check("counters"), answers));
    findings
}

fn not_allowed(check: &Check, what: &str, command: &str) -> Finding {
    check.unchecked(format!("cannot see {what}"), format!("add {command} to 4lw.commands.whitelist"))
}

fn version(check: &Check, answers: &Answers) -> Finding {
    let remedy = format!("upgrade ZooKeeper to {RECOMMENDED} or later, after upgrading every bequest program");
    match answers.srvr.version() {
        None => not_allowed(check, "the version", "srvr"),
        Some(version) if version < OLDEST => check.error(format!("{version} is older than {OLDEST}"), remedy),
        Some(version) if version < RECOMMENDED => {
            check.warning(format!("{version} has known bugs that can lose committed transactions"), remedy)
        }
        Some(version) => check.ok(version),
    }
}

fn heap(check: &Check, answers: &Answers, demands: Demands) -> Finding {
    let Some(needed) = demands.heap_bytes.map(|bytes| bytes >> 20) else {
        return check.unchecked("no group's limits are known", "create a group, or fix the errors that hide it");
    };
    let Some(heap) = answers.envi.heap_bytes().map(|bytes| bytes >> 20) else {
        return not_allowed(check, &format!("the heap, of which the groups can need {needed} MiB"), "envi");
    };
    let message = format!("the heap has {heap} MiB, and the groups can need {needed} MiB");
    // Some collectors report up to a ninth less than -Xmx.
    if heap + heap / 8 >= needed {
        return check.ok(message);
    }
    check.warning(
        message,
        format!("start the server with -Xmx{needed}m, or lower the limits with `bequest group limits`"),
    )
}

fn settings(check: &Check, Answers { conf, .. }: &Answers) -> Vec<Finding> {
    let Some(timeout_max) = conf.number("maxSessionTimeout") else {
        return vec![not_allowed(check, "the session timeouts and the log directory", "conf")];
    };
    let mut findings = Vec::new();
    if timeout_max < DEFAULT_SESSION_TIMEOUT_MS {
        let is_default = conf.number("tickTime") == Some(timeout_max / 20);
        let origin = if is_default { " (its default of 20 ticks)" } else { "" };
        let message = format!("maxSessionTimeout is {timeout_max} ms{origin}, so short stalls end the nodes' sessions");
        findings.push(check.warning(message, format!("set it to {DEFAULT_SESSION_TIMEOUT_MS} or more")));
    }
    if conf.text("dataLogDir").is_some_and(|directory| conf.text("dataDir") == Some(directory)) {
        let message = "snapshots and the transaction log share a directory, so snapshots delay writes";
        findings.push(check.warning(message, "set dataLogDir to a disk of its own"));
    }
    if findings.is_empty() {
        findings.push(check.ok(format!("sessions may last {timeout_max} ms, and the log has its own directory")));
    }
    findings
}

fn timers(check: &Check, answers: &Answers) -> Vec<Finding> {
    let Some(tick) = answers.conf.number("tickTime").filter(|tick| *tick > 0) else {
        return vec![not_allowed(check, "tickTime, syncLimit and initLimit", "conf")];
    };
    // A standalone server has neither limit.
    let (Some(sync), Some(init)) = (answers.conf.number("syncLimit"), answers.conf.number("initLimit")) else {
        return Vec::new();
    };
    let (sync_ms, init_ms) = (tick.saturating_mul(sync), tick.saturating_mul(init));
    let mut findings = Vec::new();
    if sync_ms > SYNC_LIMIT_MS_MAX {
        let cost = format!("the loss of ZooKeeper's leader can stop writes for over {sync_ms} ms");
        let remedy = "use the timers of examples/zoo.cfg (tickTime=100, syncLimit=5, initLimit=600, \
            maxSessionTimeout=40000); in a rolling restart, lower syncLimit only once every server has the new tick";
        findings.push(check.warning(format!("with tickTime={tick} and syncLimit={sync}, {cost}"), remedy));
    }
    if init_ms < INIT_LIMIT_MS_MIN {
        let cost = format!("a server that needs over {init_ms} ms to copy the data never joins");
        let remedy = format!("set initLimit={}", INIT_LIMIT_MS_ADVISED.div_ceil(tick));
        findings.push(check.warning(format!("with tickTime={tick} and initLimit={init}, {cost}"), remedy));
    }
    if findings.is_empty() {
        findings.push(
            check.ok(format!("a silent leader is noticed after {sync_ms} ms, and a server has {init_ms} ms to join")),
        );
    }
    findings
}

fn counters(check: &Check, Answers { mntr, .. }: &Answers) -> Vec<Finding> {
    if mntr.text("zk_server_state").is_none() {
        return vec![not_allowed(check, "digest mismatches and fsync times", "mntr")];
    }
    let mut findings = Vec::new();
    if let Some(count @ 1..) = mntr.number("zk_digest_mismatches_count") {
        let message = format!("the server's data has differed from its leader's digest {count} times");
        findings.push(check.warning(message, "check its log; if its data is wrong, rebuild it from the other servers"));
    }
    if let Some(slowest) = mntr.number("zk_max_fsynctime").filter(|slowest| *slowest > FSYNC_MS_MAX) {
        let message = format!("an fsync has taken {slowest} ms since the server started");
        findings.push(check.warning(message, "give dataLogDir its own fast disk"));
    }
    if findings.is_empty() {
        findings.push(check.ok(format!("no digest mismatch, and no fsync over {FSYNC_MS_MAX} ms")));
    }
    findings
}

/// `listed` counts the servers in the address, including those that did not answer.
pub(super) fn ensemble(servers: &[&Answers], listed: usize, demands: Demands) -> Vec<Finding> {
    let hidden = Check::new("settings").unchecked(
        "ZooKeeper does not reveal forceSync, db.autocreate, autopurge or localSessionsEnabled",
        "check zoo.cfg for forceSync=yes, db.autocreate=false, autopurge.purgeInterval=1 and no local sessions",
    );
    let mut findings = membership(servers, listed);
    findings.extend(mixed_versions(servers, demands));
    findings.push(hidden);
    findings
}

fn membership(servers: &[&Answers], listed: usize) -> Vec<Finding> {
    let (check, mut findings) = (Check::new("ensemble"), Vec::new());
    let has_mode = |mode| servers.iter().filter(|answers| answers.mode() == Some(mode)).count();
    if has_mode("leader") > 1 || (has_mode("standalone") > 0 && servers.len() > 1) {
        let message = "the address lists independent servers, or one server twice";
        findings.push(check.error(message, "list each server of one ensemble once, and check their server.N lines"));
    }
    let Some((members, voters)) = servers.iter().filter_map(|answers| Some(answers.config.as_ref()?.members())).max()
    else {
        findings.push(check.unchecked("cannot read the ensemble's members", "allow reading /zookeeper/config"));
        return findings;
    };
    findings.push(match voters {
        ..3 => check.warning("with fewer than three voters, the ensemble survives no failure", "run three or five"),
        _ => check.ok(format!("the ensemble has {voters} voting servers")),
    });
    let synced = servers.iter().find_map(|answers| answers.mntr.number("zk_synced_followers"));
    if let Some(synced) = synced.filter(|synced| synced.saturating_add(1) < voters as u64) {
        let message = format!("only {synced} of {} followers are in sync with the leader", voters - 1);
        findings.push(check.warning(message, "start the missing servers, or check their logs"));
    }
    if listed < members {
        let message = format!("the address lists {listed} of {members} servers, and the others were not contacted");
        findings.push(check.unchecked(message, "list every server in the address"));
    }
    findings
}

fn mixed_versions(servers: &[&Answers], demands: Demands) -> Option<Finding> {
    let check = Check::new("mixed_versions");
    let versions: BTreeSet<_> = servers.iter().filter_map(|answers| answers.srvr.version()).collect();
    if versions.len() < 2 {
        return versions.first().map(|version| check.ok(format!("every server that shows its version runs {version}")));
    }
    let names: Vec<_> = versions.iter().map(Version::to_string).collect();
    let message = format!("the servers run different versions: {}", names.join(", "));
    // ZOOKEEPER-4026: older servers skip the creates that a leader of these versions logs for bequest 0.1.0.
    let logs_create2 = |version: &Version| matches!(version.0, [3, 7 | 8, (2..)]) || *version >= Version([3, 9, 0]);
    if demands.has_first_release && versions.iter().any(logs_create2) && !versions.iter().all(logs_create2) {
        let message = format!("{message}, and the older ones can lose the writes of a member that runs bequest 0.1.0");
        return Some(
            check.error(message, "stop or upgrade that member now, and rebuild the older servers from a new one"),
        );
    }
    Some(check.warning(message, "finish the upgrade, and run no bequest 0.1.0 until then"))
}

#[cfg(test)]
mod tests {
    use super::super::facts::Facts;
    use super::super::report::Severity;
    use super::*;

    fn answers(text: &str) -> Answers {
        let facts = Facts::parse(text);
        let (srvr, conf, mntr, envi) = (facts.clone(), facts.clone(), facts.clone(), facts.clone());
        Answers { srvr, conf, mntr, envi, config: Some(facts) }
    }

    #[test]
    fn mixed_versions_are_an_error_only_where_writes_can_be_lost() {
        for (old, new, has_first_release, expected) in [
            ("3.9.5", "3.9.5", true, Severity::Ok),
            ("3.8.0", "3.9.5", false, Severity::Warning),
            ("3.8.0", "3.9.5", true, Severity::Error),
            ("3.7.2", "3.8.1", true, Severity::Error),
            ("3.8.2", "3.10.0", true, Severity::Warning),
            ("3.6.4", "3.8.1", true, Severity::Warning),
        ] {
            let [first, second] = [old, new].map(|version| answers(&format!("Zookeeper version: {version}-a")));
            let found = mixed_versions(&[&first, &second], Demands { has_first_release, heap_bytes: None });
            assert_eq!(found.map(|finding| finding.severity), Some(expected), "{old} {new}");
        }
    }

    #[test]
    fn each_bad_setting_is_reported_and_an_invisible_one_is_unchecked() {
        let demands = Demands { heap_bytes: Some(1000 << 20), has_first_release: false };
        let severities = |text| Vec::from_iter(server("s", &answers(text), demands).iter().map(|found| found.severity));
        assert_eq!(severities(""), [Severity::Unchecked; 5]);
        let good = "Zookeeper version: 3.9.4\nos.memory.max=966MB\nmaxSessionTimeout=6000\nzk_server_state\tleader\n\
            tickTime=500\nsyncLimit=4\ninitLimit=20";
        assert_eq!(severities(good), [Severity::Ok; 5]);
        let bad = "Zookeeper version: 3.9.3\nos.memory.max=800MB\nmaxSessionTimeout=4000\ndataDir=/a\ndataLogDir=/a\n\
            zk_server_state\tleader\nzk_digest_mismatches_count\t1\nzk_max_fsynctime\t1001\n\
            tickTime=500\nsyncLimit=5\ninitLimit=19";
        assert_eq!(severities(bad), [Severity::Warning; 8]);
    }
}
