//! The durations in a definition.

use quipu_types::{parse_duration_ms, print_duration};
use serde::{Deserialize, Serialize};

use super::TIMER_MS_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Millis(pub(crate) u64);

impl TryFrom<String> for Millis {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Some(ms) = parse_duration_ms(&text)
            && (1..=TIMER_MS_MAX).contains(&ms)
        {
            return Ok(Self(ms));
        }
        Err(format!("\"{text:.64}\" is not a duration of 1ms to 365d, such as 30s"))
    }
}

impl From<Millis> for String {
    fn from(time: Millis) -> Self {
        print_duration(time.0)
    }
}

/// Milliseconds that are added to a time. They may be negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Shift(pub(crate) i64);

impl TryFrom<String> for Shift {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (sign, length) = text.strip_prefix('-').map_or((1, &*text), |rest| (-1, rest));
        let Millis(ms) = Millis::try_from(length.to_owned())?;
        Ok(Self(sign * ms.cast_signed()))
    }
}

impl From<Shift> for String {
    fn from(Shift(ms): Shift) -> Self {
        let sign = if ms < 0 { "-" } else { "" };
        format!("{sign}{}", print_duration(ms.unsigned_abs()))
    }
}
