//! Measures who stores how much in the ensemble. All of it takes heap, and a new leader writes it out before it serves.

use bequest_recovery::path::{GroupPaths, NODES};

use super::facts::Facts;
use super::report::{Check, Finding};
use super::server::{Answers, Reached};
use crate::limits::usage::Usage;
use crate::ops::admin::AdminError;
use crate::ops::footprint::{Census, TreeSize};

/// Beyond this, the new leader's snapshot is a large part of an election.
const QUICK_ELECTION: Usage = Usage { bytes: 128 << 20, znodes: 500_000 };

#[derive(Clone, Copy, Debug, Default)]
struct Shares {
    without_store: Usage,
    /// Includes the cluster's own records.
    with_store: Usage,
    /// What other applications and clusters store, if a server shows its total.
    foreign: Option<Usage>,
}

/// Returns what others store, if that is known. `servers` must not be empty.
pub(super) async fn check(servers: &[Reached], census: &Census, findings: &mut Vec<Finding>) -> Option<Usage> {
    let check = Check::new("data");
    let server = servers.iter().find(|server| server.answers.has_counters()).unwrap_or(&servers[0]);
    let measured = measure(server, census).await;
    match &measured {
        Ok(shares) => findings.extend(judge(&check, &server.answers, shares)),
        Err(error) => findings.push(check.unchecked(format!("cannot measure the cluster: {error}"), "run this again")),
    }
    measured.ok()?.foreign
}

async fn measure(server: &Reached, census: &Census) -> Result<Shares, AdminError> {
    let paths = |has_store| -> Vec<_> {
        let groups = census.groups.iter().filter(|group| group.has_store == has_store);
        groups.map(|group| GroupPaths::new(&group.name).genesis().to_owned()).collect()
    };
    let with_paths = |TreeSize { usage, path_bytes }| Usage { bytes: usage.bytes + path_bytes, ..usage };
    let zk = &server.connection;
    let before = total(&server.counters().await);
    let without_store = with_paths(TreeSize::read(zk, paths(false)).await?);
    let with_store = with_paths(TreeSize::read(zk, [paths(true), vec![NODES.to_owned()]].concat()).await?);
    // With the lower total, neither an append nor a trim during the measurement looks like foreign data.
    let total = before.zip(total(&server.counters().await)).map(|(before, after)| before.combine(after, u64::min));
    Ok(Shares { without_store, with_store, foreign: total.map(|total| total.minus(without_store).minus(with_store)) })
}

fn total(mntr: &Facts) -> Option<Usage> {
    Some(Usage { bytes: mntr.number("zk_approximate_data_size")?, znodes: mntr.number("zk_znode_count")? })
}

fn judge(check: &Check, answers: &Answers, &Shares { without_store, with_store, foreign }: &Shares) -> Vec<Finding> {
    let size = |Usage { bytes, znodes }| format!("{} MiB in {znodes} znodes", bytes >> 20);
    let ours = without_store.plus(with_store);
    let theirs = foreign.unwrap_or_default();
    let others = foreign.map(|usage| format!(", and others {}", size(usage))).unwrap_or_default();
    let message = format!("this cluster stores {}{others}", size(ours));
    let total = ours.plus(theirs);
    let mut findings = Vec::new();
    if foreign.is_none() {
        findings.push(answers.no_counter(check, &format!("what others store; {message}")));
    }
    if total.fits(QUICK_ELECTION) {
        let advice = format!(
            "; use a snapshot store before the total reaches {} MiB, because elections grow with it",
            QUICK_ELECTION.bytes >> 20
        );
        if foreign.is_some() {
            findings.push(check.ok(if without_store.znodes > 0 { message + &advice } else { message }));
        }
        return findings;
    }
    let remedies = [
        (without_store, "move the largest groups to a snapshot store with `bequest group store URL`"),
        (with_store, "check that the snapshot stores work, or lower the WAL limits with `bequest group limits`"),
        (theirs, "give this cluster its own ensemble if such outages are too long"),
    ];
    let excess = |usage: &Usage| if total.bytes > QUICK_ELECTION.bytes { usage.bytes } else { usage.znodes };
    let effective = remedies.iter().filter(|(share, _)| excess(share) >= excess(&total) / 4);
    let message = format!(
        "{message}, which a new ZooKeeper leader writes to disk before it serves; see \
         docs/reference/performance.md#losing-a-site"
    );
    findings.push(check.warning(message, effective.map(|(_, remedy)| *remedy).collect::<Vec<_>>().join("; ")));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_addresses_whoever_stores_the_data() {
        let large = Usage { bytes: 200 << 20, znodes: 900 };
        let many = Usage { bytes: 1, znodes: 600_000 };
        let small = Usage { bytes: 1 << 20, znodes: 20 };
        let quiet = Shares { without_store: small, with_store: small, foreign: Some(small) };
        let judge = |shares| judge(&Check::new("data"), &Answers::default(), &shares);
        assert!(judge(Shares { foreign: None, ..quiet }).iter().all(|found| found.remedy.is_some()));
        let remedies = |shares| Vec::from_iter(judge(shares).into_iter().flat_map(|f| f.remedy));
        assert_eq!(remedies(quiet), [""; 0]);
        for (shares, part) in [
            (Shares { without_store: large, ..quiet }, "bequest group store"),
            (Shares { with_store: large, ..quiet }, "stores work"),
            (Shares { foreign: Some(large), ..quiet }, "own ensemble"),
            (Shares { foreign: Some(many), ..quiet }, "own ensemble"),
            (Shares { foreign: None, ..quiet }, "add mntr"),
        ] {
            let found = remedies(shares).join(";");
            assert!(found.contains(part) && !found.contains(';'), "{found}");
        }
    }
}
