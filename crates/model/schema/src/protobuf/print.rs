//! Writes a linked file as canonical `.proto` text.
//!
//! Type names are absolute, and everything is sorted except messages, whose order gives the message
//! indexes in values. Comments and the options of extension ranges are omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};

use super::encoding::FIELD_NUMBER_MAX;
use super::model::{Label, map_type, type_name};
use super::options::{self, Assignment, Literal, Stripper};
use super::source::Imports;
use crate::error::InvalidSchema;
use crate::limits::TOTAL_BYTES_MAX;

pub(super) fn file(
    file: &FileDescriptor,
    imports: &Imports,
    stripper: Option<&mut Stripper>,
) -> Result<String, InvalidSchema> {
    let mut printer = Printer { file, stripper, text: String::new(), indent: String::new() };
    match printer.whole(imports) {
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

impl Write for Printer<'_> {
    /// Fails above the limit. A few bytes of a descriptor can stand for a long name.
    fn write_str(&mut self, part: &str) -> fmt::Result {
        self.text.push_str(part);
        if self.text.len() > TOTAL_BYTES_MAX { Err(fmt::Error) } else { Ok(()) }
    }
}

impl Printer<'_> {
    fn whole(&mut self, imports: &Imports) -> fmt::Result {
        let file = self.file;
        let version = if file.syntax() == Syntax::Proto3 { 3 } else { 2 };
        writeln!(self, "syntax = \"proto{version}\";")?;
        if !file.package_name().is_empty() {
            writeln!(self, "package {};", file.package_name())?;
        }
        for (path, is_public) in imports {
            let modifier = if *is_public { "public " } else { "" };
            writeln!(self, "import {modifier}{};", Literal(path.as_bytes()))?;
        }

        self.option_statements(&file.options())?;
        file.messages().try_for_each(|it| self.message(&it))?;
        self.enums(file.enums())?;
        self.extensions(file.extensions())?;
        sorted(file.services(), |it| it.name().to_owned()).try_for_each(|it| self.service(&it))
    }

    fn message(&mut self, message: &MessageDescriptor) -> fmt::Result {
        self.open(format_args!("message {}", message.name()))?;
        self.option_statements(&message.options())?;
        let proto = message.descriptor_proto();
        let reserved = proto.reserved_range.iter().map(|it| (it.start(), it.end() - 1));
        let extended = proto.extension_range.iter().map(|it| (it.start(), it.end() - 1));
        self.ranges("reserved", reserved, FIELD_NUMBER_MAX.cast_signed())?;
        self.reserved_names(&proto.reserved_name)?;
        self.ranges("extensions", extended, FIELD_NUMBER_MAX.cast_signed())?;

        let has_map_syntax = can_use_map_syntax(message);
        let mut oneofs = BTreeSet::new();
        for field in message.fields() {
            let is_optional = field.field_descriptor_proto().proto3_optional();
            match field.containing_oneof().filter(|_| !is_optional) {
                None => self.field(&field, has_map_syntax)?,
                Some(oneof) if oneofs.insert(oneof.name().to_owned()) => {
                    self.open(format_args!("oneof {}", oneof.name()))?;
                    self.option_statements(&oneof.options())?;
                    sorted(oneof.fields(), FieldDescriptor::number)
                        .try_for_each(|it| self.field(&it, has_map_syntax))?;
                    self.close()?;
                }
                Some(_) => {}
            }
        }

        let mut nested =
            message.child_messages().filter(|it| !(has_map_syntax && it.is_map_entry()));
        nested.try_for_each(|it| self.message(&it))?;
        self.enums(message.child_enums())?;
        self.extensions(message.child_extensions())?;
        self.close()
    }

    fn field(&mut self, field: &FieldDescriptor, has_map_syntax: bool) -> fmt::Result {
        let proto = field.field_descriptor_proto();
        let label = Label::of(proto, field.cardinality(), self.file.syntax());
        let declared = map_type(field).filter(|_| has_map_syntax);
        let declared =
            declared.unwrap_or_else(|| format!("{}{}", label.prefix(), type_name(proto)));

        let mut extra = Vec::new();
        if proto.default_value.is_some() {
            extra.push(assignment("default", field.default_value(), field.kind()));
        }
        if field.json_name() != camel_case(field.name()) {
            let name = Value::String(field.json_name().to_owned());
            extra.push(assignment("json_name", name, Kind::String));
        }

        let head = format!("{declared} {} = {}", field.name(), field.number());
        self.with_options(&head, extra, &field.options())
    }

    fn extensions(&mut self, all: impl Iterator<Item = ExtensionDescriptor>) -> fmt::Result {
        for field in sorted(all, |it| (it.containing_message().full_name().to_owned(), it.number()))
        {
            let proto = field.field_descriptor_proto();
            self.open(format_args!("extend {}", proto.extendee()))?;
            let label = Label::of(proto, field.cardinality(), self.file.syntax()).prefix();
            let head = format!("{label}{} {} = {}", type_name(proto), field.name(), field.number());
            let default = proto.default_value.as_ref();
            let default =
                default.map(|_| assignment("default", field.default_value(), field.kind()));
            self.with_options(&head, default.into_iter().collect(), &field.options())?;
            self.close()?;
        }
        Ok(())
    }

    fn enums(&mut self, all: impl Iterator<Item = EnumDescriptor>) -> fmt::Result {
        for declared in sorted(all, |it| it.name().to_owned()) {
            self.open(format_args!("enum {}", declared.name()))?;
            self.option_statements(&declared.options())?;
            self.ranges(
                "reserved",
                declared.reserved_ranges().map(|it| it.into_inner()),
                i32::MAX,
            )?;
            self.reserved_names(&declared.enum_descriptor_proto().reserved_name)?;

            // The first constant is the default, and of two aliases the first is the name in JSON.
            let position = |path: &[i32]| path.last().copied();
            let order = |path: &[i32], number| (position(path) != Some(0), number, position(path));
            for constant in sorted(declared.values(), |it| order(it.path(), it.number())) {
                let head = format!("{} = {}", constant.name(), constant.number());
                self.with_options(&head, Vec::new(), &constant.options())?;
            }
            self.close()?;
        }
        Ok(())
    }

    fn service(&mut self, service: &ServiceDescriptor) -> fmt::Result {
        self.open(format_args!("service {}", service.name()))?;
        self.option_statements(&service.options())?;
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        for method in sorted(service.methods(), |it| it.name().to_owned()) {
            self.open(format_args!(
                "rpc {}({}.{}) returns ({}.{})",
                method.name(),
                stream(method.is_client_streaming()),
                method.input().full_name(),
                stream(method.is_server_streaming()),
                method.output().full_name(),
            ))?;
            self.option_statements(&method.options())?;
            self.close()?;
        }
        self.close()
    }

    fn ranges(
        &mut self,
        keyword: &str,
        inclusive: impl Iterator<Item = (i32, i32)>,
        max: i32,
    ) -> fmt::Result {
        sorted(inclusive, |range| *range).try_for_each(|(first, last)| match last {
            _ if last == first => self.line(format_args!("{keyword} {first};")),
            _ if last >= max => self.line(format_args!("{keyword} {first} to max;")),
            _ => self.line(format_args!("{keyword} {first} to {last};")),
        })
    }

    fn reserved_names(&mut self, names: &[String]) -> fmt::Result {
        sorted(names.iter(), |name| *name)
            .try_for_each(|name| self.line(format_args!("reserved {};", Literal(name.as_bytes()))))
    }

    fn assignments(&mut self, options: &DynamicMessage) -> Vec<Assignment> {
        let mut options = options.clone();
        if let Some(stripper) = &mut self.stripper {
            stripper.message(&mut options);
        }
        options::assignments(&options, self.file.package_name())
    }

    fn option_statements(&mut self, options: &DynamicMessage) -> fmt::Result {
        let all = self.assignments(options);
        if all.is_empty() {
            return Ok(());
        }

        let start = format!("{}option ", self.indent);
        self.write_str(&start)?;
        options::write(self, &all, &format!(";\n{start}"))?;
        self.write_str(";\n")
    }

    /// Writes a field or a constant. `all` holds the options that a descriptor stores elsewhere.
    fn with_options(
        &mut self,
        head: &str,
        mut all: Vec<Assignment>,
        options: &DynamicMessage,
    ) -> fmt::Result {
        all.extend(self.assignments(options));
        if all.is_empty() {
            return self.line(format_args!("{head};"));
        }

        self.text.push_str(&self.indent);
        write!(self, "{head} [")?;
        options::write(self, &all, ", ")?;
        self.write_str("];\n")
    }

    fn open(&mut self, head: fmt::Arguments<'_>) -> fmt::Result {
        self.line(format_args!("{head} {{"))?;
        self.indent.push_str("  ");
        Ok(())
    }

    fn close(&mut self) -> fmt::Result {
        self.indent.truncate(self.indent.len() - 2);
        self.line(format_args!("}}"))
    }

    fn line(&mut self, line: fmt::Arguments<'_>) -> fmt::Result {
        self.text.push_str(&self.indent);
        writeln!(self, "{line}")
    }
}

/// Whether the maps of a message can be written as `map<K, V>`. Java's deserializer does not count the
/// entries of such maps in message indexes. So if a nested message follows an entry, the entries are
/// written as messages, as Confluent's registry writes them.
fn can_use_map_syntax(message: &MessageDescriptor) -> bool {
    let entry_of = |field: FieldDescriptor| {
        let expected =
            format!("{}.{}Entry", message.full_name(), camel_case(&format!("_{}", field.name())));
        (expected, field.kind().as_message().map(|entry| entry.full_name().to_owned()))
    };

    let maps: BTreeMap<_, _> =
        message.fields().filter(FieldDescriptor::is_map).map(entry_of).collect();
    let mut from_first_entry = message.child_messages().skip_while(|it| !it.is_map_entry());
    maps.iter().all(|(expected, actual)| Some(expected) == actual.as_ref())
        && from_first_entry.all(|it| maps.contains_key(it.full_name()))
}

pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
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
