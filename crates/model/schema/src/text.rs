//! What the JSON forms of Avro and Protobuf values have in common.
//!
//! JSON is read one level at a time and stays text, so that a number keeps all of its digits.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;

use crate::binary::Mismatch;
use crate::bounds::Shape;
use crate::error::quote;
use crate::limits::{DIGITS_MAX, JSON_BYTES_MAX, STEPS_MAX};

/// No printed value has more JSON values than this.
const NODES_MAX: usize = JSON_BYTES_MAX / 2;
const BYTES_PER_STEP: usize = 8;

/// The work of one conversion. Wide types, defaults and nesting make it more than linear.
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

    pub(crate) fn read(&mut self, json: &str) -> Result<(), Mismatch> {
        self.add(10 + json.len() / BYTES_PER_STEP)
    }
}

/// JSON that is being printed.
#[derive(Default)]
pub(crate) struct Output(pub(crate) String);

impl Output {
    pub(crate) fn raw(&mut self, json: impl fmt::Display) -> Result<(), Mismatch> {
        let _ = write!(self.0, "{json}");
        check_size(self.0.len())
    }

    pub(crate) fn string(&mut self, text: &str) -> Result<(), Mismatch> {
        self.raw(serde_json::Value::from(text))
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Mismatch> {
        self.raw(format_args!("\"{}\"", BASE64_STANDARD.encode(bytes)))
    }

    /// Prints the fewest digits that identify the number.
    pub(crate) fn float(&mut self, it: impl Into<f64> + Copy + fmt::Debug) -> Result<(), Mismatch> {
        match it.into() {
            f64::INFINITY => self.string("Infinity"),
            f64::NEG_INFINITY => self.string("-Infinity"),
            wide if wide.is_nan() => self.string("NaN"),
            _ => self.raw(format_args!("{it:?}")),
        }
    }

    /// Starts an item of an array.
    pub(crate) fn item(&mut self) {
        if !self.0.ends_with(['[', '{']) {
            self.0.push(',');
        }
    }

    /// Starts a member of an object.
    pub(crate) fn key(&mut self, key: &str) -> Result<(), Mismatch> {
        self.item();
        self.string(key)?;
        self.raw(':')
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
    let parsed = serde_json::from_slice(json).map(RawValue::get);
    parsed.map_err(|error| Mismatch::new(format!("the value is not JSON: {error}")))
}

pub(crate) fn unexpected(json: &str, expected: impl fmt::Display) -> Mismatch {
    Mismatch::new(format!("expected {}, found {}", crate::shorten(expected, 256), quote(json)))
}

/// The names for a message, separated by commas. Only the start of a long list is formatted.
pub(crate) fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut names = Vec::from_iter(names.take(9));
    if let Some(last) = names.get_mut(8) {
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
    let is_valid =
        |it: &F| (*it).into().is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity");
    let number = text.parse().ok().filter(is_valid);
    number.ok_or_else(|| unexpected(json, format_args!("a {}-bit float", 8 * size_of::<F>())))
}

/// An integer in two's complement. `bits` does not count the sign.
pub(crate) fn integer(json: &str, is_signed: bool, bits: u8) -> Result<i64, Mismatch> {
    let first = -i128::from(is_signed) << bits;
    let last = (1_i128 << bits) - 1;
    let number = scaled(json, 0).and_then(|digits| digits.parse().ok());
    let number = number.filter(|it: &i128| (first..=last).contains(it));
    let number = number.and_then(|it| i64::try_from((it << 64) >> 64).ok());
    number.ok_or_else(|| unexpected(json, format_args!("an integer from {first} to {last}")))
}

/// The sign and the digits of a number times 10 to the power of `scale`, if that is an integer. The
/// number may be in quotes.
pub(crate) fn scaled(json: &str, scale: u64) -> Option<String> {
    let text = json.trim_matches('"');
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (text, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let all = [whole, fraction].concat();
    let exponent = exponent.parse::<i64>().ok()?;
    if whole.is_empty() || !all.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }

    let digits = all.trim_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }

    let places = all.trim_end_matches('0').len() as i128 - whole.len() as i128;
    let zeros = usize::try_from(i128::from(scale) + i128::from(exponent) - places).ok()?;
    (zeros <= DIGITS_MAX.checked_sub(digits.len())?)
        .then(|| [sign, digits, &"0".repeat(zeros)].concat())
}
