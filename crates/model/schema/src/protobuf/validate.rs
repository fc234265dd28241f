//! Checks an encoded message without building it. The time is linear in its size.
//!
//! As in every Protobuf parser, unknown fields and unknown enum constants are accepted. Unlike in most,
//! a known field with another wire type is refused, because readers would lose its value.

use super::encoding::{WireType, tag};
use super::model::{Encoding, Field, Id, Label, Model};
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::{PROTOBUF_DEPTH_MAX, VALUE_DEPTH_MAX};

/// `value` starts with the message indexes. Returns the message that they select, and its bytes.
pub(super) fn value<'a>(model: &Model, value: &'a [u8]) -> Result<(Id, &'a [u8]), Mismatch> {
    let mut input = Input(value);
    let indexes = indexes(&mut input)?;
    // Clients disagree on whether map entries count as nested messages: Python's counts them, and
    // JavaScript's does not. A value is valid if it matches either message.
    let with_entries = select(model, &indexes, |_| true);
    let without_entries = select(model, &indexes, |id| !model.messages[id].is_map_entry);
    let Some(first) = with_entries.or(without_entries) else {
        return Err(Mismatch::new(format!("the schema has no message at the indexes {indexes:?}")));
    };

    let check = |id| message(model, id, input.0, 0).map(|()| (id, input.0));
    check(first).or_else(|error| match without_entries {
        Some(second) if second != first => check(second).map_err(|_| error),
        _ => Err(error),
    })
}

/// Reads the path from the file to the message. The path `[0]` is written as an empty one.
fn indexes(input: &mut Input<'_>) -> Result<Vec<i64>, Mismatch> {
    let mut next =
        || input.zigzag().map_err(|_| Mismatch::new("the message indexes are incomplete"));
    let count = next()?;
    match usize::try_from(count) {
        Ok(0) => Ok(vec![0]),
        Ok(count @ 1..=PROTOBUF_DEPTH_MAX) => (0..count).map(|_| next()).collect(),
        Ok(_) | Err(_) => Err(Mismatch::new(format!(
            "the value starts with {count} message indexes; the range is 0 to {PROTOBUF_DEPTH_MAX}"
        ))),
    }
}

fn select(model: &Model, indexes: &[i64], is_counted: impl Fn(Id) -> bool) -> Option<Id> {
    let mut candidates = &model.top_level;
    let mut selected = None;
    for index in indexes {
        let mut counted = candidates.iter().copied().filter(|id| is_counted(*id));
        let id = counted.nth(usize::try_from(*index).ok()?)?;
        candidates = &model.messages[id].nested;
        selected = Some(id);
    }
    selected.filter(|id| !model.messages[*id].is_map_entry)
}

fn message(model: &Model, id: Id, bytes: &[u8], depth: usize) -> Result<(), Mismatch> {
    if depth == VALUE_DEPTH_MAX {
        return Err(Mismatch::too_deep());
    }

    let declared = &model.messages[id];
    let mut is_present = vec![false; declared.required.len()];
    let mut input = Input(bytes);
    while !input.0.is_empty() {
        let start = bytes.len() - input.0.len();
        let (number, wire_type) = tag(&mut input)?;
        let content = wire_type.read(&mut input);
        let Some(field) = declared.field(number) else {
            content.map_err(|error| error.within(number))?;
            continue;
        };

        content.and_then(|content| occurrence(model, field, wire_type, content, depth)).map_err(
            |error| match (field.label, field.encoding) {
                (Label::Repeated, Encoding::Message(_) | Encoding::Bytes { .. })
                | (_, Encoding::Map(_)) => {
                    error.within(occurrences(&bytes[..start], number)).within(&field.name)
                }
                _ => error.within(&field.name),
            },
        )?;
        if let Ok(index) = declared.required.binary_search(&number) {
            is_present[index] = true;
        }
    }

    let missing = is_present.iter().position(|is_present| !is_present);
    match missing.and_then(|index| declared.field(declared.required[index])) {
        Some(field) => Err(Mismatch::new("the required field is missing").within(&field.name)),
        None => Ok(()),
    }
}

fn occurrence(
    model: &Model,
    field: &Field,
    actual: WireType,
    content: &[u8],
    depth: usize,
) -> Result<(), Mismatch> {
    let expected = field.encoding.wire_type();
    if actual == expected {
        if let Encoding::Message(id) | Encoding::Map(id) = field.encoding {
            message(model, id, content, depth + 1)?;
        } else if field.encoding == (Encoding::Bytes { is_utf8: true }) {
            utf8(content)?;
        }
    } else if actual == WireType::Delimited && field.label == Label::Repeated {
        let mut packed = Input(content);
        while !packed.0.is_empty() {
            expected.read(&mut packed)?;
        }
    } else {
        let actual = actual.description();
        let name = &field.type_name;
        return Err(Mismatch::new(format!(
            "the field has type {name}, but is encoded as {actual}"
        )));
    }
    Ok(())
}

/// How often a field occurs in bytes that were already checked.
fn occurrences(checked: &[u8], number: u32) -> usize {
    let mut input = Input(checked);
    let numbers = std::iter::from_fn(|| {
        let (number, wire_type) = tag(&mut input).ok()?;
        wire_type.read(&mut input).ok().map(|_| number)
    });
    numbers.filter(|other| *other == number).count()
}
