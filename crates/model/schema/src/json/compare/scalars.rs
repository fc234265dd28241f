//! Compares bounds, patterns and formats.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::ops::RangeInclusive;

use serde_json::Value;

use super::case::Case;
use super::{Comparison, Cures, or_absent};
use crate::finding::Fragments;
use crate::json::graph::{Id, Node, Types, size};

/// Below this magnitude, an `f64` holds every integer exactly.
const EXACT_INTEGER_MAX: f64 = 9e15;

/// Each keyword, the types that it constrains, and the kinds of finding if it is added or changed.
const RULES: [(&str, Types, &str, &str); 14] = [
    ("minimum", Types::NUMBER, "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("maximum", Types::NUMBER, "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("exclusiveMinimum", Types::NUMBER, "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
    ("exclusiveMaximum", Types::NUMBER, "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("multipleOf", Types::NUMBER, "MULTIPLE_OF_ADDED", "MULTIPLE_OF_CHANGED"),
    ("minLength", Types::STRING, "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("maxLength", Types::STRING, "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("pattern", Types::STRING, "PATTERN_ADDED", "PATTERN_CHANGED"),
    ("minItems", Types::ARRAY, "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxItems", Types::ARRAY, "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("uniqueItems", Types::ARRAY, "UNIQUE_ITEMS_ADDED", "UNIQUE_ITEMS_ADDED"),
    ("minProperties", Types::OBJECT, "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
    ("maxProperties", Types::OBJECT, "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    // Validation ignores `format`, but readers use it to parse values, so a change can break them.
    ("format", Types::STRING_OR_NUMBER, "FORMAT_ADDED", "FORMAT_CHANGED"),
];

impl Comparison<'_> {
    pub(super) fn covers_scalars(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        let parts = || case.parts.iter().map(|part| &writer[*part]);
        let mut is_covered = true;
        for (keyword, types, added_kind, changed_kind) in RULES {
            let Some(limit) = node.value(keyword) else { continue };
            self.spend(size(limit) * case.parts.len());
            if !case.types.overlaps(types) || parts().any(|part| implies(part, keyword, limit)) {
                continue;
            }

            let written = parts().find_map(|part| part.value(keyword));
            let kind = if written.is_some() { changed_kind } else { added_kind };
            let cures = if written.is_some() {
                Cures::same("keep the old value")
            } else {
                Cures { backward: "do not add this keyword", forward: "do not remove this keyword" }
            };
            let fragments = Fragments { reader: limit, writer: or_absent(written) };
            is_covered &= self.descend(keyword, |this| this.report(kind, fragments, cures));
        }
        is_covered
    }
}

/// Whether every value of the writer's subschema satisfies `keyword` with the argument `limit`.
fn implies(writer: &Node, keyword: &str, limit: &Value) -> bool {
    let has_bound = |keyword, orders: &[Ordering]| {
        let order = writer.value(keyword).and_then(|written| compare_numbers(written, limit));
        order.is_some_and(|order| orders.contains(&order))
    };
    let at_least = &[Greater, Equal];
    let at_most = &[Less, Equal];

    let written = writer.value(keyword);
    if written == Some(limit) {
        return true;
    }
    match keyword {
        "minimum" => has_bound("minimum", at_least) || has_bound("exclusiveMinimum", at_least),
        "maximum" => has_bound("maximum", at_most) || has_bound("exclusiveMaximum", at_most),
        "exclusiveMinimum" => {
            has_bound("minimum", &[Greater]) || has_bound("exclusiveMinimum", at_least)
        }
        "exclusiveMaximum" => {
            has_bound("maximum", &[Less]) || has_bound("exclusiveMaximum", at_most)
        }
        "minLength" | "minItems" | "minProperties" => has_bound(keyword, at_least),
        "maxLength" | "maxItems" | "maxProperties" => has_bound(keyword, at_most),
        "multipleOf" => written.and_then(|number| is_multiple(number, limit)) == Some(true),
        "format" => {
            let Some(written_range) = written.and_then(format_range) else { return false };
            let Some(read_range) = format_range(limit) else { return false };
            read_range.contains(written_range.start()) && read_range.contains(written_range.end())
        }
        _ => false,
    }
}

/// `None` if an integer is too large to be compared exactly with a fraction.
fn compare_numbers(left: &Value, right: &Value) -> Option<Ordering> {
    let left = left.as_number()?;
    let right = right.as_number()?;
    if let (Some(left), Some(right)) = (left.as_i128(), right.as_i128()) {
        return Some(left.cmp(&right));
    }
    let left = left.as_f64()?;
    let right = right.as_f64()?;
    left.partial_cmp(&right).filter(|order| order.is_ne() || left.abs() < EXACT_INTEGER_MAX)
}

/// Divides two positive numbers as decimals, as validation does: in binary, 0.1 is no multiple of
/// 0.01. `None` if they have too many digits.
fn is_multiple(number: &Value, factor: &Value) -> Option<bool> {
    let (number, number_places) = decimal(number)?;
    let (factor, factor_places) = decimal(factor)?;

    let places = number_places.max(factor_places);
    let number = number.checked_mul(10_u128.checked_pow(places - number_places)?)?;
    let factor = factor.checked_mul(10_u128.checked_pow(places - factor_places)?)?;
    Some(number.is_multiple_of(factor))
}

/// The digits of a positive number, and how many of them follow the decimal point.
fn decimal(number: &Value) -> Option<(u128, u32)> {
    if let Some(integer) = number.as_u64() {
        return Some((integer.into(), 0));
    }

    let text = number.as_f64().filter(|float| *float < EXACT_INTEGER_MAX)?.to_string();
    let places = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let digits: u128 = text.replace('.', "").parse().ok()?;
    Some((digits, u32::try_from(places).ok()?))
}

/// The range of a numeric format that schemars or OpenAPI writes.
fn format_range(format: &Value) -> Option<RangeInclusive<f64>> {
    let bits = |digits: &str| if digits.is_empty() { Some(64) } else { digits.parse::<u8>().ok() };
    match format.as_str()? {
        "float" => Some(f32::MIN.into()..=f32::MAX.into()),
        "double" => Some(f64::MIN..=f64::MAX),
        name => match name.split_once("int")? {
            ("u", digits) => Some(0.0..=2_f64.powi(bits(digits)?.into())),
            ("", digits) => {
                let half = 2_f64.powi(bits(digits)?.into()) / 2.0;
                Some(-half..=half)
            }
            _ => None,
        },
    }
}
