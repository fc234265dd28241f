//! Parses user input for positions, times, durations, sizes and codecs.

use std::time::Duration;

use quipu_client::{End, InvalidPosition, Start, TimestampMs};
pub use quipu_insight::document::time;
use quipu_types::ByteCount;
use quipu_types::record::Codec;

use crate::exit::Failure;

/// Parses a start position, such as `start`, `end`, `42`, `-10`, `@2026-01-01T00:00Z` or `@-1h`.
///
/// # Errors
/// If the text is not a valid start position.
pub fn start(text: &str) -> anyhow::Result<Start> {
    position("--from", text)
}

/// Like [`start`], for the value of any flag.
pub(crate) fn position(flag: &str, text: &str) -> anyhow::Result<Start> {
    text.parse().map_err(|error: InvalidPosition| Failure::usage(format!("{flag} {text}: {error}")))
}

/// Parses an end position, such as `never`, `end`, `42` or `@2026-01-01T00:00Z`.
///
/// # Errors
/// If the text is not a valid end position.
pub fn end(text: &str) -> anyhow::Result<End> {
    text.parse()
        .map_err(|error: InvalidPosition| Failure::usage(format!("--until {text}: {error}")))
}

/// Parses a time in the past: an age, a date, or a time with a zone.
pub(crate) fn past(flag: &str, text: &str, now: TimestampMs) -> anyhow::Result<TimestampMs> {
    // The forms of `quipu sub --from`, `@-1h` and `@2026-11-01`, are accepted too.
    let bare = text.trim_start_matches(['@', '-']);
    if let Ok(age) = duration(bare) {
        let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        return Ok(TimestampMs::new(now.get().saturating_sub(age_ms).max(0)));
    }
    if bare.contains('-')
        && let Ok(Start::Timestamp(time)) = format!("@{bare}").parse()
    {
        return Ok(time);
    }

    Err(Failure::usage(format!(
        "{flag} {text:?}: expected an age such as 30m or 7d, a date such as 2026-11-01, or a time \
         with a zone such as 2026-11-01T09:00Z"
    )))
}

/// Parses `--since`. `None` means no limit.
pub(crate) fn since(text: &str, now: TimestampMs) -> anyhow::Result<Option<TimestampMs>> {
    if text == "all" {
        return Ok(None);
    }
    let time = past("--since", text, now)?;
    Ok(if time.get() > 0 { Some(time) } else { None })
}

/// Parses a duration, such as `30s`, `2m` or `90d`.
///
/// # Errors
/// If the text is not a valid duration, or is negative.
pub fn duration(text: &str) -> anyhow::Result<Duration> {
    quipu_types::parse_duration(text)
        .ok_or_else(|| Failure::usage(format!("{text:?} is not a duration, for example 30s or 2m")))
}

/// Parses a size, such as `64KiB`.
///
/// # Errors
/// If the text is not a valid size.
pub fn bytes(text: &str) -> anyhow::Result<usize> {
    let count: ByteCount = text
        .parse()
        .map_err(|error: quipu_types::InvalidByteCount| Failure::usage(error.to_string()))?;
    Ok(usize::try_from(count.get())?)
}

/// Parses a codec: `none`, `lz4`, `zstd`, `snappy` or `gzip`. Returns `None` for `auto`, which lets
/// the client decide.
///
/// # Errors
/// If the codec is unknown.
pub fn codec(text: &str) -> anyhow::Result<Option<Codec>> {
    match text {
        "auto" => Ok(None),
        "none" => Ok(Some(Codec::None)),
        "lz4" => Ok(Some(Codec::Lz4)),
        "zstd" => Ok(Some(Codec::Zstd)),
        "snappy" => Ok(Some(Codec::Snappy)),
        "gzip" => Ok(Some(Codec::Gzip)),
        other => Err(Failure::usage(format!(
            "--compression {other}: expected auto, none, lz4, zstd, snappy or gzip"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::{USAGE, code_of};

    #[test]
    fn since_is_a_time_in_the_past_or_no_limit() {
        let now = TimestampMs::new(100_000);
        for text in ["1m", "1970-01-01T00:00:40Z"] {
            assert_eq!(since(text, now).unwrap(), Some(TimestampMs::new(40_000)));
        }
        assert_eq!((since("all", now).unwrap(), since("7d", now).unwrap()), (None, None));
        assert_eq!(code_of(&since("yesterday", now).unwrap_err()), USAGE);
    }
}
