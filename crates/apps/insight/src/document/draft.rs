//! Reads a record to publish from its JSON form.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_client::{NewRecord, RecordHeader, TimestampMs};
use quipu_schema::limits::QUOTE_BYTES_MAX;
use quipu_schema::shorten;
use quipu_types::limits::RECORD_HEADERS_MAX;
use serde_json::value::RawValue;

use crate::content::Content;

/// A record to publish, without its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Draft {
    pub partition: Option<u32>,
    pub timestamp: Option<TimestampMs>,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<RecordHeader>,
}

/// Why a text is not the JSON form of a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}{}expected {expected}", if field.is_empty() { "" } else { ": " })]
pub struct InvalidDocument {
    /// The field that is wrong. It is empty if the text is not a JSON object.
    pub field: String,
    expected: String,
}

impl Draft {
    /// Reads one document. The fields that only a stored record has are ignored.
    ///
    /// # Errors
    /// If `value` is missing, or a field is unknown or invalid.
    pub fn parse(line: &[u8]) -> Result<Self, InvalidDocument> {
        let invalid = |field: &str, expected| InvalidDocument {
            field: shorten(field, QUOTE_BYTES_MAX),
            expected,
        };
        let fields: BTreeMap<String, &RawValue> =
            serde_json::from_slice(line).map_err(|error| {
                let error = shorten(error, 2 * QUOTE_BYTES_MAX);
                invalid("", format!(r#"a JSON object such as {{"value":"text"}} ({error})"#))
            })?;

        let mut draft = Self::default();
        for (field, json) in &fields {
            draft.set(field, json).map_err(|expected| invalid(field, expected))?;
        }
        if !fields.contains_key("value") {
            return Err(invalid("value", "the event, or null for a tombstone".to_owned()));
        }
        Ok(draft)
    }

    /// The record for a producer.
    #[must_use]
    pub fn into_record(self, topic: &str) -> NewRecord {
        let Self { partition, timestamp, key, value, headers } = self;
        NewRecord { topic: topic.into(), partition, key, value, headers, timestamp }
    }

    /// Sets one field from its JSON. The error describes what was expected instead.
    fn set(&mut self, field: &str, json: &RawValue) -> Result<(), String> {
        match field {
            "key" => self.key = Content::parse(json)?,
            "value" => self.value = Content::parse(json)?,
            "partition" | "timestamp" | "headers" if json.get() == "null" => {}
            "partition" => {
                let index = json.get().parse().map_err(|_| "a number from 0 to 4294967295")?;
                self.partition = Some(index);
            }
            "timestamp" => {
                let expected =
                    "a time such as \"2026-01-01T00:00:00Z\", or milliseconds since 1970";
                self.timestamp = Some(timestamp(json.get()).ok_or(expected)?);
            }
            "headers" => self.headers = headers(json.get())?,
            // Only a stored or a received record has these fields.
            "topic" | "offset" | "revision" | "author" | "envelope" | "ack" => {}
            "receipt" | "deliveries" | "alone" | "last" | "lock_ms" => {}
            "decoded" | "schema_id" | "schema_error" => {}
            "decoded_key" | "key_schema_id" | "key_schema_error" => {}
            _ => return Err("only the fields value, key, headers, partition and timestamp".into()),
        }
        Ok(())
    }
}

impl From<NewRecord> for Draft {
    fn from(NewRecord { partition, timestamp, key, value, headers, .. }: NewRecord) -> Self {
        Self { partition, timestamp, key, value, headers }
    }
}

/// Parses a time in RFC 3339 or in milliseconds since 1970, with or without quotes.
#[must_use]
pub fn timestamp(json: &str) -> Option<TimestampMs> {
    let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    let ms = match text.parse::<jiff::Timestamp>() {
        Ok(time) => time.as_millisecond(),
        Err(_) => text.parse().ok()?,
    };
    Some(TimestampMs::new(ms))
}

fn headers(json: &str) -> Result<Vec<RecordHeader>, String> {
    let pairs = serde_json::from_str::<Vec<(String, &RawValue)>>(json)
        .or_else(|_| serde_json::from_str::<BTreeMap<_, _>>(json).map(Vec::from_iter))
        .or(Err(r#"{"name":"value"} or [["name","value"]]"#))?;
    if pairs.len() > RECORD_HEADERS_MAX {
        return Err(format!("at most {RECORD_HEADERS_MAX} headers, not {}", pairs.len()));
    }
    pairs
        .into_iter()
        .map(|(name, value)| Ok(RecordHeader::new(name, Content::parse(value)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use quipu_client::Record;

    use super::*;
    use crate::decode::Resolved;
    use crate::document::Document;

    #[test]
    fn a_printed_record_is_read_back() {
        let values: [&[u8]; 6] = [
            b"",
            b"null",
            b"\xff",
            br#"{"hex":"ff"}"#,
            b"[89014103211118510720]",
            b"\0\0\0\0\x07{}",
        ];
        for value in values.map(|it| Some(Bytes::from(it))).into_iter().chain([None]) {
            let headers = vec![RecordHeader::new("ce_type", value.clone()); 2];
            let topic = "fees".into();
            let key = value.clone();
            let timestamp = TimestampMs::new(1_001);
            let record = Record {
                topic,
                partition: 2,
                offset: 7,
                timestamp,
                key,
                value,
                headers,
                is_in_store: false,
            };
            let line =
                serde_json::to_vec(&Document::decoded(&record, &Resolved::default())).unwrap();
            let Record { key, value, headers, .. } = record;
            let draft =
                Draft { partition: Some(2), timestamp: Some(timestamp), key, value, headers };
            assert_eq!(Draft::parse(&line), Ok(draft));
        }
        let short = Draft::parse(br#"{"value":1.0,"headers":{"a":"b"}}"#).unwrap();
        assert_eq!(short.into_record("fees"), NewRecord::new("fees", "1.0").header("a", "b"));
    }

    #[test]
    fn an_invalid_document_is_rejected_with_its_field() {
        let many = vec![r#"["a",1]"#; RECORD_HEADERS_MAX + 1].join(",");
        for (line, field) in [
            ("[1]", ""),
            ("{}", "value"),
            (r#"{"amount":1}"#, "amount"),
            (r#"{"value":{"hex":"abc"}}"#, "value"),
            (r#"{"value":1,"key":{"hex":"+1"}}"#, "key"),
            (r#"{"value":1,"partition":-1}"#, "partition"),
            (r#"{"value":1,"timestamp":"today"}"#, "timestamp"),
            (r#"{"value":1,"headers":["a"]}"#, "headers"),
            (&format!(r#"{{"value":1,"headers":[{many}]}}"#), "headers"),
        ] {
            assert_eq!(Draft::parse(line.as_bytes()).unwrap_err().field, field, "{line}");
        }
    }
}
