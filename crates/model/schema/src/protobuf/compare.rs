//! Finds where a reader would lose or change a writer's values, or fail to read them. These are the
//! rules of Confluent's registry with its names for findings, and stricter ones where real readers need
//! them. Fields are matched by number, oneofs by their fields, and messages by name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use crate::finding::Findings;

const NEW_NUMBER: &str = "keep the field, or reserve its number and add a field with a new number";

pub(super) fn files(reader: &Model, writer: &Model, findings: &mut Findings) {
    if reader.package != writer.package {
        findings.add(
            "PACKAGE_CHANGED",
            "#",
            (&reader.package, &writer.package),
            "keep the package",
        );
    }

    let mut comparison = Comparison {
        reader,
        writer,
        findings,
        seen: BTreeSet::new(),
        seen_enums: BTreeSet::new(),
        pending: VecDeque::new(),
    };
    comparison.declared(&reader.top_level, &writer.top_level);
    while let Some((reader_id, writer_id)) = comparison.pending.pop_front() {
        comparison.messages(&reader.messages[reader_id], &writer.messages[writer_id]);
    }
}

struct Comparison<'a> {
    reader: &'a Model,
    writer: &'a Model,
    findings: &'a mut Findings,
    /// Pairs of a reader's and a writer's message. Both have the same local name, which is unique within
    /// a file, so a message is in at most one pair for each file.
    seen: BTreeSet<(Id, Id)>,
    seen_enums: BTreeSet<(Id, Id)>,
    pending: VecDeque<(Id, Id)>,
}

impl Comparison<'_> {
    fn push(&mut self, reader: Id, writer: Id) {
        if self.seen.insert((reader, writer)) {
            self.pending.push_back((reader, writer));
        }
    }

    /// A value may be of any message that the writer declares, so the reader needs each of them.
    fn declared(&mut self, readers: &[Id], writers: &[Id]) {
        let reader = self.reader;
        let writer = self.writer;
        let known: BTreeMap<_, _> =
            readers.iter().map(|id| (&reader.messages[*id].local_name, *id)).collect();
        for &id in writers.iter().filter(|id| !writer.messages[**id].is_map_entry) {
            let written = &writer.messages[id];
            if let Some(reader_id) = known.get(&written.local_name) {
                self.push(*reader_id, id);
            } else {
                let cure = self.findings.by_direction(
                    "keep the message",
                    "define the new message in an imported file, or use the level BACKWARD",
                );
                let fragment = format!("message {}", written.local_name);
                self.findings.add("MESSAGE_REMOVED", path(written), ("", fragment), cure);
            }
        }
    }

    fn messages(&mut self, reader: &Message, writer: &Message) {
        let path = path(reader);
        self.unread_fields(reader, writer, &path);
        for read in reader.fields_and_extensions() {
            let written = writer.field_or_extension(read.number);
            if read.label == Label::Required && written.is_none_or(|it| it.label != Label::Required)
            {
                let cure = self
                    .findings
                    .by_direction("make the field optional", "keep the field required");
                self.report(Some(("REQUIRED_FIELD_ADDED", cure)), &path, Some(read), written);
            } else if let Some(kind) = written.and_then(|written| label_change(read, written)) {
                self.report(Some((kind, NEW_NUMBER)), &path, Some(read), written);
            }

            let Some(written) = written else { continue };
            if let Some(kind) = self.type_change(read, written, &path) {
                self.report(Some((kind, NEW_NUMBER)), &path, Some(read), Some(written));
            } else if let (Some(ours), Some(theirs)) = (&read.default, &written.default)
                && ours != theirs
                && written.label != Label::Required
            {
                let cure = "keep the default; for an enum without one, keep its first constant";
                let path = format_args!("{path}/{}", read.number);
                self.findings.add("FIELD_DEFAULT_CHANGED", path, (ours, theirs), cure);
            }
        }

        self.oneofs(reader, writer, &path);
        if !writer.is_imported {
            self.declared(&reader.nested, &writer.nested);
        }
    }

    /// Finds the writer's fields that the reader needs, but does not have under their numbers.
    fn unread_fields(&mut self, reader: &Message, writer: &Message, path: &str) {
        let by_name: BTreeMap<_, _> = reader.fields.iter().map(|it| (&it.name, it)).collect();
        // The writer's oneofs that the reader still treats as a choice.
        let in_oneofs = reader.fields.iter().filter(|read| read.oneof.is_some());
        let kept: BTreeSet<_> =
            in_oneofs.filter_map(|read| writer.field(read.number)?.oneof.as_ref()).collect();

        for written in &writer.fields {
            let read = reader.field_or_extension(written.number);
            let namesake = by_name.get(&written.name).copied();
            // A new number is the usual way to change a type, unless another field had either number.
            let is_misread = |it: &Field| read.is_some() || writer.field(it.number).is_some();
            let are_enums =
                |it: &Field| matches!((it.range, written.range), (Range::Enum(_), Range::Enum(_)));
            let moved = namesake.filter(|it| {
                it.number != written.number
                    && (it.type_name == written.type_name || are_enums(it) || is_misread(it))
            });

            let finding = match read {
                None if written.label == Label::Required => Some((
                    "REQUIRED_FIELD_REMOVED",
                    self.findings
                        .by_direction("keep the required field", "make the new field optional"),
                )),
                None if written.oneof.as_ref().is_some_and(|oneof| kept.contains(oneof)) => Some((
                    "ONEOF_FIELD_REMOVED",
                    self.findings.by_direction("keep the field", "add the field outside the oneof"),
                )),
                _ => moved.map(|_| {
                    ("FIELD_NUMBER_CHANGED", "keep the number, or give the new field another name")
                }),
            };
            self.report(finding, path, moved, Some(written));
        }
    }

    /// The kind of finding, if the reader cannot read the writer's type.
    fn type_change(&mut self, read: &Field, written: &Field, path: &str) -> Option<&'static str> {
        let readers = &self.reader.messages;
        let writers = &self.writer.messages;
        match (read.encoding, written.encoding) {
            (Encoding::Map(reader), Encoding::Map(writer)) => {
                let mut parts = readers[reader].fields.iter().zip(&writers[writer].fields);
                parts.find_map(|(read, written)| self.type_change(read, written, path))
            }
            (Encoding::Message(reader), Encoding::Message(writer)) => {
                if readers[reader].local_name != writers[writer].local_name {
                    return Some("FIELD_NAMED_TYPE_CHANGED");
                }
                self.push(reader, writer);
                None
            }
            (Encoding::Map(_) | Encoding::Message(_), _)
            | (_, Encoding::Map(_) | Encoding::Message(_)) => Some("FIELD_KIND_CHANGED"),
            (Encoding::Bytes { is_utf8: needs_utf8 }, Encoding::Bytes { is_utf8 }) => {
                (needs_utf8 && !is_utf8).then_some("FIELD_RANGE_NARROWED")
            }
            (ours, theirs) if ours != theirs => Some("FIELD_SCALAR_KIND_CHANGED"),
            _ => {
                if let (Range::Enum(reader), Range::Enum(writer)) = (read.range, written.range) {
                    self.enums(reader, writer, path);
                    return None;
                }
                (!self.holds(read.range, written.range)).then_some("FIELD_RANGE_NARROWED")
            }
        }
    }

    /// Readers truncate an integer that does not fit, without an error.
    fn holds(&self, reader: Range, writer: Range) -> bool {
        let integer = |range| match range {
            Range::Integer { is_signed, bits } => (is_signed, bits),
            Range::Enum(_) => (true, 31),
            Range::None => (false, 0),
        };
        let (has_sign, bits) = integer(reader);
        let (needs_sign, needed_bits) = integer(writer);
        let is_closed = matches!(reader, Range::Enum(id) if self.reader.enums[id].is_closed);
        !is_closed && bits >= needed_bits && (has_sign || !needs_sign)
    }

    /// Compares each pair of enums once, at the first message that uses it.
    fn enums(&mut self, reader: Id, writer: Id, path: &str) {
        if !self.seen_enums.insert((reader, writer)) {
            return;
        }

        let reader = &self.reader.enums[reader];
        let writer = &self.writer.enums[writer];
        for (name, number) in &writer.constants {
            let (kind, read, cure) = match reader.constants.get(name) {
                Some(read) if read != number => {
                    ("ENUM_CONST_CHANGED", format!("{name} = {read}"), "keep the number")
                }
                None if reader.is_closed && !reader.numbers.contains(number) => {
                    let cure = self.findings.by_direction(
                        "keep the constant, because proto2 ignores unknown ones",
                        "add a field instead, because proto2 ignores unknown constants",
                    );
                    ("ENUM_CONST_REMOVED", String::new(), cure)
                }
                _ => continue,
            };
            return self.findings.add(kind, path, (read, format_args!("{name} = {number}")), cure);
        }
    }

    /// A reader keeps one field of a oneof, so it loses data if the writer can set two of them.
    fn oneofs(&mut self, reader: &Message, writer: &Message, path: &str) {
        // The writer's fields in each of the reader's oneofs.
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for read in &reader.fields {
            if let (Some(oneof), Some(written)) =
                (&read.oneof, writer.field_or_extension(read.number))
            {
                members.entry(oneof).or_default().push(written);
            }
        }

        for (oneof, written) in members {
            let sources: BTreeSet<_> = written.iter().filter_map(|it| it.oneof.as_ref()).collect();
            let outside = written.iter().filter(|it| it.oneof.is_none()).count();
            let kind = match (outside, sources.len()) {
                (0, 1) | (1, 0) => continue,
                (0 | 1, _) => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            };

            let cure = self.findings.by_direction(
                "a value can have several of these fields; keep them out of one oneof",
                "keep the fields in one oneof",
            );
            let names: Vec<_> = written.iter().map(|it| it.name.as_str()).collect();
            let fragments = (format!("oneof {oneof}"), names.join(", "));
            self.findings.add(kind, format_args!("{path}/{oneof}"), fragments, cure);
        }
    }

    /// Adds a finding, given as its kind and its cure, about a field of the message at `path`.
    fn report(
        &mut self,
        finding: Option<(&'static str, &str)>,
        path: &str,
        read: Option<&Field>,
        written: Option<&Field>,
    ) {
        let (Some((kind, cure)), Some(field)) = (finding, read.or(written)) else { return };
        let shown = |field: Option<&Field>| field.map(Field::to_string).unwrap_or_default();
        let path = format!("{path}/{}", field.number);
        self.findings.add(kind, path, (shown(read), shown(written)), cure);
    }
}

/// The reader of a single value keeps only the last of a list, and ignores packed numbers. Confluent's
/// registry also refuses a number whose label is written in both schemas and differs.
fn label_change(read: &Field, written: &Field) -> Option<&'static str> {
    let is_number = |field: &Field| {
        !matches!(field.encoding, Encoding::Bytes { .. } | Encoding::Message(_) | Encoding::Map(_))
    };
    let are_written = read.label != Label::None && written.label != Label::None;
    let loses_list = written.label == Label::Repeated && read.label != Label::Repeated;

    if is_number(read) && is_number(written) {
        let is_changed = loses_list || (are_written && read.label != written.label);
        return is_changed.then_some("FIELD_NUMERIC_LABEL_CHANGED");
    }
    // Any other change is reported as a change of the type.
    let is_same_kind =
        !is_number(read) && !is_number(written) && !matches!(read.encoding, Encoding::Map(_));
    (loses_list && is_same_kind).then_some("FIELD_LABEL_CHANGED")
}

fn path(message: &Message) -> String {
    if message.is_imported {
        format!("#/{}", message.full_name)
    } else {
        format!("#/{}", message.local_name.replace('.', "/"))
    }
}
