//! Reads the attributes of a stored event, by the rules in `docs/formats/envelope.md`.
//!
//! A service rejects an event with an invalid attribute. A search treats that attribute as absent,
//! so that the event and its dead letter are still found by their other attributes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quipu_types::record::RecordHeader;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// Maximum length of an attribute, and therefore of an id that can be found.
pub const ID_BYTES_MAX: usize = quipu_types::limits::EVENT_ID_BYTES_MAX;
/// Maximum number of `quipu-` headers that are returned for an event. A dead letter has up to 15.
const HEADERS_MAX: usize = 24;
/// Maximum length of the name and of the value of such a header. Any topic or group name fits.
const HEADER_BYTES_MAX: usize = 256;
/// The start of the content type of a structured event.
const STRUCTURED: &str = "application/cloudevents";

/// The attributes that a record states. Each has 1 to [`ID_BYTES_MAX`] bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// The id. A dead letter or a redriven event without one has the position of its original.
    pub id: Option<Cow<'a, str>>,
    pub(crate) correlation_id: Option<Cow<'a, str>>,
    pub(crate) causation_id: Option<Cow<'a, str>>,
    pub(crate) source: Option<Cow<'a, str>>,
    pub(crate) event_type: Option<Cow<'a, str>>,
}

/// The fields of a structured event. Its data is skipped without being stored.
#[derive(Default, Deserialize)]
struct Structured {
    specversion: Option<IgnoredAny>,
    id: Option<String>,
    correlationid: Option<String>,
    causationid: Option<String>,
    source: Option<String>,
    r#type: Option<String>,
}

impl<'a> Attributes<'a> {
    /// Reads the attributes from the value if it is a structured event, and else from the headers.
    #[must_use]
    pub fn of(headers: &'a [RecordHeader], value: &[u8]) -> Self {
        let header = |key| text(headers, key).map(Cow::Borrowed).and_then(valid);
        let field = |text: Option<String>| text.map(Cow::Owned).and_then(valid);
        let mut attributes = match structured(headers, value) {
            Some(event) => Self {
                id: field(event.id),
                correlation_id: field(event.correlationid),
                causation_id: field(event.causationid),
                source: field(event.source),
                event_type: field(event.r#type),
            },
            None => Self {
                id: header("ce_id"),
                correlation_id: header("ce_correlationid"),
                causation_id: header("ce_causationid"),
                source: header("ce_source"),
                event_type: header("ce_type"),
            },
        };
        attributes.id = attributes.id.or_else(|| original_position(headers).and_then(valid));
        attributes
    }
}

/// The field `type` of a JSON object that has no envelope.
pub(crate) fn type_in(value: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Tagged {
        r#type: String,
    }
    let tagged: Tagged = parse(json_object(value)?)?;
    valid(tagged.r#type.into()).map(Cow::into_owned)
}

/// The headers that describe a dead letter or a redrive, bounded in number and length.
pub(crate) fn own_headers(headers: &[RecordHeader]) -> BTreeMap<String, String> {
    let cut = |text: &str| text[..text.floor_char_boundary(HEADER_BYTES_MAX)].to_owned();
    // Workers append their headers to those of the event.
    let own = headers.iter().rev().filter(|header| header.key().starts_with("quipu-"));
    let pair = |it: &RecordHeader| Some((cut(it.key()), cut(str::from_utf8(it.value()?).ok()?)));
    own.filter_map(pair).take(HEADERS_MAX).collect()
}

fn structured(headers: &[RecordHeader], value: &[u8]) -> Option<Structured> {
    let format = text(headers, "content-type").and_then(|it| it.get(..STRUCTURED.len()));
    if format.is_some_and(|format| format.eq_ignore_ascii_case(STRUCTURED)) {
        return Some(json_object(value).and_then(parse).unwrap_or_default());
    }
    if text(headers, "ce_type").is_some() {
        return None;
    }
    // Most values are no structured events, and the check for the name is cheaper than parsing them.
    let event: Structured = parse(json_object(value).filter(|it| it.contains("\"specversion\""))?)?;
    (event.specversion.is_some() && event.id.is_some() && event.r#type.is_some()).then_some(event)
}

/// The text of a value that starts like a JSON object, after the prefix of Confluent's serializers.
fn json_object(value: &[u8]) -> Option<&str> {
    let json = match value {
        [0, _, _, _, _, json @ ..] => json,
        json => json.trim_ascii_start(),
    };
    json.starts_with(b"{").then(|| str::from_utf8(json).ok())?
}

fn parse<T: DeserializeOwned>(json: &str) -> Option<T> {
    serde_json::from_str(json).ok()
}

/// Where the event of a dead letter, or a redriven event, was first stored.
fn original_position(headers: &[RecordHeader]) -> Option<Cow<'_, str>> {
    let header = |key| text(headers, key);
    header("quipu-redrive-origin").map(Cow::Borrowed).or_else(|| {
        let topic = header("quipu-dlq-topic")?;
        let partition = header("quipu-dlq-partition")?;
        Some(format!("{topic}/{partition}@{}", header("quipu-dlq-offset")?).into())
    })
}

fn text<'a>(headers: &'a [RecordHeader], key: &str) -> Option<&'a str> {
    str::from_utf8(headers.iter().find(|header| header.key() == key)?.value()?).ok()
}

fn valid(text: Cow<'_, str>) -> Option<Cow<'_, str>> {
    (1..=ID_BYTES_MAX).contains(&text.len()).then_some(text)
}
