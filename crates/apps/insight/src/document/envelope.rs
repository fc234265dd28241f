//! The `CloudEvents` attributes of a record, as `-o json` prints them.

use quipu_client::Record;
use quipu_events::{AnyEvent, has_envelope};
use serde::Serialize;
use serde_json::{Value, json};

use super::time;

/// The attributes, with null for those that are absent, or `{"error": …}` if they are invalid.
#[derive(Serialize)]
pub struct Envelope(Value);

impl Envelope {
    /// Returns `None` for a record without an envelope.
    pub fn of(record: &Record) -> Option<Self> {
        if !has_envelope(record) {
            return None;
        }
        let event = match AnyEvent::read(record, None) {
            Ok(event) => event,
            Err(error) => return Some(Self(json!({ "error": error.to_string() }))),
        };

        let meta = event.meta();
        Some(Self(json!({
            "id": meta.id.as_str(),
            "type": meta.event_type,
            "version": meta.version,
            "source": meta.source,
            "time": time(meta.time),
            "content_type": meta.content_type,
            "schema": meta.schema,
            "correlation_id": meta.correlation_id,
            "causation_id": meta.causation_id.as_ref().map(|id| id.as_str()),
            "tenant": meta.tenant,
            "user": meta.user,
        })))
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::{RecordHeader, TimestampMs};

    use super::*;

    fn shown(headers: &[(&str, &'static str)]) -> Option<Value> {
        let header =
            |&(key, value): &(&str, &'static str)| RecordHeader::new(key, Some(value.into()));
        let record = Record {
            topic: "fees".into(),
            partition: 0,
            offset: 7,
            timestamp: TimestampMs::new(0),
            key: None,
            value: Some(r#"{"type":"parking"}"#.into()),
            headers: headers.iter().map(header).collect(),
            is_in_store: false,
        };
        Envelope::of(&record).map(|envelope| envelope.0)
    }

    #[test]
    fn an_envelope_is_shown_only_for_a_record_that_has_one() {
        assert_eq!(shown(&[]), None);
        let typed = shown(&[("ce_type", "FeeUpdated"), ("ce_id", "E-1")]).expect("an envelope");
        assert_eq!((&typed["type"], &typed["id"]), (&json!("FeeUpdated"), &json!("E-1")));
        let named = shown(&[("ce_type", "FeeUpdated"), ("ce_dataschema", "/schemas/ids/42")]);
        assert_eq!(named.expect("an envelope")["schema"], "/schemas/ids/42");
        let invalid = shown(&[("ce_type", "")]).expect("an invalid envelope");
        assert!(invalid["error"].to_string().contains("type is null or empty"), "{invalid}");
    }
}
