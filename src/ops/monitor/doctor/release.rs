//! Judges a ZooKeeper server's release: its known faults, and what an upgrade would break.

use super::facts::Version;
use super::report::{Check, Finding, not_allowed};
use super::server::Answers;

const OLDEST: Version = Version([3, 6, 0]);
/// The first release without the known bugs that lose committed transactions.
const DURABLE: Version = Version([3, 9, 4]);
const RECOMMENDED: Version = Version([3, 9, 7]);
/// The first release whose default `fips-mode` makes a server refuse SASL DIGEST-MD5 (ZOOKEEPER-5043).
const REFUSES_DIGEST_MD5: Version = Version([3, 9, 6]);

/// Vulnerabilities that the same releases fix.
struct Advisory {
    /// The first fixed release of 3.8 and of 3.9. Earlier lines have none.
    fixed: [Version; 2],
    effect: &'static str,
}

const ADVISORIES: [Advisory; 2] = [
    Advisory {
        fixed: [Version([3, 8, 7]), Version([3, 9, 6])],
        effect: "lacks the fix for CVE-2026-79993, with which anyone who reaches the client port can delete a \
            childless znode, such as the ballot or a segment, whatever its ACL",
    },
    Advisory {
        fixed: [Version([3, 8, 8]), Version([3, 9, 7])],
        effect: "lacks the fixes for CVE-2026-100235 and CVE-2026-100252, with which a client can keep a revoked \
            permission or claim a SASL identity, and for CVE-2026-100300, CVE-2026-100302 and CVE-2026-115448, with \
            which it can exhaust a server's heap or keep it from starting again",
    },
];

impl Advisory {
    fn is_fixed_in(&self, version: Version) -> bool {
        let [older, newer] = self.fixed;
        version >= newer || (version >= older && version.0[..2] == older.0[..2])
    }
}

pub(super) fn version(check: &Check, answers: &Answers) -> Finding {
    let remedy = format!("upgrade ZooKeeper to {RECOMMENDED} or later, after upgrading every bequest program");
    let Some(version) = answers.srvr.version() else { return not_allowed(check, "the version", "srvr") };
    if version < OLDEST {
        return check.error(format!("{version} is older than {OLDEST}"), remedy);
    }
    let mut faults = Vec::new();
    if version < DURABLE {
        faults.push("has known bugs that can lose committed transactions");
    }
    faults.extend(ADVISORIES.iter().filter(|advisory| !advisory.is_fixed_in(version)).map(|advisory| advisory.effect));
    if faults.is_empty() {
        return check.ok(version);
    }
    check.warning(format!("{version} {}", faults.join(". It also ")), remedy)
}

/// Judges a server that has accepted a SASL password. No command reveals its `fips-mode`.
pub(super) fn sasl(name: &str, answers: &Answers) -> Finding {
    let check = Check::new("sasl").server(name);
    match answers.srvr.version() {
        None => not_allowed(&check, "whether an upgrade would lock out SASL DIGEST-MD5", "srvr"),
        Some(version) if version < REFUSES_DIGEST_MD5 => check.warning(
            format!(
                "these credentials use SASL DIGEST-MD5, which {version} accepts, but {REFUSES_DIGEST_MD5} and later \
                 refuse by default"
            ),
            "before you upgrade, make sure that every zoo.cfg has fips-mode=false; see docs/guides/security.md#sasl",
        ),
        Some(version) => check.ok(format!("{version} accepts SASL DIGEST-MD5")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Severity;
    use super::*;

    fn running(release: &str) -> Answers {
        Answers::of(&format!("Zookeeper version: {release}-1a2b, built on 2026-01-01"))
    }

    #[test]
    fn a_release_is_warned_of_exactly_the_faults_that_it_has() {
        let reasons = ["lose committed", "CVE-2026-79993", "CVE-2026-100235", "CVE-2026-100300", "CVE-2026-115448"];
        for (release, severity, expected) in [
            ("3.5.10", Severity::Error, "-----"),
            ("3.6.0", Severity::Warning, "xxxxx"),
            ("3.8.6", Severity::Warning, "xxxxx"),
            ("3.8.7", Severity::Warning, "x-xxx"),
            ("3.8.8", Severity::Warning, "x----"),
            ("3.9.0", Severity::Warning, "xxxxx"),
            ("3.9.5", Severity::Warning, "-xxxx"),
            ("3.9.6", Severity::Warning, "--xxx"),
            ("3.9.7", Severity::Ok, "-----"),
            ("3.10.0", Severity::Ok, "-----"),
        ] {
            let finding = version(&Check::new("version"), &running(release));
            let found = String::from_iter(reasons.map(|it| if finding.message.contains(it) { 'x' } else { '-' }));
            assert_eq!((finding.severity, found.as_str()), (severity, expected), "{release}");
        }
    }

    #[test]
    fn a_sasl_password_is_warned_of_only_before_the_upgrade() {
        let found = ["3.8.8", "3.9.5", "3.9.6", ""].map(|release| sasl("s", &running(release)).severity);
        assert_eq!(found, [Severity::Warning, Severity::Warning, Severity::Ok, Severity::Unchecked]);
    }
}
