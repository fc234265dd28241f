use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::prelude::*;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::{parse, parse_with, proto3, reference};
use crate::protobuf::builtin::FILES;
use crate::{Format, InvalidSchema, Reference, Schema};

const PROTO3: &str = r#"syntax = "proto3";
    package io.confluent.court;
    import "google/protobuf/timestamp.proto";
    import public "confluent/meta.proto";
    option java_package = "com.court";
    // A comment with { and ;
    message Case {
      reserved 20, 9 to 11, 100 to max;
      reserved "old";
      map<string, Party> party_roles = 4;
      oneof court { string name = 6; int32 number = 5; }
      optional string note = 3 [json_name = "remark", deprecated = true];
      string id = 1 [(.confluent.field_meta) = {
        doc: "é \"x\"\n" tags: ["PII", "B"] params: [{key: "b" value: "2"}, {key: "a" value: "1"}]
      }];
      repeated google.protobuf.Timestamp hearings = 2;
    }
    message Party { map<int32, bytes> files = 1; message Address {} }
    enum State { option allow_alias = true; OPEN = 0; SHUT = 2; CLOSED = 2; VOID = -1; reserved 7; }
    service Court { rpc File(stream Case) returns (Party) { option deprecated = true; } }"#;

const PROTO2: &str = r#"import "google/protobuf/descriptor.proto";
    message Fee {
      required bytes code = 1 [default = "\xff\0a"];
      optional double rate = 2 [default = -inf];
      optional Unit unit = 3 [default = CENT];
      repeated sint64 parts = 4 [packed = true, (limit) = 1.5, (limit) = 1e30];
      map<string, Unit> units = 5;
      oneof payer { string name = 6; }
      extensions 100 to 199;
      enum Unit { EURO = 2; CENT = 1; }
      extend Fee { optional int32 tax = 100 [default = -3]; }
    }
    extend google.protobuf.FieldOptions { repeated float limit = 50000; }"#;

fn refusal(text: &str) -> String {
    Schema::parse(Format::Protobuf, text, &[]).unwrap_err().to_string()
}

/// `message Case { string case_id = 1; }` as Python's generated code has it: without JSON names.
fn descriptor() -> FileDescriptorProto {
    let field = FieldDescriptorProto {
        name: Some("case_id".into()),
        number: Some(1),
        label: Some(Label::Optional.into()),
        r#type: Some(Type::String.into()),
        ..Default::default()
    };
    FileDescriptorProto {
        name: Some("case.proto".into()),
        package: Some("court".into()),
        message_type: vec![DescriptorProto { field: vec![field], ..named("Case") }],
        syntax: Some("proto3".into()),
        ..Default::default()
    }
}

fn named(name: &str) -> DescriptorProto {
    DescriptorProto { name: Some(name.into()), ..Default::default() }
}

fn encode(file: &FileDescriptorProto) -> String {
    BASE64_STANDARD.encode(file.encode_to_vec())
}

fn decode(schema: &Schema) -> FileDescriptorProto {
    let encoded = BASE64_STANDARD.decode(schema.protobuf_serialized().unwrap()).unwrap();
    FileDescriptorProto::decode(encoded.as_slice()).unwrap()
}

#[test]
fn a_descriptor_and_its_text_have_the_same_canonical_form() {
    let text = proto3("package court; /* kept */ message Case { string case_id=1; }");
    let (from_text, from_descriptor) = (parse(&text), parse(&encode(&descriptor())));
    let expected =
        "syntax = \"proto3\";\npackage court;\nmessage Case {\n  string case_id = 1;\n}\n";
    assert_eq!((from_text.canonical(), from_descriptor.canonical()), (expected, expected));
    assert_eq!(from_descriptor.name(), Some("court.Case"));
    assert_eq!(from_descriptor.portable_text(), Some(expected));
    assert_eq!(from_text.portable_text(), Some(text.as_str()));
    assert_eq!(decode(&from_descriptor).name(), "case.proto");
    assert_eq!(decode(&from_text).message_type, decode(&from_descriptor).message_type);
}

#[test]
fn every_construct_survives_the_conversion_to_a_descriptor_and_back() {
    for text in [PROTO3, PROTO2] {
        let schema = parse(text);
        let from_descriptor = parse(&schema.protobuf_serialized().unwrap());
        assert_eq!(from_descriptor.canonical(), schema.canonical());
        assert_eq!(parse(from_descriptor.portable_text().unwrap()).canonical(), schema.canonical());
    }
    let both = [parse(PROTO3).canonical(), parse(PROTO2).canonical()].concat();
    for part in [
        "import public \"confluent/meta.proto\";",
        "option java_package = \"com.court\";",
        "reserved 9 to 11;\n  reserved 20;\n  reserved 100 to max;\n  reserved \"old\";",
        r#"{doc: "é \"x\"\012", params: [{key: "a", value: "1"}, {key: "b", value: "2"}], tags: ["PII", "B"]}"#,
        "optional string note = 3 [json_name = \"remark\", deprecated = true];",
        "map<string, .io.confluent.court.Party> party_roles = 4;",
        "oneof court {\n    int32 number = 5;\n    string name = 6;\n  }",
        "OPEN = 0;\n  VOID = -1;\n  SHUT = 2;\n  CLOSED = 2;",
        "rpc File(stream .io.confluent.court.Case) returns (.io.confluent.court.Party)",
        r#"required bytes code = 1 [default = "\377\000a"];"#,
        "[default = -inf]",
        "[default = CENT]",
        "[packed = true, (limit) = 1.5, (limit) = 1e30]",
        "extensions 100 to 199;",
        "optional int32 tax = 100 [default = -3];",
    ] {
        assert!(both.contains(part), "{part}\n{both}");
    }
}

#[test]
fn the_order_of_messages_changes_the_canonical_form_but_that_of_fields_does_not() {
    let canonical = |declarations| parse(&proto3(declarations)).canonical().to_owned();
    assert_eq!(
        canonical("message A { int32 a = 1; A b = 2; }"),
        canonical("message A { .A b = 2; int32 a = 1; }")
    );
    assert_ne!(canonical("message A {} message B {}"), canonical("message B {} message A {}"));
}

#[test]
fn an_extension_in_the_value_of_an_option_may_have_a_relative_name() {
    let canonical = |name: &str| {
        let text = format!(
            r#"package p.q; import "google/protobuf/descriptor.proto";
            message O {{ optional string s = 1; extensions 9; }}
            extend O {{ optional int32 e = 9; }}
            extend google.protobuf.MessageOptions {{ optional O o = 50000; }}
            message M {{ option (o) = {{ s: "é[ e ] :" [{name}]: 1 }}; }}"#
        );
        parse(&text).canonical().to_owned()
    };
    assert_eq!(["e", "q.e"].map(canonical), ["p.q.e"; 2].map(canonical));
}

#[test]
fn a_single_extension_number_may_have_options() {
    let schema = parse(
        r#"option go_package = "é extensions 1 [";
        message M {
          extensions 100 [verification = UNVERIFIED];
          extensions /* é */ 0x65 // [
            [declaration = {number: 101, full_name: ".x", type: "int32"}];
        }"#,
    );
    for part in ["extensions 100;", "extensions 101;", "é extensions 1 ["] {
        assert!(schema.canonical().contains(part), "{part}");
    }
    assert!(refusal("message M { extensions é [").starts_with("line 1:"));
}

#[test]
fn fields_with_the_same_json_name_are_refused_with_a_remedy_that_works() {
    let text =
        |option| format!("message M {{ optional int32 a_b = 1; optional int32 aB = 2 {option}; }}");
    let reason = refusal(&text(""));
    assert!(reason.contains("M: the fields a_b and aB have the same JSON name \"aB\""), "{reason}");
    parse(&text("[json_name = 'other']"));
}

#[test]
fn a_text_is_recognized_without_its_options_of_source_retention() {
    let schema = |options: &str| {
        parse(&proto3(&format!(
            "import 'google/protobuf/descriptor.proto';
            message O {{
              int32 s = 1 [retention = RETENTION_SOURCE]; repeated O l = 2; map<int32, O> m = 3;
            }}
            extend google.protobuf.FieldOptions {{
              int32 x = 50000 [retention = RETENTION_SOURCE]; O o = 50001;
            }}
            message M {{ string a = 1 {options}; }}"
        )))
    };
    let full = schema("[(x) = 1, (o) = {s: 1 l {s: 1} m {key: 1 value {s: 1}}}]");
    let stripped = schema("[(o) = {l {} m {key: 1 value {}}}]");
    assert!(full.canonical().contains("(x) = 1"));
    assert!(full.may_be_sent_as(&parse(&stripped.protobuf_serialized().unwrap())));
    assert!(!full.may_be_sent_as(&schema("")));
    assert!(!stripped.may_be_sent_as(&full));
    assert!(!schema("[(x) = 1]").may_be_sent_as(&schema("[(x) = 2]")));
}

#[test]
fn map_entries_as_java_writes_them_are_maps() {
    let explicit = "message A { repeated .A.TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }";
    let short = parse(&proto3("message A { map<string, int32> tags = 1; }"));
    assert_eq!(parse(&proto3(explicit)).canonical(), short.canonical());
}

#[test]
fn a_map_entry_before_a_nested_message_is_written_so_that_message_indexes_stay_valid() {
    let schema = parse(&proto3("message A { map<string, int32> tags = 1; message B {} }"));
    let position = |part| schema.canonical().find(part).unwrap();
    assert!(position("message TagsEntry {\n    option map_entry = true;") < position("message B"));
}

#[test]
fn the_files_of_google_and_confluent_are_built_in() {
    let well_known = ["any", "api", "descriptor", "struct", "wrappers"]
        .map(|it| format!("google/protobuf/{it}"));
    let paths = FILES.iter().map(|(path, _)| *path).chain(well_known.iter().map(String::as_str));
    let imports: Vec<_> = paths.map(|path| format!("import \"{path}.proto\";")).collect();
    parse(&proto3(&imports.concat()));
    let text =
        r#"import "confluent/types/decimal.proto"; message A { confluent.type.Decimal d = 1; }"#;
    assert_eq!(decode(&parse(&proto3(text))).dependency, ["confluent/types/decimal.proto"]);
}

#[test]
fn an_import_is_found_among_the_references_in_either_form() {
    let text = proto3(r#"import "dir/case.proto"; message A { court.Case case = 1; }"#);
    let imported = Reference { name: "dir/case.proto".into(), text: encode(&descriptor()) };
    let schema = parse_with(&text, &[imported]);
    assert_eq!(schema.validate(b"\0\x0a\x02\x08\x01").unwrap_err().path, "/case/case_id");

    let refused =
        |references: &[Reference]| Schema::parse(Format::Protobuf, &text, references).unwrap_err();
    assert_eq!(refused(&[]), InvalidSchema::UnknownReference { name: "dir/case.proto".into() });
    let broken = refused(&[reference("dir/case.proto", "message {")]).to_string();
    assert!(broken.starts_with("in the reference \"dir/case.proto\": line 2:"), "{broken}");
    let cycle = refused(&[reference("dir/case.proto", r#"import public "dir/case.proto";"#)]);
    assert!(cycle.to_string().contains("imports itself"));
}

#[test]
fn public_imports_are_transitive_and_take_no_exponential_time() {
    let file = |n: usize| {
        let imports: Vec<_> =
            (n.saturating_sub(2)..n).map(|it| format!("import public \"{it}\";")).collect();
        reference(&n.to_string(), &format!("{} message M{n} {{}}", imports.concat()))
    };
    let references: Vec<_> = (0..100).map(file).collect();
    parse_with(&proto3(r#"import "99"; message A { M0 first = 1; }"#), &references);
}

#[test]
fn a_malformed_text_is_refused_with_its_position() {
    let cases = [
        (proto3("message A { int32 a = ; }"), "line 2:23: expected an integer"),
        (proto3("message A {\n B b = 1; }"), "line 3:2: name 'B' is not defined"),
        (proto3("message A { int32 a = 1; int32 b = 1; }"), "field number '1' is already used"),
        (proto3("message A { reserved 1 to 5, 5; }"), "A: the range 5 to 5 is empty or overlaps"),
        (proto3("message A { option map_entry = true; }"), "A: a map entry must have only"),
        (proto3("package google.protobuf; message FileOptions {}"), "the type is built in"),
        (proto3(r#"import "a"; import "a";"#), "\"a\" is imported twice"),
        (proto3(r#"import "/etc/passwd";"#), "line 2:"),
        ("message A { optional group G = 1 {} }".to_owned(), "A.g: groups are not supported"),
        ("edition = \"2023\";".to_owned(), "editions are not supported"),
        (" \n".to_owned(), "the schema is empty"),
        ("message".to_owned(), "neither a .proto file nor a FileDescriptorProto"),
        ("////".to_owned(), "neither a .proto file nor a FileDescriptorProto"),
    ];
    for (text, expected) in cases {
        assert!(refusal(&text).contains(expected), "{text}: {}", refusal(&text));
    }
}

#[test]
fn a_descriptor_that_no_compiler_would_write_is_refused() {
    let refused = |change: fn(&mut FileDescriptorProto), expected: &str| {
        let mut file = descriptor();
        change(&mut file);
        let reason = refusal(&encode(&file));
        assert!(reason.contains(expected), "{reason}");
    };
    refused(|it| it.syntax = Some("editions".into()), "use proto2 or proto3");
    refused(|it| it.message_type.push(named("A {} message B")), "the name is not legal");
    refused(|it| it.message_type[0].field[0].r#type = Some(99), "the field has no type");
    refused(|it| it.message_type[0].field[0].set_label(Label::Required), "not a valid file");
    refused(|it| it.message_type[0].field[0].oneof_index = Some(3), "oneof");
    refused(|it| it.public_dependency.push(-1), "a public import is out of range");
    refused(|it| it.dependency.push(String::new()), "the path of an import must have");
    refused(
        |it| it.options.get_or_insert_default().uninterpreted_option.push(Default::default()),
        "uninterpreted options",
    );
    refused(|it| it.message_type.resize(10_001, named("A")), "more than 10000 declarations");
}

#[test]
fn messages_may_be_nested_31_levels_deep_in_either_form() {
    let text = |depth| proto3(&format!("{}{}", "message M {".repeat(depth), "}".repeat(depth)));
    let encoded = |depth| {
        let wrap = |inner, _| DescriptorProto { nested_type: vec![inner], ..named("M") };
        let message_type = vec![(1..depth).fold(named("M"), wrap)];
        encode(&FileDescriptorProto { message_type, package: None, ..descriptor() })
    };
    assert_eq!(parse(&text(31)).canonical(), parse(&encoded(31)).canonical());
    for refused in [text(32), text(50_000), encoded(32), encoded(200)] {
        assert!(refusal(&refused).contains("more than 31 levels of nested messages"));
    }
}

#[test]
fn texts_that_would_exhaust_the_stack_or_the_memory_are_refused() {
    let fields = |count| {
        (1..=count).map(|n| format!("optional int32 f{n} = {n};")).collect::<Vec<_>>().concat()
    };
    let cases = [
        (format!("option (a) = {{ {} }};", "a <".repeat(100_000)), "levels of nested messages"),
        (format!("option (a){} = 1;", " . a".repeat(100_000)), "64 parts in one name"),
        (format!("package {};", "a".repeat(513)), "512 bytes in one name"),
        (format!("message {0} {{ message {0} {{}} }}", "A".repeat(300)), "512 bytes in one name"),
        (format!("message A {{ {} }}", fields(10_000)), "10000 declarations"),
        (format!("extend A {{ {} }}", fields(1_001)), "1000 extensions"),
        (
            "message A { extensions 1, 2 to 3 [(a) = 1]; }".to_owned(),
            "one statement for each range",
        ),
    ];
    for (text, expected) in cases {
        assert!(refusal(&text).contains(expected), "{expected}: {}", refusal(&text));
    }
    let braces = "{".repeat(100);
    parse(&format!("// {braces}\n/* {braces} */ option go_package = \"\\\"{braces}\\\\\";"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_damaged_descriptor_is_refused_or_has_a_text(at: prop::sample::Index, byte in 0..32_u8) {
        let text = proto3("message A { map<string, A> a = 1; oneof o { E e = 2; } } enum E { X = 0; }");
        let mut encoded = decode(&parse(&text)).encode_to_vec();
        *at.get_mut(&mut encoded) = byte;
        match Schema::parse(Format::Protobuf, &BASE64_STANDARD.encode(encoded), &[]) {
            Ok(schema) => prop_assert!(schema.portable_text().unwrap().starts_with("syntax")),
            Err(error) => prop_assert!(!error.to_string().contains("cannot be compiled")),
        }
    }
}
