//! Schemas and values that try to exhaust time, memory or the stack.

use serde_json::{Map, Value, json};

use super::{parse, reference, verdict};
use crate::finding::Findings;
use crate::json::{Json, compare};
use crate::limits::{PATTERNS_MAX, REFERENCES_MAX, STACK_BYTES, TEXT_BYTES_MAX};
use crate::{Direction, Format, InvalidSchema, Policy, Schema};

fn refusal(schema: &Value) -> String {
    parse(schema).unwrap_err().to_string()
}

/// `count` definitions, each made by `link` from a reference to the next, and then `last`.
fn chain(count: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let to = |at: usize| json!({"$ref": format!("#/definitions/{at}")});
    let links = (0..count).map(|at| (at.to_string(), link(to(at + 1))));
    let definitions: Map<_, _> = links.chain([(count.to_string(), last)]).collect();
    json!({"allOf": [to(0)], "definitions": definitions})
}

fn nested(depth: usize, inner: &str) -> Vec<u8> {
    format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth)).into_bytes()
}

fn on_stack<T: Send>(bytes: usize, work: impl FnOnce() -> T + Send) -> T {
    let builder = std::thread::Builder::new().stack_size(bytes);
    std::thread::scope(|scope| builder.spawn_scoped(scope, work).unwrap().join().unwrap())
}

#[test]
fn a_text_that_is_not_json_or_exceeds_a_limit_is_refused() {
    let parse = |text: &str| Schema::parse(Format::Json, text, &[]);
    assert!(parse("{").unwrap_err().to_string().starts_with("the schema is not JSON: "));
    let padded = |bytes: usize| format!("{{}}{}", " ".repeat(bytes - 2));
    assert!(parse(&padded(TEXT_BYTES_MAX)).is_ok());
    let bytes = TEXT_BYTES_MAX + 1;
    assert_eq!(parse(&padded(bytes)).unwrap_err(), InvalidSchema::TooLarge { bytes });
    let deep = |depth: usize| format!("{}true{}", r#"{"items":"#.repeat(depth), "}".repeat(depth));
    assert!(parse(&deep(64)).is_ok());
    for depth in [65, 10_000] {
        assert!(matches!(parse(&deep(depth)), Err(InvalidSchema::TooComplex { limit: 64, .. })));
    }
}

#[test]
fn references_are_limited_in_number_and_total_size_and_must_be_unambiguous() {
    let parse = |references: &[_]| Schema::parse(Format::Json, "{}", references).map(drop);
    let many = vec![reference("a", &json!({})); REFERENCES_MAX + 1];
    assert_eq!(parse(&many[1..]), Ok(()));
    assert_eq!(parse(&many), Err(InvalidSchema::TooComplex { what: "references", limit: 100 }));
    let large = vec![reference("a", &json!({"title": "x".repeat(900_000)})); 5];
    assert!(matches!(parse(&large), Err(InvalidSchema::TooLarge { .. })));
    let twice = parse(&[reference("a", &json!({})), reference("a", &json!(false))]);
    assert!(twice.unwrap_err().to_string().starts_with("two different schemas"));
}

#[test]
fn a_ref_to_a_url_or_a_file_is_never_followed() {
    let meta = "http://json-schema.org/draft-07/schema";
    for name in ["http://127.0.0.1:1/a.json", "file:///etc/hostname", "../Cargo.toml", meta] {
        let expected = InvalidSchema::UnknownReference { name: name.to_owned() };
        assert_eq!(parse(&json!({"items": {"$ref": name}})).unwrap_err(), expected);
    }
    assert!(parse(&json!({"$schema": "http://127.0.0.1:1/meta"})).is_ok());
}

#[test]
fn a_ref_to_its_own_schema_is_refused_unless_it_describes_a_member() {
    for target in ["#", ""] {
        assert!(refusal(&json!({"$ref": target})).contains("leads back"));
        assert!(refusal(&json!({"anyOf": [{"not": {"$ref": target}}]})).contains("leads back"));
        let list = parse(&json!({"type": "array", "items": {"$ref": target}})).unwrap();
        assert_eq!(list.validate(&nested(100, "")), Ok(()));
        assert_eq!(list.validate(&nested(3, "1")).unwrap_err().path, "/0/0/0");
    }
}

#[test]
fn thirty_definitions_that_each_name_the_next_twice_are_refused_or_take_linear_time() {
    let for_one_value = chain(30, |next| json!({"allOf": [next, next]}), json!({}));
    assert!(refusal(&for_one_value).contains("when its references are expanded"));

    let for_members = |last| chain(30, |next| json!({"properties": {"a": next, "b": next}}), last);
    let old = parse(&for_members(json!({"type": "string"}))).unwrap();
    let new = parse(&for_members(json!({"type": "null"}))).unwrap();
    let findings = crate::compare(&new, &old, Direction::Backward, Policy::Strict);
    assert_eq!(findings.iter().map(|it| it.kind).collect::<Vec<_>>(), ["TYPE_CHANGED"]);
}

#[test]
fn a_regular_expression_must_run_in_bounded_time_and_be_small() {
    let (long, large) = ("(?=a)".repeat(2_000), r"(?=\p{L})".repeat(100));
    for (pattern, cause) in [
        (r"(a+)\1", "backreference"),
        ("(", "unclosed group"),
        (&long, "8192 bytes"),
        (&large, "262144 bytes"),
    ] {
        for schema in [json!({"pattern": pattern}), json!({"patternProperties": {pattern: {}}})] {
            let refusal = refusal(&json!({"items": schema}));
            assert!(
                refusal.starts_with("#/items: the regular expression ") && refusal.contains(cause),
                "{refusal}"
            );
        }
    }
    let patterns: Vec<_> =
        (0..=PATTERNS_MAX).map(|at| json!({"pattern": at.to_string()})).collect();
    assert!(refusal(&json!({"anyOf": patterns})).contains("distinct regular expressions"));

    let text = json!(format!("{}!", "a".repeat(10_000)));
    let backtracking = parse(&json!({"pattern": "^(a+)+$"})).unwrap();
    assert!(verdict(&backtracking, &text).ends_with(r#"does not match "^(a+)+$""#));
    let deep = format!("{}.*b{}", "(?=".repeat(240), ")".repeat(240));
    for pattern in ["(?=(?=.*b).*)", "(a{1000}){1000}", "(?=(a?){4000000000})", &deep] {
        // A match that was abandoned must not count as a mismatch.
        let schema = parse(&json!({"not": {"pattern": pattern}})).unwrap();
        assert!(verdict(&schema, &text).starts_with("validation needs more than"), "{pattern}");
    }
    let many_states = parse(&json!({"pattern": "a[ab]{3000}c"})).unwrap();
    assert!(verdict(&many_states, &text).starts_with("validation needs more than"));
}

#[test]
fn nested_alternatives_cannot_make_a_short_value_take_exponential_time() {
    let branch = json!({"type": "array", "items": {"$ref": "#"}});
    let recursive = json!({"anyOf": [branch, branch]});
    let chained =
        chain(40, |next| json!({"anyOf": [{"items": next}, {"items": next}]}), json!(false));
    for schema in [recursive, chained] {
        assert!(parse(&schema).unwrap().validate(&nested(40, "1")).is_err());
    }
}

#[test]
fn the_work_for_a_value_is_proportional_to_its_size() {
    let schema = parse(&json!({"items": {"allOf": vec![json!({"minimum": 0}); 300]}})).unwrap();
    assert_eq!(verdict(&schema, &json!(vec![0; 10])), "ok");
    assert!(verdict(&schema, &json!(vec![0; 1_000])).starts_with("validation needs more than"));
}

#[test]
fn a_deep_value_under_a_long_chain_of_references_does_not_overflow_an_ordinary_stack() {
    let schema =
        parse(&chain(60, |next| next, json!({"items": {"$ref": "#"}, "type": "array"}))).unwrap();
    assert!(on_stack(2 << 20, || schema.validate(&nested(100, "1"))).is_err());
}

#[test]
fn a_long_chain_of_definitions_can_be_compiled_compared_and_dropped() {
    let schema = |last| parse(&chain(1_000, |next| json!({"items": next}), last)).unwrap();
    let schemas = on_stack(STACK_BYTES, || {
        let (old, new) = (schema(json!(true)), schema(json!(false)));
        let compare = |new| crate::compare(new, &old, Direction::Backward, Policy::Strict);
        assert_eq!(compare(&old), []);
        assert_eq!(compare(&new)[0].kind, "SCHEMA_TOO_COMPLEX");
        (old, new)
    });
    on_stack(64 << 10, || drop(schemas));
}

#[test]
fn a_comparison_that_runs_out_of_steps_is_a_finding() {
    let schema = |limit: u32| {
        let union = |at: u32| json!({"anyOf": [{"minLength": at + 1}, {"maxLength": at}]});
        let schema = json!({"allOf": (0..40).map(union).collect::<Vec<_>>(), "maximum": limit});
        Json::parse(&schema.to_string(), &[]).unwrap()
    };
    let mut findings = Findings::new(Direction::Backward, Policy::Strict);
    compare::run(&schema(2), &schema(1), &mut findings, 20_000);
    assert_eq!(findings.list.iter().map(|it| it.kind).collect::<Vec<_>>(), ["SCHEMA_TOO_COMPLEX"]);
}

#[test]
fn a_value_that_is_not_json_or_too_deep_is_refused() {
    let schema = parse(&json!(true)).unwrap();
    for value in [&b""[..], b"{\"a\":", b"1 2", b"\"\xff\""] {
        assert!(schema.validate(value).unwrap_err().reason.starts_with("the value is not JSON"));
    }
    let reason = schema.validate(&nested(10_000, "")).unwrap_err().reason;
    assert_eq!(reason, "the value has more than 100 levels of nesting");
}

#[test]
fn a_value_with_too_many_parts_is_refused_before_it_is_parsed() {
    let schema = parse(&json!({"type": "array"})).unwrap();
    let array = |items: usize| format!("[{}0]", "0,".repeat(items - 1)).into_bytes();
    assert!(schema.validate(&array(249_999)).is_ok());
    let reason = schema.validate(&array(250_000)).unwrap_err().reason;
    assert!(reason.contains("250001 JSON values, and the limit is 250000"), "{reason}");
}

#[test]
fn a_refusal_quotes_at_most_64_bytes_of_a_string_or_a_name() {
    let long = "ü".repeat(10_000);
    for (schema, value) in [
        (json!({"type": "null"}), json!(long)),
        (json!({"propertyNames": {"maxLength": 3}}), json!({&long: 1})),
        (json!({"properties": {"a": {}}, "additionalProperties": false}), json!({&long: 1})),
        (json!({"additionalProperties": {"type": "null"}}), json!({&long: 1})),
    ] {
        let quoted = verdict(&parse(&schema).unwrap(), &value).matches('ü').count();
        assert!((30..=32).contains(&quoted), "{schema}: {quoted}");
    }
}

#[test]
fn references_into_nested_defaults_cannot_multiply_their_size() {
    let mut schema =
        (0..20).fold(json!(vec![0; 140_000]), |it, _| Value::from_iter([("default", it)]));
    schema["allOf"] =
        (1..20).map(|n| json!({"$ref": format!("#{}", "/default".repeat(n))})).collect();
    assert!(refusal(&schema).contains("JSON values in default, const and enum"));
}
