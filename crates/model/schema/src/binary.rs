//! What the binary encodings of Avro and Protobuf have in common.

use std::fmt;

use crate::error::{InvalidValue, quote};
use crate::limits::VALUE_DEPTH_MAX;

/// Why a part of a value is refused. Each enclosing level adds its step to the path, so a valid value
/// needs no path.
#[derive(Debug)]
pub(crate) struct Mismatch {
    path: String,
    reason: String,
}

impl Mismatch {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { path: String::new(), reason: reason.into() }
    }

    pub(crate) fn too_deep() -> Self {
        Self::new(format!("the value has more than {VALUE_DEPTH_MAX} levels of nesting"))
    }

    /// Puts a field name, an index or a key in front of the path.
    pub(crate) fn within(mut self, step: impl fmt::Display) -> Self {
        // These are the escapes of a JSON Pointer (RFC 6901).
        let step = quote(step).replace('~', "~0").replace('/', "~1");
        self.path = format!("/{step}{}", self.path);
        self
    }

    pub(crate) fn reason(&self) -> &str {
        &self.reason
    }
}

impl From<Mismatch> for InvalidValue {
    fn from(mismatch: Mismatch) -> Self {
        Self::new(mismatch.path, mismatch.reason)
    }
}

/// The bytes that have not been read yet.
#[derive(Debug)]
pub(crate) struct Input<'a> {
    pub(crate) rest: &'a [u8],
}

impl<'a> Input<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn take(&mut self, count: u64) -> Result<&'a [u8], Mismatch> {
        let parts = usize::try_from(count).ok().and_then(|count| self.rest.split_at_checked(count));
        let (taken, rest) = parts.ok_or_else(|| {
            let left = self.rest.len();
            Mismatch::new(format!("the value is truncated: {left} of {count} bytes are present"))
        })?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Mismatch> {
        Ok(self.take(N as u64)?.try_into().expect("N bytes were taken"))
    }

    pub(crate) fn read_varint(&mut self) -> Result<u64, Mismatch> {
        let mut number = 0;
        for (index, &byte) in self.rest.iter().enumerate() {
            // Nine bytes hold 63 bits, so the tenth may add only one.
            if index == 9 && byte > 1 {
                return Err(Mismatch::new("an integer has more than 64 bits"));
            }
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return Ok(number);
            }
        }
        Err(Mismatch::new("the value is truncated: an integer is missing or incomplete"))
    }

    pub(crate) fn read_zigzag(&mut self) -> Result<i64, Mismatch> {
        let number = self.read_varint()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }
}

pub(crate) fn put_zigzag(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, Mismatch> {
    str::from_utf8(bytes).map_err(|error| {
        Mismatch::new(format!("the string is not UTF-8 at byte {}", error.valid_up_to()))
    })
}

/// Whether `name` is a simple name. Avro and Protobuf have the same rule.
pub(crate) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// What [`is_identifier`] accepts, for error messages.
pub(crate) const IDENTIFIER_RULE: &str =
    "use ASCII letters, digits and underscores, and do not start with a digit";
