//! Counts the `Some`s of a value. JSON loses each `Some` whose content it writes as `null`, so a
//! count that changes in a round trip shows that a snapshot would change the state.

use serde::ser::{self, Serialize, Serializer};
use serde_json::{Error, Result};

pub(super) fn count(value: &impl Serialize) -> Result<usize> {
    let mut counter = Counter(0);
    value.serialize(&mut counter)?;
    Ok(counter.0)
}

struct Counter(usize);

type Name = &'static str;

/// Methods that ignore their arguments.
macro_rules! methods {
    (leaves: $($name:ident($($argument:ty),*))*) => {
        $(fn $name(self $(, _: $argument)*) -> Result<()> { Ok(()) })*
    };
    (containers: $($name:ident($($argument:ty),*))*) => {
        $(fn $name(self $(, _: $argument)*) -> Result<Self> { Ok(self) })*
    };
    (wrappers: $($name:ident($($argument:ty),*))*) => {
        $(fn $name<T: Serialize + ?Sized>(self $(, _: $argument)*, value: &T) -> Result<()> {
            value.serialize(self)
        })*
    };
}

macro_rules! serializer {
    ($($container:ident { $($name:ident($($argument:ty)?))* })*) => {
        impl Serializer for &mut Counter {
            type Ok = ();
            type Error = Error;
            $(type $container = Self;)*

            fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
                self.0 += 1;
                value.serialize(self)
            }

            methods! { leaves:
                serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
                serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
                serialize_i128(i128) serialize_u128(u128) serialize_f32(f32) serialize_f64(f64)
                serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
                serialize_none() serialize_unit() serialize_unit_struct(Name)
                serialize_unit_variant(Name, u32, Name)
            }
            methods! { containers:
                serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
                serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
                serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
            }
            methods! { wrappers:
                serialize_newtype_struct(Name) serialize_newtype_variant(Name, u32, Name)
            }
        }

        $(impl ser::$container for &mut Counter {
            type Ok = ();
            type Error = Error;

            $(fn $name<T: Serialize + ?Sized>(&mut self $(, _: $argument)?, value: &T) -> Result<()> {
                value.serialize(&mut **self)
            })*
            methods! { leaves: end() }
        })*
    };
}

serializer! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Name) }
    SerializeStructVariant { serialize_field(Name) }
}
