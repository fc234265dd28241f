//! Labels: what the writer of a stream tells the nodes about it.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use super::StreamError;
use crate::TimestampMs;
use crate::limits::{LABEL_TEXT_BYTES_MAX, STREAM_OVERDUE_MS};
use crate::record::{Record, RecordHeader};

/// The header with a [`Label`]. Only the last event of an append may have it.
pub const LABEL_HEADER: &str = "quipu-label";

/// Whether a stream expects more events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// More events will follow.
    Open,
    /// The stream is open, and waits for a person.
    Stuck,
    /// The stream is finished.
    Closed,
}

impl Phase {
    /// Every phase.
    pub const ALL: [Self; 3] = [Self::Open, Self::Stuck, Self::Closed];

    /// The name in a label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Stuck => "stuck",
            Self::Closed => "closed",
        }
    }

    /// The phase with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// A stuck stream counts as open.
    #[must_use]
    pub const fn is_open(self) -> bool {
        !matches!(self, Self::Closed)
    }
}

/// The state of a stream, until a later event has another label. As text it is `PHASE DUE TEXT`,
/// such as `open 1798761600000 RUNNING` or `closed -`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Label {
    /// Whether the stream expects more events.
    pub phase: Phase,
    /// The time by which the next event is due.
    pub due: Option<TimestampMs>,
    /// Up to 200 bytes, without control characters. Lists filter by its words.
    pub text: String,
}

impl Label {
    /// The text of a stream whose start is not answered yet, by which a list selects it.
    pub const PENDING: &'static str = "PENDING";

    /// The label of an event, if it has a valid one.
    #[must_use]
    pub fn of(record: &Record) -> Option<Self> {
        Self::decode(record.header(LABEL_HEADER).flatten()?).ok()
    }

    /// Parses the value of the header.
    ///
    /// # Errors
    /// [`StreamError::Label`].
    pub fn decode(value: &[u8]) -> Result<Self, StreamError> {
        str::from_utf8(value).map_err(|_| malformed("it is not UTF-8"))?.parse()
    }

    /// The header that sets this label.
    #[must_use]
    pub fn header(&self) -> RecordHeader {
        RecordHeader::new(LABEL_HEADER, Some(self.to_string().into()))
    }

    /// The label of a stream that gets a request at `now`. An answer is due at once.
    #[must_use]
    pub fn after_request(previous: Option<&Self>, now: TimestampMs) -> Self {
        let Some(previous) = previous else {
            return Self { phase: Phase::Open, due: Some(now), text: Self::PENDING.to_owned() };
        };
        Self { due: Some(previous.due.map_or(now, |due| due.min(now))), ..previous.clone() }
    }

    /// Whether the stream is open, and its next event is at least five minutes late.
    #[must_use]
    pub fn is_overdue(&self, now: TimestampMs) -> bool {
        let is_late = |due: TimestampMs| now.get().saturating_sub(due.get()) >= STREAM_OVERDUE_MS;
        self.phase.is_open() && self.due.is_some_and(is_late)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phase.as_str())?;
        match self.due {
            Some(due) => write!(f, " {}", due.get())?,
            None => f.write_str(" -")?,
        }
        if self.text.is_empty() { Ok(()) } else { write!(f, " {}", self.text) }
    }
}

impl FromStr for Label {
    type Err = StreamError;

    fn from_str(label: &str) -> Result<Self, StreamError> {
        let mut parts = label.splitn(3, ' ');
        let Some(phase) = parts.next().and_then(Phase::named) else {
            return Err(malformed("its phase is not open, stuck or closed"));
        };

        let due = parts.next().filter(|due| *due != "-").map(str::parse::<i64>).transpose();
        let due =
            due.map_err(|_| malformed("its time is neither - nor milliseconds since 1970"))?;

        let text = parts.next().unwrap_or_default();
        if text.len() > LABEL_TEXT_BYTES_MAX {
            return Err(malformed("its text is too long"));
        }
        if text.contains(char::is_control) {
            return Err(malformed("its text has a control character"));
        }
        Ok(Self { phase, due: due.map(TimestampMs::new), text: text.to_owned() })
    }
}

const fn malformed(reason: &'static str) -> StreamError {
    StreamError::Label { reason }
}

/// Checks the label of an append, and returns it.
pub(super) fn of_append(events: &[Record]) -> Result<Option<Label>, StreamError> {
    let Some((last, others)) = events.split_last() else { return Ok(None) };
    if others.iter().any(|event| event.header(LABEL_HEADER).is_some()) {
        return Err(malformed("it is not on the last event"));
    }

    let mut headers = last.headers.iter().filter(|header| header.key() == LABEL_HEADER);
    let Some(header) = headers.next() else { return Ok(None) };
    if headers.next().is_some() {
        return Err(malformed("the event has two"));
    }
    Label::decode(header.value().ok_or_else(|| malformed("it has no value"))?).map(Some)
}
