//! Writes a linked file as canonical `.proto` text.
//!
//! Type names are absolute, and everything is sorted except messages, whose order gives the message
//! indexes in values. Comments and the options of extension ranges are omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, EnumValueDescriptor, ExtensionDescriptor, FieldDescriptor,
    FileDescriptor, Kind, MessageDescriptor, OneofDescriptor, ServiceDescriptor, Syntax, Value,
};

use super::encoding::FIELD_NUMBER_MAX;
use super::model::{Label, declared_oneof, map_type, type_name};
use super::options::{self, Assignment, Literal, Stripper};
use super::source::{Imports, Visibility};
use crate::error::InvalidSchema;
use crate::limits::TOTAL_BYTES_MAX;

const INDENT: &str = "  ";

pub(super) fn file(
    file: &FileDescriptor,
    imports: &Imports,
    stripper: Option<&mut Stripper>,
) -> Result<String, InvalidSchema> {
    let mut printer = Printer { file, stripper, text: String::new(), indent: String::new() };
    match printer.write_file(imports) {
        Ok(()) => Ok(printer.text),
        Err(fmt::Error) => Err(InvalidSchema::TooComplex {
            what: "bytes in canonical form",
            limit: TOTAL_BYTES_MAX,
        }),
    }
}

struct Printer<'a> {
    file: &'a FileDescriptor,
    stripper: Option<&'a mut Stripper>,
    text: String,
    indent: String,
}

/// The sort key of the constants of an enum.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ConstantOrder {
    /// The constant that is declared first must stay first, because it is the default.
    follows_default: bool,
    number: i32,
    /// Constants with the same number keep their order, because JSON uses the first name.
    declaration_index: Option<i32>,
}

impl ConstantOrder {
    fn of(constant: &EnumValueDescriptor) -> Self {
        let declaration_index = constant.path().last().copied();
        Self {
            follows_default: declaration_index != Some(0),
            number: constant.number(),
            declaration_index,
        }
    }
}

impl Write for Printer<'_> {
    /// Fails above the limit. The text can be far larger than the descriptor, which refers to an
    /// option or an enum constant by its number, while the text repeats its name at each use.
    fn write_str(&mut self, part: &str) -> fmt::Result {
        self.text.push_str(part);
        if self.text.len() > TOTAL_BYTES_MAX { Err(fmt::Error) } else { Ok(()) }
    }
}

impl Printer<'_> {
    fn write_file(&mut self, imports: &Imports) -> fmt::Result {
        let file = self.file;
        let version = if file.syntax() == Syntax::Proto3 { 3 } else { 2 };
        writeln!(self, "syntax = \"proto{version}\";")?;
        if !file.package_name().is_empty() {
            writeln!(self, "package {};", file.package_name())?;
        }
        for (path, visibility) in imports {
            let modifier = if *visibility == Visibility::Public { "public " } else { "" };
            writeln!(self, "import {modifier}{};", Literal(path.as_bytes()))?;
        }

        self.write_option_statements(&file.options())?;
        for message in file.messages() {
            self.write_message(&message)?;
        }
        self.write_enums(file.enums())?;
        self.write_extensions(file.extensions())?;
        for service in sorted(file.services(), |service| service.name().to_owned()) {
            self.write_service(&service)?;
        }
        Ok(())
    }

    fn write_message(&mut self, message: &MessageDescriptor) -> fmt::Result {
        self.open_block(format_args!("message {}", message.name()))?;
        self.write_option_statements(&message.options())?;
        let proto = message.descriptor_proto();
        let reserved = proto.reserved_range.iter().map(|it| (it.start(), it.end() - 1));
        let extended = proto.extension_range.iter().map(|it| (it.start(), it.end() - 1));
        self.write_ranges("reserved", reserved, FIELD_NUMBER_MAX.cast_signed())?;
        self.write_reserved_names(&proto.reserved_name)?;
        self.write_ranges("extensions", extended, FIELD_NUMBER_MAX.cast_signed())?;

        let has_map_syntax = can_use_map_syntax(message);
        let mut written_oneofs = BTreeSet::new();
        for field in message.fields() {
            let Some(oneof) = declared_oneof(&field) else {
                self.write_field(&field, has_map_syntax)?;
                continue;
            };
            // A oneof is written with all its fields, in the place of the first one.
            let is_first_field = written_oneofs.insert(oneof.name().to_owned());
            if is_first_field {
                self.write_oneof(&oneof, has_map_syntax)?;
            }
        }

        for nested in message.child_messages() {
            let is_implied_by_map = has_map_syntax && nested.is_map_entry();
            if !is_implied_by_map {
                self.write_message(&nested)?;
            }
        }
        self.write_enums(message.child_enums())?;
        self.write_extensions(message.child_extensions())?;
        self.close_block()
    }

    fn write_oneof(&mut self, oneof: &OneofDescriptor, has_map_syntax: bool) -> fmt::Result {
        self.open_block(format_args!("oneof {}", oneof.name()))?;
        self.write_option_statements(&oneof.options())?;
        for field in sorted(oneof.fields(), FieldDescriptor::number) {
            self.write_field(&field, has_map_syntax)?;
        }
        self.close_block()
    }

    fn write_field(&mut self, field: &FieldDescriptor, has_map_syntax: bool) -> fmt::Result {
        let proto = field.field_descriptor_proto();
        let label = Label::of(proto, field.cardinality(), self.file.syntax());
        let field_type = if has_map_syntax && let Some(map) = map_type(field) {
            map
        } else {
            format!("{}{}", label.prefix(), type_name(proto))
        };

        let mut pseudo_options = Vec::new();
        if proto.default_value.is_some() {
            pseudo_options.push(assignment("default", field.default_value(), field.kind()));
        }
        if field.json_name() != camel_case(field.name()) {
            let name = Value::String(field.json_name().to_owned());
            pseudo_options.push(assignment("json_name", name, Kind::String));
        }

        let head = format!("{field_type} {} = {}", field.name(), field.number());
        self.write_declaration(&head, pseudo_options, &field.options())
    }

    fn write_extensions(
        &mut self,
        extensions: impl Iterator<Item = ExtensionDescriptor>,
    ) -> fmt::Result {
        let fields = sorted(extensions, |field| {
            let extendee = field.containing_message().full_name().to_owned();
            (extendee, field.number())
        });
        for field in fields {
            let proto = field.field_descriptor_proto();
            self.open_block(format_args!("extend {}", proto.extendee()))?;
            let label = Label::of(proto, field.cardinality(), self.file.syntax()).prefix();
            let head = format!("{label}{} {} = {}", type_name(proto), field.name(), field.number());
            let mut pseudo_options = Vec::new();
            if proto.default_value.is_some() {
                pseudo_options.push(assignment("default", field.default_value(), field.kind()));
            }
            self.write_declaration(&head, pseudo_options, &field.options())?;
            self.close_block()?;
        }
        Ok(())
    }

    fn write_enums(&mut self, enums: impl Iterator<Item = EnumDescriptor>) -> fmt::Result {
        for enum_type in sorted(enums, |it| it.name().to_owned()) {
            self.open_block(format_args!("enum {}", enum_type.name()))?;
            self.write_option_statements(&enum_type.options())?;
            self.write_ranges(
                "reserved",
                enum_type.reserved_ranges().map(|it| it.into_inner()),
                i32::MAX,
            )?;
            self.write_reserved_names(&enum_type.enum_descriptor_proto().reserved_name)?;

            for constant in sorted(enum_type.values(), ConstantOrder::of) {
                let head = format!("{} = {}", constant.name(), constant.number());
                self.write_declaration(&head, Vec::new(), &constant.options())?;
            }
            self.close_block()?;
        }
        Ok(())
    }

    fn write_service(&mut self, service: &ServiceDescriptor) -> fmt::Result {
        self.open_block(format_args!("service {}", service.name()))?;
        self.write_option_statements(&service.options())?;
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        for method in sorted(service.methods(), |it| it.name().to_owned()) {
            self.open_block(format_args!(
                "rpc {}({}.{}) returns ({}.{})",
                method.name(),
                stream(method.is_client_streaming()),
                method.input().full_name(),
                stream(method.is_server_streaming()),
                method.output().full_name(),
            ))?;
            self.write_option_statements(&method.options())?;
            self.close_block()?;
        }
        self.close_block()
    }

    fn write_ranges(
        &mut self,
        keyword: &str,
        inclusive: impl Iterator<Item = (i32, i32)>,
        max: i32,
    ) -> fmt::Result {
        for (first, last) in sorted(inclusive, |range| *range) {
            if last == first {
                self.write_line(format_args!("{keyword} {first};"))?;
            } else if last >= max {
                self.write_line(format_args!("{keyword} {first} to max;"))?;
            } else {
                self.write_line(format_args!("{keyword} {first} to {last};"))?;
            }
        }
        Ok(())
    }

    fn write_reserved_names(&mut self, names: &[String]) -> fmt::Result {
        for name in sorted(names.iter(), |name| *name) {
            self.write_line(format_args!("reserved {};", Literal(name.as_bytes())))?;
        }
        Ok(())
    }

    fn assignments(&mut self, options: &DynamicMessage) -> Vec<Assignment> {
        let mut options = options.clone();
        if let Some(stripper) = &mut self.stripper {
            stripper.strip_message(&mut options);
        }
        options::assignments(&options, self.file.package_name())
    }

    fn write_option_statements(&mut self, options: &DynamicMessage) -> fmt::Result {
        let assignments = self.assignments(options);
        if assignments.is_empty() {
            return Ok(());
        }

        let start = format!("{}option ", self.indent);
        self.write_str(&start)?;
        options::write(self, &assignments, &format!(";\n{start}"))?;
        self.write_str(";\n")
    }

    /// Writes a field or a constant. `pseudo_options` are `default` and `json_name`, which look like
    /// options in the text, but which a descriptor does not store among its `options`.
    fn write_declaration(
        &mut self,
        head: &str,
        pseudo_options: Vec<Assignment>,
        options: &DynamicMessage,
    ) -> fmt::Result {
        let mut assignments = pseudo_options;
        assignments.extend(self.assignments(options));
        if assignments.is_empty() {
            return self.write_line(format_args!("{head};"));
        }

        self.text.push_str(&self.indent);
        write!(self, "{head} [")?;
        options::write(self, &assignments, ", ")?;
        self.write_str("];\n")
    }

    fn open_block(&mut self, head: fmt::Arguments<'_>) -> fmt::Result {
        self.write_line(format_args!("{head} {{"))?;
        self.indent.push_str(INDENT);
        Ok(())
    }

    fn close_block(&mut self) -> fmt::Result {
        self.indent.truncate(self.indent.len() - INDENT.len());
        self.write_line(format_args!("}}"))
    }

    fn write_line(&mut self, line: fmt::Arguments<'_>) -> fmt::Result {
        self.text.push_str(&self.indent);
        writeln!(self, "{line}")
    }
}

/// Whether the maps of a message can be written as `map<K, V>`. Java's deserializer does not count the
/// entries of such maps in message indexes. So if a nested message follows an entry, the entries are
/// written as messages, as Confluent's registry writes them.
fn can_use_map_syntax(message: &MessageDescriptor) -> bool {
    // The syntax implies the name of each entry, so the actual name must be the same.
    let mut actual_by_implied_name = BTreeMap::new();
    for field in message.fields().filter(FieldDescriptor::is_map) {
        let implied = format!("{}.{}Entry", message.full_name(), pascal_case(field.name()));
        let actual = field.kind().as_message().map(|entry| entry.full_name().to_owned());
        actual_by_implied_name.insert(implied, actual);
    }
    if actual_by_implied_name.iter().any(|(implied, actual)| actual.as_ref() != Some(implied)) {
        return false;
    }

    message
        .child_messages()
        .skip_while(|nested| !nested.is_map_entry())
        .all(|nested| actual_by_implied_name.contains_key(nested.full_name()))
}

pub(super) fn camel_case(name: &str) -> String {
    match name.split_once('_') {
        Some((first_word, rest)) => format!("{first_word}{}", pascal_case(rest)),
        None => name.to_owned(),
    }
}

fn pascal_case(name: &str) -> String {
    let mut joined = String::new();
    for word in name.split('_') {
        let mut letters = word.chars();
        if let Some(initial) = letters.next() {
            joined.push(initial.to_ascii_uppercase());
        }
        joined.extend(letters);
    }
    joined
}

fn assignment(name: &str, value: Value, kind: Kind) -> Assignment {
    Assignment { name: name.to_owned(), value, kind }
}

fn sorted<T, K: Ord>(
    items: impl Iterator<Item = T>,
    key: impl FnMut(&T) -> K,
) -> std::vec::IntoIter<T> {
    let mut items: Vec<_> = items.collect();
    items.sort_by_cached_key(key);
    items.into_iter()
}
