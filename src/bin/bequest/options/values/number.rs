//! Sizes, counts and node IDs.

use bequest::unstable::endpoint::clean;
use bytesize::ByteSize;

/// An alias, so that clap treats one list as one value.
pub(crate) type NodeIds = Vec<u64>;

/// Parses a number of bytes. `64MiB`, `64Mi` and `64M` (as in Java's `-Xmx`) are binary, and `64MB` is decimal.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    const EXPECTED: &str = "expected a size such as 64MiB, 1.5GiB, 500MB or 1048576";
    let text = clean(text).to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[number.len()..] {
        "" | "b" | "byte" | "bytes" => return Ok(whole_number(number.trim_end()).ok_or(EXPECTED)?),
        // `ByteSize` would read these as decimal.
        unit @ ("k" | "m" | "g" | "t") => format!("{unit}ib"),
        unit if unit.starts_with(['k', 'm', 'g', 't']) => unit.to_owned(),
        _ => return Err(EXPECTED.to_owned()),
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if number.contains(',') || (fraction.len() == 3 && whole != "0") {
        return Err("the separator could mark decimals or thousands; write, for example, 1.5GiB or 1500MiB".to_owned());
    }
    if !fraction.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(EXPECTED.to_owned());
    }
    let whole = whole_number(whole).ok_or(EXPECTED)?;
    match format!("{whole}.{fraction}{unit}").parse().or(Err(EXPECTED))? {
        // The parser saturates.
        ByteSize(u64::MAX) => Err(format!("too large; {EXPECTED}")),
        ByteSize(bytes) => Ok(bytes),
    }
}

/// Formats a number of bytes exactly, in a form that [`size`] accepts. `ByteSize` would round it.
pub(crate) fn format_size(bytes: u64) -> String {
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let unit = units.find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| bytes.to_string(), |(shift, name)| format!("{}{name}", bytes >> shift))
}

/// Parses a count such as `100000`, `100,000` or `100k`.
pub(crate) fn count(text: &str) -> Result<u64, String> {
    let text = clean(text);
    let count = match text.strip_suffix(['k', 'K']) {
        Some(thousands) => thousands.parse::<u64>().ok().and_then(|thousands| thousands.checked_mul(1000)),
        None => whole_number(text),
    };
    count.ok_or_else(|| "expected a whole number such as 100000".to_owned())
}

/// Parses digits that may be grouped in threes.
fn whole_number(text: &str) -> Option<u64> {
    let groups: Vec<&str> = text.split([',', '_', ' ', '\u{a0}', '\u{202f}']).collect();
    let (first, rest) = groups.split_first()?;
    let is_grouped =
        (1..=3).contains(&first.len()) && !first.starts_with('0') && rest.iter().all(|group| group.len() == 3);
    if !rest.is_empty() && !is_grouped {
        return None;
    }
    groups.concat().parse().ok()
}

pub(crate) fn node_id(text: &str) -> Result<u64, String> {
    clean(text).parse().map_err(|_| "expected a node ID such as 1".to_owned())
}

/// Parses `1,2`, `1, 2`, `1 2`, `1;2` or `[1, 2]`.
pub(crate) fn node_ids(text: &str) -> Result<NodeIds, String> {
    let text = clean(text);
    let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let items = text.split([',', ';']);
    // `$A,$B` with one variable unset must not create a smaller group.
    if items.clone().any(|item| item.trim().is_empty()) {
        return Err("a node ID is missing; expected a list such as 1,2".to_owned());
    }
    let ids: Result<NodeIds, _> = items.flat_map(str::split_whitespace).map(node_id).collect();
    ids.map_err(|_| "expected node IDs such as 1,2".to_owned())
}

/// Parses the first of two consecutive ports.
pub(crate) fn first_port(text: &str) -> Result<u16, String> {
    clean(text).parse().ok().filter(|port| *port < u16::MAX).ok_or_else(|| "expected a port from 0 to 65534".to_owned())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn sizes_are_read_as_meant_or_rejected() {
        for text in ["67108864", "+67108864", "67,108,864", "67_108_864 bytes", "64 MiB", "64Mi", "64m", "0.0625GiB"] {
            assert_eq!(size(text), Ok(64 << 20), "{text}");
        }
        assert_eq!((size("64MB"), size("1.5g")), (Ok(64_000_000), Ok(3 << 29)));
        for text in ["", "MiB", "-1", "1.5", "1.+5g", "6 4MiB", "64Mbit", "1e6", "0x40", "1,5", "99999999TiB"] {
            assert!(size(text).is_err_and(|message| message.contains("expected a size")), "{text}");
        }
        for text in ["1,5GiB", "1,024MiB", "1.024MiB"] {
            assert!(size(text).is_err_and(|message| message.contains("decimals or thousands")), "{text}");
        }
    }

    #[test]
    fn random_sizes_round_trip_in_any_case_and_padding() {
        for seed in 0..2000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let bytes = rng.random::<u64>() >> rng.random_range(0..64) << rng.random_range(0..40);
            let recase = |c: char| if rng.random() { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() };
            let text: String = format_size(bytes).chars().map(recase).collect();
            let quote = ["", "'", "\""].choose(&mut rng).expect("not empty");
            let end = ["", " ", "\r", "\r\n", " # limit"].choose(&mut rng).expect("not empty");
            assert_eq!(size(&format!(" {quote}{text}{quote}{end}")), Ok(bytes), "seed={seed}");
        }
    }

    #[test]
    fn counts_and_node_ids_are_read_as_meant_or_rejected() {
        for text in ["100000", "100,000", "100 000", "100k"] {
            assert_eq!(count(text), Ok(100_000), "{text}");
        }
        assert!(count("100.000").is_err_and(|message| message.contains("whole number")));
        for text in ["1, 2", "1 2", "1;2", "[1, 2]", "\"1,2\"\r", "[\"1\", \"2\"]", "1,2 # both"] {
            assert_eq!(node_ids(text), Ok(vec![1, 2]), "{text}");
        }
        for text in ["", "1,", ",2", "1,,2", "1.2", "1-3", "a,b"] {
            assert!(node_ids(text).is_err_and(|message| message.contains("such as 1,2")), "{text}");
        }
    }
}
