//! The findings for particular changes.

use serde_json::{Value, json};

use super::{DRAFT_2020, parse, reference};
use crate::Direction::{self, Backward, Forward};
use crate::Policy::{self, Lenient, Strict};
use crate::{Format, Schema, compare};

/// The kind and the path of each finding.
fn findings(old: &Value, new: &Value, direction: Direction, policy: Policy) -> Vec<String> {
    let findings = compare(&parse(new).unwrap(), &parse(old).unwrap(), direction, policy);
    findings.iter().map(|finding| format!("{} {}", finding.kind, finding.path)).collect()
}

/// An object with the required property `id` and, unless it is null, the property `fee`.
fn record(is_open: bool, fee: Value, is_required: bool) -> Value {
    let mut schema = json!({
        "type": "object",
        "properties": {"id": {"type": "string"}},
        "required": if is_required { json!(["id", "fee"]) } else { json!(["id"]) },
        "additionalProperties": is_open,
    });
    if !fee.is_null() {
        schema["properties"]["fee"] = fee;
    }
    schema
}

#[test]
fn properties_may_be_added_and_removed_as_the_model_and_the_policy_allow() {
    // Added as optional; removed; added as required; the same with a default; with an invalid default.
    for (is_open, policy, expected) in [
        (true, Strict, [false, true, false, false, false]),
        (false, Strict, [true, false, false, true, false]),
        (true, Lenient, [true, true, false, true, false]),
        (false, Lenient, [true, true, false, true, false]),
    ] {
        let without = record(is_open, Value::Null, false);
        let optional = record(is_open, json!({"type": "integer"}), false);
        let required = |fee| record(is_open, fee, true);
        let changes = [
            (&without, optional.clone()),
            (&optional, without.clone()),
            (&without, required(json!({"type": "integer"}))),
            (&without, required(json!({"type": "integer", "default": 0}))),
            (&without, required(json!({"type": "integer", "default": null}))),
        ];
        for ((old, new), is_allowed) in changes.iter().zip(expected) {
            let backward = findings(old, new, Backward, policy);
            assert_eq!(backward.is_empty(), is_allowed, "{policy:?}: {old} to {new}: {backward:?}");
            assert_eq!(findings(new, old, Forward, policy), backward);
        }
    }
}

#[test]
fn the_cure_for_a_new_required_property_is_not_a_default_which_validators_ignore() {
    let [old, new] = [false, true].map(|it| parse(&record(false, json!({}), it)).unwrap());
    let cure = &compare(&new, &old, Backward, Strict)[0].cure;
    assert!(cure.contains("optional") && !cure.contains("default"), "{cure}");
}

#[test]
fn an_open_object_can_be_closed_only_under_the_lenient_policy() {
    let (open, closed) = (record(true, Value::Null, false), record(false, Value::Null, false));
    let expected = ["ADDITIONAL_PROPERTIES_REMOVED #/additionalProperties"];
    assert_eq!(findings(&open, &closed, Backward, Strict), expected);
    assert_eq!(findings(&open, &closed, Backward, Lenient), [""; 0]);
}

#[test]
fn all_findings_are_reported_with_both_fragments_and_a_cure() {
    let old = json!({"properties": {"a": {"type": "string"}, "b": {"maximum": 9}, "c": {"enum": [1, 2]}}});
    let new = json!({"properties": {
        "a": {"type": "integer"}, "b": {"maximum": 5}, "c": {"enum": [1]}, "d": {"type": "null"},
    }});
    let (old, new) = (parse(&old).unwrap(), parse(&new).unwrap());
    let found = compare(&new, &old, Backward, Strict);
    let rows: Vec<_> = found.iter().map(|it| [it.kind, &it.path, &it.old, &it.new]).collect();
    assert_eq!(
        rows,
        [
            ["TYPE_CHANGED", "#/properties/a/type", "\"string\"", "\"integer\""],
            ["MAXIMUM_DECREASED", "#/properties/b/maximum", "9", "5"],
            ["ENUM_ARRAY_NARROWED", "#/properties/c", "2", r#"{"enum":[1]}"#],
            ["PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", "#/properties/d", "", r#"{"type":"null"}"#],
        ]
    );
    assert!(found[3].cure.contains("LENIENT"));
    assert_eq!(compare(&new, &old, Backward, Lenient), found[..3]);
    assert_eq!(
        compare(&new, &old, Forward, Strict)[0].to_string(),
        "TYPE_CHANGED at #/properties/a/type (old: \"string\", new: \"integer\"): keep the old type, \
         and add a property for the new one, or register the schema under a new subject"
    );
}

#[test]
fn a_wider_schema_reads_a_narrower_one_but_not_the_reverse() {
    let tagged =
        |tag| json!({"type": "object", "properties": {"t": {"const": tag}}, "required": ["t"]});
    let list =
        |item| json!({"type": "object", "properties": {"next": {"$ref": "#"}, "item": item}});
    let (string, none) = (json!({"type": "string"}), json!({"type": "null"}));
    for (narrow, wide, finding) in [
        (json!({"type": "integer"}), json!({"type": "number"}), "TYPE_NARROWED #/type"),
        (string.clone(), json!({"anyOf": [string, none]}), "TYPE_CHANGED #/type"),
        (
            json!({"oneOf": [string, none]}),
            json!({"type": ["null", "string", "array"]}),
            "SUM_TYPE_NARROWED #/oneOf",
        ),
        (json!({"enum": ["a"]}), string.clone(), "ENUM_ADDED #"),
        (
            json!({"exclusiveMinimum": 1}),
            json!({"minimum": 1}),
            "EXCLUSIVE_MINIMUM_ADDED #/exclusiveMinimum",
        ),
        (
            json!({"maximum": u64::MAX - 1}),
            json!({"maximum": u64::MAX}),
            "MAXIMUM_DECREASED #/maximum",
        ),
        (json!({"multipleOf": 6}), json!({"multipleOf": 3}), "MULTIPLE_OF_CHANGED #/multipleOf"),
        (json!({"format": "uint32"}), json!({"format": "int64"}), "FORMAT_CHANGED #/format"),
        (json!({"pattern": "^a"}), json!({}), "PATTERN_ADDED #/pattern"),
        (
            json!({"items": string}),
            json!({"items": [true], "additionalItems": string}),
            "TYPE_NARROWED #/items/0/type",
        ),
        (
            json!({"oneOf": [tagged("a"), tagged("b")]}),
            json!({"oneOf": [tagged("c"), tagged("b"), tagged("a")]}),
            "SUM_TYPE_NARROWED #/oneOf",
        ),
        (
            list(json!({"maxLength": 1})),
            list(json!({})),
            "MAX_LENGTH_ADDED #/properties/item/maxLength",
        ),
        (
            json!({"patternProperties": {"^a": string}}),
            json!({"properties": {"ab": string}}),
            "TYPE_NARROWED #/patternProperties/^a/type",
        ),
    ] {
        for policy in [Strict, Lenient] {
            assert_eq!(findings(&narrow, &wide, Backward, policy), [""; 0], "{narrow} to {wide}");
            assert_eq!(findings(&wide, &narrow, Backward, policy), [finding], "{wide} to {narrow}");
        }
    }
}

#[test]
fn factors_are_compared_as_decimals() {
    for (old, new, is_compatible) in [
        (json!(0.1), json!(0.01), true),
        (json!(0.3), json!(0.1), true),
        (json!(10.0), json!(5.0), true),
        (json!(5), json!(5.0), true),
        (json!(1), json!(0.25), true),
        (json!(0.01), json!(0.1), false),
        (json!(1), json!(0.3), false),
        (json!(1e-300), json!(1), false),
    ] {
        let old = json!({"multipleOf": old});
        let new = json!({"multipleOf": new});
        let found = findings(&old, &new, Backward, Strict);
        assert_eq!(found.is_empty(), is_compatible, "{old} to {new}");
    }
}

#[test]
fn a_count_may_have_a_fraction_of_zero() {
    for keyword in
        ["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"]
    {
        for direction in [Backward, Forward] {
            let found = findings(&json!({keyword: 2}), &json!({keyword: 2.0}), direction, Strict);
            assert_eq!(found, [""; 0], "{keyword}");
        }
        for invalid in [2.5, -2.0] {
            assert!(parse(&json!({keyword: invalid})).is_err(), "{keyword}: {invalid}");
        }
    }
}

#[test]
fn a_change_that_cannot_be_checked_is_a_finding_and_its_unchanged_neighbours_are_not() {
    let (a, b) = (json!({"required": ["a"]}), json!({"required": ["b"]}));
    for (old, new, kind) in [
        (json!({"not": a}), json!({"not": b}), "NOT_TYPE_CHANGED"),
        (json!({"if": a, "then": a}), json!({"if": a, "then": b}), "CONDITION_CHANGED"),
        (json!({"contains": a}), json!({"contains": b}), "CONTAINS_CHANGED"),
        (
            json!({"dependencies": {"a": ["b"]}}),
            json!({"dependencies": {"a": ["c"]}}),
            "DEPENDENCY_ARRAY_CHANGED",
        ),
        (json!({"anyOf": [a, b]}), json!({"oneOf": [a, b]}), "COMBINED_TYPE_OVERLAPS"),
        (
            json!({"$schema": DRAFT_2020, "prefixItems": [true], "unevaluatedItems": false}),
            json!({"$schema": DRAFT_2020, "unevaluatedItems": false}),
            "UNEVALUATED_CHANGED",
        ),
    ] {
        let found = findings(&old, &new, Backward, Strict);
        assert!(!found.is_empty() && found.iter().all(|it| it.starts_with(kind)), "{found:?}");
        let wrapped = |limit| json!({"$schema": DRAFT_2020, "allOf": [new], "maximum": limit});
        assert_eq!(findings(&wrapped(1), &wrapped(2), Backward, Strict), [""; 0], "{new}");
    }
}

#[test]
fn the_lenient_policy_checks_a_property_that_any_part_of_the_writer_declares() {
    let declared = json!({"properties": {"a": {"type": "string"}}});
    let new = json!({"properties": {"a": {"type": "integer"}}});
    for old in [
        json!({"allOf": [{"type": "object"}, declared]}),
        json!({"anyOf": [{"type": "object"}, declared]}),
        json!({"if": {"required": ["b"]}, "then": declared}),
        json!({"additionalProperties": {"type": "string"}}),
        json!({"required": ["a"]}),
    ] {
        assert_eq!(findings(&old, &new, Backward, Lenient).len(), 1, "{old}");
    }
}

#[test]
fn a_rust_enum_may_gain_variants_and_optional_fields_under_the_lenient_policy() {
    for is_open in [true, false] {
        let variant = |name: &str, content: Value| {
            let properties = json!({name: content});
            json!({"type": "object", "properties": properties, "required": [name], "additionalProperties": is_open})
        };
        let fined = |fee, is_required| variant("Fined", record(false, fee, is_required));
        let dismissed = variant("Dismissed", json!({"type": "string"}));
        let old = json!({"oneOf": [fined(Value::Null, false), dismissed]});
        let new = |is_required| {
            let fined = fined(json!({"type": "integer"}), is_required);
            json!({"oneOf": [{"enum": ["Open"]}, variant("Moved", json!({})), dismissed, fined]})
        };
        assert_eq!(findings(&old, &new(false), Backward, Lenient), [""; 0]);
        assert_eq!(
            findings(&old, &new(true), Backward, Lenient),
            [
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL #/oneOf/3/properties/Fined/properties/fee"
            ]
        );
    }
}

#[test]
fn a_change_in_a_reference_or_of_the_format_is_a_finding() {
    let with = |kind| {
        let references = [reference("id.json", &json!({"type": kind}))];
        Schema::parse(Format::Json, r#"{"items": {"$ref": "id.json"}}"#, &references).unwrap()
    };
    assert_eq!(compare(&with("null"), &with("string"), Backward, Strict)[0].path, "#/items/type");
    let avro = Schema::parse(Format::Avro, r#""string""#, &[]).unwrap();
    assert_eq!(compare(&avro, &with("string"), Backward, Strict)[0].kind, "SCHEMA_TYPE_CHANGED");
}

#[test]
fn overlapping_alternatives_may_be_reordered_but_not_added_or_repeated() {
    let one_of = |names: &str| json!({"oneOf": Value::from_iter(names.chars().map(|it| json!({"required": [it]})))});
    assert_eq!(findings(&one_of("xyz"), &one_of("zxy"), Backward, Strict), [""; 0]);
    for (old, new) in [("xy", "yxz"), ("xyy", "yxx")] {
        assert_eq!(
            findings(&one_of(old), &one_of(new), Backward, Strict)[0],
            "COMBINED_TYPE_OVERLAPS #/oneOf"
        );
    }
}

#[test]
fn a_closed_object_does_not_keep_alternatives_apart_for_a_reader_that_ignores_properties() {
    let old = json!({"type": "object", "properties": {"a": {}, "b": {}}, "required": ["a"]});
    let closed = json!({"properties": {"b": {}}, "required": ["b"], "additionalProperties": false});
    let new = json!({"oneOf": [closed, old]});
    assert_eq!(findings(&old, &new, Backward, Strict), [""; 0]);
    assert_eq!(findings(&old, &new, Backward, Lenient), ["COMBINED_TYPE_OVERLAPS #/oneOf"]);
}

#[test]
fn an_object_that_unevaluated_properties_closes_may_gain_optional_properties() {
    let (a, both) = (json!({"a": {}}), json!({"a": {}, "b": {"type": "integer"}}));
    let own = |it: &Value| json!({"properties": it, "unevaluatedProperties": false});
    let under = |keyword: &str, it: &Value| json!({keyword: [{"properties": it}, {}], "unevaluatedProperties": false});
    for (old, new) in [(own(&a), own(&both)), (under("allOf", &a), under("allOf", &both))] {
        assert_eq!(findings(&old, &new, Backward, Strict), [""; 0]);
        assert_eq!(
            findings(&new, &old, Backward, Strict),
            ["PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/b"]
        );
    }
    assert!(parse(&under("anyOf", &both)).unwrap().validate(br#"{"b": ""}"#).is_err());
}

#[test]
fn a_finding_quotes_the_name_of_a_property_with_the_escapes_of_json() {
    let old = parse(&json!({"type": "object"})).unwrap();
    let new = parse(&json!({"not": {"properties": {"\u{1}": false}}})).unwrap();

    let findings = compare(&new, &old, Backward, Strict);

    assert_eq!(findings[0].new, r#"{"not":{"properties":{"\u0001":false}}}"#);
}
