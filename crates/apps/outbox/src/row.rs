//! Publishes rows as records. A row whose content causes a failure is rejected; after any other
//! failure, the row is retried.

use std::iter;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use quipu_client::{Error, ErrorCode, NewRecord, Producer};
use quipu_types::limits::BATCH_BYTES_MAX;
use serde_json::Value;

/// The errors that a row's content causes. An operator fixes any other error, such as a missing
/// topic or permission, in the cluster, and should not have to change rows afterwards.
const REJECTIONS: [ErrorCode; 9] = [
    ErrorCode::InvalidTopicName,
    ErrorCode::TopicProtected,
    ErrorCode::RecordTooLarge,
    ErrorCode::KeyRequired,
    ErrorCode::InvalidRecord,
    ErrorCode::InvalidDelay,
    ErrorCode::InvalidStream,
    ErrorCode::InvalidAppend,
    ErrorCode::StreamDeleted,
];
/// Maximum number of rows that are submitted concurrently. If the topic is an event store, each of
/// them is a separate append.
const SUBMISSIONS_MAX: usize = 64;

/// The content of a row.
pub(crate) struct Row {
    /// The row's number, which is its primary key.
    pub(crate) n: i64,
    pub(crate) id: String,
    pub(crate) key: Option<String>,
    pub(crate) headers: String,
    pub(crate) created_at: String,
    pub(crate) payload: Payload,
}

/// The column `payload` of a row.
pub(crate) enum Payload {
    /// The row is published as a tombstone.
    Null,
    Loaded(Bytes),
    /// The payload exceeds [`BATCH_BYTES_MAX`], so no topic accepts it, and it was not loaded.
    TooLarge {
        bytes: usize,
    },
}

/// A row that cannot be published because of its content.
pub(crate) struct Rejection {
    pub(crate) n: i64,
    pub(crate) reason: String,
}

/// The result of publishing rows to one topic.
#[derive(Default)]
pub(crate) struct Outcome {
    /// The numbers of the rows that the cluster has acknowledged.
    pub(crate) stored: Vec<i64>,
    pub(crate) rejected: Vec<Rejection>,
    /// Why the remaining rows must be retried.
    pub(crate) failure: Option<Error>,
}

impl Outcome {
    fn record_error(&mut self, n: i64, error: Error) {
        if !error.is_unavailable() && error.code().is_some_and(|it| REJECTIONS.contains(&it)) {
            self.rejected.push(Rejection { n, reason: error.to_string() });
        } else {
            self.failure = Some(error);
        }
    }
}

/// Publishes rows, and waits for the result of each.
///
/// The caller must pass at most one row per key. The rows are sent concurrently and fail
/// independently, so two rows of one key could be stored out of order.
pub(crate) async fn publish(producer: &Producer, topic: &str, rows: Vec<Row>) -> Outcome {
    let mut outcome = Outcome::default();
    let mut deliveries = Vec::new();

    // Submit the first record alone. It makes the producer look the topic up, which each record of
    // a concurrent chunk would otherwise do.
    let chunk_sizes = iter::once(1).chain(iter::repeat(SUBMISSIONS_MAX));
    let mut rows = rows.into_iter();
    for chunk_size in chunk_sizes {
        if rows.as_slice().is_empty() || outcome.failure.is_some() {
            break;
        }

        let mut submissions = Vec::new();
        for (n, record) in next_records(&mut rows, chunk_size, topic, &mut outcome.rejected) {
            submissions.push(producer.submit(record).map(move |result| (n, result)));
        }

        for (n, result) in join_all(submissions).await {
            match result {
                Ok(delivery) => deliveries.push((n, delivery)),
                Err(error) => outcome.record_error(n, error),
            }
        }
    }

    for (n, delivery) in deliveries {
        match delivery.await {
            Ok(_) => outcome.stored.push(n),
            Err(error) => outcome.record_error(n, error),
        }
    }
    outcome
}

/// Converts rows until it has `count` records, and returns each with the number of its row. An
/// invalid row is added to `rejected`, and does not count.
fn next_records(
    rows: &mut impl Iterator<Item = Row>,
    count: usize,
    topic: &str,
    rejected: &mut Vec<Rejection>,
) -> Vec<(i64, NewRecord)> {
    let mut records = Vec::new();
    while records.len() < count
        && let Some(row) = rows.next()
    {
        let n = row.n;
        match row.into_record(topic) {
            Ok(record) => records.push((n, record)),
            Err(reason) => rejected.push(Rejection { n, reason }),
        }
    }
    records
}

impl Row {
    fn into_record(self, topic: &str) -> Result<NewRecord, String> {
        let value = match self.payload {
            Payload::Null => None,
            Payload::Loaded(value) => Some(value),
            Payload::TooLarge { bytes } => {
                return Err(format!(
                    "the payload has {bytes} bytes, and no topic accepts more than \
                     {BATCH_BYTES_MAX}: store it elsewhere and send a reference"
                ));
            }
        };
        let Ok(Value::Object(mut headers)) = quipu_json::from_str(&self.headers) else {
            return Err("the column headers must be a JSON object with strings as values".into());
        };

        if headers.get("ce_id").is_none_or(Value::is_null) {
            headers.insert("ce_id".to_owned(), self.id.into());
        }
        let event_type = headers.get("ce_type").and_then(Value::as_str).map(str::to_owned);
        if event_type.is_some() && headers.get("ce_time").is_none_or(Value::is_null) {
            headers.insert("ce_time".to_owned(), self.created_at.into());
        }

        let key = self.key.map(Bytes::from);
        let mut record = NewRecord { key, value, ..NewRecord::new(topic, Bytes::new()) };
        for (name, value) in headers {
            record = match value {
                Value::Null => record.null_header(name),
                Value::String(text) => record.header(name, text),
                Value::Bool(_) | Value::Number(_) => record.header(name, value.to_string()),
                Value::Array(_) | Value::Object(_) => {
                    return Err(format!("the header {name:.100} is nested: make it a string"));
                }
            };
        }

        let Some(event_type) = event_type else { return Ok(record) };
        quipu_events::add_envelope(record, crate::SERVICE, &event_type).map_err(|it| it.to_string())
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::RecordHeader;

    use super::*;

    #[test]
    fn a_typed_event_with_a_null_time_gets_the_time_of_its_row() {
        let created_at = "2026-01-01T00:00:00Z";
        let row = Row {
            n: 1,
            id: "fee-1".to_owned(),
            key: None,
            headers: r#"{"ce_type": "FeePaid", "ce_time": null}"#.to_owned(),
            created_at: created_at.to_owned(),
            payload: Payload::Null,
        };

        let record = row.into_record("fees").unwrap();

        let time = RecordHeader::new("ce_time", Some(created_at.into()));
        assert!(record.headers.contains(&time), "{:?}", record.headers);
    }

    #[test]
    fn an_invalid_row_does_not_take_the_place_of_the_first_record() {
        let row = |n: i64, headers: &str| Row {
            n,
            id: format!("fee-{n}"),
            key: None,
            headers: headers.to_owned(),
            created_at: "2026-01-01T00:00:00Z".to_owned(),
            payload: Payload::Null,
        };
        let mut rows = [row(1, "not JSON"), row(2, "{}"), row(3, "{}")].into_iter();
        let mut rejected = Vec::new();

        let records = next_records(&mut rows, 1, "fees", &mut rejected);

        assert_eq!(Vec::from_iter(rejected.iter().map(|row| row.n)), [1]);
        assert_eq!(Vec::from_iter(records.iter().map(|(n, _)| *n)), [2]);
        assert_eq!(Vec::from_iter(rows.map(|row| row.n)), [3]);
    }
}
