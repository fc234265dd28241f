//! Requests: events that a caller without `publish` may add to a stream. The leader chooses their
//! type and their label, so a sender cannot forge the events of the stream's own writers.
//!
//! Source: docs/adr/2027-01-02-authors-and-requests.md.

#[cfg(test)]
mod tests;

use super::labelled::{Labelled, TENANT_HEADER, tenant_hash};
use super::{AUTHOR_HEADER, Expected, ID_HEADER, Label, REQUEST_HEADER, StreamError, Write};
use crate::queue::TYPE_HEADER;
use crate::record::{Record, RecordHeader};
use crate::{OperationError, TimestampMs};

/// The type of every request.
pub const TYPE: &str = "Request";
/// The subject that creates a stream. Every other subject needs an open stream.
pub const START: &str = "start";
/// The header with the subject.
pub const SUBJECT_HEADER: &str = "ce_subject";
/// Maximum size of a request's value.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

const SUBJECT_BYTES_MAX: usize = 128;
/// How many units one author may use in one stream, for each [`kind`] of subject.
const UNITS_MAX: u64 = 1_024;
/// A request uses one unit for this many bytes of its value, rounded up, and at least one.
const UNIT_BYTES: usize = 4 << 10;
/// The headers that a sender may set, each with the largest value that readers of events accept.
const HEADERS: [(&str, usize); 7] = [
    (ID_HEADER, 512),
    ("ce_source", 512),
    (TENANT_HEADER, 512),
    ("ce_correlationid", 256),
    ("ce_causationid", 512),
    ("traceparent", 512),
    ("tracestate", 512),
];
/// Separates the parts of a key. UTF-8 never has this byte, so no key equals the id of an event.
const SEPARATOR: u8 = 0xFF;

/// A request as it was sent.
#[derive(Clone, Debug)]
pub struct NewRequest {
    pub stream: String,
    pub expected: Expected,
    pub subject: String,
    /// Only its value and its headers are used.
    pub event: Record,
}

/// What a [`Write`] knows about its request.
#[derive(Clone, Debug)]
pub(super) struct Checked {
    /// See [`Stored::id`].
    pub(super) id: Vec<u8>,
    allowance: Vec<u8>,
    subject: String,
    units: u64,
    /// The tenant of the author's login.
    tenant: Option<String>,
}

/// What the index keeps of a stored request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The id by which a repeat is recognized. It includes the author and the subject.
    pub id: Vec<u8>,
    /// See [`allowance`].
    pub allowance: Vec<u8>,
    /// The units of the allowance that this request and the earlier ones have used.
    pub used_units: u64,
}

impl Stored {
    /// Returns `None` for an event that is not a request.
    #[must_use]
    pub fn of(record: &Record) -> Option<Self> {
        let used_units = text(record, REQUEST_HEADER)?.parse().ok()?;
        let author = text(record, AUTHOR_HEADER)?;
        let subject = text(record, SUBJECT_HEADER)?;
        let id = key([author, subject, text(record, ID_HEADER)?]);
        Some(Self { id, allowance: allowance(author, subject), used_units })
    }
}

impl NewRequest {
    /// Makes the checks that need no state. `tenant` is that of the author's login.
    ///
    /// # Errors
    /// The name, the subject, the size, a header or the tenant is invalid.
    pub fn check(self, author: &str, tenant: Option<&str>) -> Result<Write, StreamError> {
        let Self { stream, expected, subject, mut event } = self;
        // An operator must be able to read and to type the name of every stream that was started.
        if subject == START && stream.contains(char::is_control) {
            return Err(RequestError::Name.into());
        }

        let value_bytes = event.value.as_ref().map_or(0, |value| value.len());
        check_size(value_bytes)?;
        check_subject(&subject)?;
        check_headers(&event.headers)?;
        if let Some(tenant) = tenant {
            impose_tenant(&mut event, tenant)?;
        }

        event.headers.push(header("ce_specversion", "1.0"));
        event.headers.push(header(TYPE_HEADER, TYPE));
        event.headers.push(header(SUBJECT_HEADER, &subject));
        let write = Write::append(stream, expected, vec![event])?.by(author);

        let request = Checked {
            id: key([author, subject.as_str(), write.ids[0].as_str()]),
            allowance: allowance(author, &subject),
            units: value_bytes.div_ceil(UNIT_BYTES).max(1) as u64,
            subject,
            tenant: tenant.map(str::to_owned),
        };
        Ok(Write { request: Some(Box::new(request)), ..write })
    }
}

impl Write {
    /// The [`allowance`] that the write uses, if it is a request.
    #[must_use]
    pub fn allowance(&self) -> Option<&[u8]> {
        self.request.as_ref().map(|request| request.allowance.as_slice())
    }

    /// Decides about a request that [`Self::decide`] has accepted, given the stream's last revision
    /// and label, and the used units of [`Self::allowance`]. Returns the headers for
    /// [`Self::batch_with`].
    ///
    /// # Errors
    /// The stream does not accept the subject or the tenant, or the allowance is used up.
    pub fn admit_request(
        &self,
        head: u64,
        labelled: Option<&Labelled>,
        used_units: u64,
        now: TimestampMs,
    ) -> Result<Vec<RecordHeader>, StreamError> {
        let request = self.request.as_ref().expect("only a request has an allowance");
        let stream = self.stream.clone();
        let is_start = request.subject == START;
        let label = labelled.map(|it| &it.label);
        if is_start && head > 0 {
            return Err(StreamError::Conflict {
                stream,
                expected: Expected::NoStream,
                actual: head,
            });
        }
        if let Some(tenant) = &request.tenant
            && labelled.is_some_and(|it| has_another_tenant(it, tenant))
        {
            return Err(RequestError::OtherTenant { stream, tenant: tenant.clone() }.into());
        }
        if !is_start && !label.is_some_and(accepts_requests) {
            return Err(RequestError::NotOpen { stream, actual: head }.into());
        }

        let used_units = used_units.saturating_add(request.units);
        if used_units > UNITS_MAX {
            return Err(RequestError::Limit { stream, subject: request.subject.clone() }.into());
        }

        let label = Label::after_request(label, now);
        Ok(vec![header(REQUEST_HEADER, &used_units.to_string()), label.header()])
    }
}

/// A label without text only holds its stream. Nobody would answer a request to it.
fn accepts_requests(label: &Label) -> bool {
    label.phase.is_open() && !label.text.is_empty()
}

fn has_another_tenant(stream: &Labelled, tenant: &str) -> bool {
    stream.tenant_hash != 0 && stream.tenant_hash != tenant_hash(tenant)
}

/// Identifies, within a stream, the requests that share one limit. No author can use up the
/// allowance of another.
#[must_use]
pub fn allowance(author: &str, subject: &str) -> Vec<u8> {
    key([author, kind(subject)])
}

/// A subject up to and including its first dot. A rule for `signal.*` so gives one allowance, and
/// not one for each name that a sender invents.
fn kind(subject: &str) -> &str {
    subject.find('.').map_or(subject, |dot| &subject[..=dot])
}

fn key<const N: usize>(parts: [&str; N]) -> Vec<u8> {
    parts.map(str::as_bytes).join(&SEPARATOR)
}

/// Checks the size of a request's value.
///
/// # Errors
/// [`RequestError::Size`].
pub fn check_size(actual: usize) -> Result<(), StreamError> {
    if actual <= VALUE_BYTES_MAX { Ok(()) } else { Err(RequestError::Size { actual }.into()) }
}

fn check_subject(subject: &str) -> Result<(), RequestError> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    if (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && subject.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(RequestError::Subject { subject: format!("{subject:.130}") })
}

fn check_headers(headers: &[RecordHeader]) -> Result<(), RequestError> {
    for (index, header) in headers.iter().enumerate() {
        let Some((name, limit)) = HEADERS.into_iter().find(|(name, _)| *name == header.key())
        else {
            return Err(RequestError::Header { header: format!("{:.64}", header.key()) });
        };

        let value = header.value().and_then(|value| str::from_utf8(value).ok());
        let is_valid = value.is_some_and(|value| (1..=limit).contains(&value.len()));
        let is_repeated = headers[..index].iter().any(|earlier| earlier.key() == name);
        if !is_valid || is_repeated {
            return Err(RequestError::HeaderValue { header: name, limit });
        }
    }
    Ok(())
}

fn impose_tenant(event: &mut Record, tenant: &str) -> Result<(), RequestError> {
    match text(event, TENANT_HEADER) {
        None => event.headers.push(header(TENANT_HEADER, tenant)),
        Some(claimed) if claimed == tenant => {}
        Some(_) => return Err(RequestError::Tenant { tenant: tenant.to_owned() }),
    }
    Ok(())
}

fn header(name: &str, value: &str) -> RecordHeader {
    RecordHeader::new(name, Some(value.to_owned().into()))
}

fn text<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    str::from_utf8(record.header(name).flatten()?).ok()
}

/// The reason why a request to a stream is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum RequestError {
    #[error("the name of the stream to start has a control character: remove it")]
    #[op(InvalidStream)]
    Name,
    #[error("{subject:?} is not a subject: use 1 to {SUBJECT_BYTES_MAX} of A-Z a-z 0-9 . _ -")]
    #[op(InvalidAppend, subject, limit = SUBJECT_BYTES_MAX)]
    Subject { subject: String },
    #[error(
        "the request has {actual} bytes, and the limit is {VALUE_BYTES_MAX}: store the data \
         elsewhere and send a reference"
    )]
    #[op(InvalidAppend, actual, limit = VALUE_BYTES_MAX)]
    Size { actual: usize },
    #[error(
        "a request cannot have the header {header:?}: send only those for its id, source, tenant \
         and trace"
    )]
    #[op(InvalidAppend, header)]
    Header { header: String },
    #[error(
        "the request's header {header} is invalid: send it once, with 1 to {limit} bytes of UTF-8"
    )]
    #[op(InvalidAppend, header, limit)]
    HeaderValue { header: &'static str, limit: usize },
    #[error("the request names another tenant than that of the login: name {tenant}, or none")]
    #[op(InvalidAppend, tenant)]
    Tenant { tenant: String },
    #[error(
        "stream {stream:?} belongs to another tenant than {tenant}: use a login with the stream's \
         tenant, or with none"
    )]
    #[op(InvalidAppend, stream, tenant)]
    OtherTenant { stream: String, tenant: String },
    #[error(
        "stream {stream:?} is closed, has no label with a text, or does not exist (its revision is \
         {actual}): only an open stream accepts this request"
    )]
    #[op(StreamNotOpen, stream, actual)]
    NotOpen { stream: String, actual: u64 },
    #[error(
        "stream {stream:?} accepts no more requests such as {subject} from this login: the limit \
         is {UNITS_MAX}, where every {UNIT_BYTES} bytes count as one; check the sender for a loop"
    )]
    #[op(RequestLimit, stream, subject, limit = UNITS_MAX)]
    Limit { stream: String, subject: String },
}
