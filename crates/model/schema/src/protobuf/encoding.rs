//! Reads and writes the fields of an encoded message.

use prost::encoding::encode_varint;

use crate::binary::{Input, Mismatch};

pub(super) const FIELD_NUMBER_MAX: u32 = (1 << 29) - 1;
/// The numbers of the two fields of a map's entry.
pub(super) const MAP_KEY: u32 = 1;
pub(super) const MAP_VALUE: u32 = 2;
/// A tag has the wire type in its lowest bits, and the field number in the others.
const WIRE_TYPE_BITS: u32 = 3;
const WIRE_TYPE_MASK: u64 = (1 << WIRE_TYPE_BITS) - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WireType {
    Varint = 0,
    Bits64 = 1,
    Delimited = 2,
    Bits32 = 5,
}

impl WireType {
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Varint => "a varint",
            Self::Bits64 => "a 64-bit number",
            Self::Delimited => "length-delimited bytes",
            Self::Bits32 => "a 32-bit number",
        }
    }

    /// Reads one value, and returns its bytes without the length.
    pub(super) fn read<'a>(self, input: &mut Input<'a>) -> Result<&'a [u8], Mismatch> {
        let length = match self {
            Self::Varint => {
                let start = input.rest;
                input.read_varint()?;
                return Ok(&start[..start.len() - input.rest.len()]);
            }
            Self::Bits64 => 8,
            Self::Delimited => input.read_varint()?,
            Self::Bits32 => 4,
        };
        input.take(length)
    }

    /// Writes one value with its tag.
    pub(super) fn write(self, number: u32, content: &[u8], out: &mut Vec<u8>) {
        encode_varint((u64::from(number) << WIRE_TYPE_BITS) | self as u64, out);
        if self == Self::Delimited {
            encode_varint(content.len() as u64, out);
        }
        out.extend(content);
    }
}

/// Reads the number and the wire type of the next field.
pub(super) fn read_tag(input: &mut Input<'_>) -> Result<(u32, WireType), Mismatch> {
    let tag = input.read_varint()?;
    let wide_number = tag >> WIRE_TYPE_BITS;
    let Ok(number @ 1..=FIELD_NUMBER_MAX) = u32::try_from(wide_number) else {
        return Err(Mismatch::new(format!("{wide_number} is not a legal field number")));
    };

    let wire_type = match tag & WIRE_TYPE_MASK {
        0 => WireType::Varint,
        1 => WireType::Bits64,
        2 => WireType::Delimited,
        5 => WireType::Bits32,
        other => {
            return Err(Mismatch::new(format!(
                "field {number} has wire type {other}, which is a group or undefined"
            )));
        }
    };
    Ok((number, wire_type))
}
