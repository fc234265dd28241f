//! The types of an Avro schema. They refer to each other by index, because records may be recursive.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

/// The index of a type in the list of its schema.
pub(super) type Id = usize;

#[derive(PartialEq)]
pub(super) enum Type {
    Null,
    Boolean,
    Int(Option<Logical>),
    Long(Option<Logical>),
    Float,
    Double,
    Bytes(Option<Logical>),
    String(Option<Logical>),
    Array(Id),
    Map(Id),
    Union(Vec<Id>),
    Record(Record),
    Enum(Enum),
    Fixed(Fixed),
}

/// What the values of a type mean. Readers convert values by it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal {
        precision: u64,
        scale: u64,
    },
    /// A date or a timestamp. Every number of the underlying type is a valid value.
    PointInTime(&'static str),
    /// A time of day or a UUID. Only some values of the underlying type are valid.
    Restricted(&'static str),
}

#[derive(Clone, PartialEq)]
pub(super) struct Name {
    pub(super) full: String,
    /// The aliases of the type, as full names.
    pub(super) aliases: BTreeSet<String>,
}

impl Name {
    pub(super) fn namespace(&self) -> &str {
        self.full.rsplit_once('.').map_or("", |(namespace, _)| namespace)
    }

    pub(super) fn simple(&self) -> &str {
        self.full.rsplit_once('.').map_or(&self.full, |(_, simple)| simple)
    }
}

#[derive(PartialEq)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) fields: Vec<Field>,
    /// The indexes of the fields that take at least one byte. It is `None` while the fields are parsed.
    pub(super) encoded_fields: Option<Vec<usize>>,
}

#[derive(PartialEq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) aliases: BTreeSet<String>,
    pub(super) id: Id,
    pub(super) default: Option<Value>,
}

#[derive(PartialEq)]
pub(super) struct Enum {
    pub(super) name: Name,
    pub(super) symbols: BTreeSet<String>,
    /// The symbols in the order of their declaration, which gives them their numbers.
    pub(super) ordered_symbols: Vec<String>,
    pub(super) has_default: bool,
}

#[derive(PartialEq)]
pub(super) struct Fixed {
    pub(super) name: Name,
    pub(super) size: u64,
    pub(super) logical: Option<Logical>,
}

impl Type {
    pub(super) fn primitive(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" => Self::Int(None),
            "long" => Self::Long(None),
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" => Self::Bytes(None),
            "string" => Self::String(None),
            _ => return None,
        })
    }

    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes(_) => "bytes",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(_) => "record",
            Self::Enum(_) => "enum",
            Self::Fixed(_) => "fixed",
        }
    }

    pub(super) fn name(&self) -> Option<&Name> {
        let (Self::Record(Record { name, .. })
        | Self::Enum(Enum { name, .. })
        | Self::Fixed(Fixed { name, .. })) = self
        else {
            return None;
        };
        Some(name)
    }

    pub(super) fn logical(&self) -> Option<Logical> {
        let (Self::Int(logical)
        | Self::Long(logical)
        | Self::Bytes(logical)
        | Self::String(logical)
        | Self::Fixed(Fixed { logical, .. })) = self
        else {
            return None;
        };
        *logical
    }

    /// Whether every value of the type is encoded in zero bytes.
    pub(super) fn takes_no_bytes(&self) -> bool {
        if let Self::Record(record) = self {
            return record.encoded_fields.as_ref().is_some_and(Vec::is_empty);
        }
        matches!(self, Self::Null | Self::Fixed(Fixed { size: 0, .. }))
    }
}

/// A type for messages: `[null, array<record court.Case>]`.
pub(super) struct DisplayType<'a>(pub(super) &'a [Type], pub(super) Id);

impl fmt::Display for DisplayType<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(types, id) = *self;
        let shown = &types[id];
        if let Type::Union(branches) = shown {
            f.write_str("[")?;
            for (index, branch) in branches.iter().enumerate() {
                write!(f, "{}{}", if index == 0 { "" } else { ", " }, DisplayType(types, *branch))?;
            }
            return f.write_str("]");
        }

        f.write_str(shown.keyword())?;
        if let Type::Array(inner) | Type::Map(inner) = shown {
            write!(f, "<{}>", DisplayType(types, *inner))?;
        }
        if let Some(name) = shown.name() {
            write!(f, " {}", name.full)?;
        }
        match shown.logical() {
            Some(Logical::Decimal { precision, scale }) => {
                write!(f, " as decimal({precision}, {scale})")
            }
            Some(Logical::PointInTime(name) | Logical::Restricted(name)) => write!(f, " as {name}"),
            None => Ok(()),
        }
    }
}
