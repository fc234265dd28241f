//! The macro that declares the structures of requests and responses.

use bytes::Bytes;

use crate::DecodeError;
use crate::field::Field;
use crate::reader::Reader;
use crate::writer::Writer;

/// Declares structures with their encodings. The fields are listed in wire order:
///
/// ```text
/// name: Type [first 4, last 10, null 6, tag 0] = default,
/// ```
///
/// The options are the methods of [`Layout`]. The options and the default can be omitted.
macro_rules! message {
    ($(
        $(#[$doc:meta])*
        $name:ident {$(
            $(#[$field_doc:meta])*
            $field:ident: $type:ty $([$($option:ident $value:literal),+])? $(= $default:expr)?,
        )+}
    )+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {$(
            $(#[$field_doc])*
            #[doc = concat!(
                "\n\nDeclared as `",
                stringify!($field $([$($option $value),+])? $(= $default)?),
                "`."
            )]
            pub $field: $type,
        )+}

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::message::message!(@default $($default)?),)+ }
            }
        }

        impl $crate::field::Field for $name {
            fn read(reader: &mut $crate::reader::Reader) -> Result<Self, $crate::DecodeError> {
                let mut message = Self::default();
                $($crate::message::Layout::of(stringify!($field))$($(.$option($value))+)?
                    .read(None, &mut message.$field, reader)?;)+
                reader.read_tagged_fields(|tag, reader| {
                    $($crate::message::Layout::of(stringify!($field))$($(.$option($value))+)?
                        .read(Some(tag), &mut message.$field, reader)?;)+
                    Ok(())
                })?;
                Ok(message)
            }

            fn write(&self, writer: &mut $crate::writer::Writer) {
                let default = Self::default();
                let mut tagged = Vec::new();
                $($crate::message::Layout::of(stringify!($field))$($(.$option($value))+)?
                    .write(&self.$field, &default.$field, writer, &mut tagged);)+
                writer.write_tagged_fields(&tagged);
            }
        }

        #[cfg(test)]
        impl $crate::tests::Sample for $name {
            fn sample(sampler: &mut $crate::tests::Sampler) -> Self {
                Self { $($field: $crate::tests::Sample::sample(sampler),)+ }
            }
        }
    )+};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(crate) use message;

/// Where and in which versions a field is encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    name: &'static str,
    first: i16,
    last: i16,
    null: i16,
    tag: Option<u32>,
}

impl Layout {
    /// An untagged field of all versions.
    pub(crate) const fn of(name: &'static str) -> Self {
        Self { name, first: 0, last: i16::MAX, null: 0, tag: None }
    }

    /// The first version that has the field.
    pub(crate) const fn first(self, first: i16) -> Self {
        Self { first, ..self }
    }

    /// The last version that has the field.
    pub(crate) const fn last(self, last: i16) -> Self {
        Self { last, ..self }
    }

    /// The first version in which an `Option` may be null.
    pub(crate) const fn null(self, null: i16) -> Self {
        Self { null, ..self }
    }

    /// Makes the field a tagged field (KIP-482). Declare tags in ascending order.
    pub(crate) const fn tag(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    fn is_in(self, version: i16) -> bool {
        (self.first..=self.last).contains(&version)
    }

    /// Reads the field into `value` if the version has it and its tag is `tag`.
    pub(crate) fn read<T: Field>(
        self,
        tag: Option<u32>,
        value: &mut T,
        reader: &mut Reader,
    ) -> Result<(), DecodeError> {
        if self.tag == tag && self.is_in(reader.version) {
            reader.field = self.name;
            let is_nullable = reader.version >= self.null;
            *value = if is_nullable { T::read(reader)? } else { T::read_non_null(reader)? };
        }
        Ok(())
    }

    /// Writes the field if the version has it. A tagged field belongs at the end of its structure,
    /// so it is added to `tagged` instead, unless it has its default value.
    pub(crate) fn write<T: Field + PartialEq>(
        self,
        value: &T,
        default: &T,
        writer: &mut Writer,
        tagged: &mut Vec<(u32, Bytes)>,
    ) {
        if !self.is_in(writer.version) {
            return;
        }

        match self.tag {
            Some(_) if value == default => {}
            Some(tag) => {
                tagged.push((tag, writer.encode_tagged_value(|writer| value.write(writer))))
            }
            None if writer.version >= self.null => value.write(writer),
            None => value.write_non_null(writer),
        }
    }
}
