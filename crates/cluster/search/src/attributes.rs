//! Reads the attributes of a stored event, by the rules in `docs/formats/envelope.md`.
//!
//! A service rejects an event with an invalid attribute. A search treats that attribute as absent,
//! so that the event and its dead letter are still found by their other attributes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quipu_types::dead_letters::{OFFSET_HEADER, PARTITION_HEADER, REDRIVE_ORIGIN, TOPIC_HEADER};
use quipu_types::record::RecordHeader;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// Maximum length of an attribute, and therefore of an id that can be found.
pub const ID_BYTES_MAX: usize = quipu_types::limits::EVENT_ID_BYTES_MAX;
/// Maximum number of `quipu-` headers that are returned for an event. A dead letter has up to 15.
const HEADERS_MAX: usize = 24;
/// Maximum length of the name and of the value of a returned `quipu-` header. Any topic or group
/// name fits.
const HEADER_BYTES_MAX: usize = 256;
/// The start of the content type of a structured event.
const STRUCTURED_CONTENT_TYPE: &str = "application/cloudevents";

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
        let header = |key| header_text(headers, key).map(Cow::Borrowed).and_then(if_valid_length);
        let field = |text: Option<String>| text.map(Cow::Owned).and_then(if_valid_length);
        let mut attributes = match structured_event(headers, value) {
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
        if attributes.id.is_none() {
            attributes.id = original_position(headers).and_then(if_valid_length);
        }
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
    if_valid_length(tagged.r#type.into()).map(Cow::into_owned)
}

/// The headers that describe a dead letter or a redrive, bounded in number and length.
pub(crate) fn quipu_headers(headers: &[RecordHeader]) -> BTreeMap<String, String> {
    // The last headers are preferred, because workers append theirs to the event's headers.
    headers
        .iter()
        .rev()
        .filter(|header| header.key().starts_with("quipu-"))
        .filter_map(|header| {
            let value = str::from_utf8(header.value()?).ok()?;
            Some((shorten(header.key()), shorten(value)))
        })
        .take(HEADERS_MAX)
        .collect()
}

fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(HEADER_BYTES_MAX)].to_owned()
}

fn structured_event(headers: &[RecordHeader], value: &[u8]) -> Option<Structured> {
    let prefix = header_text(headers, "content-type")
        .and_then(|content_type| content_type.get(..STRUCTURED_CONTENT_TYPE.len()));
    if prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(STRUCTURED_CONTENT_TYPE)) {
        return Some(json_object(value).and_then(parse).unwrap_or_default());
    }
    if header_text(headers, "ce_type").is_some() {
        return None;
    }

    // Most values are not structured events, and searching for the name is cheaper than parsing.
    let json = json_object(value)?;
    if !json.contains("\"specversion\"") {
        return None;
    }
    let event: Structured = parse(json)?;
    let has_required_fields =
        event.specversion.is_some() && event.id.is_some() && event.r#type.is_some();
    if has_required_fields { Some(event) } else { None }
}

/// The text of a value that starts like a JSON object, after the prefix of Confluent's serializers.
fn json_object(value: &[u8]) -> Option<&str> {
    let json = match value {
        // The prefix is a zero byte and a schema id.
        [0, _, _, _, _, json @ ..] => json,
        json => json.trim_ascii_start(),
    };
    if !json.starts_with(b"{") {
        return None;
    }
    str::from_utf8(json).ok()
}

fn parse<T: DeserializeOwned>(json: &str) -> Option<T> {
    serde_json::from_str(json).ok()
}

/// Where the event of a dead letter, or a redriven event, was first stored.
fn original_position(headers: &[RecordHeader]) -> Option<Cow<'_, str>> {
    if let Some(origin) = header_text(headers, REDRIVE_ORIGIN) {
        return Some(Cow::Borrowed(origin));
    }

    let topic = header_text(headers, TOPIC_HEADER)?;
    let partition = header_text(headers, PARTITION_HEADER)?;
    let offset = header_text(headers, OFFSET_HEADER)?;
    Some(Cow::Owned(format!("{topic}/{partition}@{offset}")))
}

fn header_text<'a>(headers: &'a [RecordHeader], key: &str) -> Option<&'a str> {
    let header = headers.iter().find(|header| header.key() == key)?;
    str::from_utf8(header.value()?).ok()
}

fn if_valid_length(text: Cow<'_, str>) -> Option<Cow<'_, str>> {
    if (1..=ID_BYTES_MAX).contains(&text.len()) { Some(text) } else { None }
}
