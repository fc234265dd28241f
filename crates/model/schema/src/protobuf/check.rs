//! Refuses declarations that the descriptor pool does not check, or on which it would panic or need
//! unbounded memory.

use std::collections::BTreeMap;
use std::fmt;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::encoding::{MAP_KEY, MAP_VALUE};
use super::print::camel_case;
use super::scan::{NAME_TOO_LONG, TOO_DEEP};
use crate::binary::{IDENTIFIER_RULE, is_identifier};
use crate::error::{InvalidSchema, quote};
use crate::limits::{NAME_BYTES_MAX, PROTOBUF_DEPTH_MAX};

/// Maximum number of extensions in a schema and its references. The descriptor pool searches all of
/// them for each field in a custom option.
const EXTENSIONS_MAX: usize = 1_000;

/// Checks a schema and its references.
#[derive(Default)]
pub(super) struct Checker {
    extension_count: usize,
}

impl Checker {
    pub(super) fn check_file(&mut self, file: &FileDescriptorProto) -> Result<(), InvalidSchema> {
        if !matches!(file.syntax(), "" | "proto2" | "proto3") {
            let syntax = quote(file.syntax());
            return Err(InvalidSchema::malformed(format_args!(
                "the syntax \"{syntax}\" is not supported; use proto2 or proto3"
            )));
        }

        let package = file.package();
        if !package.is_empty() {
            let mut scope = String::new();
            for part in package.split('.') {
                scope = checked_full_name(&scope, part)?;
            }
        }
        for service in &file.service {
            let scope = checked_full_name(package, service.name())?;
            for method in &service.method {
                checked_full_name(&scope, method.name())?;
            }
        }

        for enum_type in &file.enum_type {
            check_enum(package, enum_type)?;
        }
        self.check_extensions(package, &file.extension)?;
        for message in &file.message_type {
            self.check_message(package, message, 1)?;
        }
        Ok(())
    }

    fn check_message(
        &mut self,
        scope: &str,
        message: &DescriptorProto,
        depth: usize,
    ) -> Result<(), InvalidSchema> {
        let name = checked_full_name(scope, message.name())?;
        // Refuse a redefinition of a built-in options message, because the descriptor pool would
        // use it to read the options of all files.
        if scope == "google.protobuf" && name.ends_with("Options") {
            return Err(error(
                &name,
                "the type is built in; import google/protobuf/descriptor.proto",
            ));
        }
        if is_map_entry(message) {
            check_map_entry(&name, message)?;
        } else if depth > PROTOBUF_DEPTH_MAX {
            return Err(TOO_DEEP);
        }

        let reserved = message.reserved_range.iter().map(|it| (it.start(), it.end()));
        let extended = message.extension_range.iter().map(|it| (it.start(), it.end()));
        let inclusive =
            reserved.chain(extended).map(|(start, end)| (start.into(), i64::from(end) - 1));
        check_ranges(&name, inclusive)?;

        for field in &message.field {
            check_field(&name, field)?;
        }
        check_json_names(&name, &message.field)?;
        for oneof in &message.oneof_decl {
            checked_full_name(&name, oneof.name())?;
        }

        for enum_type in &message.enum_type {
            check_enum(&name, enum_type)?;
        }
        self.check_extensions(&name, &message.extension)?;
        for nested in &message.nested_type {
            self.check_message(&name, nested, depth + 1)?;
        }
        Ok(())
    }

    fn check_extensions(
        &mut self,
        scope: &str,
        fields: &[FieldDescriptorProto],
    ) -> Result<(), InvalidSchema> {
        self.extension_count += fields.len();
        if self.extension_count > EXTENSIONS_MAX {
            let what = "extensions, together with its references";
            return Err(InvalidSchema::TooComplex { what, limit: EXTENSIONS_MAX });
        }
        for field in fields {
            check_field(scope, field)?;
        }
        Ok(())
    }
}

fn check_field(scope: &str, field: &FieldDescriptorProto) -> Result<(), InvalidSchema> {
    let name = checked_full_name(scope, field.name())?;
    if field.r#type() == Type::Group {
        return Err(error(&name, "groups are not supported; use a nested message"));
    }
    if field.type_name().is_empty() && field.r#type.is_none_or(|it| Type::try_from(it).is_err()) {
        return Err(error(&name, "the field has no type"));
    }
    // The pool copies the name once for each enclosing scope that it searches. The extra byte is
    // for the leading dot of an absolute name.
    if field.type_name().len().max(field.extendee().len()) > NAME_BYTES_MAX + 1 {
        return Err(NAME_TOO_LONG);
    }
    Ok(())
}

/// Refuses two fields with the same JSON name. In proto2, protoc only warns of them, and the
/// descriptor pool refuses them without naming the fields.
fn check_json_names(message: &str, fields: &[FieldDescriptorProto]) -> Result<(), InvalidSchema> {
    let mut owners = BTreeMap::new();
    for field in fields {
        let name = field.name();
        let json = field.json_name.clone().unwrap_or_else(|| camel_case(name));
        let previous_owner = owners.insert(json.clone(), name);
        if let Some(first) = previous_owner
            && first != name
        {
            let json = quote(&json);
            let reason = format!(
                "the fields {first} and {name} have the same JSON name \"{json}\"; rename one, \
                 or in proto2 give it another json_name"
            );
            return Err(error(message, reason));
        }
    }
    Ok(())
}

fn check_enum(scope: &str, enum_type: &EnumDescriptorProto) -> Result<(), InvalidSchema> {
    let name = checked_full_name(scope, enum_type.name())?;
    // The constants of an enum belong to the scope that encloses it.
    for constant in &enum_type.value {
        checked_full_name(scope, constant.name())?;
    }
    check_ranges(
        &name,
        enum_type.reserved_range.iter().map(|it| (it.start().into(), it.end().into())),
    )
}

/// Whether the message has the option `map_entry`. Java's serializer writes map entries as explicit
/// messages with that option, which in a parsed text is still among the uninterpreted options.
fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| {
        options.map_entry()
            || options.uninterpreted_option.iter().any(|option| {
                option.identifier_value() == "true"
                    && matches!(&option.name[..], [part] if part.name_part == "map_entry")
            })
    })
}

fn check_map_entry(name: &str, entry: &DescriptorProto) -> Result<(), InvalidSchema> {
    let optional_field = |number: u32| {
        entry.field.iter().find(|field| {
            field.number() == number.cast_signed() && field.label() == Label::Optional
        })
    };
    let is_key = |key: &FieldDescriptorProto| {
        key.type_name().is_empty()
            && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes)
    };

    let has_fields = entry.field.len() == 2
        && optional_field(MAP_KEY).is_some_and(is_key)
        && optional_field(MAP_VALUE).is_some();
    if has_fields && entry.nested_type.is_empty() && entry.enum_type.is_empty() {
        return Ok(());
    }
    Err(error(
        name,
        "a map entry must have only a key (1) and a value (2); write map<K, V> instead",
    ))
}

/// Refuses ranges of numbers that are empty or overlap. The descriptor pool creates an error for
/// each field in each range, so overlapping ranges would multiply its memory.
fn check_ranges(
    name: &str,
    inclusive: impl Iterator<Item = (i64, i64)>,
) -> Result<(), InvalidSchema> {
    let mut sorted: Vec<_> = inclusive.collect();
    sorted.sort_unstable();
    let mut previous_last = i64::MIN;
    for (first, last) in sorted {
        if last < first || first <= previous_last {
            let reason = format!("the range {first} to {last} is empty or overlaps another range");
            return Err(error(name, reason));
        }
        previous_last = last;
    }
    Ok(())
}

fn checked_full_name(scope: &str, name: &str) -> Result<String, InvalidSchema> {
    let full = if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") };
    if full.len() > NAME_BYTES_MAX {
        return Err(NAME_TOO_LONG);
    }
    if !is_identifier(name) {
        return Err(error(&full, format_args!("the name is not legal; {IDENTIFIER_RULE}")));
    }
    Ok(full)
}

fn error(name: &str, reason: impl fmt::Display) -> InvalidSchema {
    InvalidSchema::malformed(format_args!("{name}: {reason}"))
}
