//! The messages of `google.protobuf` that have their own form in JSON.

use prost::Message as _;
use prost_types::{Duration, Timestamp};

use super::model::{Field, Message};

/// The member that names the message of a value, unless it is the first of its file.
pub(super) const TYPE_MEMBER: &str = "@type";

fn name(message: &Message) -> Option<&str> {
    if message.is_imported { message.full_name.strip_prefix("google.protobuf.") } else { None }
}

/// Whether the message holds any JSON, in one field for each kind.
pub(super) fn is_value(message: &Message) -> bool {
    name(message) == Some("Value")
}

/// The field that stands for the whole message, in `Struct`, `ListValue` and wrappers such as
/// `Int32Value`.
pub(super) fn only_field(message: &Message) -> Option<&Field> {
    let name = name(message)?;
    let [field] = &message.fields[..] else { return None };
    (name == "Struct" || name.ends_with("Value")).then_some(field)
}

/// The text of a timestamp or a duration, if it is within the range of its type.
pub(super) fn print_time(message: &Message, parts: &[&[u8]]) -> Option<String> {
    match name(message)? {
        "Timestamp" => {
            Timestamp::decode(&*parts.concat()).ok().filter(is_timestamp).map(|it| it.to_string())
        }
        "Duration" => {
            Duration::decode(&*parts.concat()).ok().filter(is_duration).map(|it| it.to_string())
        }
        _ => None,
    }
}

/// The inverse of [`print_time`], or `None` for other messages. The error is what was expected.
pub(super) fn parse_time(message: &Message, text: &str) -> Option<Result<Vec<u8>, &'static str>> {
    let text = if text.is_ascii() { text } else { "" };
    match name(message)? {
        "Timestamp" => {
            // A year with a sign may have any number of digits, and is out of range.
            let time = if text.starts_with(['+', '-']) { None } else { text.parse().ok() };
            let time = time.filter(is_timestamp).map(|it| it.encode_to_vec());
            Some(time.ok_or("a time such as \"2026-01-01T00:00:00Z\""))
        }
        "Duration" => {
            let duration = text.parse().ok().filter(is_duration).map(|it| it.encode_to_vec());
            Some(duration.ok_or("a duration such as \"1.5s\""))
        }
        _ => None,
    }
}

/// The years 1 to 9999.
fn is_timestamp(it: &Timestamp) -> bool {
    (-62_135_596_800..253_402_300_800).contains(&it.seconds) && it.normalized() == *it
}

/// Up to 10,000 years.
fn is_duration(it: &Duration) -> bool {
    it.seconds.unsigned_abs() <= 315_576_000_000 && it.normalized() == *it
}
