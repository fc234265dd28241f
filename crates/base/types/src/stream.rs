//! Streams: the records of one key in a store. The leader and the test broker both check and decide
//! a write with [`Write`].

mod hold;
mod label;
mod labelled;
mod list;
pub mod request;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use bytes::Bytes;

use crate::dead_letters::REDRIVE_COUNT;
use crate::limits::{
    BATCH_BYTES_MAX_DEFAULT, EVENT_ID_BYTES_MAX, LABEL_TEXT_BYTES_MAX, STREAM_CALL_EVENTS_MAX,
    STREAM_NAME_BYTES_MAX, STREAM_READ_BYTES_MAX,
};
use crate::record::{BatchBuilder, PushError, Record, RecordHeader, ValidatedBatch};
use crate::{Offset, OperationError, TimestampMs, partition_for_key};
pub use hold::Hold;
pub use label::{LABEL_HEADER, Label, Phase};
pub use labelled::{Labelled, Origin, name_of};
pub use list::{Count, Counts, Filter, Found, Holder, Listed, Order, Query};

/// The header with the event's revision, in decimal. Only the leader writes it.
pub const REVISION_HEADER: &str = "quipu-revision";
/// The header that marks the final record of a deleted stream. Only the leader writes it.
pub const DELETED_HEADER: &str = "quipu-deleted";
/// The header with the principal that wrote the event. Only the leader writes it.
pub const AUTHOR_HEADER: &str = "quipu-author";
/// The header that marks a [`request`], with the units that its author has used. Only the leader
/// writes it.
pub const REQUEST_HEADER: &str = "quipu-request";
/// The header with the event's id.
pub const ID_HEADER: &str = "ce_id";
/// The headers that a new event must not have.
pub const RESERVED_HEADERS: [&str; 5] =
    [REVISION_HEADER, DELETED_HEADER, AUTHOR_HEADER, REQUEST_HEADER, REDRIVE_COUNT];
/// The headers that are true only of a stream's own event, and that a copy must not have. A
/// redriven deletion keeps [`DELETED_HEADER`], which is all that shows its type.
pub const STORE_HEADERS: [&str; 4] = [REVISION_HEADER, AUTHOR_HEADER, REQUEST_HEADER, LABEL_HEADER];
/// The topic setting that is `on` for a store.
pub const SETTING: &str = "streams";
/// The number of partitions of a store, unless its creator or a policy chooses one.
pub const PARTITIONS_DEFAULT: u32 = 12;
/// The principal of a caller without a login.
pub const ANONYMOUS: &str = "anonymous";

/// The condition of a write. As text it is `any`, `no-stream`, `exists` or a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expected {
    /// There is no condition.
    #[default]
    Any,
    /// The stream has no events.
    NoStream,
    /// The stream has events.
    Exists,
    /// The stream's last event has this revision. 0 is the same as `NoStream`.
    Revision(u64),
}

impl Expected {
    /// Whether the condition holds for a stream whose last revision is `head`.
    #[must_use]
    pub const fn holds(self, head: u64) -> bool {
        match self {
            Self::Any => true,
            Self::NoStream => head == 0,
            Self::Exists => head > 0,
            Self::Revision(revision) => head == revision,
        }
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::NoStream => f.write_str("no-stream"),
            Self::Exists => f.write_str("exists"),
            Self::Revision(revision) => revision.fmt(f),
        }
    }
}

impl FromStr for Expected {
    type Err = StreamError;

    fn from_str(text: &str) -> Result<Self, StreamError> {
        match text {
            "any" => Ok(Self::Any),
            "no-stream" | "no_stream" => Ok(Self::NoStream),
            "exists" => Ok(Self::Exists),
            _ => text
                .parse()
                .map(Self::Revision)
                .map_err(|_| StreamError::Condition { text: format!("{text:.64}") }),
        }
    }
}

/// The end of a stream. The default is that of a stream that does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    pub revision: u64,
    pub is_deleted: bool,
}

impl Head {
    /// The revisions that a read requests: up to `max` revisions starting at `from`, or only the
    /// last revision if `from` is `None`. A `max` of 0 stands for [`STREAM_CALL_EVENTS_MAX`].
    ///
    /// # Errors
    /// [`StreamError::Deleted`].
    pub fn to_read(
        self,
        stream: &str,
        from: Option<u64>,
        max: u32,
    ) -> Result<RangeInclusive<u64>, StreamError> {
        if self.is_deleted {
            return Err(StreamError::Deleted { stream: stream.to_owned() });
        }
        let limit = STREAM_CALL_EVENTS_MAX as u64;
        let count = if max == 0 { limit } else { limit.min(max.into()) };
        let first = from.unwrap_or(self.revision).max(1);
        Ok(first..=self.revision.min(first.saturating_add(count - 1)))
    }
}

/// Maximum size in bytes of the result of a read that requests `events` events. A node reserves
/// this much memory before it knows the events' sizes. The limit is lower for few events, so that
/// many short reads can run concurrently.
#[must_use]
pub fn page_bytes_max(events: usize) -> usize {
    const BYTES_PER_EVENT: usize = 64 << 10;
    events.saturating_mul(BYTES_PER_EVENT).clamp(BATCH_BYTES_MAX_DEFAULT, STREAM_READ_BYTES_MAX)
}

/// What a stored record says about its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub stream: &'a [u8],
    pub id: &'a [u8],
    /// The head of the stream directly after this record was appended.
    pub head: Head,
}

impl<'a> Entry<'a> {
    /// Returns `None` for a record that belongs to no stream, such as a redriven copy.
    #[must_use]
    pub fn of(record: &'a Record) -> Option<Self> {
        if record.header(REDRIVE_COUNT).is_some() {
            return None;
        }

        let revision_text = record.header(REVISION_HEADER).flatten()?;
        let revision = str::from_utf8(revision_text).ok()?.parse().ok()?;
        let is_deleted = record.header(DELETED_HEADER).is_some();
        let stream = record.key.as_ref()?;
        let id = record.header(ID_HEADER).flatten()?;
        Some(Self { stream, id, head: Head { revision, is_deleted } })
    }
}

/// Whether a record is a redriven copy that cannot be mistaken for an event of a stream. A store
/// accepts no other record from a producer.
#[must_use]
pub fn is_valid_copy(record: &Record) -> bool {
    record.header(REDRIVE_COUNT).is_some()
        && !record.headers.iter().any(|header| STORE_HEADERS.contains(&header.key()))
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Appended {
    pub first_revision: u64,
    pub last_revision: u64,
    /// The offset of the first event.
    pub offset: Offset,
    /// Whether the stream already had all the events, so that nothing was stored.
    pub is_duplicate: bool,
}

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub events: Vec<(Offset, Record)>,
    /// The last revision, or 0 if the stream does not exist.
    pub head: u64,
    /// The cluster's time.
    pub now: TimestampMs,
}

/// An append, a request or a deletion that has passed the checks that need no state.
#[derive(Clone, Debug)]
pub struct Write {
    stream: String,
    expected: Expected,
    ids: Vec<String>,
    /// The events to store. They are kept encoded, because a write may have to wait, and decoded
    /// headers can take thirty times as much memory.
    events: ValidatedBatch,
    is_deletion: bool,
    /// The phase of the label that the writer has set.
    phase: Option<Phase>,
    author: Bytes,
    request: Option<Box<request::Checked>>,
}

impl Write {
    /// Checks an append. The keys and timestamps of `events` are not used.
    ///
    /// # Errors
    /// The name, the number of events, or the id or a header of an event is invalid.
    pub fn append(
        stream: String,
        expected: Expected,
        events: Vec<Record>,
    ) -> Result<Self, StreamError> {
        check_name(&stream)?;
        check_count(events.len())?;
        let phase = label::of_append(&events)?.map(|label| label.phase);

        let mut ids = Vec::new();
        let mut seen_ids = BTreeSet::new();
        let mut builder = BatchBuilder::new(TimestampMs::default());
        for (index, event) in events.into_iter().enumerate() {
            if let Some(header) = RESERVED_HEADERS.iter().find(|it| event.header(it).is_some()) {
                return Err(StreamError::ReservedHeader { index, header });
            }
            let id = valid_id(&event).ok_or(StreamError::Id { index })?;
            if !seen_ids.insert(id.to_owned()) {
                return Err(StreamError::IdTwice { index, id: id.to_owned() });
            }
            ids.push(id.to_owned());
            builder.push(&Record { timestamp: TimestampMs::default(), key: None, ..event })?;
        }

        let events = builder.finish_plain();
        Ok(Self {
            stream,
            expected,
            ids,
            events,
            is_deletion: false,
            phase,
            author: ANONYMOUS.into(),
            request: None,
        })
    }

    /// Checks a deletion, whose final record gets the id `id`.
    ///
    /// # Errors
    /// The name or the id is invalid.
    pub fn delete(stream: String, expected: Expected, id: String) -> Result<Self, StreamError> {
        let headers = vec![RecordHeader::new(ID_HEADER, Some(id.into()))];
        let write = Self::append(stream, expected, vec![Record { headers, ..Record::default() }])?;
        Ok(Self { is_deletion: true, ..write })
    }

    /// Sets the author, which is otherwise [`ANONYMOUS`].
    #[must_use]
    pub fn by(self, author: &str) -> Self {
        Self { author: author.to_owned().into(), ..self }
    }

    /// The name of the stream.
    #[must_use]
    pub fn stream(&self) -> &str {
        &self.stream
    }

    /// The condition.
    #[must_use]
    pub const fn expected(&self) -> Expected {
        self.expected
    }

    /// Whether the write ends the stream.
    #[must_use]
    pub const fn is_deletion(&self) -> bool {
        self.is_deletion
    }

    /// The ids of the events, in order. That of a request is its [`request::Stored::id`].
    pub fn ids(&self) -> impl Iterator<Item = &[u8]> {
        self.ids.iter().map(|id| match &self.request {
            Some(request) => request.id.as_slice(),
            None => id.as_bytes(),
        })
    }

    /// Returns the earlier result if the write is a duplicate, and `None` if it must be stored.
    /// `found` has, for each of [`Self::ids`], the revision and offset of the stream's retained
    /// event with that id.
    ///
    /// # Errors
    /// The stream is deleted, has only some of the ids, or is not as expected.
    pub fn decide(
        &self,
        head: Head,
        found: &[Option<(u64, Offset)>],
    ) -> Result<Option<Appended>, StreamError> {
        if let Some(earlier_result) = self.earlier_result(head, found) {
            return Ok(Some(earlier_result));
        }

        if head.is_deleted {
            return Err(StreamError::Deleted { stream: self.stream.clone() });
        }
        for (id, stored_event) in self.ids.iter().zip(found) {
            if let Some((revision, _)) = *stored_event {
                return Err(StreamError::IdInUse {
                    stream: self.stream.clone(),
                    id: id.clone(),
                    revision,
                });
            }
        }
        if !self.expected.holds(head.revision) {
            return Err(StreamError::Conflict {
                stream: self.stream.clone(),
                expected: self.expected,
                actual: head.revision,
            });
        }
        Ok(None)
    }

    /// The result of the write that this one repeats, if the stream has all of its events.
    fn earlier_result(&self, head: Head, found: &[Option<(u64, Offset)>]) -> Option<Appended> {
        for &stored_event in found {
            let (revision, _) = stored_event?;
            // An equal id proves a retry only if the stored record is of the same kind. A deletion
            // must match the record that deleted the stream, and an append must not.
            let is_final_record = head.is_deleted && revision == head.revision;
            if is_final_record != self.is_deletion {
                return None;
            }
        }

        let &(first_revision, offset) = found.iter().flatten().min()?;
        let &(last_revision, _) = found.iter().flatten().max()?;
        Some(Appended { first_revision, last_revision, offset, is_duplicate: true })
    }

    /// Builds the batch that stores this write in a stream whose last revision is `head`.
    ///
    /// # Errors
    /// An event exceeds a limit of batches.
    pub fn batch(&self, head: u64, now: TimestampMs) -> Result<ValidatedBatch, StreamError> {
        self.batch_with(head, now, &[])
    }

    /// Like [`Self::batch`], and adds the headers that [`Self::admit_request`] returned.
    ///
    /// # Errors
    /// An event exceeds a limit of batches.
    pub fn batch_with(
        &self,
        head: u64,
        now: TimestampMs,
        headers: &[RecordHeader],
    ) -> Result<ValidatedBatch, StreamError> {
        let key = Some(Bytes::from(self.stream.clone()));
        let header = |name, value: String| RecordHeader::new(name, Some(value.into()));
        let mut builder = BatchBuilder::new(now);

        for (event, revision) in self.events.records_of(self.events.section()).zip(head + 1..) {
            let (_, event) = event.expect("the builder has encoded it");
            let mut record = Record { timestamp: now, key: key.clone(), ..event };
            record.headers.push(header(REVISION_HEADER, revision.to_string()));
            record.headers.push(RecordHeader::new(AUTHOR_HEADER, Some(self.author.clone())));
            record.headers.extend_from_slice(headers);
            if self.is_deletion {
                record.headers.push(header(DELETED_HEADER, "true".into()));
            }
            builder.push(&record)?;
        }
        Ok(builder.finish_plain())
    }

    /// The result after [`Self::batch`] for `head` was stored at `offset`.
    #[must_use]
    pub const fn stored(&self, head: u64, offset: Offset) -> Appended {
        let last_revision = head + self.ids.len() as u64;
        Appended { first_revision: head + 1, last_revision, offset, is_duplicate: false }
    }
}

fn valid_id(event: &Record) -> Option<&str> {
    let mut ids = event.headers.iter().filter(|header| header.key() == ID_HEADER);
    let id = str::from_utf8(ids.next()?.value()?).ok()?;
    let has_second_id = ids.next().is_some();
    if has_second_id || !(1..=EVENT_ID_BYTES_MAX).contains(&id.len()) {
        return None;
    }
    Some(id)
}

/// Checks the name of a stream.
///
/// # Errors
/// [`StreamError::Name`].
pub fn check_name(name: &str) -> Result<(), StreamError> {
    let is_valid = (1..=STREAM_NAME_BYTES_MAX).contains(&name.len());
    if is_valid { Ok(()) } else { Err(StreamError::Name { actual: name.len() }) }
}

/// Checks the number of events of an append.
///
/// # Errors
/// [`StreamError::Count`].
pub fn check_count(actual: usize) -> Result<(), StreamError> {
    let is_valid = (1..=STREAM_CALL_EVENTS_MAX).contains(&actual);
    if is_valid { Ok(()) } else { Err(StreamError::Count { actual }) }
}

/// Checks the name of a stream, and that it is in `partition` of a store with `partitions`.
///
/// # Errors
/// [`StreamError::Name`], [`StreamError::Partition`].
pub fn check_place(name: &str, partition: u32, partitions: u32) -> Result<(), StreamError> {
    check_name(name)?;
    let expected = partition_for_key(name.as_bytes(), partitions);
    if partition == expected {
        return Ok(());
    }
    Err(StreamError::Partition { stream: name.to_owned(), partition, expected })
}

/// The reason why a call for a stream or a store is rejected. `index` counts events from 0.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum StreamError {
    #[error("the stream's name has {actual} bytes: use 1 to {STREAM_NAME_BYTES_MAX}")]
    #[op(InvalidStream, actual, limit = STREAM_NAME_BYTES_MAX)]
    Name { actual: usize },
    #[error("stream {stream:?} is in partition {expected}, not in {partition}")]
    #[op(InvalidStream, stream, partition, expected)]
    Partition { stream: String, partition: u32, expected: u32 },
    #[error("{text:?} is not an expected revision: use a number, any, no-stream or exists")]
    #[op(InvalidAppend, expected = text)]
    Condition { text: String },
    #[error("the append has {actual} events: send 1 to {STREAM_CALL_EVENTS_MAX}")]
    #[op(InvalidAppend, actual, limit = STREAM_CALL_EVENTS_MAX)]
    Count { actual: usize },
    #[error(
        "the event at index {index} needs an id: one header {ID_HEADER} with 1 to \
         {EVENT_ID_BYTES_MAX} bytes of UTF-8"
    )]
    #[op(InvalidAppend, index, limit = EVENT_ID_BYTES_MAX)]
    Id { index: usize },
    #[error("the event at index {index} repeats the id {id:?}: give each event its own id")]
    #[op(InvalidAppend, index, id)]
    IdTwice { index: usize, id: String },
    #[error("the event at index {index} has the header {header}, which is reserved: remove it")]
    #[op(InvalidAppend, index, header)]
    ReservedHeader { index: usize, header: &'static str },
    #[error(
        "the label is invalid, because {reason}: give the last event one header {LABEL_HEADER} with \
         `PHASE DUE TEXT`, and up to {LABEL_TEXT_BYTES_MAX} bytes of text"
    )]
    #[op(InvalidAppend, reason, limit = LABEL_TEXT_BYTES_MAX)]
    Label { reason: &'static str },
    #[error("the request for a list of streams is invalid: {reason}")]
    #[op(InvalidListing, reason)]
    Listing { reason: String },
    #[error(
        "stream {stream:?} is open, and cannot be deleted: close it first, or end its instance with \
         `quipu flow cancel` or `quipu flow terminate`"
    )]
    #[op(StreamHeld, stream)]
    Open { stream: String },
    #[error(
        "the stream that starts at offset {floor} of store {topic} is open, or closed less than the \
         retention time ago (a day if that is unlimited): delete only earlier records, because no \
         force passes it"
    )]
    #[op(StreamHeld, topic, floor)]
    Held { topic: String, floor: u64 },
    #[error(
        "stream {stream:?} has expired, because it has lost its first event or closed more than \
         half its retention time ago: use a new stream"
    )]
    #[op(StreamExpired, stream)]
    Expired { stream: String },
    #[error(
        "stream {stream:?} has the id {id:?} at revision {revision} from a different write: repeat \
         a write unchanged, or use new ids"
    )]
    #[op(EventIdInUse, stream, id, revision)]
    IdInUse { stream: String, id: String, revision: u64 },
    #[error(
        "stream {stream:?} is at revision {actual}, but the write expected {expected}: read the \
         stream and decide again"
    )]
    #[op(StreamConflict, stream, expected, actual)]
    Conflict { stream: String, expected: Expected, actual: u64 },
    #[error("stream {stream:?} was deleted, and can be neither read nor written")]
    #[op(StreamDeleted, stream)]
    Deleted { stream: String },
    #[error(
        "the events of stream {stream:?} before revision {first} were removed by retention or by \
         an operator: read from revision {first}"
    )]
    #[op(HistoryTruncated, stream, first)]
    Truncated { stream: String, first: u64 },
    #[error(
        "{topic} is not a store, so it has no streams: use a topic that was created with \
         streams=on, by its own name"
    )]
    #[op(NotAStore, topic)]
    NotAStore { topic: String },
    #[error(
        "topic {topic} is a store, which accepts only appends to its streams: use `quipu stream \
         append`, or append with a Quipu client or over HTTP"
    )]
    #[op(StreamsOnly, topic)]
    StreamsOnly { topic: String },
    #[error(transparent)]
    Record(#[from] PushError),
    #[error(transparent)]
    Request(#[from] request::RequestError),
}
