//! Converts the result of an expression to JSON.

use std::collections::BTreeMap;

use cel::objects::{Key, Map};
use serde_json::{Number, Value};

use crate::{ExpressionError, RESULT_BYTES_MAX, VALUE_BYTES, check_limit};

/// Converts `value`, and adds its size to `bytes`.
#[expect(clippy::wildcard_enum_match_arm, reason = "the variants depend on the features of `cel`")]
pub(crate) fn to_json(value: &cel::Value, bytes: &mut usize) -> Result<Value, ExpressionError> {
    count(VALUE_BYTES, bytes)?;
    match value {
        cel::Value::Null => Ok(Value::Null),
        cel::Value::Bool(flag) => Ok(Value::Bool(*flag)),
        cel::Value::Int(number) => Ok(Value::from(*number)),
        cel::Value::UInt(number) => Ok(Value::from(*number)),
        cel::Value::Float(number) => Number::from_f64(*number)
            .map(Value::Number)
            .ok_or_else(|| not_json("a number that is not finite")),
        cel::Value::String(text) => {
            count(text.len(), bytes)?;
            Ok(Value::from(text.as_str()))
        }
        cel::Value::List(items) => items.iter().map(|item| to_json(item, bytes)).collect(),
        cel::Value::Map(map) => to_object(map, bytes),
        other => Err(not_json(&format!("a value of the type {}", other.type_of()))),
    }
}

fn to_object(map: &Map, bytes: &mut usize) -> Result<Value, ExpressionError> {
    // Sorted, so that equal results have the same text.
    let mut fields = BTreeMap::new();
    for (key, field) in map.map.iter() {
        let Key::String(name) = key else { return Err(not_json("a key that is no string")) };
        count(name.len(), bytes)?;
        fields.insert(name.as_str().to_owned(), to_json(field, bytes)?);
    }
    Ok(Value::Object(fields.into_iter().collect()))
}

fn count(more: usize, bytes: &mut usize) -> Result<(), ExpressionError> {
    *bytes += more;
    check_limit(*bytes, RESULT_BYTES_MAX, "bytes in its result")
}

fn not_json(part: &str) -> ExpressionError {
    ExpressionError::Failed(format!("its result contains {part}, which JSON cannot express"))
}
