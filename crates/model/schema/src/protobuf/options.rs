//! Writes options, defaults and string literals. Unlike the library's text format, it sorts maps.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use prost_reflect::{DynamicMessage, Kind, Value};

/// One option with its value.
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) value: Value,
    pub(super) kind: Kind,
}

/// The options that are set: first the standard ones, then the custom ones, each in order of number.
pub(super) fn assignments(options: &DynamicMessage, package: &str) -> Vec<Assignment> {
    let standard =
        options.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let custom = options.extensions().map(|(field, value)| {
        // Java's client recognizes `(confluent.field_meta)` only without a leading dot, but in a package
        // such as `io.confluent` the name needs one.
        let first = field.full_name().split('.').next();
        let is_shadowed = package.split('.').skip(1).any(|part| Some(part) == first);
        let dot = if is_shadowed { "." } else { "" };
        (format!("({dot}{})", field.full_name()), field.kind(), value)
    });

    let assignment = |(name, kind, value)| Assignment { name, kind, value: Value::clone(value) };
    standard.chain(custom).map(assignment).collect()
}

/// Removes the options declared with `retention = RETENTION_SOURCE`, as protoc does in descriptors.
#[derive(Default)]
pub(super) struct Stripper {
    /// By the full name of a field. Reading a declaration at each use would take quadratic time.
    is_source_only: BTreeMap<String, bool>,
}

impl Stripper {
    pub(super) fn has_removed_any(&self) -> bool {
        self.is_source_only.values().any(|it| *it)
    }

    pub(super) fn message(&mut self, message: &mut DynamicMessage) {
        for (field, mut value) in Vec::from_iter(message.take_fields()) {
            if self.keeps(field.full_name(), || field.options()) {
                self.value(&mut value);
                message.set_field(&field, value);
            }
        }
        for (field, mut value) in Vec::from_iter(message.take_extensions()) {
            if self.keeps(field.full_name(), || field.options()) {
                self.value(&mut value);
                message.set_extension(&field, value);
            }
        }
    }

    fn value(&mut self, value: &mut Value) {
        if let Value::Message(message) = value {
            self.message(message);
        } else if let Value::List(list) = value {
            for item in list {
                self.value(item);
            }
        } else if let Value::Map(map) = value {
            for item in map.values_mut() {
                self.value(item);
            }
        }
    }

    fn keeps(&mut self, name: &str, options: impl FnOnce() -> DynamicMessage) -> bool {
        const RETENTION_SOURCE: i32 = 2;
        !*self.is_source_only.entry(name.to_owned()).or_insert_with(|| {
            options().get_field_by_name("retention").and_then(|it| it.as_enum_number())
                == Some(RETENTION_SOURCE)
        })
    }
}

/// Writes `name = value` for each option, and for each element of a repeated option.
pub(super) fn write(out: &mut impl Write, options: &[Assignment], separator: &str) -> fmt::Result {
    let mut before = "";
    for Assignment { name, value: whole, kind } in options {
        for element in whole.as_list().unwrap_or_else(|| std::slice::from_ref(whole)) {
            write!(out, "{before}{name} = ")?;
            value(out, element, kind)?;
            before = separator;
        }
    }
    Ok(())
}

fn value(out: &mut impl Write, written: &Value, kind: &Kind) -> fmt::Result {
    let comma = |index| if index == 0 { "" } else { ", " };
    match written {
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
                value(out, member, &kind)?;
            }
            out.write_char('}')
        }
        Value::List(list) => {
            out.write_char('[')?;
            for (index, element) in list.iter().enumerate() {
                out.write_str(comma(index))?;
                value(out, element, kind)?;
            }
            out.write_char(']')
        }
        Value::Map(map) => {
            let values =
                kind.as_message().and_then(|entry| entry.get_field(2)).ok_or(fmt::Error)?.kind();
            let sorted: BTreeMap<_, _> = map.iter().collect();

            out.write_char('[')?;
            for (index, (key, element)) in sorted.into_iter().enumerate() {
                write!(out, "{}{{key: ", comma(index))?;
                value(out, &key.clone().into(), kind)?;
                out.write_str(", value: ")?;
                value(out, element, &values)?;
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
            chunk.invalid().iter().try_for_each(|byte| write!(f, "\\{byte:03o}"))?;
        }
        f.write_char('"')
    }
}
