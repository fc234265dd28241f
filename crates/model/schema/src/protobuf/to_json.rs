//! Prints a valid value as JSON.
//!
//! `prost-reflect` is not used, because it builds the whole message in memory, follows nested `Any`
//! values to any depth, and prints maps in a random order.

use std::collections::BTreeMap;

use super::encoding::{WireType, tag};
use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use super::well_known::{self, TYPE_MEMBER};
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{Output, Steps};

/// The occurrences of each field, without their tags and lengths.
type Occurrences<'a> = BTreeMap<u32, Vec<&'a [u8]>>;

pub(super) fn value(model: &Model, value: &[u8]) -> Result<String, Mismatch> {
    let (id, bytes) = super::validate::value(model, value)?;
    let mut printer = Printer { model, out: Output::default(), steps: Steps::default() };
    printer.message(id, &[bytes], 0)?;
    Ok(printer.out.0)
}

struct Printer<'a> {
    model: &'a Model,
    out: Output,
    steps: Steps,
}

impl Printer<'_> {
    /// A message that occurs several times is merged from these `parts`.
    fn message(&mut self, id: Id, parts: &[&[u8]], depth: usize) -> Result<(), Mismatch> {
        if depth >= VALUE_DEPTH_MAX {
            return Err(Mismatch::too_deep());
        }

        let message = &self.model.messages[id];
        if let Some(time) = well_known::print_time(message, parts) {
            return self.out.string(&time);
        }

        self.steps.add(message.fields.len())?;
        let found = occurrences(message, parts)?;
        if let Some(field) = well_known::only_field(message) {
            return self.field(field, &found, depth);
        }
        if well_known::is_value(message) {
            return match found.keys().find(|it| **it != 1).and_then(|it| message.field(*it)) {
                Some(field) => self.field(field, &found, depth),
                None => self.out.raw("null"),
            };
        }

        self.out.raw('{')?;
        if depth == 0 && self.model.top_level.first() != Some(&id) {
            self.out.key(TYPE_MEMBER)?;
            self.out.string(&message.full_name)?;
        }
        for field in &message.fields {
            if found.contains_key(&field.number) || !field.has_presence() {
                self.out.key(&field.name)?;
                self.field(field, &found, depth).map_err(|error| error.within(&field.name))?;
            }
        }
        self.out.raw('}')
    }

    fn field(
        &mut self,
        field: &Field,
        found: &Occurrences<'_>,
        depth: usize,
    ) -> Result<(), Mismatch> {
        let parts = found.get(&field.number).map_or(&[][..], Vec::as_slice);
        if field.label != Label::Repeated {
            return self.single(field, parts, depth);
        }

        self.out.raw('[')?;
        for part in parts {
            self.out.item();
            self.single(field, &[part], depth)?;
        }
        self.out.raw(']')
    }

    fn single(&mut self, field: &Field, parts: &[&[u8]], depth: usize) -> Result<(), Mismatch> {
        let last = parts.last().copied();
        let mut input = Input(last.unwrap_or(&[0; 8]));
        let number = match field.encoding {
            Encoding::Message(id) => return self.message(id, parts, depth + 1),
            Encoding::Map(id) => return self.map(id, parts, depth + 1),
            Encoding::Bytes { is_utf8: true } => {
                return self.out.string(utf8(last.unwrap_or(&[]))?);
            }
            Encoding::Bytes { is_utf8: false } => return self.out.bytes(last.unwrap_or(&[])),
            Encoding::Float => return self.out.float(f32::from_le_bytes(input.array()?)),
            Encoding::Double => return self.out.float(f64::from_le_bytes(input.array()?)),
            Encoding::Varint => input.varint()?.cast_signed(),
            Encoding::ZigZag => input.zigzag()?,
            Encoding::Fixed32 => i32::from_le_bytes(input.array()?).into(),
            Encoding::Fixed64 => i64::from_le_bytes(input.array()?),
        };

        // Readers ignore the upper half of a number whose type has 32 bits.
        let short = (number << 32) >> 32;
        match field.range {
            Range::Integer { bits: 1, .. } => self.out.raw(number != 0),
            Range::Integer { bits: 31, .. } => self.out.raw(short),
            Range::Integer { bits: 32, .. } => self.out.raw(number & 0xffff_ffff),
            Range::Integer { bits: 64, .. } => self.out.raw(number.cast_unsigned()),
            Range::Integer { .. } | Range::None => self.out.raw(number),
            Range::Enum(id) => {
                let constants = &self.model.enums[id].constants;
                self.steps.add(constants.len())?;
                match constants.iter().find(|(_, it)| i64::from(**it) == short) {
                    Some((name, _)) => self.out.string(name),
                    None => self.out.raw(short),
                }
            }
        }
    }

    /// The keys are sorted, and the last entry of each counts.
    fn map(&mut self, id: Id, parts: &[&[u8]], depth: usize) -> Result<(), Mismatch> {
        let entry = &self.model.messages[id];
        let [key, value] = entry.key_and_value()?;
        let mut entries = BTreeMap::new();
        for part in parts {
            let start = self.out.0.len();
            self.field(key, &occurrences(entry, &[part])?, depth)?;
            entries.insert(self.out.0.split_off(start), part);
        }

        self.out.raw('{')?;
        for (key, part) in entries {
            let quote = if key.starts_with('"') { "" } else { "\"" };
            self.out.item();
            self.out.raw(format_args!("{quote}{key}{quote}:"))?;
            self.field(value, &occurrences(entry, &[part])?, depth)?;
        }
        self.out.raw('}')
    }
}

/// Packed numbers are separated, and only the last field of a oneof is kept.
fn occurrences<'a>(message: &Message, parts: &[&'a [u8]]) -> Result<Occurrences<'a>, Mismatch> {
    let mut found = Occurrences::new();
    let mut oneofs = BTreeMap::new();
    for mut input in parts.iter().map(|part| Input(part)) {
        while !input.0.is_empty() {
            let (number, wire_type) = tag(&mut input)?;
            let mut content = Input(wire_type.read(&mut input)?);
            let Some(field) = message.field(number) else { continue };

            let previous = field.oneof.as_ref().and_then(|oneof| oneofs.insert(oneof, number));
            if let Some(other) = previous.filter(|other| *other != number) {
                found.remove(&other);
            }

            let list = found.entry(number).or_default();
            let own = field.encoding.wire_type();
            if own == WireType::Delimited {
                list.push(content.0);
                continue;
            }
            while !content.0.is_empty() {
                list.push(own.read(&mut content)?);
            }
        }
    }
    Ok(found)
}
