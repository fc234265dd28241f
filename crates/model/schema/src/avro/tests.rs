use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{Direction, Finding, Format, Policy, Reference, Schema, compare};

fn parse(schema: &Value) -> Schema {
    Schema::parse(Format::Avro, &schema.to_string(), &[]).unwrap()
}

fn refusal(schema: &Value) -> String {
    let parsed = Schema::parse(Format::Avro, &schema.to_string(), &[]);
    parsed.map_or_else(|error| error.to_string(), |it| it.illegal_name().unwrap().to_string())
}

fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

/// A record `R` with one field `f`.
fn holding(field: Value) -> Value {
    record("R", json!([{"name": "f", "type": field}]))
}

fn with_default(field: Value, default: Value) -> Value {
    record("R", json!([{"name": "f", "type": field, "default": default}]))
}

fn array(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

fn symbols(symbols: &[&str]) -> Value {
    json!({"type": "enum", "name": "E", "symbols": symbols})
}

fn fixed(name: &str, size: u64) -> Value {
    json!({"type": "fixed", "name": name, "size": size})
}

fn long(number: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), &mut bytes);
    bytes
}

fn invalid(schema: &Value, value: &[u8]) -> String {
    parse(schema).validate(value).unwrap_err().to_string()
}

fn findings(new: &Value, old: &Value, direction: Direction) -> Vec<Finding> {
    compare(&parse(new), &parse(old), direction, Policy::Strict)
}

/// The kind and the path of each finding.
fn backward(new: &Value, old: &Value) -> Vec<String> {
    let all = findings(new, old, Direction::Backward);
    all.iter().map(|it| format!("{} {}", it.kind, it.path)).collect()
}

/// Thirty records, each of which has two fields of the next.
fn doubling(leaf: &str) -> Value {
    let leaf = record("R0", json!([{"name": "a", "type": leaf}]));
    let level = |n: usize| {
        let next = format!("R{}", n - 1);
        record(&format!("R{n}"), json!([{"name": "a", "type": next}, {"name": "b", "type": next}]))
    };
    [leaf].into_iter().chain((1..=30).map(level)).collect()
}

fn case() -> Value {
    record(
        "court.Case",
        json!([
            {"name": "id", "type": "string"},
            {"name": "open", "type": "boolean"},
            {"name": "fees", "type": {"type": "map", "values": array(json!(["null", "int"]))}},
            {"name": "state", "type": symbols(&["A", "B"])},
            {"name": "hash", "type": fixed("Hash", 2)},
            {"name": "rate", "type": "float"},
        ]),
    )
}

const CASE: &[u8] = b"\x02A\x01\x02\x06a/b\x04\x00\x02\x54\x00\x00\x02xy\0\0\0\0";

#[test]
fn the_canonical_form_has_full_names_and_sorted_keys_and_keeps_docs_and_defaults() {
    let schema = parse(&json!({"type": "record", "namespace": "court", "name": "Case", "doc": "d",
    "aliases": ["Z", "A"], "fields": [
        {"type": {"type": "string"}, "name": "id", "default": "", "order": "ascending"},
        {"name": "next", "type": ["null", "Case"]},
        {"name": "hash", "type": {"type": "fixed", "name": "H", "namespace": "", "size": 1}},
    ]}));
    let expected = concat!(
        r#"{"aliases":["court.A","court.Z"],"doc":"d","fields":["#,
        r#"{"default":"","name":"id","type":"string"},{"name":"next","type":["null","court.Case"]},"#,
        r#"{"name":"hash","type":{"name":"H","namespace":"","size":1,"type":"fixed"}}],"#,
        r#""name":"court.Case","type":"record"}"#
    );
    assert_eq!((schema.canonical(), schema.name()), (expected, Some("court.Case")));
    assert_eq!(Schema::parse(Format::Avro, expected, &[]).unwrap().canonical(), expected);
    assert_eq!(parse(&json!("string")).name(), None);
}

#[test]
fn a_malformed_schema_is_refused_with_its_position() {
    let twice = json!([{"name": "a", "type": "int"}, {"name": "a", "type": "int"}]);
    let cases = [
        (record("1st", json!([])), "#: \"1st\" is not a legal name"),
        (record("a..B", json!([])), "\"a..B\" is not a legal name"),
        (record("int", json!([])), "int is a primitive type"),
        (record(&"N".repeat(513), json!([])), "more than 512 bytes in one name"),
        (record("R", json!([{"name": "a-b", "type": "int"}])), "\"a-b\" is not a legal name"),
        (record("R", json!([{"name": "a"}])), "#/fields/a: \"type\" is missing"),
        (record("R", json!([{"name": "a", "type": "int", "order": 1}])), "\"order\" must be"),
        (record("R", json!(null)), "\"fields\" must be an array"),
        (record("R", twice), "two fields are named \"a\""),
        (holding(json!([null, "int"])), "#/fields/f/type/0: null is not a type"),
        (holding(record("R", json!([]))), "R is defined twice"),
        (json!(["int", ["long"]]), "a union contains a union"),
        (json!([array(json!("int")), array(json!("long"))]), "a union contains array twice"),
        (symbols(&["A", "A"]), "the symbol A appears twice"),
        (symbols(&["a b"]), "\"a b\" is not a legal name"),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "B"}),
            "one of its symbols",
        ),
        (json!({"type": "fixed", "name": "F", "size": -1}), "\"size\" must be"),
        (holding(json!("array")), r#"write {"type": "array", "items": …} in its place"#),
        (json!({}), "\"type\" must be a string"),
    ];
    for (schema, expected) in cases {
        assert!(refusal(&schema).contains(expected), "{schema}: {}", refusal(&schema));
    }
    assert!(Schema::parse(Format::Avro, "{", &[]).unwrap_err().to_string().contains("not JSON"));
}

#[test]
fn a_table_may_have_as_many_columns_as_fit_into_the_text() {
    let column = |n| json!({"name": format!("c{n}"), "type": ["null", "string"], "default": null, "doc": "d"});
    let table = |columns| record("R", (0..columns).map(column).collect());
    assert!(backward(&table(15_001), &table(15_000)).is_empty());
}

#[test]
fn a_long_namespace_cannot_multiply_the_size_of_the_canonical_form() {
    let fields = (0..11_000).map(|n| json!({"name": format!("f{n}"), "type": "R"}));
    let schema = record(&format!("{}.R", "n".repeat(500)), fields.collect());
    assert!(refusal(&schema).contains("bytes in the full names"));
}

#[test]
fn comments_and_the_letters_of_all_scripts_are_accepted_as_in_java() {
    let plain =
        with_default(json!(["string", fixed("größe.長", 1)]), json!("\"// /* \\")).to_string();
    let schema =
        Schema::parse(Format::Avro, &format!("/*/ © \"[ */\n{plain} // end"), &[]).unwrap();
    assert_eq!((schema.portable_text(), schema.illegal_name()), (Some(plain.as_str()), None));
    let open = Schema::parse(Format::Avro, "/*\n*/ \"int\" /*", &[]).unwrap_err();
    assert!(open.to_string().ends_with("line 2 column 10"), "{open}");
}

#[test]
fn java_drops_only_the_reserved_attributes_that_a_type_does_not_use() {
    let is_same = |a, b| parse(&holding(a)).may_be_sent_as(&parse(&holding(b)));
    let items = json!([{"type": "int", "name": "n"}, {"type": "R", "x": 1}]);
    assert!(is_same(
        json!({"type": "array", "items": items, "doc": "d"}),
        array(json!(["int", "R"]))
    ));
    assert!(!is_same(json!({"type": "int", "logicalType": "date"}), json!("int")));
    assert!(!is_same(json!({"type": "fixed", "name": "F", "size": 1, "doc": "d"}), fixed("F", 1)));
}

#[test]
fn a_schema_may_be_64_levels_deep_but_not_65() {
    let nested = |depth| (0..depth).fold(json!("int"), |items, _| array(items));
    parse(&nested(64));
    assert!(refusal(&nested(65)).contains("more than 64 levels"));
}

#[test]
fn a_default_must_be_of_the_type_of_its_field() {
    let inner = || record("I", json!([{"name": "a", "type": "int"}]));
    let cases = [
        (json!("null"), json!(null), json!("null")),
        (json!("boolean"), json!(true), json!(1)),
        (json!("int"), json!(1), json!(1_u64 << 31)),
        (json!("long"), json!(1), json!(1.5)),
        (json!("double"), json!("NaN"), json!("1")),
        (json!("bytes"), json!("ÿ"), json!([])),
        (symbols(&["A"]), json!("A"), json!("B")),
        (array(json!("int")), json!([1]), json!(["1"])),
        (json!({"type": "map", "values": "int"}), json!({"a": 1}), json!({"a": null})),
        (json!(["null", "string"]), json!("x"), json!(1)),
        (inner(), json!({"a": 1}), json!({})),
        (array(json!("R")), json!([{"f": []}]), json!([{"f": 1}])),
    ];
    for (field, valid, wrong) in cases {
        parse(&with_default(field.clone(), valid));
        assert!(refusal(&with_default(field, wrong)).starts_with("#/fields/f: the default "));
    }
}

#[test]
fn a_default_that_needs_exponential_time_is_refused() {
    let inner = record("B", json!([{"name": "f", "type": ["A", "B"]}]));
    let outer = record("A", json!([{"name": "f", "type": ["A", inner]}]));
    let default = (0..50).fold(json!(1), |inner, _| json!({"f": inner}));
    assert!(refusal(&with_default(outer, default)).contains("steps in the check of its defaults"));
}

#[test]
fn types_of_references_are_used_but_are_not_part_of_the_canonical_form() {
    let reference = |text: Value| Reference { name: "money".into(), text: text.to_string() };
    let text = holding(json!("bank.Money")).to_string();
    let money = reference(fixed("bank.Money", 2));
    let schema = Schema::parse(Format::Avro, &text, &[money.clone(), money]).unwrap();
    assert!(schema.validate(b"ab").is_ok() && schema.validate(b"a").is_err());
    assert!(!schema.canonical().contains("fixed"));

    let wider = Schema::parse(Format::Avro, &text, &[reference(fixed("bank.Money", 3))]).unwrap();
    let found = compare(&wider, &schema, Direction::Backward, Policy::Strict);
    assert_eq!(found[0].kind, "FIXED_SIZE_MISMATCH");

    let missing = Schema::parse(Format::Avro, &text, &[]).unwrap_err();
    assert!(
        missing.to_string().starts_with(r#"#/fields/f/type: the type "bank.Money" is not defined"#)
    );
    let broken = Schema::parse(Format::Avro, &text, &[reference(json!(1))]).unwrap_err();
    assert!(broken.to_string().starts_with("in the reference \"money\": "));
}

#[test]
fn a_value_is_refused_if_it_is_cut_anywhere_or_has_extra_bytes() {
    let schema = parse(&case());
    schema.validate(CASE).unwrap();
    for end in 0..CASE.len() {
        assert!(schema.validate(&CASE[..end]).is_err(), "{end}");
    }
    assert!(invalid(&case(), &[CASE, b"xy"].concat()).starts_with("2 bytes follow the end"));
}

#[test]
fn a_wrong_part_of_a_value_is_named_by_its_path() {
    let changed = |at: usize, byte| {
        let mut value = CASE.to_vec();
        value[at] = byte;
        invalid(&case(), &value)
    };
    assert_eq!(changed(0, 1), "/id: the length -1 is negative");
    assert_eq!(changed(1, 0xff), "/id: the string is not UTF-8 at byte 0");
    assert_eq!(changed(2, 2), "/open: the byte 2 is not a boolean");
    assert_eq!(
        changed(10, 4),
        "/fees/a~1b/1: the index 2 is out of range for the 2 branches of the union"
    );
    assert_eq!(
        changed(14, 1),
        "/state: the index -1 is out of range for the 2 symbols of the enum"
    );
}

#[test]
fn integers_must_fit_their_type() {
    parse(&json!("int")).validate(&long(i32::MIN.into())).unwrap();
    parse(&json!("long")).validate(&long(i64::MIN)).unwrap();
    assert_eq!(invalid(&json!("int"), &long(1 << 31)), "2147483648 is out of range for an int");
    assert_eq!(invalid(&json!("long"), &[0xff; 11]), "an integer has more than 64 bits");
}

#[test]
fn a_huge_count_or_length_is_refused_immediately() {
    let map = json!({"type": "map", "values": "null"});
    for schema in [array(json!("int")), map] {
        assert!(invalid(&schema, &long(1 << 62)).contains("but only 0 bytes are left"));
        assert!(invalid(&schema, &[long(i64::MIN), long(0)].concat()).contains("but only 0 bytes"));
    }
    assert!(invalid(&json!("string"), &long(1 << 62)).contains("truncated"));
}

#[test]
fn items_that_take_no_bytes_are_limited_for_the_whole_value() {
    let block = |count| [long(count), long(0)].concat();
    for items in [json!("null"), record("Empty", json!([])), fixed("F", 0), holding(json!("null"))]
    {
        let schema = array(items);
        parse(&schema).validate(&block(65_536)).unwrap();
        assert!(
            invalid(&schema, &block(1 << 62)).contains("more than 65536 items that take no bytes")
        );
    }
    let two = [long(2), block(40_000), block(40_000), long(0)].concat();
    assert!(invalid(&array(array(json!("null"))), &two).starts_with("/1: the value has more than"));
}

#[test]
fn a_block_must_have_the_size_that_it_declares() {
    let schema = array(json!("int"));
    parse(&schema).validate(&[3, 4, 2, 2, 2, 2, 0]).unwrap();
    assert_eq!(
        invalid(&schema, &[3, 6, 2, 2, 0]),
        "a block declares 3 bytes, but its items take 2"
    );
}

#[test]
fn a_recursive_value_may_be_100_levels_deep() {
    let list = holding(json!(["null", "R"]));
    let value = |depth: usize| [vec![2; depth - 1], vec![0]].concat();
    parse(&list).validate(&value(100)).unwrap();
    assert!(invalid(&list, &value(101)).ends_with("more than 100 levels of nesting"));
    assert!(invalid(&holding(json!("R")), b"").ends_with("more than 100 levels of nesting"));
}

#[test]
fn many_records_around_each_byte_are_refused() {
    let mut union = vec![record("W0", json!([{"name": "f", "type": "boolean"}]))];
    let wrapper =
        |n| record(&format!("W{n}"), json!([{"name": "f", "type": format!("W{}", n - 1)}]));
    union.extend((1..90).map(wrapper));
    union.push(array(json!("W89")));
    let value = [long(90), long(1000), vec![0; 1001]].concat();
    assert!(invalid(&union.into(), &value).ends_with("more than 16 records per byte"));
}

#[test]
fn definitions_that_each_name_the_next_twice_take_linear_time() {
    parse(&doubling("null")).validate(&long(30)).unwrap();
    assert!(invalid(&doubling("int"), &long(30)).contains("truncated"));
    assert_eq!(backward(&doubling("int"), &doubling("long")), ["TYPE_MISMATCH #/0/fields/a/type"]);
}

#[test]
fn the_schema_bytes_accepts_bytes_without_a_length() {
    parse(&json!("bytes")).validate(b"\xffraw").unwrap();
}

#[test]
fn only_the_promotions_of_the_specification_are_compatible() {
    let all = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    let promotions = "int>long int>float int>double long>float long>double float>double bytes>string string>bytes";
    for (old, new) in all.iter().flat_map(|old| all.iter().map(move |new| (old, new))) {
        let is_allowed = old == new || promotions.split(' ').any(|it| it == format!("{old}>{new}"));
        let expected: &[&str] = if is_allowed { &[] } else { &["TYPE_MISMATCH #"] };
        assert_eq!(backward(&json!(new), &json!(old)), expected, "{old} to {new}");
    }
}

#[test]
fn a_reader_needs_a_default_for_each_field_that_the_writer_lacks() {
    let (without, with) = (record("R", json!([])), holding(json!("int")));
    assert!(backward(&without, &with).is_empty());
    assert!(backward(&with_default(json!("int"), json!(0)), &without).is_empty());
    assert!(findings(&with, &without, Direction::Forward).is_empty());
    assert_eq!(
        findings(&with, &without, Direction::Backward)[0].to_string(),
        "READER_FIELD_MISSING_DEFAULT_VALUE at #/fields/f (old: absent, new: f: int): give the \
         field a default; if it was renamed, list the old name in \"aliases\""
    );
    let removed = &findings(&without, &with, Direction::Forward)[0];
    assert!(removed.old == "f: int" && removed.cure.starts_with("keep the field"));
}

#[test]
fn names_match_without_their_namespace_or_through_the_readers_aliases() {
    let old = record("a.Old", json!([{"name": "f", "type": "int"}]));
    assert!(backward(&record("b.Old", json!([])), &old).is_empty());
    let mut new = record("a.New", json!([{"name": "g", "aliases": ["f"], "type": "long"}]));
    assert_eq!(backward(&new, &old), ["NAME_MISMATCH #/name"]);
    new["aliases"] = json!(["Old"]);
    assert!(backward(&new, &old).is_empty());
    assert_eq!(findings(&new, &old, Direction::Forward).len(), 2);
}

#[test]
fn a_field_and_its_aliases_must_match_only_one_field_of_the_other_schema() {
    let field = |name: &str, aliases: &[&str]| json!({"name": name, "type": "int", "aliases": aliases, "default": 0});
    let (a, b) = (field("a", &[]), field("b", &[]));
    let (one, both) = (record("R", json!([a])), record("R", json!([a, b])));
    let merged = record("R", json!([field("b", &["a"])]));
    assert!(backward(&merged, &one).is_empty());
    assert_eq!(backward(&merged, &both), ["AMBIGUOUS_ALIAS #/fields/b"]);
    let split = record("R", json!([field("old", &["a"]), a]));
    assert_eq!(backward(&split, &one), ["AMBIGUOUS_ALIAS #/fields/a"]);
    assert!(backward(&split, &split).is_empty());
    let chained = record("R", json!([field("b", &["a"]), field("c", &["b"])]));
    assert_eq!(backward(&chained, &one), ["AMBIGUOUS_ALIAS #/fields/b"]);
    assert!(backward(&record("R", json!([field("a", &["a"])])), &one).is_empty());
}

#[test]
fn a_new_namespace_needs_an_alias_for_renamed_fields_and_for_branches_that_are_not_records() {
    let old = record("x.R", json!([{"name": "a", "type": "int"}]));
    let mut new = record("y.R", json!([{"name": "b", "type": "int", "aliases": ["a"]}]));
    assert_eq!(backward(&new, &old), ["NAME_MISMATCH #/name"]);
    new["aliases"] = json!(["x.R"]);
    assert!(backward(&new, &old).is_empty());
    assert!(backward(&json!(["null", record("y.R", json!([]))]), &old).is_empty());
    let moved = json!(["null", fixed("y.F", 1)]);
    assert_eq!(backward(&moved, &fixed("x.F", 1)), ["NAME_MISMATCH #/1/name"]);
}

#[test]
fn the_alias_of_a_type_must_not_take_the_values_of_another_type() {
    let mut rival = fixed("G", 1);
    rival["aliases"] = json!(["F"]);
    let mut new = holding(fixed("F", 1));
    new["fields"].as_array_mut().unwrap().push(json!({"name": "g", "type": rival, "default": "x"}));
    assert_eq!(backward(&new, &holding(fixed("F", 1))), ["AMBIGUOUS_ALIAS #/fields/f/type/name"]);
    let both = json!([fixed("F", 1), fixed("G", 1)]);
    assert_eq!(backward(&json!([rival]), &both), ["AMBIGUOUS_ALIAS #"]);

    new["fields"][0]["type"]["aliases"] = json!(["E"]);
    let renamed_twice = backward(&new, &holding(fixed("E", 1)));
    assert_eq!(renamed_twice, ["AMBIGUOUS_ALIAS #/fields/f/type/name"]);
}

#[test]
fn a_new_branch_must_not_take_the_values_of_a_later_branch() {
    let ambiguous = ["AMBIGUOUS_UNION_BRANCH #"];
    let rounding = json!(["double", "long"]);
    assert_eq!(backward(&rounding, &json!("long")), ambiguous);
    assert!(backward(&json!(["long", "double"]), &json!("long")).is_empty());
    assert!(backward(&json!(["long", "int"]), &json!("int")).is_empty());
    assert!(backward(&json!(["double", "long", "null"]), &rounding).is_empty());
    assert_eq!(backward(&json!([fixed("y.F", 1), fixed("x.F", 1)]), &fixed("x.F", 1)), ambiguous);
    let namesakes = json!([fixed("y.F", 1), fixed("x.F", 1)]);
    assert_eq!(backward(&json!([namesakes[0], namesakes[1], "null"]), &namesakes), ambiguous);
}

#[test]
fn a_new_field_needs_a_default_that_readers_can_build() {
    let added = |field, default| backward(&with_default(field, default), &record("R", json!([])));
    let unreadable = ["UNREADABLE_DEFAULT_VALUE #/fields/f"];
    assert!(added(json!(["string", "null"]), json!(null)).is_empty());
    assert_eq!(added(json!(["double", "null"]), json!(null)), unreadable);
    assert_eq!(added(json!([symbols(&["A"]), "null"]), json!(null)), unreadable);
    assert_eq!(added(json!(["null", array(json!("int")), "int"]), json!(1)), unreadable);
    assert_eq!(added(json!(["int", "double"]), json!(2.5)), unreadable);
    assert_eq!(added(json!("bytes"), json!("€")), unreadable);
    assert_eq!(added(json!("R"), json!({})), unreadable);
}

#[test]
fn the_default_of_a_new_field_must_be_a_value_of_its_logical_type() {
    let added = |field, default| backward(&with_default(field, default), &record("R", json!([])));
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let uuid = logical("string", "uuid");
    let nil = json!("00000000-0000-0000-0000-000000000000");
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 9});
    let rows = [
        (uuid.clone(), nil.clone(), json!("")),
        (json!([uuid, symbols(&["A"])]), nil, json!("A")),
        (logical("int", "time-millis"), json!(86_399_999), json!(86_400_000)),
        (logical("long", "time-micros"), json!(0), json!(-1)),
        (decimal, json!("\0"), json!("")),
    ];
    for (field, valid, invalid) in rows {
        assert!(added(field.clone(), valid).is_empty(), "{field}");
        assert_eq!(added(field, invalid), ["UNREADABLE_DEFAULT_VALUE #/fields/f"]);
    }
}

#[test]
fn a_long_text_counts_each_time_that_a_default_includes_it() {
    let inner =
        record("Inner", json!([{"name": "a", "type": "bytes", "default": "x".repeat(1 << 19)}]));
    let added = |count| {
        let new = with_default(array(inner.clone()), json!(vec![json!({}); count]));
        backward(&new, &record("R", json!([])))
    };
    assert!(added(2).is_empty());
    assert_eq!(added(100), ["UNREADABLE_DEFAULT_VALUE #/fields/f"]);
}

#[test]
fn a_logical_type_must_not_change_what_old_values_mean() {
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let (millis, long) = (logical("long", "timestamp-millis"), json!("long"));
    assert!(backward(&millis, &long).is_empty() && backward(&long, &millis).is_empty());
    assert_eq!(backward(&logical("long", "timestamp-micros"), &millis), ["TYPE_MISMATCH #"]);
    assert_eq!(backward(&millis, &logical("int", "date")), ["TYPE_MISMATCH #"]);
    assert_eq!(backward(&logical("string", "uuid"), &json!("string")), ["TYPE_MISMATCH #"]);
}

#[test]
fn an_enum_needs_each_symbol_of_the_writer_or_a_default() {
    let (mut few, many) = (symbols(&["A"]), symbols(&["C", "A", "B"]));
    assert!(backward(&many, &few).is_empty());
    let found = &findings(&few, &many, Direction::Backward)[0];
    assert_eq!((found.kind, found.old.as_str()), ("MISSING_ENUM_SYMBOLS", "B, C"));
    few["default"] = json!("A");
    assert!(backward(&few, &many).is_empty());
}

#[test]
fn each_branch_of_the_writer_needs_a_branch_of_the_reader() {
    assert!(backward(&json!(["null", "long"]), &json!("int")).is_empty());
    assert!(backward(&json!("double"), &json!(["int", "float"])).is_empty());
    assert!(backward(&json!(["string", "int", "null"]), &json!(["null", "int"])).is_empty());
    assert_eq!(backward(&json!("int"), &json!(["null", "int"])), ["TYPE_MISMATCH #"]);
    assert_eq!(backward(&json!(["null"]), &json!(["null", "int"])), ["MISSING_UNION_BRANCH #"]);
    assert_eq!(backward(&json!([fixed("A", 1)]), &fixed("B", 1)), ["MISSING_UNION_BRANCH #"]);
    let same_simple_name = json!([fixed("a.F", 1), fixed("b.F", 2)]);
    assert!(backward(&same_simple_name, &same_simple_name).is_empty());
}

#[test]
fn a_decimal_must_keep_its_scale_and_may_gain_digits() {
    let decimal =
        |scale| json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale});
    assert!(backward(&decimal(2), &decimal(2)).is_empty());
    assert!(backward(&json!("bytes"), &decimal(2)).is_empty());
    let mut wider = decimal(2);
    wider["precision"] = 12.into();
    assert!(backward(&wider, &decimal(2)).is_empty());
    assert_eq!(backward(&decimal(2), &wider), ["TYPE_MISMATCH #"]);
    assert_eq!(backward(&decimal(3), &decimal(2)), ["TYPE_MISMATCH #"]);
}

#[test]
fn all_findings_are_reported_also_in_recursive_types() {
    let version = |leaf: &str, size| {
        let map = json!({"type": "map", "values": array(json!(leaf))});
        let fields = json!([
            {"name": "next", "type": ["null", "R"]},
            {"name": "hash", "type": fixed("H", size)},
            {"name": "inner", "type": ["null", record("I", json!([{"name": "m", "type": map}]))]},
        ]);
        record("R", fields)
    };
    assert_eq!(
        backward(&version("int", 1), &version("string", 2)),
        [
            "FIXED_SIZE_MISMATCH #/fields/hash/type/size",
            "TYPE_MISMATCH #/fields/inner/type/1/fields/m/type/values/items"
        ]
    );
}

#[test]
fn a_comparison_that_pairs_every_record_with_every_other_is_stopped() {
    // Each of the writer's records is read by the reader's only one, which has many fields.
    let written: Value = (0..1500).map(|n| record(&format!("n{n}.R"), json!([]))).collect();
    let field = |n| json!({"name": format!("f{n}"), "type": "int", "default": 0});
    let read = record("R", (0..1500).map(field).collect());
    assert_eq!(backward(&read, &written), ["SCHEMA_TOO_COMPLEX #"]);
}

proptest! {
    #[test]
    fn a_damaged_value_never_causes_a_panic(at in 0..CASE.len(), bytes in any::<[u8; 3]>()) {
        let value = [&CASE[..at], &bytes, &CASE[at..]].concat();
        let _ = parse(&case()).validate(&value);
    }
}
