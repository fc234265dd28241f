//! Writes options, defaults and string literals. Unlike `prost-reflect`'s text format, it sorts
//! maps.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use prost_reflect::{DynamicMessage, Kind, Value};

use super::encoding::MAP_VALUE;

/// One option with its value.
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) value: Value,
    pub(super) kind: Kind,
}

/// The options that are set: first the standard ones, then the custom ones, each in order of number.
pub(super) fn assignments(options: &DynamicMessage, package: &str) -> Vec<Assignment> {
    let mut assignments = Vec::new();
    for (field, value) in options.fields() {
        let name = field.name().to_owned();
        assignments.push(Assignment { name, value: value.clone(), kind: field.kind() });
    }

    for (field, value) in options.extensions() {
        // Java's client recognizes `(confluent.field_meta)` only without a leading dot, but in a package
        // such as `io.confluent` the name needs one.
        let first = field.full_name().split('.').next();
        let is_shadowed = package.split('.').skip(1).any(|part| Some(part) == first);
        let dot = if is_shadowed { "." } else { "" };
        let name = format!("({dot}{})", field.full_name());
        assignments.push(Assignment { name, value: value.clone(), kind: field.kind() });
    }
    assignments
}

/// Removes the options declared with `retention = RETENTION_SOURCE`, as protoc does in descriptors.
#[derive(Default)]
pub(super) struct Stripper {
    /// Caches whether an option has source retention, by the full name of its field. Reading the
    /// declaration at each use would take quadratic time.
    is_source_only: BTreeMap<String, bool>,
}

impl Stripper {
    pub(super) fn has_removed_any(&self) -> bool {
        self.is_source_only.values().any(|it| *it)
    }

    pub(super) fn strip_message(&mut self, message: &mut DynamicMessage) {
        for (field, mut value) in Vec::from_iter(message.take_fields()) {
            if self.keeps(field.full_name(), || field.options()) {
                self.strip_value(&mut value);
                message.set_field(&field, value);
            }
        }
        for (field, mut value) in Vec::from_iter(message.take_extensions()) {
            if self.keeps(field.full_name(), || field.options()) {
                self.strip_value(&mut value);
                message.set_extension(&field, value);
            }
        }
    }

    fn strip_value(&mut self, value: &mut Value) {
        if let Value::Message(message) = value {
            self.strip_message(message);
        } else if let Value::List(list) = value {
            for item in list {
                self.strip_value(item);
            }
        } else if let Value::Map(map) = value {
            for item in map.values_mut() {
                self.strip_value(item);
            }
        }
    }

    fn keeps(&mut self, name: &str, options: impl FnOnce() -> DynamicMessage) -> bool {
        const RETENTION_SOURCE: i32 = 2;
        let is_source_only = *self.is_source_only.entry(name.to_owned()).or_insert_with(|| {
            let retention =
                options().get_field_by_name("retention").and_then(|it| it.as_enum_number());
            retention == Some(RETENTION_SOURCE)
        });
        !is_source_only
    }
}

/// Writes `name = value` for each option, and for each element of a repeated option.
pub(super) fn write(out: &mut impl Write, options: &[Assignment], separator: &str) -> fmt::Result {
    let mut next_separator = "";
    for Assignment { name, value, kind } in options {
        for element in value.as_list().unwrap_or_else(|| std::slice::from_ref(value)) {
            write!(out, "{next_separator}{name} = ")?;
            write_value(out, element, kind)?;
            next_separator = separator;
        }
    }
    Ok(())
}

fn write_value(out: &mut impl Write, value: &Value, kind: &Kind) -> fmt::Result {
    let comma = |index| if index == 0 { "" } else { ", " };
    match value {
        Value::Bool(it) => write!(out, "{it}"),
        Value::I32(it) => write!(out, "{it}"),
        Value::I64(it) => write!(out, "{it}"),
        Value::U32(it) => write!(out, "{it}"),
        Value::U64(it) => write!(out, "{it}"),
        Value::F32(it) => out.write_str(&format!("{it:?}").to_ascii_lowercase()),
        Value::F64(it) => out.write_str(&format!("{it:?}").to_ascii_lowercase()),
        Value::String(it) => write!(out, "{}", Literal(it.as_bytes())),
        Value::Bytes(it) => write!(out, "{}", Literal(it)),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(constant) => out.write_str(constant.name()),
            None => write!(out, "{number}"),
        },
        Value::Message(message) => {
            let fields =
                message.fields().map(|(field, it)| (field.name().to_owned(), field.kind(), it));
            let extensions = message
                .extensions()
                .map(|(field, it)| (field.json_name().to_owned(), field.kind(), it));

            out.write_char('{')?;
            for (index, (name, kind, member)) in fields.chain(extensions).enumerate() {
                write!(out, "{}{name}: ", comma(index))?;
                write_value(out, member, &kind)?;
            }
            out.write_char('}')
        }
        Value::List(list) => {
            out.write_char('[')?;
            for (index, element) in list.iter().enumerate() {
                out.write_str(comma(index))?;
                write_value(out, element, kind)?;
            }
            out.write_char(']')
        }
        Value::Map(map) => {
            let value_kind = kind
                .as_message()
                .and_then(|entry| entry.get_field(MAP_VALUE))
                .ok_or(fmt::Error)?
                .kind();
            let sorted: BTreeMap<_, _> = map.iter().collect();

            out.write_char('[')?;
            for (index, (key, element)) in sorted.into_iter().enumerate() {
                write!(out, "{}{{key: ", comma(index))?;
                write_value(out, &key.clone().into(), kind)?;
                out.write_str(", value: ")?;
                write_value(out, element, &value_kind)?;
                out.write_char('}')?;
            }
            out.write_char(']')
        }
    }
}

/// A string in quotes. Valid UTF-8 is not escaped, because Java's parser reads each escape as a character.
pub(super) struct Literal<'a>(pub(super) &'a [u8]);

impl fmt::Display for Literal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character {
                    '"' | '\\' => write!(f, "\\{character}")?,
                    '\0'..='\x1f' | '\x7f' => write!(f, "\\{:03o}", u32::from(character))?,
                    _ => f.write_char(character)?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\{byte:03o}")?;
            }
        }
        f.write_char('"')
    }
}
