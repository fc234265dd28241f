//! The one grammar for durations: in settings, in flags and in positions.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// The units in which durations are printed, largest first. Topic settings are stored as this text,
/// so the list must not change.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses a duration such as `250ms`, `1h30m`, `1.5h` or `2 weeks`. Returns `None` if it is invalid
/// or negative, or has months or years, whose lengths vary.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    // jiff reads a comma as a decimal point, which would turn `8,760h` into less than nine hours.
    if text.contains(',') {
        return None;
    }
    let span: Span = text.trim().parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Like [`parse_duration`], rounded down to milliseconds.
#[must_use]
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    parse_duration(text)?.as_millis().try_into().ok()
}

/// Prints milliseconds in the largest unit that divides them evenly.
#[must_use]
pub fn print_duration(ms: u64) -> String {
    let largest_unit = UNITS.iter().find(|(_, scale)| ms >= *scale && ms.is_multiple_of(*scale));
    match largest_unit {
        Some((unit, scale)) => format!("{}{unit}", ms / scale),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (text, ms) in [
            ("250ms", 250),
            ("30s", 30_000),
            (" 5m ", 300_000),
            ("24h", DAY_MS),
            ("7d", 7 * DAY_MS),
            ("007d", 7 * DAY_MS),
            ("36500d", 36_500 * DAY_MS),
            ("1w", 7 * DAY_MS),
            ("0s", 0),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("1d12h30m15s5ms", 131_415_005),
            ("1.5h", 5_400_000),
            ("1.5s", 1_500),
            ("1500us", 1),
            ("7 days", 7 * DAY_MS),
            ("01:30:00", 5_400_000),
            ("PT1H30M", 5_400_000),
            ("P2D", 2 * DAY_MS),
        ] {
            assert_eq!(parse_duration_ms(text), Some(ms), "{text:?}");
        }
    }

    #[test]
    fn a_duration_needs_units_of_fixed_length_in_descending_order() {
        let texts = ["", "d", "30", "-1s", "1h ago", "30m1h", "1h1h", "7D", "1.5d", "1mo", "1y"];
        for text in texts.into_iter().chain(["99999999999999999d"]) {
            assert_eq!(parse_duration(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_thousands_separator_is_rejected_and_not_read_as_a_decimal_point() {
        assert_eq!(["604,800s", "8,760h", "PT1,5H"].map(parse_duration), [None; 3]);
    }

    proptest! {
        /// Apply parses the printed form, so a new version of jiff must not read it differently.
        #[test]
        fn a_printed_duration_is_read_back(ms in 0..=36_500 * DAY_MS, unit in 0..UNITS.len()) {
            let ms = ms - ms % UNITS[unit].1;
            prop_assert_eq!(parse_duration_ms(&print_duration(ms)), Some(ms));
        }
    }
}
