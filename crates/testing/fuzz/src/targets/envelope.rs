//! The envelope and the data of typed events.

use std::collections::BTreeMap;

use quipu_client::{Record, RecordHeader, TimestampMs};
use quipu_events::{AnyEvent, Event};
use quipu_search::{Attributes, ID_BYTES_MAX};
use serde::{Deserialize, Serialize};

use crate::input::shared;
use crate::{Seed, Verdict};

/// Maximum length of an error message, regardless of the length of the input.
const MESSAGE_CHARS_MAX: usize = 2_000;

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct Fee {
    amounts: BTreeMap<String, Vec<u8>>,
}

/// The input is one `name=value` header per line, followed by the value on the last line.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let mut lines = input.split(|byte| *byte == b'\n');
    let value = lines.next_back().map(shared);
    let headers = lines.map(|line| {
        let mut parts = line.splitn(2, |byte| *byte == b'=');
        let key = String::from_utf8_lossy(parts.next().unwrap_or_default());
        RecordHeader::new(key, parts.next().map(shared))
    });
    let (topic, timestamp, headers) = ("fees".into(), TimestampMs::new(0), headers.collect());
    let record = Record {
        topic,
        partition: 0,
        offset: 0,
        timestamp,
        key: None,
        value,
        headers,
        is_in_store: false,
    };
    let searched = Attributes::of(&record.headers, record.value.as_deref().unwrap_or_default());
    assert!(searched.id.is_none_or(|id| id.len() <= ID_BYTES_MAX));
    let decoded = AnyEvent::read(&record, None).map_err(|it| it.to_string()).and_then(|event| {
        assert!(event.data().len() <= input.len());
        let context = event.meta().trace_context();
        assert_eq!(context.causation_id(), Some(event.meta().id.as_str()));
        event.decode::<Fee>().map_err(|it| it.to_string())
    });
    if let Err(message) = &decoded {
        assert!(message.chars().count() <= MESSAGE_CHARS_MAX, "{message}");
    }
    Verdict::when(decoded.is_ok())
}

pub(crate) fn seeds() -> Vec<Seed> {
    let data = r#"{"amounts":{"a":[1,2]}}"#;
    let structured = "content-type=application/cloudevents+json";
    let seeds = [
        ("ok-binary", format!("ce_type=Fee\nce_id=E-1\nce_time=2026-01-01T00:00:00Z\n{data}")),
        ("ok-structured", format!("{structured}\n{{\"type\":\"Fee\",\"data\":{data}}}")),
        ("ok-tagged", format!("{{\"type\":\"Fee\",\"data\":{data}}}")),
        ("base64", format!("{structured}\n{{\"type\":\"Fee\",\"data_base64\":\"e30=\"}}")),
        ("newer", format!("ce_type=Fee\nce_eventversion=999\n{data}")),
    ];
    seeds.into_iter().map(|(name, text)| (name, text.into_bytes())).collect()
}
