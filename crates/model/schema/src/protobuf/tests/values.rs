use std::sync::LazyLock;

use proptest::prelude::*;

use super::{parse, proto3};
use crate::Schema;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    parse(&proto3(
        "message Case {
          string id = 1; repeated fixed32 fees = 2; repeated Party parties = 3; Case next = 4;
          map<string, double> rates = 5; bytes hash = 6;
          message Party { string name = 1; }
        }
        message Count { int32 count = 1; }",
    ))
});

fn invalid(value: &[u8]) -> String {
    SCHEMA.validate(value).unwrap_err().to_string()
}

#[test]
fn valid_values_may_have_unknown_fields_and_packed_or_unpacked_numbers() {
    let values: [&[u8]; 6] = [
        b"\0",
        b"\0\x0a\x01A\x32\x01\xff",
        b"\0\x15abcd\x12\x08abcdefgh",
        b"\0\x1a\x03\x0a\x01A\x1a\0",
        b"\0\x2a\x0c\x0a\x01k\x11abcdefgh",
        b"\0\x78\x01\x7a\x01\xff",
    ];
    for value in values {
        assert_eq!(SCHEMA.validate(value), Ok(()), "{value:?}");
    }
}

#[test]
fn a_wrong_field_is_named_by_its_path() {
    assert_eq!(
        invalid(b"\0\x08\x01"),
        "/id: the field has type string, but is encoded as a varint"
    );
    assert_eq!(
        invalid(b"\0\x1a\0\x0a\0\x1a\x03\x0a\x01\xff"),
        "/parties/1/name: the string is not UTF-8 at byte 0"
    );
    assert!(
        invalid(b"\0\x2a\x02\x10\x01").starts_with("/rates/0/value: the field has type double")
    );
    assert_eq!(
        invalid(b"\0\x12\x03abc"),
        "/fees: the value is truncated: 3 of 4 bytes are present"
    );
    assert!(
        invalid(b"\0\x0a\xff\xff\xff\xff\xff\xff\xff\xff\x7f")
            .starts_with("/id: the value is truncated")
    );
    assert!(invalid(b"\0\x7a\x05").starts_with("/15: the value is truncated"));
    assert_eq!(invalid(b"\0\0\0"), "0 is not a legal field number");
    assert!(invalid(b"\0\x7b").starts_with("field 15 has wire type 3"));
}

#[test]
fn the_message_indexes_select_the_message() {
    SCHEMA.validate(b"\x02\x02\x08\x01").unwrap();
    assert!(invalid(b"\x02\0\x08\x01").starts_with("/id: "));
    assert!(invalid(b"\x02\x02\x0a\0").starts_with("/count: "));
}

#[test]
fn the_message_indexes_may_count_map_entries_or_not() {
    // The entry of `rates` is the first nested message, and `Party` is the second.
    for indexes in [b"\x04\0\x02", b"\x04\0\0"] {
        SCHEMA.validate(&[&indexes[..], b"\x0a\x01A"].concat()).unwrap();
        assert!(invalid(&[&indexes[..], b"\x08\x01"].concat()).starts_with("/name: "));
    }
}

#[test]
fn message_indexes_that_are_out_of_range_or_incomplete_are_refused() {
    assert_eq!(invalid(b"\x02\x04"), "the schema has no message at the indexes [2]");
    assert_eq!(invalid(b"\x04\x02\x01"), "the schema has no message at the indexes [1, -1]");
    assert_eq!(invalid(b""), "the message indexes are incomplete");
    assert_eq!(invalid(b"\x04\0"), "the message indexes are incomplete");
    assert!(invalid(b"\x01").starts_with("the value starts with -1 message indexes"));
    assert!(invalid(b"\xfe\xff\xff\xff\x7f").ends_with("the range is 0 to 31"));
    assert!(parse(&proto3("enum E { A = 0; }")).validate(b"\0").is_err());
}

#[test]
fn a_value_may_be_100_levels_deep() {
    let nested = |depth| {
        let message = (1..depth).fold(Vec::new(), |inner: Vec<u8>, _| {
            let mut outer = Vec::new();
            prost::encoding::bytes::encode(4, &inner, &mut outer);
            outer
        });
        [vec![0], message].concat()
    };
    SCHEMA.validate(&nested(100)).unwrap();
    for depth in [101, 200] {
        assert!(invalid(&nested(depth)).ends_with("more than 100 levels of nesting"));
    }
}

#[test]
fn a_required_field_must_be_present() {
    let schema = parse("message A { required int32 a = 1; required int32 b = 2; }");
    schema.validate(b"\0\x10\x01\x08\x01").unwrap();
    let error = schema.validate(b"\0\x08\x01\x08\x01").unwrap_err();
    assert_eq!(error.to_string(), "/b: the required field is missing");
}

proptest! {
    #[test]
    fn random_bytes_never_cause_a_panic(bytes in prop::collection::vec(0..64_u8, 0..40)) {
        let _ = SCHEMA.validate(&bytes);
        let _ = SCHEMA.validate(&[vec![0], bytes].concat());
    }
}
