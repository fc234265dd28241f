//! Decimals, dates and times as text. Nothing is rounded in either direction.

use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};
use num_bigint::BigInt;

use super::types::Logical;
use crate::binary::Mismatch;
use crate::limits::DIGITS_MAX;
use crate::text::{scaled, string, unexpected};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// The JSON number for a decimal in big-endian two's complement.
pub(super) fn print_decimal(bytes: &[u8], precision: u64, scale: u64) -> Result<String, Mismatch> {
    let limit = precision.min(DIGITS_MAX as u64);
    let too_long = || Mismatch::new(format!("the decimal has more than {limit} digits"));
    let scale = usize::try_from(scale).ok().filter(|it| bytes.len().max(*it) <= DIGITS_MAX);
    let scale = scale.ok_or_else(too_long)?;

    let number = BigInt::from_signed_bytes_be(bytes).to_string();
    let (sign, digits) = number.split_at(usize::from(number.starts_with('-')));
    if digits.len() as u64 > limit {
        return Err(too_long());
    }

    let mut text = format!("{sign}{digits:0>width$}", width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    Ok(text)
}

/// The inverse of [`print_decimal`], extended to at least `size` bytes.
pub(super) fn parse_decimal(
    json: &str,
    precision: u64,
    scale: u64,
    size: u64,
) -> Result<Vec<u8>, Mismatch> {
    let digits =
        scaled(json, scale).filter(|it| it.trim_start_matches('-').len() as u64 <= precision);
    let number: BigInt = digits.and_then(|it| it.parse().ok()).ok_or_else(|| {
        let whole = precision - scale;
        unexpected(
            json,
            format_args!("at most {whole} digits before the point and {scale} after it"),
        )
    })?;

    let mut bytes = number.to_signed_bytes_le();
    let size = usize::try_from(size).unwrap_or(usize::MAX).min(DIGITS_MAX).max(bytes.len());
    bytes.resize(size, if number < BigInt::ZERO { 0xff } else { 0 });
    bytes.reverse();
    Ok(bytes)
}

/// Returns `None` if the number is outside the calendar, or outside the day for a time of day.
pub(super) fn print_time(logical: Logical, number: i64) -> Option<String> {
    let (kind, unit) = kind_and_unit(logical)?;
    let since = SignedDuration::try_from_nanos_i128(i128::from(number) * unit)?;
    let time = EPOCH.checked_add(since).ok()?;
    match kind {
        "date" => Some(time.date().to_string()),
        "time" => (time.date() == EPOCH.date()).then(|| time.time().to_string()),
        "timestamp" => Some(format!("{time}Z")),
        _ => Some(time.to_string()),
    }
}

/// The inverse of [`print_time`]. A timestamp may have any offset, and the other types have none.
pub(super) fn parse_time(logical: Logical, json: &str) -> Option<i64> {
    let (kind, unit) = kind_and_unit(logical)?;
    let text = string(json).ok()?;
    let text = if kind == "time" { format!("1970-01-01T{text}") } else { text };
    let local = |text: &str| Some(text.parse::<DateTime>().ok()?.duration_since(EPOCH).as_nanos());

    let nanos = match (kind, text.parse::<Timestamp>()) {
        ("timestamp", Ok(time)) => time.as_nanosecond(),
        // `Timestamp` ends before 9999-12-31, which is a common value for "never".
        ("timestamp", Err(_)) => local(text.strip_suffix('Z')?)?,
        (_, Ok(_)) => return None,
        (_, Err(_)) => local(&text)?,
    };

    if nanos % unit != 0 {
        return None;
    }
    i64::try_from(nanos / unit).ok()
}

/// The name without its unit, and the unit in nanoseconds.
fn kind_and_unit(logical: Logical) -> Option<(&'static str, i128)> {
    let (Logical::Point(name) | Logical::Restricted(name)) = logical else { return None };
    Some(match name.rsplit_once('-') {
        Some((kind, "millis")) => (kind, 1_000_000),
        Some((kind, "micros")) => (kind, 1_000),
        Some((kind, _)) => (kind, 1),
        None => (name, 86_400_000_000_000),
    })
}
