//! Schemas and values in the three formats. Their corpora are written by hand.

use std::sync::LazyLock;

use quipu_schema::{Direction, Format, Policy, Schema, compare, wire};

use crate::input::text;
use crate::{Seed, Verdict};

/// Maximum length of an error message, regardless of the length of the input.
const MESSAGE_CHARS_MAX: usize = 2_000;

macro_rules! seeds {
    ($target:literal, $($name:literal),+) => {
        vec![$(($name, include_bytes!(concat!("../../corpus/", $target, "/", $name)).to_vec())),+]
    };
}

/// A recursive record with most features of its format, and a valid value.
struct Sample {
    schema: Schema,
    value: Vec<u8>,
}

static AVRO: LazyLock<Sample> =
    LazyLock::new(|| Sample::new(Format::Avro, &avro_seeds(), &avro_value_seeds()));
static JSON: LazyLock<Sample> =
    LazyLock::new(|| Sample::new(Format::Json, &json_seeds(), &json_value_seeds()));
static PROTOBUF: LazyLock<Sample> =
    LazyLock::new(|| Sample::new(Format::Protobuf, &protobuf_seeds(), &protobuf_value_seeds()));

impl Sample {
    /// Takes the first schema and the first value.
    fn new(format: Format, schemas: &[Seed], values: &[Seed]) -> Self {
        let text = text(&schemas[0].1).expect("the seed is text");
        let schema = Schema::parse(format, text, &[]).expect("the seed is a schema");
        let (_, value) = wire::split(&values[0].1).expect("the seed has a prefix");
        Self { schema, value: value.to_vec() }
    }
}

/// The input is the text of a schema.
fn schema(input: &[u8], sample: &Sample) -> Verdict {
    let Some(text) = text(input) else { return Verdict::Refused };
    let format = sample.schema.format();
    let schema = match Schema::parse(format, text, &[]) {
        Ok(schema) => schema,
        Err(error) => return refused(&error.to_string()),
    };
    let again =
        Schema::parse(format, schema.canonical(), &[]).expect("the canonical form is valid");
    assert_eq!(again.canonical(), schema.canonical());
    assert_eq!(again.validate(&sample.value).is_ok(), schema.validate(&sample.value).is_ok());
    check_round_trip(&schema, &sample.value);
    assert_eq!(compare(&again, &schema, Direction::Backward, Policy::Strict), []);
    for direction in [Direction::Backward, Direction::Forward] {
        for policy in [Policy::Strict, Policy::Lenient] {
            let findings = compare(&schema, &sample.schema, direction, policy);
            assert!(findings.iter().all(|finding| !finding.cure.is_empty()));
        }
    }
    Verdict::Accepted
}

/// The input is the value of a record, with its prefix.
fn value(input: &[u8], sample: &Sample) -> Verdict {
    let value = match wire::read(None, input) {
        Ok((_, value)) => value,
        Err(error) => return refused(&error.to_string()),
    };
    check_round_trip(&sample.schema, &value);
    sample
        .schema
        .validate(&value)
        .map_or_else(|error| refused(&error.to_string()), |()| Verdict::Accepted)
}

/// The input is one line of JSON, and then the text of a schema.
fn encode(input: &[u8], format: Format) -> Verdict {
    let Some((json, text)) = text(input).and_then(|it| it.split_once('\n')) else {
        return Verdict::Refused;
    };
    let Ok(schema) = Schema::parse(format, text, &[]) else { return Verdict::Refused };
    match schema.encode_json(json.as_bytes()) {
        Ok(value) => check_round_trip(&schema, &value),
        Err(error) => return refused(&error.to_string()),
    }
    Verdict::Accepted
}

/// The JSON of a value encodes to a value with the same JSON, apart from the order of maps.
fn check_round_trip(schema: &Schema, value: &[u8]) {
    let Ok(json) = schema.to_json(value) else { return };
    let again = schema.encode_json(json.as_bytes()).and_then(|value| schema.to_json(&value));
    let parsed = |json: &str| serde_json::from_str::<serde_json::Value>(json).ok();
    assert_eq!(again.as_deref().map(parsed), Ok(parsed(&json)), "{json}");
}

pub(super) fn refused(message: &str) -> Verdict {
    assert!((1..=MESSAGE_CHARS_MAX).contains(&message.chars().count()), "{message}");
    Verdict::Refused
}

pub(crate) fn avro(input: &[u8]) -> Verdict {
    schema(input, &AVRO)
}

pub(crate) fn avro_seeds() -> Vec<Seed> {
    seeds!("schema_avro", "ok-record", "ok-union")
}

pub(crate) fn json(input: &[u8]) -> Verdict {
    schema(input, &JSON)
}

pub(crate) fn json_seeds() -> Vec<Seed> {
    seeds!("schema_json", "ok-record", "ok-2020")
}

pub(crate) fn protobuf(input: &[u8]) -> Verdict {
    schema(input, &PROTOBUF)
}

pub(crate) fn protobuf_seeds() -> Vec<Seed> {
    seeds!("schema_protobuf", "ok-record", "ok-proto2", "ok-descriptor")
}

pub(crate) fn avro_value(input: &[u8]) -> Verdict {
    value(input, &AVRO)
}

pub(crate) fn avro_value_seeds() -> Vec<Seed> {
    seeds!("value_avro", "ok-nested", "huge-block")
}

pub(crate) fn json_value(input: &[u8]) -> Verdict {
    value(input, &JSON)
}

pub(crate) fn json_value_seeds() -> Vec<Seed> {
    seeds!("value_json", "ok-nested", "wrong-type")
}

pub(crate) fn protobuf_value(input: &[u8]) -> Verdict {
    value(input, &PROTOBUF)
}

pub(crate) fn protobuf_value_seeds() -> Vec<Seed> {
    seeds!("value_protobuf", "ok-nested", "ok-second", "index-out-of-range")
}

pub(crate) fn encode_avro(input: &[u8]) -> Verdict {
    encode(input, Format::Avro)
}

pub(crate) fn encode_avro_seeds() -> Vec<Seed> {
    seeds!("encode_avro", "ok-types")
}

pub(crate) fn encode_protobuf(input: &[u8]) -> Verdict {
    encode(input, Format::Protobuf)
}

pub(crate) fn encode_protobuf_seeds() -> Vec<Seed> {
    seeds!("encode_protobuf", "ok-types")
}
