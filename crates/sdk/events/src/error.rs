//! The errors of publishing and reading typed events.

use std::fmt;
use std::sync::Arc;

use quipu_client::{Effect, ErrorCode, Retry};
use quipu_types::limits::RECORD_HEADERS_MAX;

use crate::envelope::EventId;

/// Maximum number of characters of a value that an error quotes.
pub(crate) const QUOTED_CHARS_MAX: usize = 64;
/// Maximum number of characters that an error takes from a message of serde or of a panic. Such a
/// message may quote a whole value.
pub(crate) const REASON_CHARS_MAX: usize = 200;
/// Number of failed events that the message of a [`BatchError`] names.
const NAMED_EVENTS_MAX: usize = 3;

/// The reason why the attributes of an event are invalid. Attributes have their `CloudEvents`
/// names: `id` is the header `ce_id`, or the field `id` of a structured event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnvelopeError {
    /// Nothing identifies the type of the event.
    #[error(
        "the record has no event type: set the header ce_type (`quipu pub --type`), or publish a \
         JSON object with a text field \"type\""
    )]
    NoType,
    /// Only a schema registry knows the type of the event.
    #[error(
        "the record has no event type, only a reference to a schema registry: set the header \
         ce_type"
    )]
    OnlySchema,
    /// An attribute is null or empty.
    #[error("event attribute {attribute} is null or empty: give it a value or omit it")]
    Empty {
        /// Its name.
        attribute: &'static str,
    },
    /// An attribute is above its limit.
    #[error("event attribute {attribute} has {actual} bytes; at most {limit} are allowed")]
    TooLong {
        /// Its name.
        attribute: &'static str,
        /// Its length in bytes.
        actual: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// An attribute occurs more than once.
    #[error("event attribute {attribute} is given twice: set it once")]
    Repeated {
        /// Its name.
        attribute: &'static str,
    },
    /// An attribute has a value that is not allowed.
    #[error("event attribute {attribute} is {found:?}; it must be {expected}")]
    Invalid {
        /// Its name.
        attribute: &'static str,
        /// At most 64 characters of the value.
        found: String,
        /// What is allowed.
        expected: &'static str,
    },
    /// The record is a structured event in a format other than JSON.
    #[error(
        "CloudEvents format {content_type:?} is not supported: use application/cloudevents+json, \
         or ce_ headers"
    )]
    UnknownFormat {
        /// At most 64 characters of the header `content-type`.
        content_type: String,
    },
    /// The value of a structured event is invalid.
    #[error("the value is not a CloudEvent in JSON, as its content-type declares: {reason}")]
    Malformed {
        /// What is wrong, and where.
        reason: String,
    },
    /// The record has too many headers.
    #[error("the record has {actual} headers; at most {RECORD_HEADERS_MAX} are allowed")]
    TooManyHeaders {
        /// Their number.
        actual: usize,
    },
}

/// The reason why the data of an event cannot be converted to a Rust type. A retry with the same
/// program fails again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The event has another type.
    #[error("the event has type {found:?}, not {name}")]
    OtherType {
        /// The name of the requested type.
        name: &'static str,
        /// At most 64 characters of the event's type.
        found: String,
    },
    /// The event is newer than the Rust type.
    #[error(
        "{name} has version {found}, but this service reads at most version {known}: upgrade the \
         service"
    )]
    NewerVersion {
        /// The name of the type.
        name: &'static str,
        /// The version of the event.
        found: u32,
        /// The version of the Rust type.
        known: u32,
    },
    /// The event is older than the Rust type, and there is no conversion from its version.
    #[error(
        "{name} has version {found}, which this service cannot convert to version {known}: keep a \
         type for version {found} and name it in #[event(from = …)]"
    )]
    OlderVersion {
        /// The name of the type.
        name: &'static str,
        /// The version of the event.
        found: u32,
        /// The version of the Rust type.
        known: u32,
    },
    /// The data is declared to be something other than JSON.
    #[error("{name} has content type {found:?}: publish it as application/json")]
    ContentType {
        /// The name of the type.
        name: &'static str,
        /// At most 64 characters of the content type.
        found: String,
    },
    /// The value is empty, or the record is a tombstone.
    #[error("{name} has no data: publish it with a JSON value")]
    NoData {
        /// The name of the type.
        name: &'static str,
    },
    /// The data is not JSON, or does not match the Rust type.
    #[error("{name} version {version} is invalid at {path}: {reason}")]
    Data {
        /// The name of the type.
        name: &'static str,
        /// The version of the event.
        version: u32,
        /// The position in the data, such as `$.fees[2].amount`. `$` is the whole value.
        path: String,
        /// What is wrong there.
        reason: String,
    },
    /// The `From` conversion to the next version panicked.
    #[error("the conversion of {name} from version {from} to version {to} panicked: {message}")]
    UpcastPanicked {
        /// The name of the type.
        name: &'static str,
        /// The version that was converted.
        from: u32,
        /// The version that it was converted to.
        to: u32,
        /// The message of the panic.
        message: String,
    },
}

/// The reason why a call of a [`crate::Bus`] failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BusError {
    /// The event cannot be serialized. Nothing was sent.
    #[error("cannot encode {name} as JSON: {reason}")]
    Encode {
        /// The name of the type.
        name: &'static str,
        /// The message of the serializer.
        reason: String,
    },
    /// An attribute, such as the tenant, is invalid. Nothing was sent.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The topic does not exist, and this service may not create it.
    #[error(
        "topic {topic:?} does not exist, and this service may not create it ({reason}): run \
         `quipu topic create {topic}{options}`"
    )]
    MissingTopic {
        /// The topic's name.
        topic: String,
        /// What forbids the creation.
        reason: String,
        /// The options that the command needs, each after a space.
        options: String,
    },
    /// The schema of a type cannot be registered or looked up. No event was sent.
    #[error("cannot register the schema of subject {subject:?}: {error}{}", schema_advice(.error))]
    Schema {
        /// The name of the type, followed by `.v2` in version 2, and so on.
        subject: String,
        /// The cause, such as `INCOMPATIBLE_SCHEMA`.
        error: quipu_client::Error,
    },
    /// The topic validates schemas, and would reject every event of the type. Or it is the store of
    /// an aggregate that could not load the event.
    #[error("topic {topic:?} does not accept {name}: {reason}")]
    NotAccepted {
        /// The name of the type.
        name: &'static str,
        /// The topic's name.
        topic: String,
        /// Why, and what to change.
        reason: String,
    },
    /// An aggregate cannot be loaded, because one of its events is unknown or invalid.
    #[error("cannot load {id:?} of store {store} at revision {revision}: {reason}")]
    Fold {
        /// The store's name.
        store: String,
        /// The aggregate's id.
        id: String,
        /// The event's revision.
        revision: u64,
        /// What is wrong.
        reason: String,
    },
    /// The client or the cluster failed.
    #[error(transparent)]
    Client(#[from] quipu_client::Error),
}

/// What the author of an event type can do about a rejected schema.
fn schema_advice(error: &quipu_client::Error) -> &'static str {
    if error.code() == Some(ErrorCode::IncompatibleSchema) {
        "\nif the change is intended, publish it as a new version: #[event(version = …, from = …)]"
    } else {
        ""
    }
}

impl BusError {
    /// The cluster's stable error code, if the error has one.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        let (Self::Client(error) | Self::Schema { error, .. }) = self else { return None };
        error.code()
    }

    /// For `STREAM_CONFLICT`, the stream's last revision, or 0 if it does not exist.
    #[must_use]
    pub fn actual_revision(&self) -> Option<u64> {
        let Self::Client(error) = self else { return None };
        error.actual_revision()
    }

    /// Whether the operation may have happened.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Client(error) => error.effect(),
            Self::Encode { .. }
            | Self::Envelope(_)
            | Self::MissingTopic { .. }
            | Self::NotAccepted { .. }
            | Self::Fold { .. }
            | Self::Schema { .. } => Effect::None,
        }
    }

    /// Whether, when and where to retry.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Client(error) | Self::Schema { error, .. } => error.retry(),
            Self::Encode { .. }
            | Self::Envelope(_)
            | Self::MissingTopic { .. }
            | Self::Fold { .. }
            | Self::NotAccepted { .. } => Retry::Never,
        }
    }
}

/// The reason why [`crate::Aggregates::change`] failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ChangeError<E> {
    /// The application's decision returned this error. Nothing was stored.
    #[error("{0}")]
    Rejected(E),
    /// The load or the append failed.
    #[error(transparent)]
    Bus(#[from] BusError),
}

/// The reason why a call of a [`crate::BatchPublisher`] failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The event of this call was not added. Other events are not affected.
    #[error(transparent)]
    NotAdded(#[from] BusError),
    /// These events were added, but the cluster did not acknowledge them.
    #[error("{} event(s) of a batch are not acknowledged: {}", .0.len(), FailureSummary(.0))]
    NotStored(Vec<FailedEvent>),
}

/// An event of a batch that the cluster did not acknowledge.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedEvent {
    /// The id that [`crate::BatchPublisher::add`] assigned.
    pub id: EventId,
    /// The position among the events that the publisher accepted, from 0.
    pub index: u64,
    /// The cause. Its `effect()` reports whether the event may be stored nevertheless.
    pub error: quipu_client::Error,
}

/// Formats the first failed events of a list, and the first cause.
struct FailureSummary<'a>(&'a [FailedEvent]);

impl fmt::Display for FailureSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for FailedEvent { id, index, .. } in self.0.iter().take(NAMED_EVENTS_MAX) {
            write!(f, "event {index} ({id}), ")?;
        }
        if self.0.len() > NAMED_EVENTS_MAX {
            write!(f, "and {} more, ", self.0.len() - NAMED_EVENTS_MAX)?;
        }
        if let Some(first) = self.0.first() {
            write!(f, "first cause: {}", first.error)?;
        }
        Ok(())
    }
}

/// An error item of a [`crate::EventStream`] or a [`crate::Replay`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// A record has an invalid envelope. The stream continues after it.
    #[error("{topic}/{partition}@{offset}: {error}")]
    Envelope {
        /// The record's topic.
        topic: Arc<str>,
        /// Its partition.
        partition: u32,
        /// Its offset.
        offset: u64,
        /// What is wrong.
        error: EnvelopeError,
    },
    /// An event of the stream's type cannot be decoded. The stream continues after it.
    #[error("{topic}/{partition}@{offset}: {error}")]
    Decode {
        /// The record's topic.
        topic: Arc<str>,
        /// Its partition.
        partition: u32,
        /// Its offset.
        offset: u64,
        /// What is wrong.
        error: Box<DecodeError>,
    },
    /// The topic cannot be read. The stream ends, except after
    /// [`quipu_client::Error::Undecodable`].
    #[error(transparent)]
    Read(#[from] BusError),
}

/// Removes the middle of a text that has more than `chars_max` characters.
pub(crate) fn shorten(text: &str, chars_max: usize) -> String {
    let count = text.chars().count();
    if count <= chars_max {
        return text.to_owned();
    }

    let chars_per_side = (chars_max - 1) / 2;
    let start = text.chars().take(chars_per_side);
    let end = text.chars().skip(count - chars_per_side);
    start.chain(['…']).chain(end).collect()
}
