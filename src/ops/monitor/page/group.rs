//! A group's section of the page.

use std::fmt::{Result, Write};

use super::text::{Escaped, age, count, latency, size};
use crate::driver::monitor::failovers::{Failover, Takeover};
use crate::ops::monitor::advice::{DIVERGED_REMEDY, HELD_BACK_REMEDY, STOPPED_REMEDY, UNREADY_REMEDY};
use crate::ops::monitor::overview::{GroupOverview, MemberOverview};
use crate::replica::status::{ReasonCode, StoreStatus};

pub(super) fn group(html: &mut String, group: &GroupOverview) -> Result {
    let status = &group.status;
    let tone = match status.reason_code {
        ReasonCode::Ok => "good",
        code if code.can_serve() => "warn",
        _ => "bad",
    };
    write!(html, "<section class=group><header><h2>Group {}</h2>", Escaped(&group.name))?;
    write!(html, "<span class='badge {tone}'>{}</span>", status.reason_code)?;
    write!(html, "<span class=muted>{}</span></header>", Escaped(&status.reason))?;
    problems(html, group)?;
    html.push_str("<dl>");
    let leader = serving_leader(group).map_or("none".to_owned(), |node| format!("node {node}"));
    write!(html, "<div><dt>Leader<dd class=leader>{leader}</div><div><dt>Term<dd>{}</div>", status.term)?;
    write!(html, "<div><dt>Version<dd>{}</div>", status.version)?;
    write!(html, "<div><dt>Committed index<dd>{}</div>", count(status.commit_index))?;
    write!(html, "<div><dt>Applied index<dd>{}</div><div><dt>Snapshot index<dd>", count(status.applied_index))?;
    match status.snapshot_index {
        0 => html.push_str("none"),
        index => write!(html, "{} <small>seen {} ago</small>", count(index), age(group.snapshot_age))?,
    }
    html.push_str("</div></dl><dl>");
    fill(html, "WAL", Some(status.wal_bytes), group.status.limits.wal_bytes, size)?;
    fill(html, "WAL segments", group.wal_segments(), group.status.limits.wal_segments, count)?;
    fill(html, "State", status.state_bytes, group.status.limits.state_bytes, size)?;
    html.push_str("</dl>");
    if let Some(store_status) = &status.store {
        store(html, store_status)?;
    }
    html.push_str("<h3>Nodes</h3><div class=scroll><table class=nodes>");
    html.push_str("<tr><th>Node<th>Role<th>Link<th>Client address<th>Peer address<th class=number>Lag (entries)");
    for each in &group.members {
        member(html, group, each)?;
    }
    html.push_str("</table></div><h3>Recent failovers</h3>");
    failovers(html, &group.failovers)?;
    html.write_str("</section>")
}

/// Lists each problem with its remedy, because the status's reason names only the most severe condition, and no remedy.
fn problems(html: &mut String, group: &GroupOverview) -> Result {
    let mut problem = |tone: &str, what: String, remedy: &str| {
        write!(html, "<p class='problem {tone}'>{}<br><small>Remedy: {}</small></p>", Escaped(&what), Escaped(remedy))
    };
    let effect = if group.standbys() == Some(0) { "No node could take over. " } else { "" };
    for (node, cause) in group.members.iter().filter_map(|member| Some((member.node, member.stopped.as_ref()?))) {
        problem("bad", format!("{effect}Node {node} has stopped: {cause}"), STOPPED_REMEDY)?;
    }
    for (node, cause) in group.members.iter().filter_map(|member| Some((member.node, member.unready.as_ref()?))) {
        problem("warn", format!("{effect}Node {node} {cause}."), UNREADY_REMEDY)?;
    }
    if let Some(found) = &group.status.divergence {
        let what = format!("Node {} and another replica have diverged, first at index {}.", found.peer.0, found.index);
        problem("bad", what, DIVERGED_REMEDY)?;
    }
    let behind = group.version_held_back_by();
    let version = group.status.version;
    if !behind.is_empty() {
        problem("warn", format!("Nodes {behind:?} hold the group at version {version}."), HELD_BACK_REMEDY)?;
    }
    Ok(())
}

fn serving_leader(group: &GroupOverview) -> Option<u64> {
    group.status.serving_leader().map(|leader| leader.node.0)
}

fn fill(html: &mut String, title: &str, used: Option<u64>, limit: u64, format: fn(u64) -> String) -> Result {
    let percent = used.unwrap_or(0) as f64 * 100.0 / limit.max(1) as f64;
    let tone = match percent {
        95.0.. => "bad",
        80.0.. => "warn",
        _ => "accent",
    };
    match used {
        Some(used) => write!(html, "<div><dt>{title}<dd>{} <small>of {} ({percent:.0}%)", format(used), format(limit))?,
        None => write!(html, "<div><dt>{title}<dd>&ndash; <small>of {} (not known on this node)", format(limit))?,
    }
    write!(html, "</small><svg class={tone}><rect width='{percent:.1}%' height='100%'/></svg></div>")
}

fn store(html: &mut String, store: &StoreStatus) -> Result {
    write!(html, "<h3>Snapshot store</h3><dl class=store><div><dt>URL<dd><code>{}</code></div>", Escaped(&store.url))?;
    if let Some(contents) = store.contents {
        let bytes = size(contents.snapshot_bytes);
        let index = count(contents.snapshot_index);
        write!(html, "<div><dt>Snapshot<dd>{bytes} <small>at index {index}</small></div>")?;
        write!(html, "<div><dt>Log after it<dd>{}</div>", size(contents.log_bytes))?;
    }
    if let Some(restore) = store.restore {
        let done = size(restore.done_bytes);
        let total = size(restore.total_bytes);
        let percent = restore.percent();
        let phase = restore.phase.as_str();
        write!(html, "<div><dt>Restoring<dd>{done} <small>of {total} ({percent}%), {phase}</small>")?;
        write!(html, "<svg class=accent><rect width='{percent}%' height='100%'/></svg></div>")?;
    }
    html.push_str("</dl>");
    if let Some(problem) = &store.problem {
        write!(html, "<p class=bad>Unavailable: {}</p>", Escaped(problem))?;
    }
    Ok(())
}

fn member(html: &mut String, group: &GroupOverview, member: &MemberOverview) -> Result {
    let role = match (serving_leader(group) == Some(member.node), member.is_local) {
        _ if member.stopped.is_some() => "<span class='badge bad'>stopped</span>",
        (true, _) => "<span class='badge accent'>leader</span>",
        (false, true) => group.status.role.as_str(),
        (false, false) if member.silent_for.is_some() && serving_leader(group).is_some() => "follower",
        (false, false) => "&ndash;",
    };
    let link = match member.silent_for {
        _ if member.is_local => "<span class=muted>this node</span>".to_owned(),
        Some(silence) if silence.as_secs() == 0 => "<span class=good>connected</span>".to_owned(),
        Some(silence) => format!("<span class=warn>silent for {}</span>", age(silence)),
        None if member.addresses.is_none() => "<span class=bad>never started</span>".to_owned(),
        None => "<span class=bad>unreachable</span>".to_owned(),
    };
    write!(html, "<tr><td>{}<td>{role}<td>{link}", member.node)?;
    let addresses = member.addresses.clone().unwrap_or_default();
    write!(html, "<td><code>{}</code><td><code>{}</code>", Escaped(&addresses.client), Escaped(&addresses.peer))?;
    write!(html, "<td class=number>{}", member.lag.map_or("&ndash;".to_owned(), count))
}

fn failovers(html: &mut String, failovers: &[Failover]) -> Result {
    if failovers.is_empty() {
        return html.write_str("<p class=muted>None since this node started.</p>");
    }
    html.push_str("<div class=scroll><table class=failovers><tr><th>When<th>Term<th>New leader<th>Cause");
    for phase in ["detect", "seal", "read", "replay", "commit"] {
        write!(html, "<th class=number><i class={phase}></i>{phase}")?;
    }
    html.push_str("<th class=number>Total<th>");
    for Failover { at, term, leader, takeover } in failovers {
        write!(html, "<tr><td>{} ago<td>{}<td>node {leader}", age(at.elapsed()), term)?;
        match takeover {
            Some(takeover) => phases(html, takeover)?,
            None => write!(html, "<td colspan=8 class=muted>Node {leader} has the cause and the phases.")?,
        }
    }
    html.write_str("</table></div>")
}

fn phases(html: &mut String, takeover: &Takeover) -> Result {
    write!(html, "<td>{}", takeover.cause.as_str().replace('_', " "))?;
    for (_, time) in takeover.phases() {
        write!(html, "<td class=number>{}", latency(time))?;
    }
    write!(html, "<td class=number><b>{}</b><td><svg>", latency(takeover.duration()))?;
    let total = takeover.duration().as_secs_f64().max(f64::MIN_POSITIVE);
    let mut start = 0.0;
    for (phase, time) in takeover.phases() {
        let width = time.as_secs_f64() / total * 100.0;
        write!(html, "<rect class={phase} x='{start:.1}%' width='{width:.1}%' height='100%'/>")?;
        start += width;
    }
    html.write_str("</svg>")
}
