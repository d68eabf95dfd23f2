//! The doctor's findings.

use std::fmt::Display;

/// The remedy for a node that could not be asked.
pub(super) const ASK_AGAIN: &str =
    "run this again while the node serves, with a token and TLS options if it needs them";

/// How much a finding matters, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// The check passed.
    Ok,
    /// The check could not be made.
    Unchecked,
    /// The cluster works, but is at risk.
    Warning,
    /// Something is broken, or a recovery would fail.
    Error,
}

impl Severity {
    /// Returns the stable name of the severity, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unchecked => "unchecked",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// The stable name of the check, such as `rebirth`.
    pub check: &'static str,
    /// The ZooKeeper server that it concerns, if it concerns only one.
    pub server: Option<String>,
    /// The group that it concerns, if it concerns only one.
    pub group: Option<String>,
    /// What was found.
    pub message: String,
    /// What to do. Only a passed check has none.
    pub remedy: Option<String>,
}

/// Everything that [`doctor`](super::doctor) has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The findings, including passed checks, in ascending order of severity.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Returns the number of findings of this severity.
    pub fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|finding| finding.severity == severity).count()
    }

    pub(super) fn sort(&mut self) {
        self.findings.sort_by_key(|finding| (finding.severity, finding.check));
    }
}

/// A check and its subject, from which findings are made.
#[derive(Clone, Debug)]
pub(super) struct Check {
    name: &'static str,
    server: Option<String>,
    group: Option<String>,
}

impl Check {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, server: None, group: None }
    }

    pub(super) fn server(self, server: impl Display) -> Self {
        Self { server: Some(server.to_string()), ..self }
    }

    pub(super) fn group(self, group: &str) -> Self {
        Self { group: Some(group.to_owned()), ..self }
    }

    pub(super) fn ok(&self, message: impl Display) -> Finding {
        let Self { name: check, server, group } = self.clone();
        Finding { severity: Severity::Ok, check, server, group, message: message.to_string(), remedy: None }
    }

    pub(super) fn unchecked(&self, message: impl Display, remedy: impl Display) -> Finding {
        Finding { severity: Severity::Unchecked, remedy: Some(remedy.to_string()), ..self.ok(message) }
    }

    pub(super) fn warning(&self, message: impl Display, remedy: impl Display) -> Finding {
        Finding { severity: Severity::Warning, ..self.unchecked(message, remedy) }
    }

    pub(super) fn error(&self, message: impl Display, remedy: impl Display) -> Finding {
        Finding { severity: Severity::Error, ..self.unchecked(message, remedy) }
    }

    /// Reports one of this library's errors, which end with their remedy.
    pub(super) fn failed(&self, error: impl Display) -> Finding {
        let text = error.to_string();
        let (message, remedy) = text.rsplit_once("; ").unwrap_or((&text, "restore the znode from a backup"));
        self.error(message, remedy)
    }
}

pub(super) fn not_allowed(check: &Check, what: &str, command: &str) -> Finding {
    check.unchecked(format!("cannot see {what}"), format!("add {command} to 4lw.commands.whitelist"))
}

/// Reports a setting that the answer to `conf` omits.
pub(super) fn no_setting(check: &Check, name: &str) -> Finding {
    check.unchecked(format!("cannot see {name}"), "compare zoo.cfg with docs/reference/zookeeper.md#settings")
}
