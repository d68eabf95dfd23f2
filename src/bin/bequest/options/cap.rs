//! Options that cap what a process sends to ZooKeeper.

use clap::{ArgMatches, Args};

use super::values;

#[derive(Args)]
pub(crate) struct RateCap {
    /// Most bytes to send to ZooKeeper per second, snapshots included, or `off`. At least 16KiB.
    #[arg(long, value_name = "SIZE", default_value = "off", env = "BEQUEST_ZK_BYTES_PER_SECOND")]
    #[arg(value_parser = |text: &str| rate(text, values::size))]
    pub(crate) zk_bytes_per_second: RateOrOff,
    /// Most transactions to send to ZooKeeper per second, read checks included, or `off`. At least 10.
    #[arg(long, value_name = "N", default_value = "off", env = "BEQUEST_ZK_TRANSACTIONS_PER_SECOND")]
    #[arg(value_parser = |text: &str| rate(text, values::count))]
    pub(crate) zk_transactions_per_second: RateOrOff,
}

/// An alias, so that clap treats `None` as a value.
type RateOrOff = Option<u64>;

fn rate(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<RateOrOff, String> {
    let text = values::text(text)?;
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    parse(text.strip_suffix("/s").unwrap_or(&text)).map(Some)
}

/// Returns a warning if the cap on bytes has a unit that often means bits, as in `80Mb/s`.
pub(super) fn unit_warning(matches: &ArgMatches) -> Option<String> {
    let text = values::text(matches.try_get_raw("zk_bytes_per_second").ok()??.next_back()?.to_str()?).ok()?;
    let bytes = rate(&text, values::size).ok()??;
    let may_mean_bits = text.trim_end_matches("/s").trim_end().ends_with('b');
    if !may_mean_bits {
        return None;
    }
    Some(format!(
        "--zk-bytes-per-second={text} is read as {bytes} bytes per second, not bits; \
         write B for bytes, or {} if you meant bits",
        bytes / 8
    ))
}
