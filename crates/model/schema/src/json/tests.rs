//! Tests of JSON Schema through the crate's public interface.

mod compatibility;
mod generated;
mod hostile;

use serde_json::{Value, json};

use crate::{Format, InvalidSchema, Reference, Schema};

const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

fn parse(schema: &Value) -> Result<Schema, InvalidSchema> {
    Schema::parse(Format::Json, &schema.to_string(), &[])
}

fn reference(name: &str, schema: &Value) -> Reference {
    Reference { name: name.to_owned(), text: schema.to_string() }
}

/// The error for a value, or `ok`.
fn verdict(schema: &Schema, value: &Value) -> String {
    schema.validate(value.to_string().as_bytes()).map_or_else(|it| it.to_string(), |()| "ok".into())
}

#[test]
fn the_canonical_form_sorts_keys_and_keeps_descriptions_and_defaults() {
    let text = r#"{ "type": "object", "title": "Fee",
        "properties": {"b": {"default": [2, 1]}, "a": {"description": "x y"}} }"#;
    let schema = Schema::parse(Format::Json, text, &[]).unwrap();
    let properties = r#"{"a":{"description":"x y"},"b":{"default":[2,1]}}"#;
    assert_eq!(
        schema.canonical(),
        format!(r#"{{"properties":{properties},"title":"Fee","type":"object"}}"#)
    );
    assert_eq!(schema.name(), Some("Fee"));
}

#[test]
fn an_invalid_value_is_reported_with_its_path_and_the_rule() {
    let party =
        json!({"type": "object", "properties": {"age": {"minimum": 0}}, "required": ["age"]});
    let schema = parse(&json!({
        "additionalProperties": false,
        "properties": {
            "case_id": {"type": "string"},
            "parties": {"items": {"$ref": "#/definitions/party"}},
            "judge": {"anyOf": [{"$ref": "#/definitions/party"}, {"type": "null"}]},
            "fee": {"oneOf": [{"minimum": 5}, {"maximum": 9}]},
            "tags": {"uniqueItems": true, "not": {"maxItems": 0}},
            "mail": {"format": "email"},
        },
        "definitions": {"party": party},
    }))
    .unwrap();
    for (value, expected) in [
        (json!({"case_id": "C-1", "judge": null, "fee": 1, "mail": "x", "tags": [[], [[]]]}), "ok"),
        (json!({"case_id": 17}), r#"/case_id: 17 is not of type "string""#),
        (json!({"parties": [{"age": 1}, {}]}), r#"/parties/1: "age" is a required property"#),
        (json!({"judge": {"age": -1}}), "/judge/age: -1 is less than the minimum of 0"),
        (json!({"fee": 7}), "/fee: 7 must match exactly one alternative of oneOf"),
        (json!({"tags": []}), "/tags: [] matches the schema under not"),
        (json!({"tags": [{"a": 1, "b": 0}, {"b": -0.0, "a": 1.0}]}), "/tags: items are repeated"),
        (json!({"caseid": 1}), r#"the property "caseid" is not in the schema"#),
    ] {
        assert_eq!(verdict(&schema, &value), expected);
    }
}

#[test]
fn neither_a_value_nor_the_name_of_a_property_selects_the_draft() {
    let pair = json!({"prefixItems": [{"type": "integer"}], "examples": [[{"items": []}]]});
    assert_ne!(verdict(&parse(&pair).unwrap(), &json!(["a"])), "ok");
    // Only draft 7 ignores `type` next to `$ref`.
    let named = json!({"minContains": {"$ref": "#/definitions/any", "type": "string"}});
    let schema = json!({"properties": named, "definitions": {"any": {}}});
    assert_eq!(verdict(&parse(&schema).unwrap(), &json!({"minContains": 1})), "ok");
}

#[test]
fn each_draft_is_read_with_its_own_rules() {
    let draft_4 = "http://json-schema.org/draft-04/schema#";
    let sibling = json!({"$ref": "#/definitions/a", "type": "string", "definitions": {"a": {}}});
    let mut sibling_2020 = sibling.clone();
    sibling_2020["$schema"] = DRAFT_2020.into();
    let parts = json!([{"properties": {"a": true}}, {"anyOf": [{"properties": {"b": true}}, {}]}]);
    for (schema, valid, invalid) in [
        (json!({"$schema": draft_4, "maximum": 3, "exclusiveMaximum": true}), json!(2), json!(3)),
        (json!({"$schema": draft_4, "maximum": 3, "exclusiveMaximum": false}), json!(3), json!(4)),
        (
            json!({"items": [{"const": false}], "additionalItems": false}),
            json!([false]),
            json!([false, 1]),
        ),
        (
            json!({"$schema": DRAFT_2020, "prefixItems": [true], "items": false}),
            json!([1]),
            json!([1, 1]),
        ),
        (
            json!({"dependencies": {"a": ["b"], "b": {"required": ["c"]}}}),
            json!({"c": 1}),
            json!({"b": 1}),
        ),
        (json!({"dependencies": {"a": ["b"]}}), json!({"b": 1}), json!({"a": 1})),
        (json!({"prefixItems": [{"type": "integer"}]}), json!([1]), json!(["a"])),
        (json!({"$ref": "#/$defs/a", "maximum": 1, "$defs": {"a": {}}}), json!(1), json!(2)),
        (sibling_2020, json!("a"), json!(1)),
        (
            json!({"$schema": DRAFT_2020, "allOf": parts, "unevaluatedProperties": false}),
            json!({"a": 1, "b": 1}),
            json!({"a": 1, "c": 1}),
        ),
    ] {
        let compiled = parse(&schema).unwrap();
        assert_eq!(verdict(&compiled, &valid), "ok", "{schema}");
        assert_ne!(verdict(&compiled, &invalid), "ok", "{schema}");
    }
    assert_eq!(verdict(&parse(&sibling).unwrap(), &json!(1)), "ok");
}

#[test]
fn a_ref_finds_references_by_name_or_id_and_their_parts_by_pointer_or_anchor() {
    let money = json!({
        "$id": "https://example.com/types/money.json",
        "type": "integer",
        "definitions": {"a b": {"$id": "#code", "type": "integer"}},
        "components": {"other": {"$ref": "#code"}},
    });
    let references =
        [reference("money", &money), reference("dir/fee.json", &json!({"$ref": "money"}))];
    for target in [
        "money",
        "dir/fee.json",
        "types/money.json",
        "https://example.com/types/money.json#",
        "money#/definitions/a%20b",
        "money#code",
        "money#/components/other",
    ] {
        let root = json!({"$id": "https://example.com/root.json", "items": {"$ref": target}});
        let schema = Schema::parse(Format::Json, &root.to_string(), &references).unwrap();
        assert_eq!(
            verdict(&schema, &json!([1, "2"])),
            r#"/1: "2" is not of type "integer""#,
            "{target}"
        );
    }
}

#[test]
fn a_malformed_schema_is_reported_with_its_path() {
    for (schema, expected) in [
        (json!(7), "#: expected a schema, which is an object or a boolean, found 7"),
        (
            json!({"properties": {"a": {"required": true}}}),
            "#/properties/a/required: expected an array of property names, found true",
        ),
        (
            json!({"anyOf": [{}, {"minLength": -1}]}),
            "#/anyOf/1/minLength: expected an integer of at least 0, found -1",
        ),
        (
            json!({"$ref": "#/definitions/a"}),
            "#/definitions/a: the target of this $ref does not exist",
        ),
        (
            json!({"$schema": DRAFT_2020, "$dynamicRef": "#a"}),
            "#/$dynamicRef: this keyword is not supported; use $ref",
        ),
    ] {
        assert_eq!(parse(&schema).unwrap_err().to_string(), expected);
    }
}

#[test]
fn a_pattern_may_have_look_around_large_counts_and_the_literals_of_ecmascript() {
    let long = "ä".repeat(5_000);
    for (pattern, valid, invalid) in [
        (r"^(?!\s*$).+", long.as_str(), " \t"),
        (r"^(?=.*\d)(?=.*[a-z]).{3,4}$", "a1!", "a٣!"),
        (r"^((?!ab).)*$", &long, "aäab"),
        (r"(?<=^ä+(b|cd))e\b", "ääcde f", "äcdef"),
        (r"(?<!a(?=b))[b(?=]", "a=", "ab"),
        (r"^\p{L}{2,5000}$", &long, &format!("{long}a")),
        (r"^a\p{L}{2,500}b$", "aääb", "aäb"),
        (r"^\${{[\w-.]+}}\<$", "${{a-b.c}}<", "${a}<"),
        (r"^[^\0]+$", "a0", "a\0"),
        (r"^[\b]$", "\u{8}", "b"),
        (r"^a[^]*$", "a\n]", "b"),
        (r"^(a|b[])$", "a", "b"),
        (r"^\[[^]*\]$", "[a]]", "[a"),
        (r"^[^]]+$", "a]", "a"),
        (r"^(?!b)[^]]+$", "a]", "a"),
    ] {
        let text = parse(&json!({"pattern": pattern})).unwrap();
        assert_eq!([json!(valid), json!(1)].map(|it| verdict(&text, &it)), ["ok"; 2], "{pattern}");
        assert!(verdict(&text, &json!(invalid)).contains("does not match \""), "{pattern}");
        let names = json!({pattern: {"type": "integer"}, "^ab!": true});
        let object =
            parse(&json!({"patternProperties": names, "additionalProperties": {"type": "null"}}))
                .unwrap();
        assert_eq!(
            verdict(&object, &json!({valid: 1, invalid: null, "ab!": 1})),
            "ok",
            "{pattern}"
        );
        for wrong in [json!({valid: null}), json!({invalid: 1})] {
            assert!(verdict(&object, &wrong).contains("is not of type"), "{pattern}");
        }
    }
    let inherited =
        json!({"allOf": [{"patternProperties": {"(?!a)": {}}}], "unevaluatedProperties": false});
    assert!(parse(&inherited).unwrap_err().to_string().contains("use additionalProperties"));
}
