//! Converts between events, dead letters and the records that store them.

use std::str::FromStr;
use std::sync::Arc;

use quipu_client::framework::{REDRIVE_TIMESTAMP, Undecodable};
use quipu_client::{Error, NewRecord, Record, Result};
use quipu_types::TimestampMs;
use quipu_types::dead_letters::{
    OFFSET_HEADER, PARTITION_HEADER, REDRIVE_COUNT as REDRIVES, TOPIC_HEADER, origin, topic_of,
};
pub use quipu_types::dead_letters::{REDRIVE_GROUP, REDRIVE_ORIGIN};
use quipu_types::queue::{DUE_HEADER, TICKET_HEADER};
use quipu_types::record::RecordHeader;
use quipu_types::stream::STORE_HEADERS;

use super::{Audience, FailureDetails};

const PREFIX: &str = "quipu-dlq-";
const TIMESTAMP: &str = "quipu-dlq-timestamp";
const GROUP: &str = "quipu-dlq-group";
const SERVICE: &str = "quipu-dlq-service";
const ATTEMPTS: &str = "quipu-dlq-attempts";
const ERROR_TYPE: &str = "quipu-dlq-error-type";
const ERROR: &str = "quipu-dlq-error";
const FIRST_FAILED: &str = "quipu-dlq-first-failed-at";
const FAILED: &str = "quipu-dlq-failed-at";
const METADATA: &str = "quipu-dlq-meta-";

/// The first and last offset of events that cannot be decoded. The dead letter holds only their
/// location.
const UNDECODABLE: &str = "quipu-undecodable";

/// The size in bytes of an event that was too large to store. The dead letter holds only its
/// location.
const TOO_LARGE: &str = "quipu-dlq-too-large";
/// The longest key that such a dead letter keeps. A key alone can fill a batch.
const LOCATION_KEY_BYTES_MAX: usize = 64 << 10;

/// The header in which Spring stores the source topic of a dead letter. Ours have it too.
const SPRING_TOPIC: &str = "kafka_dlt-original-topic";
/// The headers in which other systems store the source topic of a dead letter.
const FOREIGN_TOPICS: [&str; 2] = [SPRING_TOPIC, "x-original-topic"];

/// An event that a service failed to process, with the reason. A field is `None` if the dead letter
/// lacks the corresponding header, which happens if another system wrote the dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The dead letter as it is stored: its location, the event's own key, value and headers, and
    /// the headers from which the fields below are read.
    pub record: Record,
    /// The topic that the event came from.
    pub topic: Option<Arc<str>>,
    /// The event's original partition.
    pub partition: Option<u32>,
    /// The event's original offset.
    pub offset: Option<u64>,
    /// The event's original timestamp.
    pub timestamp: Option<TimestampMs>,
    /// The group or queue that dead-lettered the event.
    pub group: Option<String>,
    /// The service that dead-lettered the event.
    pub service: Option<String>,
    /// The number of attempts.
    pub attempts: Option<u32>,
    /// The type of the last error, or `failed` if the error was a string or was boxed.
    pub error_type: Option<String>,
    /// The last error, with its causes.
    pub error: Option<String>,
    /// When the first attempt failed. A queue does not remember this if there were further attempts.
    pub first_failed_at: Option<TimestampMs>,
    /// When the event was dead-lettered.
    pub failed_at: Option<TimestampMs>,
    /// How often the event had been redriven before.
    pub redrives: u32,
}

impl DeadLetter {
    /// Parses the headers of a record. If it is no dead letter, [`Self::topic`] is `None`.
    #[must_use]
    pub fn read(record: Record) -> Self {
        let time = |key| number(&record, key).map(TimestampMs::new);
        let topic = record
            .header_text(TOPIC_HEADER)
            .or_else(|| FOREIGN_TOPICS.into_iter().find_map(|key| record.header_text(key)));
        Self {
            topic: topic.map(Arc::from),
            partition: number(&record, PARTITION_HEADER),
            offset: number(&record, OFFSET_HEADER),
            timestamp: time(TIMESTAMP),
            group: record.header_text(GROUP).map(str::to_owned),
            service: record.header_text(SERVICE).map(str::to_owned),
            attempts: number(&record, ATTEMPTS),
            error_type: record.header_text(ERROR_TYPE).map(str::to_owned),
            error: record.header_text(ERROR).map(str::to_owned),
            first_failed_at: time(FIRST_FAILED),
            failed_at: time(FAILED),
            redrives: redrives(&record),
            record,
        }
    }

    /// The keys and values that the handler attached with [`crate::Failure::metadata`].
    pub fn metadata(&self) -> impl Iterator<Item = (&str, &str)> {
        self.record.headers.iter().filter_map(|header| {
            Some((header.key().strip_prefix(METADATA)?, str::from_utf8(header.value()?).ok()?))
        })
    }

    /// Whether the dead letter contains its event. If a whole batch could not
    /// be decoded, or the event was too large for a dead letter, it contains only the event's
    /// location.
    #[must_use]
    pub fn has_event(&self) -> bool {
        [UNDECODABLE, TOO_LARGE].iter().all(|key| self.record.header(key).is_none())
    }

    /// Whether there is an event to redrive. An event that was too large for its dead letter is read
    /// from its topic, and so can be redriven as long as the topic keeps it.
    #[must_use]
    pub fn can_be_redriven(&self) -> bool {
        self.record.header(UNDECODABLE).is_none()
    }

    /// Adds the event to a dead letter that has only its location. Returns `None` if `event` is
    /// another one: the topic may have been created again, or the dead letter may be forged.
    pub(super) fn with_event(&self, event: &Record) -> Option<Self> {
        let is_same = self.refers_to(&stripped(event))
            && number(&self.record, TOO_LARGE) == Some(content_bytes(event));
        if !is_same {
            return None;
        }

        let mut complete_letter = self.clone();
        complete_letter.record.key.clone_from(&event.key);
        complete_letter.record.value.clone_from(&event.value);
        complete_letter.record.headers.retain(|header| header.key() != TOO_LARGE);
        complete_letter.record.headers.extend(own_headers(event));
        Some(complete_letter)
    }

    /// Whether this dead letter is an unaltered copy of `event`.
    pub(super) fn is_copy_of(&self, event: &Record) -> bool {
        self.refers_to(event)
            && self.record.value == event.value
            && own_headers(&self.record) == own_headers(event)
    }

    fn refers_to(&self, event: &Record) -> bool {
        self.offset == Some(event.offset)
            && self.timestamp == Some(event.happened_at())
            && self.record.key == event.key
    }

    /// The group that is to handle the redriven event. `None` means every group that reads the
    /// topic.
    pub(super) fn reader<'a>(&'a self, audience: Audience<'a>) -> Option<&'a str> {
        match audience {
            Audience::OwnGroup => self.group.as_deref(),
            Audience::Group(group) => Some(group),
            Audience::AllGroups | Audience::Topic(_) => None,
        }
    }

    /// The topic to which the event is redriven.
    pub(super) fn target(&self, audience: Audience<'_>) -> Result<Arc<str>> {
        let Record { topic, partition, offset, .. } = &self.record;
        if !self.can_be_redriven() {
            return Err(Error::invalid(format!(
                "{topic}/{partition}@{offset} has no event to send, only the location of a batch \
                 that cannot be decoded: discard it"
            )));
        }

        let target = match audience {
            Audience::Topic(name) => Some(Arc::from(name)),
            Audience::OwnGroup | Audience::Group(_) | Audience::AllGroups => self.topic.clone(),
        };
        target.ok_or_else(|| {
            Error::invalid(format!(
                "{topic}/{partition}@{offset} does not record its source topic: specify a topic"
            ))
        })
    }

    /// Reconstructs the original event from a dead letter that contains it.
    pub(super) fn event(&self, audience: Audience<'_>) -> Result<NewRecord> {
        let Record { key, value, .. } = &self.record;
        let mut headers = own_headers(&self.record);
        headers.retain(|header| !STORE_HEADERS.contains(&header.key()));
        if self.record.header(REDRIVE_ORIGIN).is_none()
            && let (Some(topic), Some(partition), Some(offset)) =
                (&self.topic, self.partition, self.offset)
        {
            headers.push(header(REDRIVE_ORIGIN, origin(topic, partition, offset)));
        }
        headers.push(header(REDRIVES, self.redrives.saturating_add(1)));
        if let Some(group) = self.reader(audience) {
            headers.push(header(REDRIVE_GROUP, group));
        }
        if let Some(timestamp) = self.timestamp {
            headers.push(header(REDRIVE_TIMESTAMP, timestamp.get()));
        }

        Ok(NewRecord {
            topic: self.target(audience)?,
            partition: None,
            key: key.clone(),
            value: value.clone(),
            headers,
            // Retention must count from now, because the event may be older than its topic's
            // retention time.
            timestamp: None,
        })
    }
}

/// A placeholder record for events that cannot be decoded.
pub(crate) fn placeholder(mut record: Record, undecodable: &Undecodable) -> Record {
    let offset = record.offset;
    let last = undecodable.next.saturating_sub(1).max(record.offset);
    record.headers.push(header(UNDECODABLE, format!("{offset}-{last}")));
    record
}

/// Creates the dead letter of an event.
pub(super) fn write(event: &Record, details: &FailureDetails<'_>, to: &str) -> NewRecord {
    let mut headers = own_headers(event);
    if redrives(event) > 0 {
        headers.push(header(REDRIVES, redrives(event)));
    }

    headers.extend([
        header(TOPIC_HEADER, &event.topic),
        header(PARTITION_HEADER, event.partition),
        header(OFFSET_HEADER, event.offset),
        header(TIMESTAMP, event.happened_at().get()),
    ]);
    if let Some(reader) = details.reader {
        headers.push(header(GROUP, reader));
    }
    headers.extend([
        header(SERVICE, details.service),
        header(ATTEMPTS, details.attempts),
        header(ERROR_TYPE, &details.failure.kind),
        header(ERROR, &details.failure.text),
    ]);
    if let Some(first_failed_at) = details.first_failed_at {
        headers.push(header(FIRST_FAILED, first_failed_at.get()));
    }
    headers.extend([header(FAILED, details.failed_at.get()), header(SPRING_TOPIC, &event.topic)]);
    for (key, value) in &details.failure.metadata {
        headers.push(header(&format!("{METADATA}{key}"), value));
    }

    NewRecord {
        topic: to.into(),
        partition: None,
        key: event.key.clone(),
        value: event.value.clone(),
        headers,
        // Use the time of the failure, so that retention does not count from the event's own time.
        timestamp: Some(details.failed_at),
    }
}

/// Creates a dead letter without the event's value and own headers, and without a long key.
pub(super) fn write_location_only(
    event: &Record,
    details: &FailureDetails<'_>,
    to: &str,
) -> NewRecord {
    let mut letter = write(&stripped(event), details, to);
    letter.headers.push(header(TOO_LARGE, content_bytes(event)));
    letter
}

/// What a dead letter with only a location keeps of its event.
fn stripped(event: &Record) -> Record {
    let key = event.key.clone().filter(|key| key.len() <= LOCATION_KEY_BYTES_MAX);
    let mut rest = Record { key, value: None, ..event.clone() };
    rest.headers.retain(|header| [REDRIVES, REDRIVE_TIMESTAMP].contains(&header.key()));
    rest
}

/// The size of an event's value and headers.
pub(super) fn content_bytes(event: &Record) -> usize {
    let mut bytes = event.value.as_ref().map_or(0, |value| value.len());
    for header in &event.headers {
        bytes += header.key().len() + header.value().map_or(0, |value| value.len());
    }
    bytes
}

/// Whether a record is a dead letter.
pub fn is_letter(record: &Record) -> bool {
    record.header(TOPIC_HEADER).is_some()
}

/// Whether a record is a dead letter in a dead-letter topic, and so needs no second one. Its headers
/// alone do not show that, because any publisher can set or forward them.
pub(super) fn is_stored_letter(record: &Record, template: &str) -> bool {
    let Some(source) = record.header_text(TOPIC_HEADER) else { return false };
    let topic: &str = &record.topic;
    topic.split(['.', '-', '_']).any(|word| word.eq_ignore_ascii_case("dlq"))
        || topic_of(template, source).is_ok_and(|name| name == topic)
}

/// How often an event has been redriven.
pub(crate) fn redrives(record: &Record) -> u32 {
    number(record, REDRIVES).unwrap_or(0)
}

/// Whether an event was redriven for a group other than `group`.
pub fn is_for_others(record: &Record, group: &str) -> bool {
    record.header_text(REDRIVE_GROUP).is_some_and(|addressee| addressee != group)
}

/// The headers that the event had when it was published, and [`REDRIVE_ORIGIN`]. Its due time and
/// ticket are omitted, because neither a dead letter nor a redriven event is delayed.
fn own_headers(record: &Record) -> Vec<RecordHeader> {
    let omitted =
        [REDRIVES, REDRIVE_GROUP, REDRIVE_TIMESTAMP, SPRING_TOPIC, DUE_HEADER, TICKET_HEADER];
    let is_own = |key: &str| !key.starts_with(PREFIX) && !omitted.contains(&key);
    record.headers.iter().filter(|header| is_own(header.key())).cloned().collect()
}

fn header(key: &str, value: impl ToString) -> RecordHeader {
    RecordHeader::new(key, Some(value.to_string().into()))
}

fn number<T: FromStr>(record: &Record, key: &str) -> Option<T> {
    record.header_text(key)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Failure;

    fn event() -> Record {
        Record {
            topic: "fees".into(),
            partition: 2,
            offset: 41,
            timestamp: TimestampMs::new(1_000),
            key: Some("T-1".into()),
            value: None,
            headers: vec![
                RecordHeader::new("source", None),
                header(DUE_HEADER, 9_000),
                header(TICKET_HEADER, 1),
            ],
            is_in_store: false,
        }
    }

    fn letter(event: &Record) -> DeadLetter {
        written_by(write, event)
    }

    fn written_by(
        write: fn(&Record, &FailureDetails<'_>, &str) -> NewRecord,
        event: &Record,
    ) -> DeadLetter {
        let failure = Failure::new("io", "é".repeat(4_000)).metadata([("ward", "7")]).unwrap();
        let details = FailureDetails {
            reader: Some("sms"),
            service: "sms-service",
            attempts: 5,
            failure: &failure,
            first_failed_at: Some(TimestampMs::new(2_000)),
            failed_at: TimestampMs::new(3_000),
        };
        let NewRecord { topic, key, value, headers, timestamp, .. } =
            write(event, &details, "fees.dlq");
        let timestamp = timestamp.expect("a dead letter has a timestamp");
        DeadLetter::read(Record {
            topic,
            partition: 0,
            offset: 7,
            timestamp,
            key,
            value,
            headers,
            is_in_store: false,
        })
    }

    #[test]
    fn a_dead_letter_records_its_origin_and_restores_the_original_event() {
        let event = event();
        let letter = letter(&event);
        assert_eq!(
            letter.record.timestamp,
            TimestampMs::new(3_000),
            "retention counts from the failure"
        );
        assert_eq!(letter.record.header(DUE_HEADER), None);
        assert_eq!(letter.record.header(TICKET_HEADER), None);
        assert_eq!(Vec::from_iter(letter.metadata()), [("ward", "7")]);
        assert!(is_letter(&letter.record) && !is_letter(&event));
        let place = (letter.topic.as_deref(), letter.partition, letter.offset);
        assert_eq!(place, (Some("fees"), Some(2), Some(41)));
        assert_eq!((letter.attempts, letter.redrives), (Some(5), 0));
        assert_eq!(
            letter.error.as_ref().map(String::len),
            Some(4_096),
            "a long error is shortened"
        );

        let again =
            letter.event(Audience::OwnGroup).expect("the dead letter records its source topic");
        assert_eq!((&*again.topic, &again.key, &again.value), ("fees", &event.key, &event.value));
        let names: Vec<_> = again.headers.iter().map(RecordHeader::key).collect();
        assert_eq!(names, ["source", REDRIVE_ORIGIN, REDRIVES, REDRIVE_GROUP, REDRIVE_TIMESTAMP]);
    }

    #[test]
    fn a_dead_letter_with_only_a_location_accepts_only_its_own_event() {
        let event = Record { value: Some("120".into()), ..event() };
        let place = written_by(write_location_only, &event);
        assert!(!place.has_event() && place.can_be_redriven());
        let redriven = |letter: DeadLetter| letter.event(Audience::OwnGroup).unwrap();
        assert_eq!(redriven(place.with_event(&event).unwrap()), redriven(letter(&event)));
        for other in [
            Record { offset: 42, ..event.clone() },
            Record { timestamp: TimestampMs::new(1), ..event.clone() },
            Record { key: None, ..event.clone() },
            Record { value: None, ..event },
        ] {
            assert_eq!(place.with_event(&other), None);
        }
    }

    #[test]
    fn a_dead_letter_with_only_a_location_omits_a_long_key_and_a_redrive_restores_it() {
        let key = Some("k".repeat(LOCATION_KEY_BYTES_MAX + 1).into());
        let event = Record { key, ..event() };
        let place = written_by(write_location_only, &event);
        assert_eq!(place.record.key, None);

        let redriven = place.with_event(&event).unwrap().event(Audience::OwnGroup).unwrap();
        assert_eq!(redriven.key, event.key);
    }

    #[test]
    fn only_a_dead_letter_in_a_dead_letter_topic_needs_no_second_one() {
        for (topic, template, expected) in [
            ("fees.dlq", "{topic}.dlq", true),
            ("court.dlq.fees", "{topic}.dlq", true),
            ("rejected", "rejected", true),
            ("fees", "{topic}.dlq", false),
            ("permits", "rejected", false),
        ] {
            let plain = Record { topic: topic.into(), ..event() };
            assert!(!is_stored_letter(&plain, template), "{topic}");
            let marked = Record { headers: vec![header(TOPIC_HEADER, "fees")], ..plain };
            assert_eq!(is_stored_letter(&marked, template), expected, "{topic}");
        }
    }

    #[test]
    fn a_redriven_event_gets_a_new_timestamp_and_records_its_original_time() {
        let first = letter(&event())
            .event(Audience::OwnGroup)
            .expect("the dead letter records its source topic");
        assert_eq!(first.timestamp, None, "the event gets its timestamp when it is published");
        let timestamp = TimestampMs::new(9_000);
        let again = Record { headers: first.headers, timestamp, ..event() };
        assert_eq!(again.happened_at(), event().timestamp);
        assert_eq!(event().happened_at(), event().timestamp);
        assert_eq!(
            letter(&again).timestamp,
            Some(event().timestamp),
            "the original time survives repeated failures"
        );
    }

    #[test]
    fn redrives_are_counted_and_addressed_to_their_group() {
        let first = letter(&event())
            .event(Audience::OwnGroup)
            .expect("the dead letter records its source topic");
        let again = Record { headers: first.headers, ..event() };
        assert!(is_for_others(&again, "audit") && !is_for_others(&again, "sms"));
        let second = letter(&again);
        assert_eq!(second.redrives, 1);
        let elsewhere =
            second.event(Audience::Topic("fees.checked")).expect("the target topic is specified");
        assert_eq!(redrives(&Record { headers: elsewhere.headers.clone(), ..event() }), 2);
        assert!(elsewhere.headers.iter().all(|header| header.key() != REDRIVE_GROUP));
        let moved = second
            .event(Audience::Group("texts"))
            .expect("the dead letter records its source topic");
        let moved = Record { headers: moved.headers, ..event() };
        assert!(is_for_others(&moved, "sms") && !is_for_others(&moved, "texts"));
    }

    #[test]
    fn dead_letters_of_other_systems_are_read_as_far_as_possible() {
        let headers = vec![RecordHeader::new("x-original-topic", Some("fees".into()))];
        let foreign = DeadLetter::read(Record { headers, ..event() });
        assert_eq!((foreign.topic.as_deref(), foreign.offset), (Some("fees"), None));
        let unknown = DeadLetter::read(event());
        let error = unknown
            .event(Audience::OwnGroup)
            .expect_err("the dead letter does not record its source topic");
        assert_eq!(
            error.to_string(),
            "fees/2@41 does not record its source topic: specify a topic"
        );
        assert!(unknown.event(Audience::Topic("fees")).is_ok());
    }
}
