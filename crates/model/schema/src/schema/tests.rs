//! The JSON form of values. `cargo xtask kafka serializers` compares it with other implementations.

use proptest::prelude::*;

use crate::{Format, Schema};

const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":50,"scale":2}"#;
const MILLIS: &str = r#"{"type":"long","logicalType":"timestamp-millis"}"#;
const DATE: &str = r#"{"type":"int","logicalType":"date"}"#;
const ENUM: &str = r#"{"type":"enum","name":"E","symbols":["Z","A"]}"#;
const TWINS: &str =
    r#"[{"type":"record","name":"A","fields":[]},{"type":"record","name":"B","fields":[]}]"#;

/// A record with the field `f`.
fn avro(field: &str) -> Schema {
    let text =
        format!(r#"{{"type":"record","name":"R","fields":[{{"name":"f","type":{field}}}]}}"#);
    Schema::parse(Format::Avro, &text, &[]).unwrap()
}

fn protobuf(fields: &str) -> Schema {
    let imports = ["timestamp", "duration", "struct", "wrappers"]
        .map(|name| format!("import 'google/protobuf/{name}.proto';"))
        .concat();
    let fields = fields.replace('$', "google.protobuf.");
    let text = format!("syntax = 'proto3'; {imports} message M {{ {fields} }} message N {{}}");
    Schema::parse(Format::Protobuf, &text, &[]).unwrap()
}

fn with_field(json: &str) -> String {
    format!(r#"{{"f":{json}}}"#)
}

fn converts(schema: &Schema, json: &str, bytes: &[u8]) {
    assert_eq!(schema.to_json(bytes).as_deref(), Ok(json));
    assert_eq!(schema.encode_json(json.as_bytes()).as_deref(), Ok(bytes), "{json}");
}

fn reprinted(schema: &Schema, json: &str) -> String {
    let printed = schema.encode_json(json.as_bytes()).and_then(|bytes| schema.to_json(&bytes));
    printed.unwrap_or_else(|error| error.to_string())
}

#[test]
fn avro_values_convert_in_both_directions() {
    let cases: &[(&str, &str, &[u8])] = &[
        (r#""long""#, "-9223372036854775808", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (r#""float""#, "0.1", b"\xcd\xcc\xcc\x3d"),
        (r#""bytes""#, r#""/w==""#, b"\x02\xff"),
        (ENUM, r#""A""#, b"\x02"),
        (DECIMAL, "-0.05", b"\x02\xfb"),
        (MILLIS, r#""1969-12-31T23:59:59.999Z""#, b"\x01"),
        (DATE, r#""1970-01-03""#, b"\x04"),
        (r#"{"type":"int","logicalType":"time-millis"}"#, "-1", b"\x01"),
        (r#"["null","long","string"]"#, r#""1""#, b"\x04\x021"),
        (r#"["int","long"]"#, r#"{"long":1}"#, b"\x02\x02"),
        (r#"["string","float"]"#, r#"{"float":"Infinity"}"#, b"\x02\0\0\x80\x7f"),
        (TWINS, r#"{"B":{}}"#, b"\x02"),
        (
            r#"["int",{"type":"map","values":"int"}]"#,
            r#"{"map":{"int":1}}"#,
            b"\x02\x02\x06int\x02\0",
        ),
    ];
    for (field, json, bytes) in cases {
        converts(&avro(field), &with_field(json), bytes);
    }
    converts(&Schema::parse(Format::Avro, r#""bytes""#, &[]).unwrap(), r#""/w==""#, b"\xff");
    let blocks = avro(r#"{"type":"array","items":"int"}"#).to_json(b"\x01\x02\x02\x02\x04\0");
    assert_eq!(blocks, Ok(with_field("[1,2]")));
}

#[test]
fn protobuf_values_convert_in_both_directions() {
    let cases: &[(&str, &str, &[u8])] = &[
        ("uint64", "18446744073709551615", b"\0\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ("fixed32", "4294967295", b"\0\x0d\xff\xff\xff\xff"),
        ("int32", "0", b"\0"),
        ("optional int32", "0", b"\0\x08\0"),
        ("bytes", r#""AA==""#, b"\0\x0a\x01\0"),
        ("enum E { Z = 0; A = 1; } repeated E", r#"["A",7]"#, b"\0\x0a\x02\x01\x07"),
        ("map<sint32, bool>", r#"{"-1":true}"#, b"\0\x0a\x04\x08\x01\x10\x01"),
        ("$Timestamp", r#""1970-01-01T00:00:01Z""#, b"\0\x0a\x02\x08\x01"),
        ("$Int32Value", "0", b"\0\x0a\0"),
        ("$Value", "null", b"\0\x0a\x02\x08\0"),
    ];
    for (field, json, bytes) in cases {
        converts(&protobuf(&format!("{field} f = 1;")), &with_field(json), bytes);
    }
    converts(&protobuf(""), r#"{"@type":"N"}"#, b"\x02\x02");
}

#[test]
fn repeated_occurrences_of_protobuf_fields_are_merged() {
    let schema = protobuf("M m = 1; repeated int32 r = 2; oneof o { int32 a = 3; int32 b = 4; }");
    let json = schema.to_json(b"\0\x0a\x04\x10\x01\x20\x01\x78\x01\x0a\x05\x12\x01\x02\x18\x05");
    assert_eq!(json.unwrap(), r#"{"m":{"r":[1,2],"a":5},"r":[]}"#);
}

#[test]
fn other_spellings_are_accepted_and_no_digit_is_lost() {
    let (long, never) = (format!("{}.99", "9".repeat(48)), r#""9999-12-31T23:59:59Z""#);
    for (field, json, printed) in [
        (r#""long""#, "9007199254740993.0", "9007199254740993"),
        (DECIMAL, r#""1.5e1""#, "15.00"),
        (DECIMAL, &long, &long),
        (MILLIS, r#""2026-01-01T01:00:00+01:00""#, r#""2026-01-01T00:00:00Z""#),
        (MILLIS, never, never),
        (&format!(r#"["null",{DATE}]"#), "1", r#""1970-01-02""#),
        (r#"["null","string"]"#, r#"{"string":"a"}"#, r#""a""#),
    ] {
        assert_eq!(reprinted(&avro(field), &with_field(json)), with_field(printed));
    }
    assert_eq!(reprinted(&avro(&format!(r#"{DECIMAL},"default":"1""#)), "{}"), with_field("0.49"));
    let schema = protobuf("int64 case_id = 1; M m = 2;");
    assert_eq!(reprinted(&schema, r#"{"caseId":"7","m":null}"#), r#"{"case_id":7}"#);
}

#[test]
fn json_that_does_not_fit_is_rejected_with_its_path() {
    let message = || protobuf("repeated uint32 f = 1; oneof o { bool a = 2; bool b = 3; }");
    for (schema, json, expected) in [
        (avro(ENUM), "{", "the value is not JSON"),
        (avro(ENUM), "{}", "/f: the field is missing"),
        (avro(ENUM), r#"{"g":1}"#, "/g: R has no such field, only [f]"),
        (avro(ENUM), r#"{"f":"B"}"#, r#"/f: expected one of Z, A, found "B""#),
        (
            avro(r#"["null","int"]"#),
            r#"{"f":2147483648}"#,
            "/f: expected an integer from -2147483648",
        ),
        (avro(r#""float""#), r#"{"f":1e39}"#, "/f: expected a 32-bit float"),
        (avro(DECIMAL), r#"{"f":0.001}"#, "/f: expected at most 48 digits before the point and 2"),
        (avro(DECIMAL), r#"{"f":1e48}"#, "/f: expected at most 48"),
        (avro(DECIMAL), r#"{"f":1e999999999999}"#, "/f: expected at most 48"),
        (
            avro(MILLIS),
            r#"{"f":"2026-01-01T00:00:00.0001Z"}"#,
            "/f: expected long as timestamp-millis",
        ),
        (avro(TWINS), r#"{"f":{}}"#, "one of the branches A, B"),
        (message(), r#"{"f":[1,-1]}"#, "/f/1: expected an integer from 0 to 4294967295"),
        (message(), r#"{"a":true,"b":true}"#, "/b: a is in the same oneof"),
        (message(), r#"{"g":1}"#, r#"only [f, a, b]; "@type" selects one of the messages M, N"#),
    ] {
        let error = reprinted(&schema, json);
        assert!(error.contains(expected), "{json}: {error}");
    }
}

/// The thread of a test has a stack of 2 MiB.
#[test]
fn conversions_are_limited_in_depth_size_and_steps() {
    let nested = |depth| format!("{}null{}", r#"{"f":"#.repeat(depth), "}".repeat(depth));
    for schema in [avro(r#"["null","R"]"#), protobuf("M f = 1;")] {
        assert_eq!(reprinted(&schema, &nested(100)).matches('{').count(), 100);
        assert!(reprinted(&schema, &nested(5_000)).ends_with("100 levels of nesting"));
    }
    // Each record has two fields of the previous one, and none takes a byte.
    let doubled = (1..40).map(|it| {
        let field = |name| format!(r#"{{"name":"{name}","type":"T{}","default":{{}}}}"#, it - 1);
        format!(r#",{{"type":"record","name":"T{it}","fields":[{},{}]}}"#, field("a"), field("b"))
    });
    let doubled = String::from_iter(doubled);
    let schema = avro(&format!(r#"[{{"type":"record","name":"T0","fields":[]}}{doubled}]"#));
    assert!(schema.to_json(&[78]).unwrap_err().reason.ends_with("more than 1048576 bytes"));
    assert!(reprinted(&schema, r#"{"f":{"T39":{}}}"#).contains("more than 20000000 steps"));
}

#[test]
fn every_time_and_float_that_is_printed_encodes_back() {
    let names = ["time-micros", "timestamp-nanos", "timestamp-millis", "local-timestamp-micros"];
    let times = names.map(|name| avro(&MILLIS.replace("timestamp-millis", name)));
    let messages = ["$Timestamp f = 1;", "$Duration f = 1;"].map(protobuf);
    let (date, double) = (avro(DATE), avro(r#""double""#));
    proptest!(|(bits in any::<i64>(), shift in 0..64_u32, nanos in any::<i32>())| {
        let number = bits >> shift;
        let cases = times.iter().map(|it| (it, number.to_string()));
        let parts = format!(r#"{{"seconds":{number},"nanos":{nanos}}}"#);
        let float = format!("\"{:?}\"", f64::from_bits(bits.cast_unsigned()));
        let cases = cases.chain(messages.iter().map(|it| (it, parts.clone())));
        for (schema, json) in cases.chain([(&date, (number >> 32).to_string()), (&double, float)]) {
            let bytes = schema.encode_json(with_field(&json).as_bytes()).unwrap();
            converts(schema, &schema.to_json(&bytes).unwrap(), &bytes);
        }
    });
}

#[test]
fn a_byte_order_mark_is_dropped_from_avro_json_and_protobuf_schemas() {
    for (format, text) in
        [(Format::Avro, ENUM), (Format::Json, "{}"), (Format::Protobuf, "message M {}")]
    {
        let marked = Schema::parse(format, &format!("\u{feff}{text}"), &[]).unwrap();
        assert_eq!(marked.canonical(), Schema::parse(format, text, &[]).unwrap().canonical());
        assert_eq!(marked.portable_text(), Some(text));
    }
}
