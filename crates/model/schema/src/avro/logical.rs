//! Decimals, dates and times as text. Nothing is rounded in either direction.

use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};
use num_bigint::BigInt;

use super::types::Logical;
use crate::binary::Mismatch;
use crate::limits::DIGITS_MAX;
use crate::text::{scaled_digits, split_sign, string, unexpected};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const NANOS_PER_DAY: i128 = 86_400_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeKind {
    Date,
    TimeOfDay,
    Timestamp,
    LocalTimestamp,
}

/// The JSON number for a decimal in big-endian two's complement.
pub(super) fn print_decimal(bytes: &[u8], precision: u64, scale: u64) -> Result<String, Mismatch> {
    let limit = precision.min(DIGITS_MAX as u64);
    let too_long = || Mismatch::new(format!("the decimal has more than {limit} digits"));
    let scale = usize::try_from(scale).map_err(|_| too_long())?;
    if bytes.len() > DIGITS_MAX || scale > DIGITS_MAX {
        return Err(too_long());
    }

    let number = BigInt::from_signed_bytes_be(bytes).to_string();
    let (sign, digits) = split_sign(&number);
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
    let digits = scaled_digits(json, scale)
        .filter(|it| it.trim_start_matches('-').len() as u64 <= precision);
    let number: BigInt = digits.and_then(|it| it.parse().ok()).ok_or_else(|| {
        let integer_digits = precision - scale;
        unexpected(
            json,
            format_args!("at most {integer_digits} digits before the point and {scale} after it"),
        )
    })?;

    let mut bytes = number.to_signed_bytes_le();
    let size = usize::try_from(size).unwrap_or(usize::MAX).min(DIGITS_MAX).max(bytes.len());
    let sign_extension = if number < BigInt::ZERO { 0xff } else { 0 };
    bytes.resize(size, sign_extension);
    bytes.reverse();
    Ok(bytes)
}

/// Returns `None` if the number is outside the calendar, or outside the day for a time of day.
pub(super) fn print_time(logical: Logical, number: i64) -> Option<String> {
    let (kind, unit_nanos) = kind_and_unit(logical)?;
    let since_epoch = SignedDuration::try_from_nanos_i128(i128::from(number) * unit_nanos)?;
    let time = EPOCH.checked_add(since_epoch).ok()?;
    match kind {
        TimeKind::Date => Some(time.date().to_string()),
        TimeKind::TimeOfDay if time.date() != EPOCH.date() => None,
        TimeKind::TimeOfDay => Some(time.time().to_string()),
        TimeKind::Timestamp => Some(format!("{time}Z")),
        TimeKind::LocalTimestamp => Some(time.to_string()),
    }
}

/// The inverse of [`print_time`]. A timestamp may have any offset, and the other types have none.
pub(super) fn parse_time(logical: Logical, json: &str) -> Option<i64> {
    let (kind, unit_nanos) = kind_and_unit(logical)?;
    let text = string(json).ok()?;
    let text = if kind == TimeKind::TimeOfDay { format!("1970-01-01T{text}") } else { text };
    let local_nanos =
        |text: &str| Some(text.parse::<DateTime>().ok()?.duration_since(EPOCH).as_nanos());

    let nanos = match (kind, text.parse::<Timestamp>()) {
        (TimeKind::Timestamp, Ok(time)) => time.as_nanosecond(),
        // `Timestamp` ends before 9999-12-31, which is a common value for "never".
        (TimeKind::Timestamp, Err(_)) => local_nanos(text.strip_suffix('Z')?)?,
        (_, Ok(_)) => return None,
        (_, Err(_)) => local_nanos(&text)?,
    };

    if nanos % unit_nanos != 0 {
        return None;
    }
    i64::try_from(nanos / unit_nanos).ok()
}

/// The kind of a logical type for times, and its unit in nanoseconds.
fn kind_and_unit(logical: Logical) -> Option<(TimeKind, i128)> {
    let (Logical::PointInTime(name) | Logical::Restricted(name)) = logical else { return None };
    if name == "date" {
        return Some((TimeKind::Date, NANOS_PER_DAY));
    }

    let (kind_name, unit_name) = name.rsplit_once('-')?;
    let kind = match kind_name {
        "time" => TimeKind::TimeOfDay,
        "timestamp" => TimeKind::Timestamp,
        "local-timestamp" => TimeKind::LocalTimestamp,
        _ => return None,
    };
    let unit_nanos = match unit_name {
        "millis" => 1_000_000,
        "micros" => 1_000,
        "nanos" => 1,
        _ => return None,
    };
    Some((kind, unit_nanos))
}
