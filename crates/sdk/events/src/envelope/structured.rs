//! Events whose attributes are fields of the JSON value instead of headers.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::attributes::{Attribute, Attributes, is_json};
use crate::error::{EnvelopeError, REASON_CHARS_MAX, shorten};

/// The fields of a structured event. Other fields are skipped without being stored.
#[derive(Default)]
struct Fields<'a> {
    attributes: Attributes<'static>,
    /// The first invalid attribute.
    error: Option<EnvelopeError>,
    data: Option<&'a RawValue>,
    data_base64: Option<&'a RawValue>,
}

/// Reads an event in the JSON format of `CloudEvents`. Returns its attributes and its data.
pub(super) fn read(value: &Bytes) -> Result<(Attributes<'static>, Bytes), EnvelopeError> {
    let mut parser = serde_json::Deserializer::from_slice(value);
    let fields = parser.deserialize_map(Fields::default()).map_err(malformed)?;
    parser.end().map_err(malformed)?;

    let Fields { attributes, error, data, data_base64 } = fields;
    if let Some(error) = error {
        return Err(error);
    }

    let data = match (data, data_base64) {
        (None, None) => Bytes::new(),
        (Some(_), Some(_)) => return Err(malformed("it has both data and data_base64; keep one")),
        (Some(data), None) => {
            let is_text = attributes.get(Attribute::ContentType).is_some_and(|it| !is_json(it));
            if is_text && let Some(text) = text_of(data) {
                Bytes::from(text)
            } else {
                value.slice_ref(data.get().as_bytes())
            }
        }
        (None, Some(encoded)) => {
            let decoded = text_of(encoded).and_then(|text| STANDARD.decode(text).ok());
            decoded.ok_or_else(|| malformed("data_base64 is not Base64 text"))?.into()
        }
    };
    Ok((attributes, data))
}

/// A JSON object with a text field `type`.
pub(super) struct Tagged {
    pub(super) event_type: String,
    /// The field `data`, or else the whole object.
    pub(super) data: Bytes,
    /// Whether it is a structured event. Some producers send these without a content type.
    pub(super) is_cloud_event: bool,
}

/// Parses `value` as a JSON object with a text field `type`. Returns `None` for any other value.
pub(super) fn read_tagged(value: &Bytes) -> Option<Tagged> {
    #[derive(Deserialize)]
    struct Object<'a> {
        r#type: String,
        #[serde(borrow)]
        data: Option<&'a RawValue>,
        specversion: Option<IgnoredAny>,
        id: Option<IgnoredAny>,
    }

    // Require an object, because serde would also read the struct from an array.
    if !value.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let Object { r#type, data, specversion, id } = serde_json::from_slice(value).ok()?;
    Some(Tagged {
        event_type: r#type,
        data: data.map_or_else(|| value.clone(), |it| value.slice_ref(it.get().as_bytes())),
        is_cloud_event: specversion.is_some() && id.is_some(),
    })
}

impl<'a> Fields<'a> {
    fn add(&mut self, name: &str, value: &'a RawValue) -> Result<(), EnvelopeError> {
        if let Some(attribute) = Attribute::named(name) {
            let text = match text_of(value) {
                Some(text) => text,
                // The version may also be a JSON number.
                None if attribute == Attribute::Version => value.get().to_owned(),
                None => return Err(attribute.invalid(value.get(), "a JSON string")),
            };
            return self.attributes.set(attribute, text.into());
        }

        let (attribute, slot) = match name {
            "data" => ("data", &mut self.data),
            "data_base64" => ("data_base64", &mut self.data_base64),
            _ => return Ok(()),
        };
        match slot.replace(value) {
            Some(_) => Err(EnvelopeError::Repeated { attribute }),
            None => Ok(()),
        }
    }
}

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some((name, value)) = map.next_entry::<String, Option<&'a RawValue>>()? {
            // The format defines a null field as absent.
            if self.error.is_none()
                && let Some(value) = value
            {
                self.error = self.add(&name, value).err();
            }
        }
        Ok(self)
    }
}

/// Returns `None` if the value is not a JSON string.
fn text_of(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

fn malformed(reason: impl fmt::Display) -> EnvelopeError {
    EnvelopeError::Malformed { reason: shorten(&reason.to_string(), REASON_CHARS_MAX) }
}
