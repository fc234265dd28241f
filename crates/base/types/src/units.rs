//! Quantities with their unit.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Milliseconds since the Unix epoch, UTC. Negative before 1970; −1 on the wire means none.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct TimestampMs(i64);

impl TimestampMs {
    /// Wraps a time.
    #[must_use]
    pub const fn new(value: i64) -> Self {
        Self(value)
    }

    /// The current time of the system clock. It is for applications: a node reads its `Clock`.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "clippy.toml disallows this method too")]
    pub fn now() -> Self {
        SystemTime::now().into()
    }

    /// The raw number of milliseconds.
    #[must_use]
    pub const fn get(self) -> i64 {
        self.0
    }
}

/// Drops fractions of a millisecond. The date types of `chrono`, `jiff` and `time` convert to
/// [`SystemTime`].
impl From<SystemTime> for TimestampMs {
    fn from(time: SystemTime) -> Self {
        let ms = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
        match time.duration_since(UNIX_EPOCH) {
            Ok(since_epoch) => Self(ms(since_epoch)),
            Err(before_epoch) => Self(-ms(before_epoch.duration())),
        }
    }
}

impl fmt::Display for TimestampMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A number of bytes, written `64MiB`, `1GB` or `512` in configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteCount(u64);

/// The error for a string that is not a valid size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a size: write a number with B, KiB, MiB, GiB, TiB, KB, MB, GB or TB")]
pub struct InvalidByteCount {
    text: String,
}

/// Sizes are printed in these units. The largest is first.
const BINARY_UNITS: [(&str, u64); 4] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
const DECIMAL_UNITS: [(&str, u64); 5] =
    [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("KB", 1_000), ("B", 1)];

impl ByteCount {
    /// Wraps a number of bytes.
    #[must_use]
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The raw number of bytes.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl FromStr for ByteCount {
    type Err = InvalidByteCount;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidByteCount { text: text.to_owned() };
        let (digits, scale) = split_unit(text.trim());
        let number: u64 = digits.trim().parse().map_err(|_| invalid())?;
        number.checked_mul(scale).map(Self).ok_or_else(invalid)
    }
}

/// Splits a size into its number and the bytes of its unit. Without a unit, it counts bytes.
fn split_unit(text: &str) -> (&str, u64) {
    for (unit, scale) in BINARY_UNITS.into_iter().chain(DECIMAL_UNITS) {
        if let Some(digits) = text.strip_suffix(unit)
            && digits.trim_end().ends_with(|c: char| c.is_ascii_digit())
        {
            return (digits, scale);
        }
    }
    (text, 1)
}

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let largest_unit = BINARY_UNITS
            .iter()
            .find(|(_, scale)| self.0 >= *scale && self.0.is_multiple_of(*scale));
        match largest_unit {
            Some((unit, scale)) => write!(f, "{}{unit}", self.0 / scale),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl Serialize for ByteCount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteCount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Form {
            Number(u64),
            Text(String),
        }
        match Form::deserialize(deserializer)? {
            Form::Number(number) => Ok(Self(number)),
            Form::Text(text) => text.parse().map_err(serde::de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_time_becomes_milliseconds_since_1970() {
        let span = Duration::from_micros(1_500_900);
        assert_eq!(TimestampMs::from(UNIX_EPOCH + span).get(), 1_500);
        assert_eq!(TimestampMs::from(UNIX_EPOCH - span).get(), -1_500);
    }

    #[test]
    fn sizes_are_read_with_binary_and_decimal_units() {
        assert_eq!("64MiB".parse(), Ok(ByteCount::new(64 << 20)));
        assert_eq!("1 GB".parse(), Ok(ByteCount::new(1_000_000_000)));
        assert_eq!("512".parse(), Ok(ByteCount::new(512)));
        assert_eq!("512B".parse(), Ok(ByteCount::new(512)));
    }

    #[test]
    fn what_is_not_a_size_is_refused_by_name() {
        for text in ["", "MiB", "-1", "1.5GiB", "64 miles", "99999999999TiB"] {
            let refused = text.parse::<ByteCount>().expect_err(text);
            assert!(refused.to_string().contains(&format!("{text:?}")), "{refused}");
        }
    }

    #[test]
    fn sizes_print_in_the_largest_whole_unit() {
        assert_eq!(ByteCount::new(64 << 20).to_string(), "64MiB");
        assert_eq!(ByteCount::new(1000).to_string(), "1000B");
    }
}
