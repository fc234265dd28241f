//! Prints a valid value as JSON.

use super::logical::{print_decimal, print_time};
use super::types::{Id, Logical, Type};
use super::union;
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{Output, Steps};

pub(super) fn value(types: &[Type], root: Id, value: &[u8]) -> Result<String, Mismatch> {
    super::validate::value(types, root, value)?;

    let mut printer = Printer {
        types,
        input: Input::new(value),
        out: Output::default(),
        steps: Steps::default(),
    };
    // For the schema "bytes", Confluent's serializers write the bytes without a length.
    if let Type::Bytes(logical) = types[root] {
        printer.print_bytes(logical, value)?;
    } else {
        printer.print(root, 0)?;
    }
    Ok(printer.out.json)
}

struct Printer<'a> {
    types: &'a [Type],
    input: Input<'a>,
    out: Output,
    steps: Steps,
}

impl<'a> Printer<'a> {
    fn print(&mut self, id: Id, depth: usize) -> Result<(), Mismatch> {
        let types = self.types;
        match &types[id] {
            Type::Null => self.out.write_raw("null"),
            Type::Boolean => self.out.write_raw(self.input.take(1)? == [1]),
            Type::Int(logical) | Type::Long(logical) => {
                let number = self.input.read_zigzag()?;
                match logical.and_then(|logical| print_time(logical, number)) {
                    Some(time) => self.out.write_string(&time),
                    None => self.out.write_raw(number),
                }
            }
            Type::Float => self.out.write_float(f32::from_le_bytes(self.input.read_array()?)),
            Type::Double => self.out.write_float(f64::from_le_bytes(self.input.read_array()?)),
            Type::Fixed(fixed) => {
                let bytes = self.input.take(fixed.size)?;
                self.print_bytes(fixed.logical, bytes)
            }
            Type::Bytes(logical) => {
                let bytes = self.read_delimited()?;
                self.print_bytes(*logical, bytes)
            }
            Type::String(_) => {
                let bytes = self.read_delimited()?;
                self.out.write_string(utf8(bytes)?)
            }
            Type::Enum(enumeration) => {
                let index = self.read_index()?;
                self.out.write_string(&enumeration.ordered_symbols[index])
            }
            Type::Union(branches) => self.print_union(branches, depth),
            // Check the depth although the value is valid, because validation skips records that
            // are encoded in zero bytes.
            Type::Record(_) if depth >= VALUE_DEPTH_MAX => Err(Mismatch::too_deep()),
            Type::Record(record) => {
                self.out.write_raw('{')?;
                for field in &record.fields {
                    self.out.start_member(&field.name)?;
                    self.print(field.id, depth + 1).map_err(|error| error.within(&field.name))?;
                }
                self.out.write_raw('}')
            }
            Type::Array(items) => self.print_blocks(['[', ']'], |printer, index| {
                printer.out.start_item();
                printer.print(*items, depth + 1).map_err(|error| error.within(index))
            }),
            Type::Map(values) => self.print_blocks(['{', '}'], |printer, _| {
                let key = utf8(printer.read_delimited()?)?;
                printer.out.start_member(key)?;
                printer.print(*values, depth + 1).map_err(|error| error.within(key))
            }),
        }
    }

    fn print_union(&mut self, branches: &[Id], depth: usize) -> Result<(), Mismatch> {
        let types = self.types;
        let index = self.read_index()?;
        let start = self.out.json.len();
        self.print(branches[index], depth)?;

        let json = &self.out.json[start..];
        self.steps.add(branches.len())?;
        self.steps.add_for_reading(json)?;
        if union::by_kind(types, branches, json) == Some(index)
            && union::by_name(types, branches, json).is_none()
        {
            return Ok(());
        }

        // The value alone would not select this branch, so wrap it with the branch's name.
        let json = self.out.json.split_off(start);
        self.out.write_raw('{')?;
        self.out.start_member(union::label(&types[branches[index]]))?;
        self.out.write_raw(format_args!("{json}}}"))
    }

    fn print_blocks(
        &mut self,
        [open, close]: [char; 2],
        print_item: impl Fn(&mut Self, u64) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        self.out.write_raw(open)?;
        let mut start = 0;
        loop {
            let count = self.input.read_zigzag()?;
            if count == 0 {
                break;
            }
            if count < 0 {
                let _block_bytes = self.input.read_varint()?;
            }
            let end = start + count.unsigned_abs();
            for index in start..end {
                print_item(self, index)?;
            }
            start = end;
        }
        self.out.write_raw(close)
    }

    fn print_bytes(&mut self, logical: Option<Logical>, bytes: &[u8]) -> Result<(), Mismatch> {
        let Some(Logical::Decimal { precision, scale }) = logical else {
            return self.out.write_bytes(bytes);
        };
        self.out.write_raw(print_decimal(bytes, precision, scale)?)
    }

    fn read_delimited(&mut self) -> Result<&'a [u8], Mismatch> {
        let length = self.input.read_zigzag()?;
        self.input.take(length.unsigned_abs())
    }

    fn read_index(&mut self) -> Result<usize, Mismatch> {
        Ok(usize::try_from(self.input.read_zigzag()?).expect("validation has checked the index"))
    }
}
