//! The `CloudEvents` attributes that this crate knows, and the rules for their values.

use std::borrow::Cow;

use bytes::Bytes;
use quipu_client::{CAUSATION_ID, CORRELATION_ID, RecordHeader, TimestampMs};
use quipu_types::limits::RECORD_HEADERS_MAX;

use crate::error::{EnvelopeError, QUOTED_CHARS_MAX, shorten};

/// Maximum length of an attribute. It is also the limit of the client for causation ids.
pub(super) const ATTRIBUTE_BYTES_MAX: usize = 512;
/// Maximum length of a correlation id. The client does not propagate a longer one.
const CORRELATION_BYTES_MAX: usize = 256;
/// The only version of `CloudEvents` that is written and read.
pub(super) const SPEC_VERSION: &str = "1.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attribute {
    SpecVersion,
    Id,
    Source,
    Type,
    ContentType,
    Schema,
    Time,
    Version,
    CorrelationId,
    CausationId,
    Tenant,
    User,
}

/// The header of each attribute. It must be in the order of the variants, because
/// `attribute as usize` is the index.
const HEADERS: [(Attribute, &str); 12] = [
    (Attribute::SpecVersion, "ce_specversion"),
    (Attribute::Id, "ce_id"),
    (Attribute::Source, "ce_source"),
    (Attribute::Type, "ce_type"),
    (Attribute::ContentType, "content-type"),
    (Attribute::Schema, "ce_dataschema"),
    (Attribute::Time, "ce_time"),
    (Attribute::Version, "ce_eventversion"),
    (Attribute::CorrelationId, CORRELATION_ID),
    (Attribute::CausationId, CAUSATION_ID),
    (Attribute::Tenant, "ce_tenant"),
    (Attribute::User, "ce_authid"),
];

const _: () = {
    let mut index = 0;
    while index < HEADERS.len() {
        let (attribute, _) = HEADERS[index];
        assert!(attribute as usize == index, "HEADERS must be in the order of the variants");
        index += 1;
    }
};

impl Attribute {
    /// The attribute whose `CloudEvents` name is `name`, as in a field of a structured event.
    pub(super) fn named(name: &str) -> Option<Self> {
        HEADERS.iter().map(|(attribute, _)| *attribute).find(|it| it.name() == name)
    }

    pub(super) const fn header(self) -> &'static str {
        let (_, header) = HEADERS[self as usize];
        header
    }

    /// The attribute's name in `CloudEvents`: its header without `ce_`. The only header without
    /// that prefix is `content-type`, whose attribute is `datacontenttype`.
    pub(super) fn name(self) -> &'static str {
        self.header().strip_prefix("ce_").unwrap_or("datacontenttype")
    }

    /// Creates the attribute's header, if a reader would accept the length of the value.
    pub(super) fn with(self, value: impl Into<Bytes>) -> Result<RecordHeader, EnvelopeError> {
        let value = value.into();
        self.check_length(value.len())?;
        Ok(RecordHeader::new(self.header(), Some(value)))
    }

    pub(super) fn invalid(self, found: &str, expected: &'static str) -> EnvelopeError {
        let found = shorten(found, QUOTED_CHARS_MAX);
        EnvelopeError::Invalid { attribute: self.name(), found, expected }
    }

    fn check_length(self, actual: usize) -> Result<(), EnvelopeError> {
        let limit =
            if self == Self::CorrelationId { CORRELATION_BYTES_MAX } else { ATTRIBUTE_BYTES_MAX };
        if actual == 0 {
            return Err(EnvelopeError::Empty { attribute: self.name() });
        }
        if actual > limit {
            return Err(EnvelopeError::TooLong { attribute: self.name(), actual, limit });
        }
        Ok(())
    }
}

/// The attributes of one event. Each was given once, as text of an allowed length.
#[derive(Debug, Default)]
pub(super) struct Attributes<'a>([Option<Cow<'a, str>>; HEADERS.len()]);

/// The values of the attributes that are not free text.
pub(super) struct TypedAttributes {
    pub(super) version: u32,
    pub(super) time: Option<TimestampMs>,
}

impl<'a> Attributes<'a> {
    pub(super) fn of_headers(headers: &'a [RecordHeader]) -> Result<Self, EnvelopeError> {
        if headers.len() > RECORD_HEADERS_MAX {
            return Err(EnvelopeError::TooManyHeaders { actual: headers.len() });
        }

        let mut attributes = Self::default();
        for header in headers {
            let key = header.key();
            let Some((attribute, _)) = HEADERS.iter().find(|(_, name)| *name == key) else {
                continue;
            };
            let value = header.value().map_or(&[][..], |value| &value[..]);
            let text = str::from_utf8(value)
                .map_err(|_| attribute.invalid(&String::from_utf8_lossy(value), "UTF-8 text"))?;
            attributes.set(*attribute, text.into())?;
        }
        Ok(attributes)
    }

    pub(super) fn set(
        &mut self,
        attribute: Attribute,
        value: Cow<'a, str>,
    ) -> Result<(), EnvelopeError> {
        attribute.check_length(value.len())?;
        match self.0[attribute as usize].replace(value) {
            Some(_) => Err(EnvelopeError::Repeated { attribute: attribute.name() }),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, attribute: Attribute) -> Option<&str> {
        self.0[attribute as usize].as_deref()
    }

    /// Checks and parses the attributes that are not free text.
    pub(super) fn parse(&self) -> Result<TypedAttributes, EnvelopeError> {
        if let Some(spec_version) = self.get(Attribute::SpecVersion)
            && spec_version != SPEC_VERSION
        {
            return Err(Attribute::SpecVersion.invalid(spec_version, SPEC_VERSION));
        }

        Ok(TypedAttributes {
            version: self.get(Attribute::Version).map_or(Ok(1), parse_version)?,
            time: self.get(Attribute::Time).map(parse_time).transpose()?,
        })
    }
}

fn parse_version(text: &str) -> Result<u32, EnvelopeError> {
    match text.parse::<u32>() {
        Ok(0) | Err(_) => Err(Attribute::Version.invalid(text, "a number from 1 to 4294967295")),
        Ok(version) => Ok(version),
    }
}

fn parse_time(text: &str) -> Result<TimestampMs, EnvelopeError> {
    match text.parse::<jiff::Timestamp>() {
        Ok(time) => Ok(TimestampMs::new(time.as_millisecond())),
        Err(_) => Err(Attribute::Time.invalid(text, "a time such as 2026-01-01T00:00:00Z")),
    }
}

/// A content type without its parameters, in lower case.
pub(super) fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Whether a content type declares JSON.
pub(super) fn is_json(content_type: &str) -> bool {
    let media_type = media_type(content_type);
    media_type.ends_with("/json") || media_type.ends_with("+json")
}
