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

/// A node refuses a fast timeout that is not below its election timeout, and a raised one asks for slower failovers.
pub(super) fn fast_failover_default(election_timeout: Duration) -> TimeOrOff {
    (FAST_FAILOVER_DEFAULT < election_timeout && election_timeout <= ELECTION_TIMEOUT_DEFAULT)
        .then_some(FAST_FAILOVER_DEFAULT)
}

pub(super) fn fast_failover(text: &str) -> Result<TimeOrOff, String> {
    values::boolean(text).map(|on| on.then_some(FAST_FAILOVER_ON)).or_else(|_| duration(text).map(Some))
}

pub(super) fn or_off(text: &str) -> Result<TimeOrOff, String> {
    (!values::text(text)?.eq_ignore_ascii_case("off")).then(|| duration(text)).transpose()
}
