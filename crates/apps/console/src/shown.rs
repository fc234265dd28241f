//! How numbers, times and names appear.

use maud::{Html, html};
use quipu_client::TimestampMs;
pub(crate) use quipu_insight::text::{cut, operand, operands, quoted};
use quipu_insight::{document, text};

use crate::url::Url;

/// Formats a number with thousands separators: `1,204,000`.
pub(crate) fn number(count: impl ToString) -> String {
    let mut digits = count.to_string();
    let mut group_end = digits.len();
    while group_end > 3 {
        group_end -= 3;
        digits.insert(group_end, ',');
    }
    digits
}

/// Formats a number with its noun: `1,204 records`.
pub(crate) fn counted(count: impl ToString, noun: &str) -> String {
    text::counted(number(count), noun)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn round(value: f64) -> u64 {
    value.round() as u64
}

pub(crate) fn rate(records: f64) -> String {
    if records > 0.0 && records < 10.0 {
        format!("{:.1}/s", records.max(0.1))
    } else {
        format!("{}/s", number(round(records)))
    }
}

pub(crate) fn byte_rate(bytes: f64) -> String {
    format!("{}/s", text::bytes(round(bytes)))
}

/// An exact duration in words, such as `90 minutes`.
pub(crate) fn period(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let exact = units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms));
    let (unit_ms, unit) = exact.unwrap_or((1, "millisecond"));
    counted(ms / unit_ms, unit)
}

/// A duration in its largest unit.
pub(crate) fn age(ms: u64) -> String {
    match ms / 1_000 {
        0 => format!("{ms} ms"),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Renders a timestamp. The page's script converts it to the viewer's chosen time zone, and shows
/// its age on hover.
pub(crate) fn time(at: TimestampMs) -> Html {
    let text = document::time(at);
    html! { time datetime=(text) { (text) } }
}

/// Renders a time as [`time`] does, but to the minute: `17:50`.
pub(crate) fn clock(at_ms: i64) -> Html {
    let text = document::time(TimestampMs::new(at_ms));
    html! { time.clock datetime=(text) { (text.get(11..16).unwrap_or_default()) " UTC" } }
}

/// The placeholder for a figure that is not known, which must never be shown as 0.
pub(crate) fn unknown() -> Html {
    html! { span.muted data-tip="No node has reported this figure" { "unknown" } }
}

pub(crate) fn or_unknown(value: Option<String>) -> Html {
    match value {
        Some(value) => html! { (value) },
        None => unknown(),
    }
}

/// Renders `value` if `is_known`, and otherwise the placeholder [`unknown`].
pub(crate) fn if_known(is_known: bool, value: String) -> Html {
    if is_known {
        html! { (value) }
    } else {
        unknown()
    }
}

/// ` --NAME=VALUE` for each value. With `=`, a value that starts with `-` is not read as a flag.
pub(crate) fn flags(name: &str, values: impl IntoIterator<Item: AsRef<str>>) -> String {
    let flags = values.into_iter().map(|value| format!(" --{name}={}", quoted(value.as_ref())));
    flags.collect()
}

pub(crate) fn link(url: &Url, name: &str) -> Html {
    html! { a.name href=(url) { (name) } }
}

pub(crate) fn topic(name: &str) -> Html {
    link(&Url::topic(name), name)
}

pub(crate) fn group(name: &str) -> Html {
    link(&Url::group(name), name)
}

pub(crate) fn queue(topic: &str, name: &str) -> Html {
    link(&Url::queue(topic, name), name)
}

pub(crate) fn node(id: u64) -> Html {
    html! { a href={ "/nodes#node-" (id) } { "node " (id) } }
}

/// A link that opens a record in the side panel.
pub(crate) fn record(topic: &str, partition: u32, offset: u64, label: impl maud::ToHtml) -> Html {
    html! { a.name href=(Url::record(topic, partition, offset)) data-panel { (label) } }
}

pub(crate) fn list(items: impl IntoIterator<Item = Html>) -> Html {
    html! {
        @for (index, item) in items.into_iter().enumerate() {
            @if index > 0 { ", " }
            (item)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped_and_words_for_the_shell_are_quoted() {
        assert_eq!(
            [0, 999, 1_000, 120_400, 1_204_000].map(number),
            ["0", "999", "1,000", "120,400", "1,204,000"]
        );
        assert_eq!(["a.b", "a'; $(b)\n"].map(quoted), ["a.b", r"'a'\''; $(b) '"]);
        assert_eq!(["a", "--servers=b"].map(operand), ["a", "-- --servers=b"]);
        assert_eq!(operands(&["-a", "-b"]), "-- -a -b");
    }
}
