//! Prints a valid value as JSON.
//!
//! `prost-reflect` is not used, because it builds the whole message in memory, follows nested `Any`
//! values to any depth, and prints maps in a random order.

use std::collections::BTreeMap;

use super::encoding::{WireType, read_tag};
use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use super::well_known::{self, TYPE_MEMBER, value_field};
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{IntegerType, Output, Steps};

/// The occurrences of each field, without their tags and lengths.
type Occurrences<'a> = BTreeMap<u32, Vec<&'a [u8]>>;

pub(super) fn value(model: &Model, value: &[u8]) -> Result<String, Mismatch> {
    let (id, bytes) = super::validate::value(model, value)?;
    let mut printer = Printer { model, out: Output::default(), steps: Steps::default() };
    printer.print_message(id, &[bytes], 0)?;
    Ok(printer.out.json)
}

struct Printer<'a> {
    model: &'a Model,
    out: Output,
    steps: Steps,
}

impl Printer<'_> {
    /// A message that occurs several times is merged from these `parts`.
    fn print_message(&mut self, id: Id, parts: &[&[u8]], depth: usize) -> Result<(), Mismatch> {
        if depth >= VALUE_DEPTH_MAX {
            return Err(Mismatch::too_deep());
        }

        let message = &self.model.messages[id];
        if let Some(time) = well_known::print_time(message, parts) {
            return self.out.write_string(&time);
        }

        self.steps.add(message.fields.len())?;
        let occurrences = read_occurrences(message, parts)?;
        if let Some(field) = well_known::only_field(message) {
            return self.print_field(field, &occurrences, depth);
        }
        if well_known::is_value(message) {
            let number = occurrences.keys().find(|number| **number != value_field::NULL);
            return match number.and_then(|number| message.field(*number)) {
                Some(field) => self.print_field(field, &occurrences, depth),
                None => self.out.write_raw("null"),
            };
        }

        self.out.write_raw('{')?;
        if depth == 0 && self.model.top_level.first() != Some(&id) {
            self.out.start_member(TYPE_MEMBER)?;
            self.out.write_string(&message.full_name)?;
        }
        for field in &message.fields {
            if occurrences.contains_key(&field.number) || !field.has_presence() {
                self.out.start_member(&field.name)?;
                self.print_field(field, &occurrences, depth)
                    .map_err(|error| error.within(&field.name))?;
            }
        }
        self.out.write_raw('}')
    }

    fn print_field(
        &mut self,
        field: &Field,
        occurrences: &Occurrences<'_>,
        depth: usize,
    ) -> Result<(), Mismatch> {
        let parts = occurrences.get(&field.number).map_or(&[][..], Vec::as_slice);
        if field.label != Label::Repeated {
            return self.print_value(field, parts, depth);
        }

        self.out.write_raw('[')?;
        for part in parts {
            self.out.start_item();
            self.print_value(field, &[part], depth)?;
        }
        self.out.write_raw(']')
    }

    fn print_value(
        &mut self,
        field: &Field,
        parts: &[&[u8]],
        depth: usize,
    ) -> Result<(), Mismatch> {
        let last = parts.last().copied();
        // An absent number is 0, which every encoding reads from bytes that are all zero.
        let mut input = Input::new(last.unwrap_or(&[0; 8]));
        let number = match field.encoding {
            Encoding::Message(id) => return self.print_message(id, parts, depth + 1),
            Encoding::Map(id) => return self.print_map(id, parts, depth + 1),
            Encoding::Bytes { is_utf8: true } => {
                return self.out.write_string(utf8(last.unwrap_or(&[]))?);
            }
            Encoding::Bytes { is_utf8: false } => return self.out.write_bytes(last.unwrap_or(&[])),
            Encoding::Float => {
                return self.out.write_float(f32::from_le_bytes(input.read_array()?));
            }
            Encoding::Double => {
                return self.out.write_float(f64::from_le_bytes(input.read_array()?));
            }
            Encoding::Varint => input.read_varint()?.cast_signed(),
            Encoding::ZigZag => input.read_zigzag()?,
            Encoding::Fixed32 => i32::from_le_bytes(input.read_array()?).into(),
            Encoding::Fixed64 => i64::from_le_bytes(input.read_array()?),
        };

        // Readers ignore the upper half of a number whose type has 32 bits.
        let lower_half = (number << 32) >> 32;
        match field.range {
            Range::Integer(IntegerType::Bool) => self.out.write_raw(number != 0),
            Range::Integer(IntegerType::I32) => self.out.write_raw(lower_half),
            Range::Integer(IntegerType::U32) => self.out.write_raw(number & 0xffff_ffff),
            Range::Integer(IntegerType::U64) => self.out.write_raw(number.cast_unsigned()),
            Range::Integer(IntegerType::I64) | Range::None => self.out.write_raw(number),
            Range::Enum(id) => {
                let constants = &self.model.enums[id].constants;
                self.steps.add(constants.len())?;
                match constants.iter().find(|(_, it)| i64::from(**it) == lower_half) {
                    Some((name, _)) => self.out.write_string(name),
                    None => self.out.write_raw(lower_half),
                }
            }
        }
    }

    /// The keys are sorted, and the last entry of each counts.
    fn print_map(&mut self, id: Id, parts: &[&[u8]], depth: usize) -> Result<(), Mismatch> {
        let entry = &self.model.messages[id];
        let [key, value] = entry.key_and_value()?;
        let mut entries = BTreeMap::new();
        for part in parts {
            // Print the key, and take its text back out of the output.
            let start = self.out.json.len();
            self.print_field(key, &read_occurrences(entry, &[part])?, depth)?;
            entries.insert(self.out.json.split_off(start), part);
        }

        self.out.write_raw('{')?;
        for (key, part) in entries {
            let quote = if key.starts_with('"') { "" } else { "\"" };
            self.out.start_item();
            self.out.write_raw(format_args!("{quote}{key}{quote}:"))?;
            self.print_field(value, &read_occurrences(entry, &[part])?, depth)?;
        }
        self.out.write_raw('}')
    }
}

/// Packed numbers are separated, and only the last field of a oneof is kept.
fn read_occurrences<'a>(
    message: &Message,
    parts: &[&'a [u8]],
) -> Result<Occurrences<'a>, Mismatch> {
    let mut occurrences = Occurrences::new();
    let mut oneofs = BTreeMap::new();
    for mut input in parts.iter().map(|part| Input::new(part)) {
        while !input.rest.is_empty() {
            let (number, wire_type) = read_tag(&mut input)?;
            let mut content = Input::new(wire_type.read(&mut input)?);
            let Some(field) = message.field(number) else { continue };

            if let Some(oneof) = &field.oneof {
                let previous_number = oneofs.insert(oneof, number);
                if let Some(other) = previous_number
                    && other != number
                {
                    occurrences.remove(&other);
                }
            }

            let list = occurrences.entry(number).or_default();
            let declared_type = field.encoding.wire_type();
            if declared_type == WireType::Delimited {
                list.push(content.rest);
                continue;
            }
            while !content.rest.is_empty() {
                list.push(declared_type.read(&mut content)?);
            }
        }
    }
    Ok(occurrences)
}
