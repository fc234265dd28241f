//! Prints a valid value as JSON.

use super::logical::{print_decimal, print_time};
use super::types::{Id, Logical, Type};
use super::union;
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{Output, Steps};

pub(super) fn value(types: &[Type], root: Id, value: &[u8]) -> Result<String, Mismatch> {
    super::validate::value(types, root, value)?;

    let mut printer =
        Printer { types, input: Input(value), out: Output::default(), steps: Steps::default() };
    if let Type::Bytes(logical) = types[root] {
        printer.bytes(logical, value)?;
    } else {
        printer.print(root, 0)?;
    }
    Ok(printer.out.0)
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
            Type::Null => self.out.raw("null"),
            Type::Boolean => self.out.raw(self.input.take(1)? == [1]),
            Type::Int(logical) | Type::Long(logical) => {
                let number = self.input.zigzag()?;
                match logical.and_then(|logical| print_time(logical, number)) {
                    Some(time) => self.out.string(&time),
                    None => self.out.raw(number),
                }
            }
            Type::Float => self.out.float(f32::from_le_bytes(self.input.array()?)),
            Type::Double => self.out.float(f64::from_le_bytes(self.input.array()?)),
            Type::Fixed(fixed) => {
                self.input.take(fixed.size).and_then(|it| self.bytes(fixed.logical, it))
            }
            Type::Bytes(logical) => self.delimited().and_then(|it| self.bytes(*logical, it)),
            Type::String(_) => self.delimited().and_then(|it| self.out.string(utf8(it)?)),
            Type::Enum(it) => self.index().and_then(|index| self.out.string(&it.ordered[index])),
            Type::Union(branches) => self.union(branches, depth),
            // Validation does not enter records that take no bytes.
            Type::Record(_) if depth >= VALUE_DEPTH_MAX => Err(Mismatch::too_deep()),
            Type::Record(record) => {
                self.out.raw('{')?;
                for field in &record.fields {
                    self.out.key(&field.name)?;
                    self.print(field.id, depth + 1).map_err(|error| error.within(&field.name))?;
                }
                self.out.raw('}')
            }
            Type::Array(items) => self.blocks(['[', ']'], |printer, index| {
                printer.out.item();
                printer.print(*items, depth + 1).map_err(|error| error.within(index))
            }),
            Type::Map(values) => self.blocks(['{', '}'], |printer, _| {
                let key = utf8(printer.delimited()?)?;
                printer.out.key(key)?;
                printer.print(*values, depth + 1).map_err(|error| error.within(key))
            }),
        }
    }

    fn union(&mut self, branches: &[Id], depth: usize) -> Result<(), Mismatch> {
        let types = self.types;
        let index = self.index()?;
        let start = self.out.0.len();
        self.print(branches[index], depth)?;

        let json = &self.out.0[start..];
        self.steps.add(branches.len())?;
        self.steps.read(json)?;
        if union::by_kind(types, branches, json) == Some(index)
            && union::by_name(types, branches, json).is_none()
        {
            return Ok(());
        }

        let json = self.out.0.split_off(start);
        self.out.raw('{')?;
        self.out.key(union::label(&types[branches[index]]))?;
        self.out.raw(format_args!("{json}}}"))
    }

    fn blocks(
        &mut self,
        [open, close]: [char; 2],
        item: impl Fn(&mut Self, u64) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        self.out.raw(open)?;
        let mut start = 0;
        while let count @ (..=-1 | 1..) = self.input.zigzag()? {
            if count < 0 {
                // The size of the block.
                self.input.varint()?;
            }
            let end = start + count.unsigned_abs();
            for index in start..end {
                item(self, index)?;
            }
            start = end;
        }
        self.out.raw(close)
    }

    fn bytes(&mut self, logical: Option<Logical>, bytes: &[u8]) -> Result<(), Mismatch> {
        let Some(Logical::Decimal { precision, scale }) = logical else {
            return self.out.bytes(bytes);
        };
        self.out.raw(print_decimal(bytes, precision, scale)?)
    }

    fn delimited(&mut self) -> Result<&'a [u8], Mismatch> {
        let length = self.input.zigzag()?;
        self.input.take(length.unsigned_abs())
    }

    fn index(&mut self) -> Result<usize, Mismatch> {
        Ok(usize::try_from(self.input.zigzag()?).expect("validation has checked the index"))
    }
}
