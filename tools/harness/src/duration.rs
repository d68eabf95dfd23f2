//! Durations on the command line.

use std::time::Duration;

/// Keeps deadline arithmetic from overflowing.
const DURATION_MAX: Duration = Duration::from_millis(u64::MAX);

/// Parses a duration with a unit, such as `150ms`, `1.5s` or `1m 30s`.
///
/// # Errors
/// A message with the cause and an example.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = |cause: &str| format!("{cause}: expected a number with a unit, like 150ms, 2s or 1m 30s");
    // humantime would read `5M` as five months.
    let text = text.trim().to_lowercase();
    let text = text.strip_prefix('+').unwrap_or(&text);
    // humantime would read `1 5s` as fifteen seconds.
    let words = || text.split_whitespace();
    let numeric = |c: char| c.is_ascii_digit() || c == '.';
    if words().zip(words().skip(1)).any(|(left, right)| left.ends_with(numeric) && right.starts_with(numeric)) {
        return Err(invalid("space inside a number"));
    }
    // humantime panics when a sum of parts carries past u64::MAX seconds. Bounding each number keeps sums far below.
    let numbers = || text.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
    if numbers().count() > 16 || (numbers().count() > 1 && numbers().any(|digits| digits.len() > 9)) {
        return Err(invalid("too long"));
    }
    match humantime::parse_duration(text) {
        Ok(duration) if duration <= DURATION_MAX => Ok(duration),
        Ok(_) => Err(invalid("too long")),
        Err(error) => Err(invalid(&error.to_string())),
    }
}

/// Like [`parse_duration`], but reads a bare number as a multiple of `unit`.
///
/// # Errors
/// A message with the cause and an example.
pub fn parse_duration_in(unit: Duration, text: &str) -> Result<Duration, String> {
    let Ok(number) = text.parse::<f64>() else { return parse_duration(text) };
    Duration::try_from_secs_f64(number * unit.as_secs_f64()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_with_ms_s_or_m_are_exact() {
        for number in (0..40).map(|bits| (1_u64 << bits) - 1) {
            for (unit, millis) in [("ms", 1), ("s", 1000), ("m", 60_000)] {
                for prefix in ["", "+", "00"] {
                    let text = format!("{prefix}{number}{unit}");
                    assert_eq!(parse_duration(&text), Ok(Duration::from_millis(number * millis)), "{text}");
                }
            }
        }
    }

    #[test]
    fn fractions_and_sums_are_accepted() {
        for (text, millis) in
            [("1.5s", 1500), ("1m 30s", 90_000), (" 2 sec\r", 2000), ("1h", 3_600_000), ("5M", 300_000), ("150MS", 150)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn ambiguous_or_overflowing_input_is_rejected_with_an_example() {
        let overflows = ["18446744073709551615s", "18446744073709551615s 1000ms"];
        for text in ["", "150", "ms", "-1s", "1 5s", "1,5s"].into_iter().chain(overflows) {
            assert!(parse_duration(text).is_err_and(|message| message.contains("150ms")), "{text}");
        }
    }

    #[test]
    fn humantime_alone_misreads_or_panics() {
        assert_eq!(humantime::parse_duration("5M"), humantime::parse_duration("5months"));
        assert_eq!(humantime::parse_duration("1 5s"), Ok(Duration::from_secs(15)));
        let overflow = std::panic::catch_unwind(|| humantime::parse_duration("18446744073709551615s 1000ms"));
        overflow.expect_err("it panics");
    }

    #[test]
    fn every_combination_of_tokens_is_rejected_or_round_trips() {
        const TOKENS: [&str; 12] =
            ["", " ", "0", "1000", "999999999", "18446744073709551615", ".", "+", "s", "MS", "y", "é"];
        for case in 0..TOKENS.len().pow(5) {
            let text: String = (0..5).map(|digit| TOKENS[case / TOKENS.len().pow(digit) % TOKENS.len()]).collect();
            if let Ok(duration) = parse_duration(&text) {
                assert_eq!(parse_duration(&humantime::format_duration(duration).to_string()), Ok(duration), "{text}");
            }
        }
    }

    #[test]
    fn bare_numbers_use_the_default_unit() {
        let minutes = |text| parse_duration_in(Duration::from_secs(60), text);
        assert_eq!(minutes("0.5"), Ok(Duration::from_secs(30)));
        assert_eq!(minutes("45s"), Ok(Duration::from_secs(45)));
        assert!(minutes("-1").is_err_and(|message| message.contains("negative")));
    }
}
