//! Reads the primitive types of the protocol from untrusted bytes, with bounded memory.

use bytes::{Buf, Bytes};

use crate::DecodeError;

/// The strings and arrays of a decoded message use at most this many bytes per byte of its frame.
///
/// An element of one byte on the wire can take dozens of bytes in memory. Requests of real clients
/// stay far below this factor.
pub const EXPANSION_MAX: usize = 16;

/// The strings and arrays of a decoded message use at most this many bytes, whatever the size of
/// its frame. This is enough for a Fetch request with 400,000 partitions.
pub const DECODED_BYTES_MAX: usize = 16 << 20;

/// The bytes that every decoded message may use in addition to what [`EXPANSION_MAX`] allows, so
/// that a short request is never rejected.
const DECODED_BYTES_MIN: usize = 4 << 10;

/// Kafka limits strings to this many bytes, even in versions that could encode longer ones.
pub(crate) const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The length that stands for null. Flexible versions encode each length plus 1.
const NULL_LENGTH: i64 = -1;

/// The size of a length in versions that are not flexible. Flexible versions use a varint.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Prefix {
    /// Strings.
    Int16,
    /// Arrays and byte strings.
    Int32,
}

/// The unread rest of one frame.
#[derive(Debug)]
pub(crate) struct Reader {
    input: Bytes,
    budget_bytes: usize,
    allocated_bytes: usize,
    /// The version of the message.
    pub(crate) version: i16,
    /// Whether lengths are varints and structures end with tagged fields (KIP-482).
    pub(crate) is_flexible: bool,
    /// The field being read, for errors.
    pub(crate) field: &'static str,
}

impl Reader {
    /// A reader at the start of a header, which is never flexible.
    pub(crate) fn new(input: Bytes) -> Self {
        let budget_bytes = input
            .len()
            .saturating_mul(EXPANSION_MAX)
            .saturating_add(DECODED_BYTES_MIN)
            .min(DECODED_BYTES_MAX);
        Self {
            input,
            budget_bytes,
            allocated_bytes: 0,
            version: 0,
            is_flexible: false,
            field: "the header",
        }
    }

    pub(crate) fn read_fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let bytes = self
            .input
            .first_chunk()
            .copied()
            .ok_or(DecodeError::Truncated { field: self.field })?;
        self.input.advance(N);
        Ok(bytes)
    }

    /// The number of bytes that have not been read.
    pub(crate) fn remaining(&self) -> usize {
        self.input.len()
    }

    fn read_varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.read_fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| DecodeError::Varint { field: self.field });
            }
        }
        Err(DecodeError::Varint { field: self.field })
    }

    /// Reads a length, or `None` for null. Every element takes at least one byte, so no valid
    /// length exceeds the number of remaining bytes.
    pub(crate) fn read_length(&mut self, prefix: Prefix) -> Result<Option<usize>, DecodeError> {
        let length = match prefix {
            _ if self.is_flexible => i64::from(self.read_varint()?) - 1,
            Prefix::Int16 => i16::from_be_bytes(self.read_fixed()?).into(),
            Prefix::Int32 => i32::from_be_bytes(self.read_fixed()?).into(),
        };
        let limit = match prefix {
            Prefix::Int16 => STRING_BYTES_MAX,
            Prefix::Int32 => usize::MAX,
        };
        if length == NULL_LENGTH { Ok(None) } else { self.check_length(length, limit).map(Some) }
    }

    /// Reads a length that cannot be null, and is therefore encoded without adding 1.
    fn read_unsigned_length(&mut self) -> Result<usize, DecodeError> {
        let length = self.read_varint()?;
        self.check_length(length.into(), usize::MAX)
    }

    fn check_length(&self, length: i64, limit: usize) -> Result<usize, DecodeError> {
        let limit = limit.min(self.input.len());
        match usize::try_from(length) {
            Ok(length) if length <= limit => Ok(length),
            _ => Err(DecodeError::Length { field: self.field, length, limit }),
        }
    }

    /// The next `length` bytes, without a copy. `length` comes from [`Self::read_length`].
    pub(crate) fn read_bytes(&mut self, length: usize) -> Bytes {
        self.input.split_to(length)
    }

    /// The next `length` bytes as text. `length` comes from [`Self::read_length`].
    pub(crate) fn read_string(&mut self, length: usize) -> Result<String, DecodeError> {
        self.reserve(length)?;
        let text = str::from_utf8(&self.input[..length])
            .map_err(|_| DecodeError::Utf8 { field: self.field })?
            .to_owned();
        self.input.advance(length);
        Ok(text)
    }

    /// Charges an allocation to the budget of the message. Call it before allocating.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.allocated_bytes = self.allocated_bytes.saturating_add(bytes);
        if self.allocated_bytes > self.budget_bytes {
            return Err(DecodeError::TooManyElements {
                field: self.field,
                limit: self.budget_bytes,
            });
        }
        Ok(())
    }

    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        self.read_tagged_fields(|_, _| Ok(()))
    }

    /// Reads the tagged fields that end a structure in flexible versions.
    ///
    /// `read` gets each tag, and this reader limited to the tag's value. Whatever `read` leaves
    /// unread is skipped, so it ignores a tag by doing nothing.
    pub(crate) fn read_tagged_fields(
        &mut self,
        mut read: impl FnMut(u32, &mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.is_flexible {
            return Ok(());
        }

        self.field = "the list of tagged fields";
        let count = self.read_unsigned_length()?;
        for _ in 0..count {
            self.field = "a tagged field";
            let tag = self.read_varint()?;
            let length = self.read_unsigned_length()?;

            let rest = self.input.split_off(length);
            read(tag, self)?;
            self.input = rest;
        }
        Ok(())
    }
}
