//! The cursors and filters in URLs. The first line is such a text, and the rest is a record's content.

use bytes::Bytes;
use quipu_client::{Record, TimestampMs};
use quipu_insight::decode::Resolved;
use quipu_insight::extent::{Cursor, PARTITIONS_MAX};
use quipu_insight::filter::{Content, Filter};

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
    if let Ok(cursor) = text.parse::<Cursor>() {
        assert!(cursor.offsets.len() <= PARTITIONS_MAX);
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
    }
    let Ok(filter) = Filter::parse(&[text]) else { return Verdict::Refused };
    let value = parts.next().map(Bytes::copy_from_slice);
    let (topic, timestamp, key) = ("fees".into(), TimestampMs::new(0), value.clone());
    let record = Record {
        topic,
        partition: 0,
        offset: 0,
        timestamp,
        key,
        value,
        headers: vec![],
        is_in_store: false,
    };
    filter.matches(&Content::new(&record, &Resolved::default()));
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    let value = r#"{"items":[{"price":1.5e3},[null]],"who":"J\u00f6rg"}"#;
    vec![
        ("ok-cursor", format!("{}.0_17.3_0", "0f".repeat(16)).into()),
        ("ok-condition", format!("items.price > 9\n{value}").into()),
        ("ok-text", format!("\"jörg\"\n{value}").into()),
    ]
}
