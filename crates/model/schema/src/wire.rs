//! How a record names its schema, in the format of Confluent's serializers.
//!
//! | Bytes | Content |
//! |---|---|
//! | 1 | 0 if an id follows, 1 if a GUID follows |
//! | 4 or 16 | the id, big-endian, or the GUID |
//! | 1 or more | Protobuf only: the message indexes |
//!
//! These bytes are either the start of the value or the content of the header [`VALUE_HEADER`].

use std::borrow::Cow;

/// The header that names the schema of the value.
pub const VALUE_HEADER: &str = "__value_schema_id";

/// The header that names the schema of the key.
pub const KEY_HEADER: &str = "__key_schema_id";

const MAGIC_ID: u8 = 0;
const MAGIC_GUID: u8 = 1;

/// The schema that a record names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaKey {
    /// By the id that the registry assigned.
    Id(u32),
    /// By its GUID.
    Guid([u8; 16]),
}

/// Why a value or a header does not name a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPrefix {
    /// It does not start with a magic byte.
    #[error(
        "the schema id is missing: the value or the header {VALUE_HEADER} must start with the byte \
         0 and a 4-byte id; use a serializer that works with the schema registry"
    )]
    Missing,
    /// It ends within the id or the GUID.
    #[error("the schema id is truncated: it has {bytes} of {expected} bytes")]
    Truncated {
        /// The number of bytes after the magic byte.
        bytes: usize,
        /// The length of an id or of a GUID.
        expected: usize,
    },
}

/// The five bytes that name schema `id`.
pub fn prefix(id: u32) -> [u8; 5] {
    let [a, b, c, d] = id.to_be_bytes();
    [MAGIC_ID, a, b, c, d]
}

/// Splits a value or a header into the schema that it names and the remaining bytes.
///
/// # Errors
///
/// The bytes do not start with a complete id or GUID.
pub fn split(bytes: &[u8]) -> Result<(SchemaKey, &[u8]), InvalidPrefix> {
    fn take<const N: usize>(bytes: &[u8]) -> Result<(&[u8; N], &[u8]), InvalidPrefix> {
        bytes
            .split_first_chunk()
            .ok_or(InvalidPrefix::Truncated { bytes: bytes.len(), expected: N })
    }

    match bytes {
        [MAGIC_ID, rest @ ..] => {
            take(rest).map(|(id, rest)| (SchemaKey::Id(u32::from_be_bytes(*id)), rest))
        }
        [MAGIC_GUID, rest @ ..] => take(rest).map(|(guid, rest)| (SchemaKey::Guid(*guid), rest)),
        _ => Err(InvalidPrefix::Missing),
    }
}

/// The schema of a record, and the bytes to pass to [`Schema::validate`](crate::Schema::validate).
///
/// `header` is the value of the last header named [`VALUE_HEADER`]. If there is one, the value has no
/// prefix. The value is copied only if the header holds message indexes.
///
/// # Errors
///
/// The header, or without a header the value, does not start with a complete id or GUID.
pub fn read<'a>(
    header: Option<&[u8]>,
    value: &'a [u8],
) -> Result<(SchemaKey, Cow<'a, [u8]>), InvalidPrefix> {
    let Some(header) = header else {
        return split(value).map(|(key, rest)| (key, rest.into()));
    };
    let (key, indexes) = split(header)?;
    Ok((key, if indexes.is_empty() { value.into() } else { [indexes, value].concat().into() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_starts_with_a_zero_and_the_id_in_big_endian() {
        assert_eq!(prefix(258), [0, 0, 0, 1, 2]);
        assert_eq!(read(None, b"\0\0\0\x01\x02{}"), Ok((SchemaKey::Id(258), b"{}".into())));
    }

    #[test]
    fn a_header_takes_precedence_and_its_message_indexes_precede_the_value() {
        let value = b"\0\0\0\0\x09";
        assert_eq!(read(Some(&prefix(7)), value), Ok((SchemaKey::Id(7), value.into())));
        let header = [&[1][..], &[0xab; 16], &[2, 4]].concat();
        assert_eq!(
            read(Some(&header), b"x"),
            Ok((SchemaKey::Guid([0xab; 16]), b"\x02\x04x".into()))
        );
    }

    #[test]
    fn a_prefix_without_a_complete_id_is_refused() {
        assert_eq!(split(b""), Err(InvalidPrefix::Missing));
        assert_eq!(split(b"{}"), Err(InvalidPrefix::Missing));
        assert_eq!(split(b"\0"), Err(InvalidPrefix::Truncated { bytes: 0, expected: 4 }));
        assert_eq!(split(b"\x01abcd"), Err(InvalidPrefix::Truncated { bytes: 4, expected: 16 }));
        assert_eq!(read(Some(b""), &prefix(1)), Err(InvalidPrefix::Missing));
    }
}
