//! Checks an encoded message without building it. The time is linear in its size.
//!
//! As in every Protobuf parser, unknown fields and unknown enum constants are accepted. Unlike in most,
//! a known field with another wire type is refused, because readers would lose its value.

use super::encoding::{WireType, read_tag};
use super::model::{Encoding, Field, Id, Label, Model};
use crate::binary::{Input, Mismatch, utf8};
use crate::limits::{PROTOBUF_DEPTH_MAX, VALUE_DEPTH_MAX};

/// `value` starts with the message indexes. Returns the message that they select, and its bytes.
pub(super) fn value<'a>(model: &Model, value: &'a [u8]) -> Result<(Id, &'a [u8]), Mismatch> {
    let mut input = Input::new(value);
    let indexes = read_indexes(&mut input)?;
    // Clients disagree on whether map entries count as nested messages: Python's counts them, and
    // JavaScript's does not. A value is valid if it matches either message.
    let with_entries = select_message(model, &indexes, |_| true);
    let without_entries = select_message(model, &indexes, |id| !model.messages[id].is_map_entry);
    let Some(first) = with_entries.or(without_entries) else {
        return Err(Mismatch::new(format!("the schema has no message at the indexes {indexes:?}")));
    };

    let bytes = input.rest;
    let Err(first_error) = check_message(model, first, bytes, 0) else { return Ok((first, bytes)) };
    if let Some(second) = without_entries
        && second != first
        && check_message(model, second, bytes, 0).is_ok()
    {
        return Ok((second, bytes));
    }
    Err(first_error)
}

/// Reads the path from the file to the message. The path `[0]` is written as an empty one.
fn read_indexes(input: &mut Input<'_>) -> Result<Vec<i64>, Mismatch> {
    let mut read_number =
        || input.read_zigzag().map_err(|_| Mismatch::new("the message indexes are incomplete"));
    let count = read_number()?;
    match usize::try_from(count) {
        Ok(0) => Ok(vec![0]),
        Ok(count @ 1..=PROTOBUF_DEPTH_MAX) => (0..count).map(|_| read_number()).collect(),
        _ => Err(Mismatch::new(format!(
            "the value starts with {count} message indexes; the range is 0 to {PROTOBUF_DEPTH_MAX}"
        ))),
    }
}

fn select_message(model: &Model, indexes: &[i64], is_counted: impl Fn(Id) -> bool) -> Option<Id> {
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

fn check_message(model: &Model, id: Id, bytes: &[u8], depth: usize) -> Result<(), Mismatch> {
    if depth == VALUE_DEPTH_MAX {
        return Err(Mismatch::too_deep());
    }

    let message = &model.messages[id];
    let mut is_present = vec![false; message.required.len()];
    let mut input = Input::new(bytes);
    while !input.rest.is_empty() {
        let start = bytes.len() - input.rest.len();
        let (number, wire_type) = read_tag(&mut input)?;
        let content = wire_type.read(&mut input);
        let Some(field) = message.field(number) else {
            content.map_err(|error| error.within(number))?;
            continue;
        };

        let locate = |error| within_field(error, field, &bytes[..start]);
        let content = content.map_err(locate)?;
        check_occurrence(model, field, wire_type, content, depth).map_err(locate)?;
        if let Ok(index) = message.required.binary_search(&number) {
            is_present[index] = true;
        }
    }

    let missing = is_present.iter().position(|is_present| !is_present);
    match missing.and_then(|index| message.field(message.required[index])) {
        Some(field) => Err(Mismatch::new("the required field is missing").within(&field.name)),
        None => Ok(()),
    }
}

fn check_occurrence(
    model: &Model,
    field: &Field,
    actual: WireType,
    content: &[u8],
    depth: usize,
) -> Result<(), Mismatch> {
    let expected = field.encoding.wire_type();
    if actual == expected {
        if let Encoding::Message(id) | Encoding::Map(id) = field.encoding {
            check_message(model, id, content, depth + 1)?;
        } else if field.encoding == (Encoding::Bytes { is_utf8: true }) {
            utf8(content)?;
        }
    } else if actual == WireType::Delimited && field.label == Label::Repeated {
        let mut packed = Input::new(content);
        while !packed.rest.is_empty() {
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

/// Adds a field to the path of an error. If each occurrence of the field is one item, the path also
/// gets the item's index, which is counted in the `preceding` bytes of the message.
fn within_field(error: Mismatch, field: &Field, preceding: &[u8]) -> Mismatch {
    match (field.label, field.encoding) {
        (Label::Repeated, Encoding::Message(_) | Encoding::Bytes { .. })
        | (_, Encoding::Map(_)) => {
            error.within(count_occurrences(preceding, field.number)).within(&field.name)
        }
        _ => error.within(&field.name),
    }
}

/// How often a field occurs in bytes that were already checked.
fn count_occurrences(checked: &[u8], number: u32) -> usize {
    let mut input = Input::new(checked);
    let mut count = 0;
    // The bytes are valid, so reading fails only at their end.
    while let Ok((other, wire_type)) = read_tag(&mut input)
        && wire_type.read(&mut input).is_ok()
    {
        if other == number {
            count += 1;
        }
    }
    count
}
