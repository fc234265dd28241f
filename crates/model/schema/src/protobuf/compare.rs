//! Finds where a reader would lose or change a writer's values, or fail to read them. These are the
//! rules of Confluent's registry with its names for findings, and stricter ones where real readers need
//! them. Fields are matched by number, oneofs by their fields, and messages by name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use crate::finding::{ABSENT, Findings, Fragments};
use crate::text::IntegerType;

const NEW_NUMBER_CURE: &str =
    "keep the field, or reserve its number and add a field with a new number";

pub(super) fn files(reader: &Model, writer: &Model, findings: &mut Findings) {
    if reader.package != writer.package {
        findings.add(
            "PACKAGE_CHANGED",
            "#",
            Fragments { reader: &reader.package, writer: &writer.package },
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
    comparison.match_declarations(&reader.top_level, &writer.top_level);
    while let Some((reader_id, writer_id)) = comparison.pending.pop_front() {
        comparison.compare_messages(&reader.messages[reader_id], &writer.messages[writer_id]);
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
    fn enqueue(&mut self, reader: Id, writer: Id) {
        if self.seen.insert((reader, writer)) {
            self.pending.push_back((reader, writer));
        }
    }

    /// Pairs each of the writer's messages with the reader's message of the same name, and reports
    /// those that the reader lacks. It needs all of them, because a value may be of any message
    /// that the writer declares.
    fn match_declarations(&mut self, reader_ids: &[Id], writer_ids: &[Id]) {
        let reader = self.reader;
        let writer = self.writer;
        let reader_ids_by_name: BTreeMap<_, _> =
            reader_ids.iter().map(|id| (&reader.messages[*id].local_name, *id)).collect();
        for &id in writer_ids.iter().filter(|id| !writer.messages[**id].is_map_entry) {
            let written = &writer.messages[id];
            if let Some(reader_id) = reader_ids_by_name.get(&written.local_name) {
                self.enqueue(*reader_id, id);
            } else {
                let cure = self.findings.by_direction(
                    "keep the message",
                    "define the new message in an imported file, or use the level BACKWARD",
                );
                let declaration = format!("message {}", written.local_name);
                let fragments = Fragments { reader: ABSENT, writer: declaration };
                self.findings.add("MESSAGE_REMOVED", path(written), fragments, cure);
            }
        }
    }

    fn compare_messages(&mut self, reader: &Message, writer: &Message) {
        let path = path(reader);
        self.check_unread_fields(reader, writer, &path);
        for read in reader.fields_and_extensions() {
            let written = writer.field_or_extension(read.number);
            if read.label == Label::Required && written.is_none_or(|it| it.label != Label::Required)
            {
                let cure = self
                    .findings
                    .by_direction("make the field optional", "keep the field required");
                self.report("REQUIRED_FIELD_ADDED", cure, &path, Some(read), written);
            } else if let Some(kind) = written.and_then(|written| label_change(read, written)) {
                self.report(kind, NEW_NUMBER_CURE, &path, Some(read), written);
            }

            let Some(written) = written else { continue };
            if let Some(kind) = self.compare_types(read, written, &path) {
                self.report(kind, NEW_NUMBER_CURE, &path, Some(read), Some(written));
            } else if let (Some(read_default), Some(written_default)) =
                (&read.default, &written.default)
                && read_default != written_default
                && written.label != Label::Required
            {
                let cure = "keep the default; for an enum without one, keep its first constant";
                let path = format_args!("{path}/{}", read.number);
                let defaults = Fragments { reader: read_default, writer: written_default };
                self.findings.add("FIELD_DEFAULT_CHANGED", path, defaults, cure);
            }
        }

        self.compare_oneofs(reader, writer, &path);
        if !writer.is_imported {
            self.match_declarations(&reader.nested, &writer.nested);
        }
    }

    /// Finds the writer's fields that the reader needs, but does not have under their numbers.
    fn check_unread_fields(&mut self, reader: &Message, writer: &Message, path: &str) {
        let by_name: BTreeMap<_, _> = reader.fields.iter().map(|it| (&it.name, it)).collect();
        // The writer's oneofs that the reader still treats as a choice.
        let in_oneofs = reader.fields.iter().filter(|read| read.oneof.is_some());
        let kept_oneofs: BTreeSet<_> =
            in_oneofs.filter_map(|read| writer.field(read.number)?.oneof.as_ref()).collect();

        for written in &writer.fields {
            let read = reader.field_or_extension(written.number);
            let namesake = by_name.get(&written.name).copied();
            // The reader's field of the same name, if it counts as renumbered. A new number
            // together with a new type is the usual way to replace a field, so that is accepted,
            // unless another field uses either number.
            let moved = namesake.filter(|namesake| {
                let is_same_type = namesake.type_name == written.type_name
                    || matches!((namesake.range, written.range), (Range::Enum(_), Range::Enum(_)));
                let is_number_reused = read.is_some() || writer.field(namesake.number).is_some();
                namesake.number != written.number && (is_same_type || is_number_reused)
            });

            let is_in_kept_oneof =
                written.oneof.as_ref().is_some_and(|oneof| kept_oneofs.contains(oneof));
            if read.is_none() && written.label == Label::Required {
                let cure = self
                    .findings
                    .by_direction("keep the required field", "make the new field optional");
                self.report("REQUIRED_FIELD_REMOVED", cure, path, moved, Some(written));
            } else if read.is_none() && is_in_kept_oneof {
                let cure =
                    self.findings.by_direction("keep the field", "add the field outside the oneof");
                self.report("ONEOF_FIELD_REMOVED", cure, path, moved, Some(written));
            } else if moved.is_some() {
                let cure = "keep the number, or give the new field another name";
                self.report("FIELD_NUMBER_CHANGED", cure, path, moved, Some(written));
            }
        }
    }

    /// Returns the kind of finding if the reader cannot read the writer's type. Two messages are
    /// queued for comparison, and two enums report their own findings.
    fn compare_types(&mut self, read: &Field, written: &Field, path: &str) -> Option<&'static str> {
        let reader_messages = &self.reader.messages;
        let writer_messages = &self.writer.messages;
        match (read.encoding, written.encoding) {
            (Encoding::Map(reader), Encoding::Map(writer)) => {
                let mut parts =
                    reader_messages[reader].fields.iter().zip(&writer_messages[writer].fields);
                parts.find_map(|(read, written)| self.compare_types(read, written, path))
            }
            (Encoding::Message(reader), Encoding::Message(writer)) => {
                if reader_messages[reader].local_name != writer_messages[writer].local_name {
                    return Some("FIELD_NAMED_TYPE_CHANGED");
                }
                self.enqueue(reader, writer);
                None
            }
            (Encoding::Map(_) | Encoding::Message(_), _)
            | (_, Encoding::Map(_) | Encoding::Message(_)) => Some("FIELD_KIND_CHANGED"),
            (Encoding::Bytes { is_utf8: needs_utf8 }, Encoding::Bytes { is_utf8 }) => {
                if needs_utf8 && !is_utf8 { Some("FIELD_RANGE_NARROWED") } else { None }
            }
            (reader, writer) if reader != writer => Some("FIELD_SCALAR_KIND_CHANGED"),
            _ => {
                if let (Range::Enum(reader), Range::Enum(writer)) = (read.range, written.range) {
                    self.compare_enums(reader, writer, path);
                    return None;
                }
                if self.contains_range(read.range, written.range) {
                    None
                } else {
                    Some("FIELD_RANGE_NARROWED")
                }
            }
        }
    }

    /// Whether the reader's type can hold every integer of the writer's type. Readers truncate an
    /// integer that does not fit, without an error.
    fn contains_range(&self, reader: Range, writer: Range) -> bool {
        let needed = match writer {
            Range::Integer(integer) => integer,
            Range::Enum(_) => IntegerType::I32,
            // The encodings are equal, so both fields have the same floating-point type.
            Range::None => return true,
        };
        match reader {
            Range::Integer(integer) => integer.contains(needed),
            Range::Enum(id) => {
                !self.reader.enums[id].is_closed && IntegerType::I32.contains(needed)
            }
            Range::None => false,
        }
    }

    /// Compares each pair of enums once, at the first message that uses it.
    fn compare_enums(&mut self, reader: Id, writer: Id, path: &str) {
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
                    ("ENUM_CONST_REMOVED", ABSENT.to_owned(), cure)
                }
                _ => continue,
            };
            let fragments = Fragments { reader: read, writer: format!("{name} = {number}") };
            self.findings.add(kind, path, fragments, cure);
            return;
        }
    }

    /// Reports each oneof of the reader in which the writer can set two fields at once. The reader
    /// would keep only one of them.
    fn compare_oneofs(&mut self, reader: &Message, writer: &Message, path: &str) {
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
            let writer_oneofs: BTreeSet<_> =
                written.iter().filter_map(|it| it.oneof.as_ref()).collect();
            let outside_count = written.iter().filter(|it| it.oneof.is_none()).count();
            // The writer can set one field of each of its oneofs, and every field outside them.
            if outside_count + writer_oneofs.len() == 1 {
                continue;
            }
            let kind = if outside_count > 1 {
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
            } else {
                "FIELD_MOVED_TO_EXISTING_ONEOF"
            };

            let cure = self.findings.by_direction(
                "a value can have several of these fields; keep them out of one oneof",
                "keep the fields in one oneof",
            );
            let names: Vec<_> = written.iter().map(|it| it.name.as_str()).collect();
            let fragments =
                Fragments { reader: format!("oneof {oneof}"), writer: names.join(", ") };
            self.findings.add(kind, format_args!("{path}/{oneof}"), fragments, cure);
        }
    }

    /// Adds a finding about a field of the message at `path`.
    fn report(
        &mut self,
        kind: &'static str,
        cure: &str,
        path: &str,
        read: Option<&Field>,
        written: Option<&Field>,
    ) {
        let Some(field) = read.or(written) else { return };
        let declaration = |field: Option<&Field>| field.map(Field::to_string).unwrap_or_default();
        let path = format!("{path}/{}", field.number);
        let fragments = Fragments { reader: declaration(read), writer: declaration(written) };
        self.findings.add(kind, path, fragments, cure);
    }
}

/// The kind of finding if the change of a field's label is incompatible. A reader that expects a
/// single value keeps only the last item of a list, and ignores packed numbers. Confluent's
/// registry also refuses a numeric field whose label is explicit in both schemas and differs.
fn label_change(read: &Field, written: &Field) -> Option<&'static str> {
    let is_number = |field: &Field| {
        !matches!(field.encoding, Encoding::Bytes { .. } | Encoding::Message(_) | Encoding::Map(_))
    };
    let are_labels_explicit = read.label != Label::None && written.label != Label::None;
    let loses_list = written.label == Label::Repeated && read.label != Label::Repeated;

    if is_number(read) && is_number(written) {
        let is_changed = loses_list || (are_labels_explicit && read.label != written.label);
        return if is_changed { Some("FIELD_NUMERIC_LABEL_CHANGED") } else { None };
    }
    // Any other change is reported as a change of the type.
    let is_same_kind =
        !is_number(read) && !is_number(written) && !matches!(read.encoding, Encoding::Map(_));
    if loses_list && is_same_kind { Some("FIELD_LABEL_CHANGED") } else { None }
}

fn path(message: &Message) -> String {
    if message.is_imported {
        format!("#/{}", message.full_name)
    } else {
        format!("#/{}", message.local_name.replace('.', "/"))
    }
}
