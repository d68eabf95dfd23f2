//! Parsers for options that take a time.

use std::time::Duration;

use super::values;

const FAST_FAILOVER_ON: Duration = Duration::from_millis(30);
const FAST_FAILOVER_DEFAULT: Duration = Duration::from_millis(60);
/// The default of `--election-timeout`.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(150);

/// An alias, so that clap treats `None` as a value.
pub(crate) type TimeOrOff = Option<Duration>;

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    bequest_harness::parse_duration(&values::text(text)?)
}

/// Returns the default of `--fast-failover`, where `None` means off.
///
/// It is off if the election timeout is not above it, because a node would refuse that. It is also off if the operator
/// has raised the election timeout, which asks for slower failovers.
pub(super) fn fast_failover_default(election_timeout: Duration) -> TimeOrOff {
    let is_too_short = election_timeout <= FAST_FAILOVER_DEFAULT;
    let is_raised = election_timeout > ELECTION_TIMEOUT_DEFAULT;
    if is_too_short || is_raised {
        return None;
    }
    Some(FAST_FAILOVER_DEFAULT)
}

pub(super) fn fast_failover(text: &str) -> Result<TimeOrOff, String> {
    match values::boolean(text) {
        Ok(true) => Ok(Some(FAST_FAILOVER_ON)),
        Ok(false) => Ok(None),
        Err(_) => duration(text).map(Some),
    }
}

pub(super) fn or_off(text: &str) -> Result<TimeOrOff, String> {
    if values::text(text)?.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    duration(text).map(Some)
}
