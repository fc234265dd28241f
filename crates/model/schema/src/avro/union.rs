//! Which branch of a union a JSON value means.
//!
//! A value stands alone if its kind of JSON selects its branch. Otherwise it is wrapped in an object
//! with the name of the branch, as in Avro's JSON encoding: `{"long": 1}`.

use super::types::{Id, Logical, Type};
use crate::text::object;

pub(super) fn label(branch: &Type) -> &str {
    branch.name().map_or_else(|| branch.keyword(), |name| &name.full)
}

/// Whether values of the type are usually printed as this kind of JSON.
pub(super) fn has_kind(branch: &Type, json: &str) -> bool {
    let is_decimal = matches!(branch.logical(), Some(Logical::Decimal { .. }));
    let is_number = json.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    match branch {
        Type::Null => json == "null",
        Type::Boolean => json.starts_with(['t', 'f']),
        Type::Int(None) | Type::Long(None) | Type::Float | Type::Double => is_number,
        Type::Bytes(_) | Type::Fixed(_) if is_decimal => is_number,
        Type::Int(_) | Type::Long(_) => json.starts_with('"'),
        Type::Bytes(_) | Type::Fixed(_) | Type::String(_) | Type::Enum(_) => json.starts_with('"'),
        Type::Array(_) => json.starts_with('['),
        Type::Map(_) | Type::Record(_) => json.starts_with('{'),
        Type::Union(_) => false,
    }
}

/// The index of the first branch of this kind. Records often differ only in their names, so an object
/// selects a branch only if no other branch is an object.
pub(super) fn by_kind(types: &[Type], branches: &[Id], json: &str) -> Option<usize> {
    let mut matching_indexes =
        (0..branches.len()).filter(|index| has_kind(&types[branches[*index]], json));
    let first = matching_indexes.next()?;
    let is_ambiguous = json.starts_with('{') && matching_indexes.next().is_some();
    if is_ambiguous { None } else { Some(first) }
}

/// The index of the branch and its value, if `json` is a wrapper.
pub(super) fn by_name<'a>(
    types: &[Type],
    branches: &[Id],
    json: &'a str,
) -> Option<(usize, &'a str)> {
    if !json.starts_with('{') {
        return None;
    }
    let mut members = object(json).ok()?;
    let (name, value) = members.pop_first()?;
    if !members.is_empty() {
        return None;
    }

    let index = branches.iter().position(|id| label(&types[*id]) == name)?;
    Some((index, value.get()))
}
