//! The functions that `#[derive(Event)]` calls. Not for applications: they may change in any
//! release.

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};

#[cfg(feature = "schema")]
pub use super::schema::schema_of;
use super::{Event, path};
use crate::error::{DecodeError, REASON_CHARS_MAX, shorten};

/// The text of the schema of a type that has `#[event(schema)]`.
#[cfg(feature = "schema")]
#[doc(hidden)]
#[macro_export]
macro_rules! __schema_of {
    ($event:ty, $owner:expr) => {
        $crate::__derive::schema_of::<$event>($owner)
    };
}

/// Reports that `#[event(schema)]` is not available.
#[cfg(not(feature = "schema"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __schema_of {
    ($event:ty, $owner:expr) => {
        ::core::compile_error!(
            "`#[event(schema)]` needs the feature `schema` of quipu-events: enable it, or name a \
             file with `schema = \"case_filed.json\"`"
        )
    };
}

/// Parses data of exactly the version of `E`.
pub fn decode<E: Event>(version: u32, data: &[u8]) -> Result<E, DecodeError> {
    let name = E::NAME;
    let found = version;
    let known = E::VERSION;
    match found.cmp(&known) {
        Ordering::Greater => Err(DecodeError::NewerVersion { name, found, known }),
        Ordering::Less => Err(DecodeError::OlderVersion { name, found, known }),
        Ordering::Equal if data.is_empty() => Err(DecodeError::NoData { name }),
        Ordering::Equal => quipu_json::from_slice(data).map_err(|error| DecodeError::Data {
            name,
            version,
            path: path::of_error(data, &error),
            reason: shorten(&error.to_string(), REASON_CHARS_MAX),
        }),
    }
}

/// Parses data of the version of `E`, or of any version that `Old` reads.
pub fn upcast<Old: Event, E: Event + From<Old>>(
    version: u32,
    data: &[u8],
) -> Result<E, DecodeError> {
    if version > Old::VERSION {
        return decode(version, data);
    }

    let old = Old::decode(version, data)?;
    catch_unwind(AssertUnwindSafe(|| E::from(old))).map_err(|payload| {
        let text = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        let message = shorten(text.unwrap_or("no message"), REASON_CHARS_MAX);
        DecodeError::UpcastPanicked { name: E::NAME, from: Old::VERSION, to: E::VERSION, message }
    })
}

/// Compares two names at compile time, where `==` is not available for strings.
#[must_use]
pub const fn is_same_name(left: &str, right: &str) -> bool {
    let mut left = left.as_bytes();
    let mut right = right.as_bytes();
    while let ([a, left_rest @ ..], [b, right_rest @ ..]) = (left, right) {
        if *a != *b {
            return false;
        }
        left = left_rest;
        right = right_rest;
    }
    left.is_empty() && right.is_empty()
}
