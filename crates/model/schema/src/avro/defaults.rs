//! Checks that the default of each field is a value of the field's type.

use serde_json::Value;
use uuid::fmt::Hyphenated;

use super::logical::print_time;
use super::types::{DisplayType, Id, Logical, Type};
use crate::error::{InvalidSchema, quote};

/// Maximum work of checking defaults, in steps of one value each. A default may match any branch of
/// a union, so nested unions of records could take exponential time.
const STEPS_MAX: usize = 1_000_000;
/// Maximum nesting depth of an expanded default. The default of a record includes the defaults of
/// the fields that it omits, and these can form a cycle.
const DEPTH_MAX: usize = 128;
/// Number of bytes of a string in a default that count as one step. An expanded default can include
/// the same long string any number of times.
const TEXT_BYTES_PER_STEP: usize = 16;

/// The defaults of one text. They are checked last, because a default may be of a record that is not
/// yet complete.
#[derive(Default)]
pub(super) struct Defaults {
    pending: Vec<PendingDefault>,
    steps: usize,
}

struct PendingDefault {
    /// The position of the field in the schema.
    place: String,
    /// The type of the field.
    id: Id,
    default: Value,
}

impl Defaults {
    pub(super) fn add(&mut self, place: String, id: Id, default: Value) {
        self.pending.push(PendingDefault { place, id, default });
    }

    pub(super) fn check(&mut self, types: &[Type]) -> Result<(), InvalidSchema> {
        for PendingDefault { place, id, default } in std::mem::take(&mut self.pending) {
            let is_valid = self.is_of_type(types, id, &default);
            if self.steps > STEPS_MAX {
                let what = "steps in the check of its defaults";
                return Err(InvalidSchema::TooComplex { what, limit: STEPS_MAX });
            }
            if !is_valid {
                return Err(InvalidSchema::malformed(format_args!(
                    "{place}: the default {} is not of type {}; change the default or the type",
                    quote(default),
                    quote(DisplayType(types, id)),
                )));
            }
        }
        Ok(())
    }

    fn is_readable(&mut self, types: &[Type], id: Id, value: &Value, depth: usize) -> bool {
        self.steps += 1 + value.as_str().map_or(0, str::len) / TEXT_BYTES_PER_STEP;
        if self.steps > STEPS_MAX || depth > DEPTH_MAX {
            return false;
        }

        let mut is_readable = |id: Id, value: &Value| self.is_readable(types, id, value, depth + 1);
        match (&types[id], value) {
            (Type::Union(branches), _) => {
                self.steps += branches.len();
                let branch = branch_of(types, branches, value);
                branch.is_some_and(|branch| self.is_readable(types, branch, value, depth + 1))
            }
            (Type::Array(inner), Value::Array(items)) => {
                items.iter().all(|it| is_readable(*inner, it))
            }
            (Type::Map(inner), Value::Object(map)) => {
                map.values().all(|it| is_readable(*inner, it))
            }
            (Type::Record(record), Value::Object(object)) => record.fields.iter().all(|field| {
                let value = object.get(&field.name).or(field.default.as_ref());
                value.is_some_and(|value| is_readable(field.id, value))
            }),
            // A decimal has at least one byte.
            (Type::Bytes(Some(_)), Value::String(text)) if text.is_empty() => false,
            // Each character stands for one byte.
            (Type::Bytes(_) | Type::Fixed(_), Value::String(text)) => {
                text.chars().all(|it| u8::try_from(it).is_ok())
            }
            (Type::String(Some(_)), Value::String(text)) => text.parse::<Hyphenated>().is_ok(),
            (Type::Int(Some(time)) | Type::Long(Some(time)), _)
                if matches!(time, Logical::Restricted(_)) =>
            {
                value.as_i64().is_some_and(|number| print_time(*time, number).is_some())
            }
            _ => self.is_of_type(types, id, value),
        }
    }

    fn is_of_type(&mut self, types: &[Type], id: Id, value: &Value) -> bool {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return false;
        }

        match &types[id] {
            Type::Null => value.is_null(),
            Type::Boolean => value.is_boolean(),
            Type::Int(_) => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
            Type::Long(_) => value.is_i64(),
            Type::Float | Type::Double => {
                value.is_number()
                    || matches!(value.as_str(), Some("NaN" | "Infinity" | "-Infinity"))
            }
            // Java accepts a string of any length for a fixed type, and existing schemas rely on that.
            Type::Bytes(_) | Type::String(_) | Type::Fixed(_) => value.is_string(),
            Type::Enum(enumeration) => {
                value.as_str().is_some_and(|symbol| enumeration.symbols.contains(symbol))
            }
            Type::Array(inner) => value
                .as_array()
                .is_some_and(|items| items.iter().all(|item| self.is_of_type(types, *inner, item))),
            Type::Map(inner) => value
                .as_object()
                .is_some_and(|map| map.values().all(|item| self.is_of_type(types, *inner, item))),
            Type::Union(branches) => {
                branches.iter().any(|branch| self.is_of_type(types, *branch, value))
            }
            Type::Record(record) => value.as_object().is_some_and(|object| {
                self.steps += record.fields.len();
                record.fields.iter().all(|field| match object.get(&field.name) {
                    Some(value) => self.is_of_type(types, field.id, value),
                    None => field.default.is_some(),
                })
            }),
        }
    }
}

/// Whether readers can build a value from a default that is of its type. Adds the effort to `steps`.
pub(super) fn is_readable(types: &[Type], id: Id, value: &Value, steps: &mut usize) -> bool {
    let mut check = Defaults::default();
    let is_readable = check.is_readable(types, id, value, 0);
    *steps += check.steps;
    is_readable
}

/// The branch of a union that readers choose for a default. The default may not be of that type.
fn branch_of(types: &[Type], branches: &[Id], value: &Value) -> Option<Id> {
    match branches.first() {
        // fastavro converts a default to the type of the first branch.
        Some(&first) if is_converted(&types[first]) => Some(first),
        _ => branches.iter().copied().find(|branch| java_takes(&types[*branch], value)),
    }
}

/// Whether Java's search for the branch of a default ends at this one.
fn java_takes(branch: &Type, value: &Value) -> bool {
    match branch {
        Type::Null => value.is_null(),
        Type::Boolean => value.is_boolean(),
        Type::Int(_) | Type::Long(_) | Type::Float | Type::Double => value.is_number(),
        Type::Bytes(_) | Type::String(_) | Type::Fixed(_) => value.is_string(),
        Type::Enum(_) | Type::Array(_) | Type::Map(_) | Type::Record(_) | Type::Union(_) => true,
    }
}

/// Whether a value of the type differs from the JSON of its default.
fn is_converted(branch: &Type) -> bool {
    !matches!(
        branch,
        Type::Null | Type::Boolean | Type::Int(_) | Type::Long(_) | Type::String(_) | Type::Enum(_)
    )
}
