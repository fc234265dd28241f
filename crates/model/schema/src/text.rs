//! What the JSON forms of Avro and Protobuf values have in common.
//!
//! JSON is read one level at a time and stays text, so that a number keeps all of its digits.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::ops::RangeInclusive;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;

use crate::binary::Mismatch;
use crate::bounds::Shape;
use crate::error::quote;
use crate::limits::{DIGITS_MAX, JSON_BYTES_MAX, STEPS_MAX};

/// Maximum number of JSON values in the input of a conversion. A value takes at least two bytes, so
/// all JSON that this crate prints is accepted.
const NODES_MAX: usize = JSON_BYTES_MAX / 2;
const BYTES_PER_STEP: usize = 8;
/// The steps for reading a JSON value, in addition to the steps for its bytes.
const STEPS_PER_READ: usize = 10;
/// Maximum length of the part of an error that describes what was expected.
const EXPECTED_BYTES_MAX: usize = 256;
const LISTED_NAMES_MAX: usize = 8;

/// A type that is encoded as an integer.
#[derive(Clone, Copy)]
pub(crate) enum IntegerType {
    Bool,
    I32,
    U32,
    I64,
    U64,
}

impl IntegerType {
    fn range(self) -> RangeInclusive<i128> {
        match self {
            Self::Bool => 0..=1,
            Self::I32 => i32::MIN.into()..=i32::MAX.into(),
            Self::U32 => 0..=u32::MAX.into(),
            Self::I64 => i64::MIN.into()..=i64::MAX.into(),
            Self::U64 => 0..=u64::MAX.into(),
        }
    }

    /// Whether every value of `other` is a value of this type.
    pub(crate) fn contains(self, other: Self) -> bool {
        let (first, last) = other.range().into_inner();
        self.range().contains(&first) && self.range().contains(&last)
    }
}

/// The work that a conversion has done. It is limited because wide types, defaults and nesting can
/// make the work more than linear in the size of the value.
#[derive(Default)]
pub(crate) struct Steps(usize);

impl Steps {
    pub(crate) fn add(&mut self, steps: usize) -> Result<(), Mismatch> {
        self.0 += steps;
        if self.0 > STEPS_MAX {
            return Err(Mismatch::new(format!(
                "the conversion takes more than {STEPS_MAX} steps: split the value into several records"
            )));
        }
        Ok(())
    }

    pub(crate) fn add_for_reading(&mut self, json: &str) -> Result<(), Mismatch> {
        self.add(STEPS_PER_READ + json.len() / BYTES_PER_STEP)
    }
}

/// JSON that is being printed.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) json: String,
}

impl Output {
    pub(crate) fn write_raw(&mut self, json: impl fmt::Display) -> Result<(), Mismatch> {
        write!(self.json, "{json}").expect("a string accepts all text");
        check_size(self.json.len())
    }

    pub(crate) fn write_string(&mut self, text: &str) -> Result<(), Mismatch> {
        self.write_raw(serde_json::Value::from(text))
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), Mismatch> {
        self.write_raw(format_args!("\"{}\"", BASE64_STANDARD.encode(bytes)))
    }

    /// Prints the fewest digits that identify the number.
    pub(crate) fn write_float(
        &mut self,
        number: impl Into<f64> + Copy + fmt::Debug,
    ) -> Result<(), Mismatch> {
        match number.into() {
            f64::INFINITY => self.write_string("Infinity"),
            f64::NEG_INFINITY => self.write_string("-Infinity"),
            wide if wide.is_nan() => self.write_string("NaN"),
            _ => self.write_raw(format_args!("{number:?}")),
        }
    }

    /// Starts an item of an array.
    pub(crate) fn start_item(&mut self) {
        if !self.json.ends_with(['[', '{']) {
            self.json.push(',');
        }
    }

    /// Starts a member of an object.
    pub(crate) fn start_member(&mut self, key: &str) -> Result<(), Mismatch> {
        self.start_item();
        self.write_string(key)?;
        self.write_raw(':')
    }
}

pub(crate) fn check_size(bytes: usize) -> Result<(), Mismatch> {
    if bytes > JSON_BYTES_MAX {
        let reason = format!("the value or its JSON has more than {JSON_BYTES_MAX} bytes");
        return Err(Mismatch::new(reason));
    }
    Ok(())
}

/// Checks the syntax, and removes the surrounding white space.
pub(crate) fn parse(json: &[u8]) -> Result<&str, Mismatch> {
    if Shape::of_json(json).nodes > NODES_MAX {
        return Err(Mismatch::new(format!(
            "the value has more than {NODES_MAX} JSON values: split it into several records"
        )));
    }
    serde_json::from_slice(json)
        .map(RawValue::get)
        .map_err(|error| Mismatch::new(format!("the value is not JSON: {error}")))
}

pub(crate) fn unexpected(json: &str, expected: impl fmt::Display) -> Mismatch {
    Mismatch::new(format!(
        "expected {}, found {}",
        crate::shorten(expected, EXPECTED_BYTES_MAX),
        quote(json)
    ))
}

/// The names for a message, separated by commas. Only the start of a long list is formatted.
pub(crate) fn list_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut names = Vec::from_iter(names.take(LISTED_NAMES_MAX + 1));
    if let Some(last) = names.get_mut(LISTED_NAMES_MAX) {
        *last = "…";
    }
    names.join(", ")
}

pub(crate) fn object(json: &str) -> Result<BTreeMap<String, &RawValue>, Mismatch> {
    serde_json::from_str(json).map_err(|_| unexpected(json, "an object"))
}

pub(crate) fn array(json: &str) -> Result<Vec<&RawValue>, Mismatch> {
    serde_json::from_str(json).map_err(|_| unexpected(json, "an array"))
}

pub(crate) fn string(json: &str) -> Result<String, Mismatch> {
    serde_json::from_str(json).map_err(|_| unexpected(json, "a string"))
}

pub(crate) fn boolean(json: &str) -> Result<bool, Mismatch> {
    json.parse().map_err(|_| unexpected(json, "true or false"))
}

pub(crate) fn bytes(json: &str) -> Result<Vec<u8>, Mismatch> {
    let bytes = string(json).ok().and_then(|text| BASE64_STANDARD.decode(text).ok());
    bytes.ok_or_else(|| unexpected(json, "a string in base64"))
}

pub(crate) fn float<F: FromStr + Into<f64> + Copy>(json: &str) -> Result<F, Mismatch> {
    let text = json.trim_matches('"');
    // A number that is too large for the type is parsed as infinity, and must be refused.
    let is_special = matches!(text, "NaN" | "Infinity" | "-Infinity");
    match text.parse::<F>() {
        Ok(number) if is_special || number.into().is_finite() => Ok(number),
        _ => Err(unexpected(json, format_args!("a {}-bit float", 8 * size_of::<F>()))),
    }
}

/// The 64 bits of an integer in two's complement. A `U64` above `i64::MAX` becomes negative.
pub(crate) fn integer(json: &str, integer_type: IntegerType) -> Result<i64, Mismatch> {
    let (first, last) = integer_type.range().into_inner();
    let number = scaled_digits(json, 0)
        .and_then(|digits| digits.parse::<i128>().ok())
        .filter(|number| (first..=last).contains(number))
        .ok_or_else(|| unexpected(json, format_args!("an integer from {first} to {last}")))?;
    #[expect(clippy::cast_possible_truncation, reason = "every integer type fits into 64 bits")]
    Ok(number as i64)
}

/// Splits a number into its minus sign, which may be empty, and the rest.
pub(crate) fn split_sign(number: &str) -> (&str, &str) {
    match number.strip_prefix('-') {
        Some(magnitude) => ("-", magnitude),
        None => ("", number),
    }
}

/// The sign and the digits of a number times 10 to the power of `scale`, if that is an integer. The
/// number may be in quotes.
pub(crate) fn scaled_digits(json: &str, scale: u64) -> Option<String> {
    let (sign, magnitude) = split_sign(json.trim_matches('"'));
    let (mantissa, exponent) = magnitude.split_once(['e', 'E']).unwrap_or((magnitude, "0"));
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all_digits = [integer_part, fraction].concat();
    let exponent = exponent.parse::<i64>().ok()?;
    if integer_part.is_empty() || !all_digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }

    let significant_digits = all_digits.trim_matches('0');
    if significant_digits.is_empty() {
        return Some("0".to_owned());
    }

    // The position of the last significant digit after the point: 2 for 1.25, and -2 for 300.
    let places = all_digits.trim_end_matches('0').len() as i128 - integer_part.len() as i128;
    let zeros = usize::try_from(i128::from(scale) + i128::from(exponent) - places).ok()?;
    if zeros > DIGITS_MAX.checked_sub(significant_digits.len())? {
        return None;
    }
    Some([sign, significant_digits, &"0".repeat(zeros)].concat())
}
