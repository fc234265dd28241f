//! The messages of `google.protobuf` that have their own form in JSON.

use prost::Message as _;
use prost_types::{Duration, Timestamp};

use super::model::{Field, Message};

/// The member that names the message of a value, unless it is the first of its file.
pub(super) const TYPE_MEMBER: &str = "@type";

/// The numbers of the fields of `google.protobuf.Value`.
pub(super) mod value_field {
    pub(crate) const NULL: u32 = 1;
    pub(crate) const NUMBER: u32 = 2;
    pub(crate) const STRING: u32 = 3;
    pub(crate) const BOOL: u32 = 4;
    pub(crate) const STRUCT: u32 = 5;
    pub(crate) const LIST: u32 = 6;
}

fn well_known_name(message: &Message) -> Option<&str> {
    if message.is_imported { message.full_name.strip_prefix("google.protobuf.") } else { None }
}

/// Whether the message holds any JSON, in one field for each kind.
pub(super) fn is_value(message: &Message) -> bool {
    well_known_name(message) == Some("Value")
}

/// The field that stands for the whole message, in `Struct`, `ListValue` and wrappers such as
/// `Int32Value`.
pub(super) fn only_field(message: &Message) -> Option<&Field> {
    let name = well_known_name(message)?;
    let [field] = &message.fields[..] else { return None };
    if name == "Struct" || name.ends_with("Value") { Some(field) } else { None }
}

/// The text of a timestamp or a duration, if it is within the range of its type.
pub(super) fn print_time(message: &Message, parts: &[&[u8]]) -> Option<String> {
    match well_known_name(message)? {
        "Timestamp" => Timestamp::decode(&*parts.concat())
            .ok()
            .filter(is_valid_timestamp)
            .map(|it| it.to_string()),
        "Duration" => Duration::decode(&*parts.concat())
            .ok()
            .filter(is_valid_duration)
            .map(|it| it.to_string()),
        _ => None,
    }
}

/// The inverse of [`print_time`], or `None` for other messages. The error is what was expected.
pub(super) fn parse_time(message: &Message, text: &str) -> Option<Result<Vec<u8>, &'static str>> {
    match well_known_name(message)? {
        "Timestamp" => {
            Some(encode_timestamp(text).ok_or("a time such as \"2026-01-01T00:00:00Z\""))
        }
        "Duration" => Some(encode_duration(text).ok_or("a duration such as \"1.5s\"")),
        _ => None,
    }
}

fn encode_timestamp(text: &str) -> Option<Vec<u8>> {
    // A year with a sign may have any number of digits, and is out of range.
    if !text.is_ascii() || text.starts_with(['+', '-']) {
        return None;
    }
    let timestamp = text.parse().ok().filter(is_valid_timestamp)?;
    Some(timestamp.encode_to_vec())
}

fn encode_duration(text: &str) -> Option<Vec<u8>> {
    if !text.is_ascii() {
        return None;
    }
    let duration = text.parse().ok().filter(is_valid_duration)?;
    Some(duration.encode_to_vec())
}

/// Whether the timestamp is in Protobuf's range, the years 1 to 9999.
fn is_valid_timestamp(time: &Timestamp) -> bool {
    (-62_135_596_800..253_402_300_800).contains(&time.seconds) && time.normalized() == *time
}

/// Whether the duration is in Protobuf's range of about 10,000 years.
fn is_valid_duration(duration: &Duration) -> bool {
    duration.seconds.unsigned_abs() <= 315_576_000_000 && duration.normalized() == *duration
}
