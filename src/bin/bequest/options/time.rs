//! Parsers for options that take a time.

use std::time::Duration;

use super::values;

const FAST_FAILOVER_DEFAULT: Duration = Duration::from_millis(30);

/// An alias, so that clap treats `None` as a value.
pub(super) type TimeOrOff = Option<Duration>;

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    bequest_harness::parse_duration(&values::text(text)?)
}

pub(super) fn fast_failover(text: &str) -> Result<TimeOrOff, String> {
    values::boolean(text).map(|on| on.then_some(FAST_FAILOVER_DEFAULT)).or_else(|_| duration(text).map(Some))
}
