use super::{parse, parse_with, proto3, reference};
use crate::{Direction, Policy, Schema, compare};

/// The kind and the path of each finding.
fn backward(old: &Schema, new: &Schema) -> Vec<String> {
    let all = compare(new, old, Direction::Backward, Policy::Strict);
    all.iter().map(|it| format!("{} {}", it.kind, it.path)).collect()
}

fn files(old: &str, new: &str) -> Vec<String> {
    backward(&parse(&proto3(old)), &parse(&proto3(new)))
}

fn fields(old: &str, new: &str) -> Vec<String> {
    let file = |fields| {
        format!("message M {{ {fields} }} message A {{}} message B {{}} enum E {{ X = 0; }}")
    };
    files(&file(old), &file(new))
}

fn proto2_fields(old: &str, new: &str) -> Vec<String> {
    let file = |fields| parse(&format!("message M {{ {fields} }}"));
    backward(&file(old), &file(new))
}

#[test]
fn fields_may_be_added_removed_and_renamed() {
    assert!(fields("int32 a = 1; map<string, A> b = 2;", "int32 c = 1; string d = 3;").is_empty());
}

#[test]
fn a_field_must_keep_its_number() {
    assert_eq!(
        fields("string a = 1; string b = 2;", "string b = 1; string a = 2;"),
        ["FIELD_NUMBER_CHANGED #/M/2", "FIELD_NUMBER_CHANGED #/M/1"]
    );
    for (old, new) in [
        ("int32 a = 1; int32 b = 2;", "int64 b = 1; int64 a = 2;"),
        ("enum E { X = 0; } E a = 1;", "enum F { X = 0; } F a = 2;"),
    ] {
        assert_eq!(fields(old, new)[0], "FIELD_NUMBER_CHANGED #/M/2");
    }
    assert!(fields("string a = 1;", "reserved 1; int64 a = 2;").is_empty());
}

#[test]
fn a_constant_must_keep_its_number_and_only_proto3_may_remove_one() {
    let with = |constants| format!("optional K k = 1; enum K {{ Z = 0; {constants} }}");
    let old = with("P = 1; Q = 2;");
    assert!(fields(&old, &with("RENAMED = 1; NEW = 3;")).is_empty());
    assert_eq!(fields(&old, &with("Q = 1; P = 2;")), ["ENUM_CONST_CHANGED #/M"]);
    assert!(proto2_fields(&old, &with("RENAMED = 1; Q = 2; NEW = 3;")).is_empty());
    assert_eq!(proto2_fields(&old, &with("P = 1;")), ["ENUM_CONST_REMOVED #/M"]);
    assert_eq!(proto2_fields("optional int32 k = 1;", &old), ["FIELD_RANGE_NARROWED #/M/1"]);
}

#[test]
fn an_absent_field_must_keep_its_value() {
    let changed = ["FIELD_DEFAULT_CHANGED #/M/1"];
    let five = "optional int32 f = 1 [default = 5];";
    assert!(proto2_fields(five, "optional int64 f = 1 [default = 5];").is_empty());
    assert_eq!(proto2_fields("optional int32 f = 1;", five), changed);
    let with = |constants| format!("optional K k = 1; enum K {{ {constants} }}");
    assert_eq!(proto2_fields(&with("P = 1; Q = 2;"), &with("Q = 2; P = 1;")), changed);
}

#[test]
fn an_extension_is_compared_like_a_field() {
    let old = "extensions 9; extend M { optional string x = 9; }";
    assert!(proto2_fields(old, "optional string x = 9;").is_empty());
    assert_eq!(
        proto2_fields(old, &old.replace("string", "int32")),
        ["FIELD_SCALAR_KIND_CHANGED #/M/9"]
    );
}

#[test]
fn the_package_must_not_change() {
    let file = |package| format!("package {package}; message M {{ M next = 1; }}");
    assert_eq!(files(&file("a"), &file("b")), ["PACKAGE_CHANGED #"]);
}

#[test]
fn messages_may_be_added_and_moved_but_not_removed() {
    assert!(
        files("message A {} message B {}", "message C {} message B {} message A {}").is_empty()
    );
    assert_eq!(
        files("message A { message I {} } message B {}", "message A {}"),
        ["MESSAGE_REMOVED #/B", "MESSAGE_REMOVED #/A/I"]
    );
}

#[test]
fn a_scalar_may_change_only_to_a_type_with_the_same_encoding_that_holds_all_its_values() {
    let groups: [&[&str]; 7] = [
        &["int32", "int64", "uint32", "uint64", "bool", "E"],
        &["sint32", "sint64"],
        &["string", "bytes"],
        &["fixed32", "sfixed32"],
        &["fixed64", "sfixed64"],
        &["float"],
        &["double"],
    ];
    let wider = "bool>int32 bool>int64 bool>uint32 bool>uint64 bool>E int32>int64 int32>E E>int32 \
                 E>int64 uint32>int64 uint32>uint64 sint32>sint64 string>bytes";
    let schema =
        |name| parse(&proto3(&format!("message M {{ {name} f = 1; }} enum E {{ X = 0; }}")));
    let all =
        groups.iter().flat_map(|group| group.iter().map(move |name| (group, name, schema(name))));
    let all: Vec<_> = all.collect();
    for (old_group, old_name, old) in &all {
        for (new_group, new_name, new) in &all {
            let change = format!("{old_name}>{new_name}");
            let expected: &[&str] = if old_group != new_group {
                &["FIELD_SCALAR_KIND_CHANGED #/M/1"]
            } else if old_name == new_name || wider.split(' ').any(|it| it == change) {
                &[]
            } else {
                &["FIELD_RANGE_NARROWED #/M/1"]
            };
            assert_eq!(backward(old, new), expected, "{old_name} to {new_name}");
        }
    }
}

#[test]
fn scalars_messages_and_maps_cannot_replace_each_other() {
    assert_eq!(fields("bytes f = 1;", "A f = 1;"), ["FIELD_KIND_CHANGED #/M/1"]);
    assert_eq!(fields("map<int32, A> f = 1;", "repeated A f = 1;"), ["FIELD_KIND_CHANGED #/M/1"]);
    assert_eq!(fields("A f = 1;", "B f = 1;"), ["FIELD_NAMED_TYPE_CHANGED #/M/1"]);
}

#[test]
fn maps_are_compared_by_key_and_value() {
    let old = "map<int32, A> f = 1;";
    assert!(fields(old, "map<int64, A> renamed = 1;").is_empty());
    assert_eq!(fields(old, "map<string, A> f = 1;"), ["FIELD_SCALAR_KIND_CHANGED #/M/1"]);
    assert_eq!(fields(old, "map<int32, B> f = 1;"), ["FIELD_NAMED_TYPE_CHANGED #/M/1"]);
}

#[test]
fn strings_and_messages_may_become_repeated_but_no_field_may_stop_being_repeated() {
    let single = "optional string s = 1; A a = 2;";
    let repeated = "repeated string s = 1; repeated A a = 2;";
    assert!(fields(single, repeated).is_empty());
    assert_eq!(
        fields(repeated, single),
        ["FIELD_LABEL_CHANGED #/M/1", "FIELD_LABEL_CHANGED #/M/2"]
    );
    assert!(
        fields("int32 a = 1; optional int32 b = 2;", "optional int32 a = 1; int32 b = 2;")
            .is_empty()
    );
    let changed = ["FIELD_NUMERIC_LABEL_CHANGED #/M/1"];
    assert_eq!(fields("optional int32 f = 1;", "repeated int32 f = 1;"), changed);
    assert_eq!(fields("repeated int32 f = 1;", "int32 f = 1;"), changed);
}

#[test]
fn required_fields_cannot_be_added_or_removed() {
    let required = "required string f = 1;";
    assert_eq!(proto2_fields("", required), ["REQUIRED_FIELD_ADDED #/M/1"]);
    assert_eq!(proto2_fields("optional string f = 1;", required), ["REQUIRED_FIELD_ADDED #/M/1"]);
    assert_eq!(proto2_fields(required, ""), ["REQUIRED_FIELD_REMOVED #/M/1"]);
    assert!(proto2_fields(required, required).is_empty());
}

#[test]
fn a_oneof_may_gain_new_fields_but_not_lose_one() {
    let (one, two) = ("oneof o { A a = 1; }", "oneof o { A a = 1; B b = 2; }");
    assert!(fields(one, two).is_empty());
    assert!(fields(two, "oneof renamed { A a = 1; B b = 2; }").is_empty());
    assert_eq!(fields(two, one), ["ONEOF_FIELD_REMOVED #/M/2"]);
    assert_eq!(fields(two, "oneof renamed { A a = 1; }"), ["ONEOF_FIELD_REMOVED #/M/2"]);
    assert_eq!(fields(one, "oneof p { B a = 1; }"), ["FIELD_NAMED_TYPE_CHANGED #/M/1"]);
}

#[test]
fn a_oneof_may_be_split_but_two_may_not_be_merged() {
    let (two, merged) =
        ("oneof o { A a = 1; } oneof p { B b = 2; }", "oneof o { A a = 1; B b = 2; }");
    assert!(fields(merged, two).is_empty());
    assert!(fields(merged, "oneof o { A a = 1; } B b = 2;").is_empty());
    assert!(fields(two, "oneof p { A a = 1; } oneof o { B b = 2; }").is_empty());
    assert_eq!(fields(two, merged), ["FIELD_MOVED_TO_EXISTING_ONEOF #/M/o"]);
    assert_eq!(
        fields(two, "oneof q { A a = 1; B b = 2; }"),
        ["FIELD_MOVED_TO_EXISTING_ONEOF #/M/q"]
    );
}

#[test]
fn only_one_existing_field_may_move_into_a_new_oneof() {
    let both = "oneof o { A a = 1; B b = 2; }";
    assert!(fields("A a = 1;", both).is_empty());
    assert_eq!(
        fields("A a = 1; optional B b = 2;", both),
        ["MULTIPLE_FIELDS_MOVED_TO_ONEOF #/M/o"]
    );
    assert_eq!(
        fields("oneof o { A a = 1; } B b = 2;", both),
        ["FIELD_MOVED_TO_EXISTING_ONEOF #/M/o"]
    );
}

#[test]
fn imported_messages_are_compared_where_they_are_used() {
    let version = |scalar| {
        let imported = format!(
            "package bank; message Money {{ {scalar} units = 1; Money next = 2; }}
            message Unused {{ {scalar} f = 1; }}"
        );
        let text =
            proto3(r#"import "money.proto"; message M { bank.Money a = 1; bank.Money b = 2; }"#);
        parse_with(&text, &[reference("money.proto", &imported)])
    };
    assert_eq!(
        backward(&version("int64"), &version("string")),
        ["FIELD_SCALAR_KIND_CHANGED #/bank.Money/1"]
    );
}

#[test]
fn all_findings_are_reported_with_both_fragments_and_a_cure_for_the_direction() {
    let old = parse(&proto3("message M { int32 a = 1; }"));
    let new = parse(&proto3("message M { repeated string a = 1; } message N {}"));
    let found = compare(&new, &old, Direction::Forward, Policy::Strict);
    assert_eq!(
        found.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [
            "MESSAGE_REMOVED at #/N (old: absent, new: message N): define the new message in an \
             imported file, or use the level BACKWARD",
            "FIELD_SCALAR_KIND_CHANGED at #/M/1 (old: int32 a = 1, new: repeated string a = 1): keep \
             the field, or reserve its number and add a field with a new number",
        ]
    );
}
