//! Judges a server's timeouts and elections. Nothing here does I/O.
//!
//! Shorter timeouts and other session limits affect every client, so they are advised only for a dedicated ensemble.

use super::report::{Check, Finding, no_setting, not_allowed};
use super::server::Answers;

/// The longest wait for a silent leader without a warning. `deploy/zoo.cfg` has 4 s without its launcher.
const SILENCE_MS_MAX: u64 = 5000;
/// The shortest time without a warning in which a follower must acknowledge a write.
const DISK_MS_MIN: u64 = 2000;
const DISK_MS_ADVISED: u64 = 4000;
/// A longer stall calls for another disk, not for slower failovers for everyone.
const DISK_MS_ADVISED_MAX: u64 = 10_000;
/// An acknowledgement can wait for an fsync in progress, and for two more when the log starts a new file.
const FSYNCS_PER_ACKNOWLEDGEMENT: u64 = 3;
/// The shortest time without a warning in which a server may have to copy all data.
const INIT_LIMIT_MS_MIN: u64 = 10_000;
const INIT_LIMIT_MS_ADVISED: u64 = 60_000;
/// A rolling restart of three servers shows each of them at most this many further elections.
const ELECTIONS_MAX: u64 = 2;
const RECENT_SECONDS: u64 = 3600;
/// Only `deploy/FastFailover.java` adds this to `mntr`. Without it, `syncLimit` also limits silence.
const LAUNCHER_SILENCE: &str = "zk_silence_timeout_ms";
/// Above 0 on a follower whose launcher can tell the loss of the leader's host from a pause.
const LAUNCHER_HOST_TIMEOUT: &str = "zk_host_timeout_ms";

/// `tick_max` is the longest `tickTime` of any server.
pub(super) fn timers(check: &Check, answers: &Answers, tick_max: u64) -> Vec<Finding> {
    let Answers { conf, mntr, .. } = answers;
    let Some(tick) = conf.number("tickTime").filter(|tick| *tick > 0) else {
        return vec![not_allowed(check, "tickTime, syncLimit and initLimit", "conf")];
    };
    let (Some(sync), Some(init)) = (conf.number("syncLimit"), conf.number("initLimit")) else {
        // A standalone server has neither limit.
        if answers.mode() == Some("standalone") {
            return Vec::new();
        }
        return vec![no_setting(check, "syncLimit and initLimit")];
    };
    let disk_ms = tick.saturating_mul(sync);
    let init_ms = tick.saturating_mul(init);
    let silence_ms = mntr.number(LAUNCHER_SILENCE).unwrap_or(disk_ms);
    let fsync_ms = mntr.number("zk_max_fsynctime").unwrap_or(0);
    let slowest_ms = fsync_ms.saturating_mul(FSYNCS_PER_ACKNOWLEDGEMENT).min(DISK_MS_ADVISED_MAX);
    let settings = format!("with tickTime={tick} and syncLimit={sync}");
    let mut findings = Vec::new();
    if disk_ms < DISK_MS_MIN.max(slowest_ms) {
        let seen = if disk_ms < slowest_ms { format!(", and one fsync has taken {fsync_ms} ms") } else { "".into() };
        let message =
            format!("{settings}, disks that stall for {disk_ms} ms cause elections and stop all writes{seen}");
        let ticks = DISK_MS_ADVISED.max(slowest_ms).div_ceil(tick);
        let remedy = format!(
            "set syncLimit={ticks} on every server; docs/reference/zookeeper.md#timeouts explains the effect on failovers"
        );
        findings.push(check.warning(message, remedy));
    } else if silence_ms > SILENCE_MS_MAX.max(slowest_ms.saturating_mul(2)) {
        findings.push(slow_failover(check, answers, &settings, silence_ms));
    }
    if tick_max / 2 >= silence_ms {
        let message = format!(
            "it waits {silence_ms} ms for a heartbeat, so it cannot follow the server with tickTime={tick_max}"
        );
        let setting = silence_setting(answers);
        let ticks = tick_max.saturating_mul(2).div_ceil(tick);
        findings.push(check.warning(message, format!("set {setting}={ticks} until all servers have one tickTime")));
    }
    if init_ms < INIT_LIMIT_MS_MIN {
        let cost = format!("a server that needs over {init_ms} ms to copy the data never joins");
        let remedy = format!("set initLimit={}", INIT_LIMIT_MS_ADVISED.div_ceil(tick));
        findings.push(check.warning(format!("with tickTime={tick} and initLimit={init}, {cost}"), remedy));
    }
    if mntr.number("zk_max_fsynctime").is_none() {
        findings.push(answers.no_counter(check, &format!("the slowest fsync, while disks may stall for {disk_ms} ms")));
    }
    findings.extend(launcher(check, answers, silence_ms));
    if findings.is_empty() {
        let host_ms = mntr.number(LAUNCHER_HOST_TIMEOUT).filter(|millis| *millis > 0);
        let host = host_ms.map(|millis| format!(" and its lost host after {millis} ms")).unwrap_or_default();
        findings.push(check.ok(format!(
            "a silent leader is noticed after {silence_ms} ms{host}, disks may stall for {disk_ms} ms, and a server has \
             {init_ms} ms to join"
        )));
    }
    findings
}

/// Reports a feature of the launcher that is configured, but not in force.
fn launcher(check: &Check, Answers { mntr, .. }: &Answers, silence_ms: u64) -> Option<Finding> {
    if mntr.number("zk_launcher_fallback") == Some(1) {
        let message = "FastFailover cannot shorten all timeouts of this ZooKeeper release, so a lost host costs more";
        return Some(
            check.warning(message, "use the FastFailover.java of a newer bequest; the server's log has the cause"),
        );
    }
    let port = mntr.number("zk_host_probe_port").filter(|port| *port > 0)?;
    (mntr.number(LAUNCHER_HOST_TIMEOUT) == Some(0)).then(|| {
        let message = format!(
            "its probes of port {port} on the leader's host are lost, slow or accepted instead of refused, so a lost \
             host may be noticed only after {silence_ms} ms"
        );
        let remedy =
            format!("allow TCP port {port} between the servers, with no listener or proxy, or set hostProbePort=0");
        check.warning(message, remedy)
    })
}

fn slow_failover(check: &Check, answers: &Answers, settings: &str, silence_ms: u64) -> Finding {
    let cost = format!("the loss of ZooKeeper's leader can stop writes for over {silence_ms} ms");
    if answers.mntr.number(LAUNCHER_SILENCE).is_some() {
        return check.warning(cost, "lower silenceLimit, unless the servers pause for that long");
    }
    let caveat = if answers.has_counters() { "" } else { " (less with FastFailover, which only mntr shows)" };
    let remedy = "if only bequest uses the ensemble, adopt the timers of deploy/zoo.cfg as \
        docs/guides/three-hosts.md#shorten-the-timers-of-an-existing-ensemble shows; leave a shared one as it is, \
        because shorter timers turn pauses into elections for everyone";
    check.warning(format!("{settings}, {cost}{caveat}"), remedy)
}

fn silence_setting(answers: &Answers) -> &'static str {
    if answers.mntr.number(LAUNCHER_SILENCE).is_some() { "silenceLimit" } else { "syncLimit" }
}

/// Judges how often the server has seen an election. Returns `None` for a standalone server.
///
/// ZooKeeper counts the elections since a server started, and shows only the time of the last one.
pub(super) fn elections(check: &Check, answers: &Answers) -> Option<Finding> {
    if answers.mode() == Some("standalone") {
        return None;
    }
    // The uptime restarts with every election.
    let [Some(count), Some(uptime_ms)] = ["zk_looking_count", "zk_uptime"].map(|name| answers.mntr.number(name)) else {
        return Some(answers.no_counter(check, "the elections"));
    };
    // The first election is the server's own start.
    let count = count.saturating_sub(1);
    let seconds = uptime_ms / 1000;
    let message = match count {
        0 => "no election since the server joined".to_owned(),
        _ => format!("elections since the server joined: {count}, the last one {seconds} s ago"),
    };
    if count <= ELECTIONS_MAX || seconds > RECENT_SECONDS {
        return Some(check.ok(message));
    }
    let remedy = format!(
        "unless restarts explain them, look for slow fsyncs, garbage collections and lost connections in the servers' \
         logs, and raise {} above such pauses",
        silence_setting(answers)
    );
    Some(check.warning(message, remedy))
}

#[cfg(test)]
mod tests {
    use super::super::report::Severity;
    use super::*;

    #[test]
    fn timers_are_judged_by_silence_disks_and_the_other_servers() {
        for (tick, sync, mntr, tick_max, remedy) in [
            (100, 5, "", 100, Some("set syncLimit=40 ")),
            (100, 40, "zk_max_fsynctime\t700", 100, None),
            (100, 40, "zk_max_fsynctime\t2000", 100, Some("set syncLimit=60 ")),
            (100, 60, "zk_max_fsynctime\t2000", 100, None),
            (100, 100, "zk_silence_timeout_ms\t500.0", 100, None),
            (100, 100, "zk_silence_timeout_ms\t500", 2000, Some("set silenceLimit=40 ")),
            (100, 100, "zk_silence_timeout_ms\t9000", 100, Some("lower silenceLimit")),
            (100, 40, "zk_host_probe_port\t2889\nzk_host_timeout_ms\t110", 100, None),
            (100, 40, "zk_host_probe_port\t0\nzk_host_timeout_ms\t0", 100, None),
            (100, 40, "zk_host_probe_port\t2889\nzk_host_timeout_ms\t0", 100, Some("allow TCP port 2889 ")),
            (100, 40, "zk_launcher_fallback\t1", 100, Some("a newer bequest")),
            (2000, 5, "zk_max_fsynctime\t60000", 2000, None),
            (2000, 5, "", 2000, Some("leave a shared one as it is")),
        ] {
            let text = format!("tickTime={tick}\nsyncLimit={sync}\ninitLimit=200\nzk_max_fsynctime\t0\n{mntr}");
            let found = timers(&Check::new("timers"), &Answers::of(&text), tick_max);
            assert_eq!((found.len(), found[0].remedy.is_some()), (1, remedy.is_some()), "{text}: {found:?}");
            assert!(found[0].remedy.iter().zip(remedy).all(|(found, part)| found.contains(part)), "{found:?}");
        }
    }

    #[test]
    fn only_repeated_elections_with_a_recent_one_are_a_warning() {
        for (count, uptime, expected) in [(3, 1, Severity::Ok), (4, 1, Severity::Warning), (99, 3601, Severity::Ok)] {
            let answers = Answers::of(&format!("zk_looking_count\t{count}\nzk_uptime\t{uptime}000"));
            assert_eq!(elections(&Check::new("elections"), &answers).map(|found| found.severity), Some(expected));
        }
    }
}
