//! Judges what the servers have said about themselves. Nothing here does I/O.

use std::collections::BTreeSet;

use super::facts::Version;
use super::release::version;
use super::report::{Check, Finding, no_setting, not_allowed};
use super::server::Answers;
use super::timers::{elections, timers};

const DEFAULT_SESSION_TIMEOUT_MS: u64 = 6000;
const FSYNC_MS_MAX: u64 = 1000;

/// What the cluster's groups ask of the ensemble.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demands {
    /// `None` if no group could be read.
    pub(super) heap_bytes: Option<u64>,
    /// What the znodes of other applications occupy, if that is known.
    pub(super) foreign_heap_bytes: Option<u64>,
    /// A group is missing from `heap_bytes`.
    pub(super) has_unread_group: bool,
}

/// `tick_max` is the longest `tickTime` of any server.
pub(super) fn server(name: &str, answers: &Answers, demands: Demands, tick_max: u64) -> Vec<Finding> {
    let check = |check| Check::new(check).server(name);
    let mut findings = vec![version(&check("version"), answers), heap(&check("heap"), answers, demands)];
    findings.extend(settings(&check("settings"), answers));
    findings.extend(timers(&check("timers"), answers, tick_max));
    findings.extend(elections(&check("elections"), answers));
    findings.extend(counters(&check("counters"), answers));
    findings
}

fn heap(check: &Check, answers: &Answers, demands: Demands) -> Finding {
    let Some(needed) = demands.heap_bytes.map(|bytes| bytes >> 20) else {
        return check.unchecked("no group's limits are known", "create a group, or fix the errors that hide it");
    };
    let Some(heap) = answers.envi.heap_bytes().map(|bytes| bytes >> 20) else {
        return not_allowed(check, &format!("the heap, of which the groups can need {needed} MiB"), "envi");
    };
    let foreign = demands.foreign_heap_bytes.map(|bytes| bytes >> 20);
    let beside = match foreign {
        Some(0) => String::new(),
        Some(mib) => format!(" beside about {mib} MiB for what others store"),
        None => " beside whatever others store".to_owned(),
    };
    let message = format!("the heap has {heap} MiB, and the groups can need {needed} MiB{beside}");
    let needed = needed + foreign.unwrap_or(0);
    // Some collectors report up to a ninth less than -Xmx.
    if heap + heap / 8 >= needed {
        return match foreign {
            _ if demands.has_unread_group => check
                .unchecked(format!("{message}, but not every group was read"), "see `bequest status` for the cause"),
            Some(_) => check.ok(message),
            None => check.unchecked(message, "apply the remedy of the check `data`"),
        };
    }
    check.warning(
        message,
        format!("start the server with -Xmx{needed}m if its host has the memory, or lower the limits with `bequest group limits`"),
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
        findings.push(check.warning(message, session_remedy("more")));
    }
    if let Some(timeout_min) = conf.number("minSessionTimeout").filter(|min| *min > DEFAULT_SESSION_TIMEOUT_MS) {
        let message =
            format!("minSessionTimeout is {timeout_min} ms, so a crashed node is listed as live for that long");
        findings.push(check.warning(message, session_remedy("less")));
    }
    if conf.text("dataLogDir").is_some_and(|directory| conf.text("dataDir") == Some(directory)) {
        let message = "snapshots and the transaction log share a directory, so snapshots delay writes";
        findings.push(check.warning(
            message,
            "stop one server at a time, move its log.* files to version-2 on a disk of their own, and set dataLogDir",
        ));
    }
    let missing = ["minSessionTimeout", "dataDir", "dataLogDir"].into_iter().filter(|name| conf.text(name).is_none());
    findings.extend(missing.map(|name| no_setting(check, name)));
    if findings.is_empty() {
        findings.push(check.ok(format!("sessions may last {timeout_max} ms, and the log has its own directory")));
    }
    findings
}

fn session_remedy(direction: &str) -> String {
    format!(
        "if only bequest uses the ensemble, set it to {DEFAULT_SESSION_TIMEOUT_MS} or {direction}; leave a shared one as \
         it is, because the sessions of other clients would change too"
    )
}

fn counters(check: &Check, answers @ Answers { mntr, .. }: &Answers) -> Vec<Finding> {
    if !answers.has_counters() {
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
    for (name, what) in [("zk_digest_mismatches_count", "digest mismatches"), ("zk_max_fsynctime", "the slowest fsync")]
    {
        if mntr.number(name).is_none() {
            findings.push(answers.no_counter(check, what));
        }
    }
    if findings.is_empty() {
        findings.push(check.ok(format!("no digest mismatch, and no fsync over {FSYNC_MS_MAX} ms")));
    }
    findings
}

/// `listed` counts the servers in the address, including those that did not answer.
pub(super) fn ensemble(servers: &[&Answers], listed: usize) -> Vec<Finding> {
    let hidden = Check::new("settings").unchecked(
        "ZooKeeper does not reveal forceSync, db.autocreate, datadir.autocreate, autopurge or localSessionsEnabled",
        "have the ensemble's operator compare zoo.cfg with docs/reference/zookeeper.md#settings",
    );
    let mut findings = membership(servers, listed);
    findings.extend(mixed_versions(servers));
    findings.push(hidden);
    findings
}

/// Returns whether these cannot be the servers of one ensemble.
pub(super) fn are_independent(servers: &[&Answers]) -> bool {
    let has_mode = |mode| servers.iter().filter(|answers| answers.mode() == Some(mode)).count();
    has_mode("leader") > 1 || (has_mode("standalone") > 0 && servers.len() > 1)
}

fn membership(servers: &[&Answers], listed: usize) -> Vec<Finding> {
    let check = Check::new("ensemble");
    let mut findings = Vec::new();
    if are_independent(servers) {
        let message = "the address lists independent servers, or one server twice";
        findings.push(check.error(message, "list each server of one ensemble once, and check their server.N lines"));
    } else if servers.len() > 1 && servers.iter().any(|answers| answers.mode().is_none()) {
        findings.push(not_allowed(&check, "whether the servers have one leader", "srvr"));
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
    } else if synced.is_none() && voters > 1 {
        let remedy = "list ZooKeeper's leader in the address, and add mntr to its 4lw.commands.whitelist";
        findings.push(check.unchecked("cannot see how many followers are in sync", remedy));
    }
    if listed < members {
        let message = format!("the address lists {listed} of {members} servers, and the others were not contacted");
        findings.push(check.unchecked(message, "list every server in the address"));
    }
    findings
}

fn mixed_versions(servers: &[&Answers]) -> Option<Finding> {
    let check = Check::new("mixed_versions");
    let versions: BTreeSet<_> = servers.iter().filter_map(|answers| answers.srvr.version()).collect();
    if versions.len() < 2 {
        if servers.iter().any(|answers| answers.srvr.version().is_none()) {
            return Some(not_allowed(&check, "the version of every server", "srvr"));
        }
        return versions.first().map(|version| check.ok(format!("every server that answered runs {version}")));
    }
    let names: Vec<_> = versions.iter().map(Version::to_string).collect();
    let message = format!("the servers run different versions: {}", names.join(", "));
    Some(check.warning(message, "finish the upgrade"))
}

#[cfg(test)]
mod tests {
    use super::super::report::Severity;
    use super::*;

    #[test]
    fn mixed_versions_are_a_warning() {
        for (old, expected) in [("3.9.5", Severity::Ok), ("3.8.0", Severity::Warning)] {
            let [first, second] = [old, "3.9.5"].map(|version| Answers::of(&format!("Zookeeper version: {version}-a")));
            assert_eq!(mixed_versions(&[&first, &second]).map(|finding| finding.severity), Some(expected), "{old}");
        }
    }

    #[test]
    fn each_missing_fact_about_the_ensemble_is_unchecked() {
        let follower = Answers::of("Zookeeper version: 3.9.4\nMode: follower\nserver.1=a\nserver.2=b\nserver.3=c");
        let leader = "Zookeeper version: 3.9.4\nMode: leader\nzk_synced_followers\t2";
        let unchecked = |leader: &str| {
            let findings = ensemble(&[&Answers::of(leader), &follower], 3);
            findings.iter().filter(|found| found.severity == Severity::Unchecked).count()
        };
        for line in leader.lines() {
            assert_eq!(unchecked(&leader.replace(line, "")), unchecked(leader) + 1, "without {line}");
        }
    }

    #[test]
    fn each_bad_setting_is_reported_and_an_invisible_one_is_unchecked() {
        let demands = Demands { heap_bytes: Some(1000 << 20), foreign_heap_bytes: Some(0), ..Demands::default() };
        let severities = |text: &str| {
            Vec::from_iter(server("s", &Answers::of(text), demands, 500).iter().map(|found| found.severity))
        };
        assert_eq!(severities(""), [Severity::Unchecked; 6]);
        let good = "Zookeeper version: 3.9.7\nos.memory.max=966MB\nmaxSessionTimeout=6000\nzk_server_state\tleader\n\
            tickTime=500\nsyncLimit=4\ninitLimit=20\nminSessionTimeout=6000\nzk_looking_count\t1\nzk_uptime\t1\n\
            dataDir=/a\ndataLogDir=/b\nzk_digest_mismatches_count\t0\nzk_max_fsynctime\t0";
        assert_eq!(severities(good), [Severity::Ok; 6]);
        for line in good.lines() {
            let found = severities(&good.replace(line, ""));
            assert_eq!(found.into_iter().max(), Some(Severity::Unchecked), "without {line}");
        }
        let without_maxima = severities(&good.replace("zk_max_", "zk_sum_"));
        assert_eq!(without_maxima[3..], [Severity::Unchecked, Severity::Ok, Severity::Unchecked]);
        for demands in [Demands { foreign_heap_bytes: None, ..demands }, Demands { has_unread_group: true, ..demands }]
        {
            assert_eq!(heap(&Check::new("heap"), &Answers::of(good), demands).severity, Severity::Unchecked);
        }
        let bad = "Zookeeper version: 3.9.3\nos.memory.max=800MB\nmaxSessionTimeout=4000\ndataDir=/a\ndataLogDir=/a\n\
            zk_server_state\tleader\nzk_digest_mismatches_count\t1\nzk_max_fsynctime\t1001\n\
            tickTime=500\nsyncLimit=5\ninitLimit=19\nminSessionTimeout=6001\nzk_looking_count\t9\nzk_uptime\t1";
        assert_eq!(severities(bad), [Severity::Warning; 10]);
    }
}
