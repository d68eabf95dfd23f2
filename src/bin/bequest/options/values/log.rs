//! The log filter and the log format.

use bequest::unstable::endpoint::clean;
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

const EXPECTED: &str = "expected off, error, warn, info, debug or trace, or a list such as warn,bequest=debug";
/// The crates that may log. A target matches every module path that starts with it.
const CRATES: [&str; 13] = [
    "bequest_recovery",
    "bequest_storage",
    "bequest_lifeline",
    "bequest_harness",
    "zookeeper_client",
    "raft",
    "axum",
    "hyper_util",
    "tokio",
    "mio",
    "async_io",
    "polling",
    "rustls",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Human,
    /// One object per line.
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogFilter {
    /// Valid input for [`EnvFilter`].
    pub(crate) directives: String,
    pub(crate) unknown_targets: Vec<String>,
}

pub(crate) fn log_format(text: &str) -> Result<LogFormat, String> {
    match clean(text).to_ascii_lowercase().as_str() {
        "human" | "text" | "plain" => Ok(LogFormat::Human),
        "json" => Ok(LogFormat::Json),
        _ => Err("expected human or json".to_owned()),
    }
}

/// Parses a filter. [`EnvFilter`] alone reads every word that is not a level as a target, and then logs nothing.
pub(crate) fn log_filter(text: &str) -> Result<LogFilter, String> {
    let text = super::text(text)?;
    let mut directives = Vec::new();
    let mut unknown_targets = Vec::new();
    if text.contains('[') {
        // Span and field filters are case-sensitive. `EnvFilter` misreads a directive that starts with a blank, or panics.
        directives.extend(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned));
    } else {
        for directive in text.to_ascii_lowercase().split([',', ';']).map(str::trim).filter(|item| !item.is_empty()) {
            if let Some(level) = level(directive) {
                directives.push(level.to_string());
                continue;
            }
            let (target, name) = directive.split_once('=').unwrap_or((directive, "trace"));
            let target = target.trim().replace('-', "_");
            if target.is_empty() || !target.chars().all(|c| c.is_ascii_alphanumeric() || "_:".contains(c)) {
                return Err(EXPECTED.to_owned());
            }
            directives.push(format!("{target}={}", level(name.trim()).ok_or(EXPECTED)?));
            if !CRATES.iter().any(|name| name.starts_with(target.split("::").next().unwrap_or_default())) {
                unknown_targets.push(target);
            }
        }
    }
    if directives.is_empty() {
        directives.push("info".to_owned());
    }
    if unknown_targets.len() == directives.len() {
        return Err(format!("this filter matches nothing; {EXPECTED}"));
    }
    let directives = directives.join(",");
    EnvFilter::try_new(&directives).map_err(|_| EXPECTED)?;
    Ok(LogFilter { directives, unknown_targets })
}

fn level(name: &str) -> Option<LevelFilter> {
    match name {
        "none" => Some(LevelFilter::OFF),
        "err" | "fatal" | "critical" => Some(LevelFilter::ERROR),
        "warning" => Some(LevelFilter::WARN),
        "information" | "notice" => Some(LevelFilter::INFO),
        // `target=` enables every level.
        "all" | "" => Some(LevelFilter::TRACE),
        name => name.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_never_silences_the_log_by_accident() {
        for (text, expected) in [
            ("", "info"),
            ("'WARNING'\r", "warn"),
            ("off", "off"),
            ("bequest::driver", "bequest::driver=trace"),
            ("warn, Bequest-Storage = Debug,", "warn,bequest_storage=debug"),
            ("info,[{group}]=debug", "info,[{group}]=debug"),
            ("info, [{group}]=debug", "info,[{group}]=debug"),
            ("info, \u{e9}[group]=debug", "info,\u{e9}[group]=debug"),
        ] {
            assert_eq!(
                log_filter(text),
                Ok(LogFilter { directives: expected.to_owned(), unknown_targets: Vec::new() })
            );
        }
        for text in ["inof", "true", "/var/log/kv.log", "level=info", "bequest=loud", "bequest:debug", "info debug"] {
            assert!(log_filter(text).is_err_and(|message| message.contains(EXPECTED)), "{text}");
        }
        assert_eq!(log_filter("info,bequst=debug").expect("a filter").unknown_targets, ["bequst"]);
    }
}
