//! Reads the fields of an encoded message.

use crate::binary::{Input, Mismatch};

pub(super) const FIELD_NUMBER_MAX: u32 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WireType {
    Varint,
    Bits64,
    Delimited,
    Bits32,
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

    /// Reads one value, and returns its bytes without the length. For a varint it returns no bytes.
    pub(super) fn read<'a>(self, input: &mut Input<'a>) -> Result<&'a [u8], Mismatch> {
        let length = match self {
            Self::Varint => input.varint().map(|_| 0)?,
            Self::Bits64 => 8,
            Self::Delimited => input.varint()?,
            Self::Bits32 => 4,
        };
        input.take(length)
    }
}

/// Reads the number and the wire type of the next field.
pub(super) fn tag(input: &mut Input<'_>) -> Result<(u32, WireType), Mismatch> {
    let tag = input.varint()?;
    let number = u32::try_from(tag >> 3).ok().filter(|it| (1..=FIELD_NUMBER_MAX).contains(it));
    let number =
        number.ok_or_else(|| Mismatch::new(format!("{} is not a legal field number", tag >> 3)))?;
    let wire_type = match tag & 7 {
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
