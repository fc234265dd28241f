//! Checks a value in Avro's binary encoding without building it. The time is linear in its size.

use super::types::{Id, Type};
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::{EMPTY_ITEMS_MAX, VALUE_DEPTH_MAX};

/// Maximum number of records in a value, per byte of its encoding. Records take no bytes of their
/// own, so a schema could otherwise make validation slow by wrapping each byte in many of them.
const RECORDS_PER_BYTE_MAX: usize = 16;

pub(super) fn value(types: &[Type], root: Id, value: &[u8]) -> Result<(), Mismatch> {
    // For the schema "bytes", Confluent's serializers write the bytes without a length.
    if matches!(types[root], Type::Bytes(_)) {
        return Ok(());
    }

    let mut walker = Walker {
        types,
        input: Input::new(value),
        empty_items_left: EMPTY_ITEMS_MAX,
        records_left: (value.len() + VALUE_DEPTH_MAX).saturating_mul(RECORDS_PER_BYTE_MAX),
    };
    walker.walk(root, 0)?;

    match walker.input.rest.len() {
        0 => Ok(()),
        left => Err(Mismatch::new(format!(
            "{left} bytes follow the end of the value; it may have been written with another schema"
        ))),
    }
}

struct Walker<'a> {
    types: &'a [Type],
    input: Input<'a>,
    empty_items_left: u64,
    records_left: usize,
}

impl<'a> Walker<'a> {
    /// `depth` is the number of records, arrays and maps around the value.
    fn walk(&mut self, id: Id, depth: usize) -> Result<(), Mismatch> {
        let types = self.types;
        match &types[id] {
            Type::Null => {}
            Type::Boolean => {
                if let [byte @ 2..=u8::MAX] = self.input.take(1)? {
                    return Err(Mismatch::new(format!("the byte {byte} is not a boolean")));
                }
            }
            Type::Int(_) => {
                let number = self.input.read_zigzag()?;
                if i32::try_from(number).is_err() {
                    return Err(Mismatch::new(format!("{number} is out of range for an int")));
                }
            }
            Type::Long(_) => _ = self.input.read_varint()?,
            Type::Float => _ = self.input.take(4)?,
            Type::Double => _ = self.input.take(8)?,
            Type::Fixed(fixed) => _ = self.input.take(fixed.size)?,
            Type::Bytes(_) => _ = self.read_bytes()?,
            Type::String(_) => _ = utf8(self.read_bytes()?)?,
            Type::Enum(enumeration) => {
                _ = self.read_index(enumeration.symbols.len(), "symbols of the enum")?
            }
            Type::Union(branches) => {
                let index = self.read_index(branches.len(), "branches of the union")?;
                self.walk(branches[index], depth)?;
            }
            Type::Record(_) | Type::Array(_) | Type::Map(_) if depth == VALUE_DEPTH_MAX => {
                return Err(Mismatch::too_deep());
            }
            Type::Record(record) => {
                self.records_left = self.records_left.checked_sub(1).ok_or_else(|| {
                    Mismatch::new(format!(
                        "the value has more than {RECORDS_PER_BYTE_MAX} records per byte"
                    ))
                })?;
                for index in record.encoded_fields.iter().flatten() {
                    let field = &record.fields[*index];
                    self.walk(field.id, depth + 1).map_err(|error| error.within(&field.name))?;
                }
            }
            Type::Array(items) if types[*items].takes_no_bytes() => {
                self.walk_blocks(Self::count_empty_items)?;
            }
            Type::Array(items) => {
                let mut index = 0_usize;
                self.walk_items(|walker| {
                    walker.walk(*items, depth + 1).map_err(|error| error.within(index))?;
                    index += 1;
                    Ok(())
                })?;
            }
            Type::Map(values) => self.walk_items(|walker| {
                let key = utf8(walker.read_bytes()?)?;
                walker.walk(*values, depth + 1).map_err(|error| error.within(key))
            })?,
        }
        Ok(())
    }

    /// Calls `item` for each item of an array or a map. Each item must take at least one byte.
    fn walk_items(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        self.walk_blocks(|walker, count| {
            let bytes_left = walker.input.rest.len();
            if count > bytes_left as u64 {
                return Err(Mismatch::new(format!(
                    "a block has {count} items, but only {bytes_left} bytes are left"
                )));
            }
            for _ in 0..count {
                item(walker)?;
            }
            Ok(())
        })
    }

    fn count_empty_items(&mut self, count: u64) -> Result<(), Mismatch> {
        self.empty_items_left = self.empty_items_left.checked_sub(count).ok_or_else(|| {
            Mismatch::new(format!(
                "the value has more than {EMPTY_ITEMS_MAX} items that take no bytes, such as nulls"
            ))
        })?;
        Ok(())
    }

    /// Calls `block` with the number of items in each block of an array or a map.
    fn walk_blocks(
        &mut self,
        mut block: impl FnMut(&mut Self, u64) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        loop {
            let count = self.input.read_zigzag()?;
            if count == 0 {
                return Ok(());
            }

            // A negative count is followed by the size of the block, which readers use to skip it.
            let declared_bytes = if count < 0 { Some(self.read_length()?) } else { None };
            let left_before = self.input.rest.len();
            block(self, count.unsigned_abs())?;

            let actual_bytes = (left_before - self.input.rest.len()) as u64;
            if let Some(declared_bytes) = declared_bytes
                && declared_bytes != actual_bytes
            {
                return Err(Mismatch::new(format!(
                    "a block declares {declared_bytes} bytes, but its items take {actual_bytes}"
                )));
            }
        }
    }

    fn read_length(&mut self) -> Result<u64, Mismatch> {
        let length = self.input.read_zigzag()?;
        u64::try_from(length).map_err(|_| Mismatch::new(format!("the length {length} is negative")))
    }

    fn read_bytes(&mut self) -> Result<&'a [u8], Mismatch> {
        let length = self.read_length()?;
        self.input.take(length)
    }

    fn read_index(&mut self, count: usize, what: &str) -> Result<usize, Mismatch> {
        let index = self.input.read_zigzag()?;
        usize::try_from(index).ok().filter(|index| *index < count).ok_or_else(|| {
            Mismatch::new(format!("the index {index} is out of range for the {count} {what}"))
        })
    }
}
