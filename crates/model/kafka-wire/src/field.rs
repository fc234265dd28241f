//! The types that a field of a message can have, and their encodings.

use bytes::Bytes;
use uuid::Uuid;

use crate::reader::{Prefix, Reader, STRING_BYTES_MAX};
use crate::writer::Writer;
use crate::{DecodeError, KafkaError};

/// A value with an encoding, which may depend on the version of the reader or writer.
pub(crate) trait Field: Sized {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;

    fn write(&self, writer: &mut Writer);

    /// Like [`Self::read`], in a version that does not allow null.
    fn read_non_null(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::read(reader)
    }

    /// Like [`Self::write`], in a version that does not allow null. Null is written as empty.
    fn write_non_null(&self, writer: &mut Writer) {
        self.write(writer);
    }
}

/// A value that starts with its length. A negative length stands for null.
pub(crate) trait Sequence: Default {
    const PREFIX: Prefix;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError>;

    fn write_with_length(&self, writer: &mut Writer);
}

impl<T: Sequence> Field for T {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Option::<T>::read(reader)?.ok_or(DecodeError::Null { field: reader.field })
    }

    fn write(&self, writer: &mut Writer) {
        self.write_with_length(writer);
    }
}

impl<T: Sequence> Field for Option<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let Some(length) = reader.read_length(T::PREFIX)? else { return Ok(None) };
        T::read_contents(reader, length).map(Some)
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write(writer),
            None => writer.write_length(T::PREFIX, None),
        }
    }

    fn read_non_null(reader: &mut Reader) -> Result<Self, DecodeError> {
        T::read(reader).map(Some)
    }

    fn write_non_null(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write(writer),
            None => T::default().write(writer),
        }
    }
}

macro_rules! integers {
    ($($integer:ty),+) => {$(
        impl Field for $integer {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.read_fixed().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer) {
                writer.copy(&self.to_be_bytes());
            }
        }
    )+};
}

integers!(i8, i16, i32, i64);

impl Field for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl Field for Uuid {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.read_fixed().map(Self::from_bytes)
    }

    fn write(&self, writer: &mut Writer) {
        writer.copy(self.as_bytes());
    }
}

impl Field for KafkaError {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let code = i16::read(reader)?;
        Self::from_code(code).ok_or(DecodeError::UnknownErrorCode { code })
    }

    fn write(&self, writer: &mut Writer) {
        self.code().write(writer);
    }
}

impl Sequence for String {
    const PREFIX: Prefix = Prefix::Int16;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        reader.read_string(length)
    }

    /// An error message that quotes a long name can exceed the limit of strings. It is truncated.
    fn write_with_length(&self, writer: &mut Writer) {
        let length = self.floor_char_boundary(STRING_BYTES_MAX);
        writer.write_length(Self::PREFIX, Some(length));
        writer.copy(&self.as_bytes()[..length]);
    }
}

impl Sequence for Bytes {
    const PREFIX: Prefix = Prefix::Int32;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        Ok(reader.read_bytes(length))
    }

    fn write_with_length(&self, writer: &mut Writer) {
        writer.write_length(Self::PREFIX, Some(self.len()));
        writer.share(self);
    }
}

impl<T: Field> Sequence for Vec<T> {
    const PREFIX: Prefix = Prefix::Int32;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        reader.reserve(length.saturating_mul(size_of::<T>()))?;
        let mut elements = Self::with_capacity(length);
        for _ in 0..length {
            elements.push(T::read(reader)?);
        }
        Ok(elements)
    }

    fn write_with_length(&self, writer: &mut Writer) {
        writer.write_length(Self::PREFIX, Some(self.len()));
        for element in self {
            element.write(writer);
        }
    }
}

/// The record batches of one partition in a Fetch response, as buffers that are sent back to back.
///
/// The protocol allows null here, but some clients fail on it, so this type cannot express null. A
/// decoded value has one buffer, or none if it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records(pub Vec<Bytes>);

impl Sequence for Records {
    const PREFIX: Prefix = Prefix::Int32;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        let buffers = if length > 0 { vec![reader.read_bytes(length)] } else { Vec::new() };
        Ok(Self(buffers))
    }

    fn write_with_length(&self, writer: &mut Writer) {
        writer.write_length(Self::PREFIX, Some(self.0.iter().map(Bytes::len).sum()));
        writer.share_slices(&self.0);
    }
}
