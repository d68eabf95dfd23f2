//! Formats values for the page.

use std::fmt::{self, Display};
use std::time::Duration;

use bytesize::ByteSize;

use crate::ops::monitor::printable::is_unprintable;

/// Displays any text as text, in an element or in a quoted attribute.
pub(super) struct Escaped<'a>(pub(super) &'a str);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let printable = self.0.replace(is_unprintable, "\u{fffd}");
        f.write_str(&html_escape::encode_quoted_attribute(&printable))
    }
}

pub(super) fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string().replace(".0 ", " ")
}

/// Separates thousands.
pub(super) fn count(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

pub(super) fn latency(duration: Duration) -> String {
    match duration.as_secs_f64() {
        seconds @ 1.0.. => format!("{seconds:.1} s"),
        seconds => format!("{:.1} ms", seconds * 1000.0),
    }
}

pub(super) fn age(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_escaped() {
        assert_eq!(Escaped("<a b='&\">\0é").to_string(), "&lt;a b=&#x27;&amp;&quot;&gt;\u{fffd}é");
    }

    #[test]
    fn numbers_are_readable() {
        assert_eq!([0, 1023, 1536, 256 << 20].map(size), ["0 B", "1023 B", "1.5 KiB", "256 MiB"]);
        assert_eq!([999, 1000, 12_003_040].map(count), ["999", "1,000", "12,003,040"]);
        assert_eq!([119, 120, 7200, 200_000].map(Duration::from_secs).map(age), ["119 s", "2 min", "2 h", "2 days"]);
    }
}
