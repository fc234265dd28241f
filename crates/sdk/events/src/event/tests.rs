use serde::{Deserialize, Serialize};

use crate::{DecodeError, Event, Kind};

#[derive(Debug, Event, Serialize, Deserialize)]
#[event(name = "patient.created", topic = "patients")]
struct PatientV1 {
    name: String,
}

#[derive(Debug, Event, Serialize, Deserialize)]
#[event(name = "patient.created", topic = "patients", version = 2, from = PatientV1)]
struct PatientV2 {
    first: String,
    last: String,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(name = "patient.created", topic = "patients", version = 4, from = PatientV2)]
struct Patient {
    names: Vec<String>,
}

impl From<PatientV1> for PatientV2 {
    fn from(old: PatientV1) -> Self {
        let (first, last) = old.name.split_once(' ').expect("a name has two parts");
        Self { first: first.to_owned(), last: last.to_owned() }
    }
}

impl From<PatientV2> for Patient {
    fn from(old: PatientV2) -> Self {
        Self { names: vec![old.first, old.last] }
    }
}

#[derive(Debug, Default, Event, Serialize, Deserialize)]
#[event(topic = "bills", key = number, command)]
#[serde(default)]
struct SendBill {
    number: Option<u32>,
    fees: Vec<Fee>,
    notes: serde_json::Value,
}

#[derive(Debug, Event, Serialize, Deserialize)]
#[event(topic = "fees", key = amount)]
struct Fee {
    amount: u8,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "doors")]
enum Door {
    Opened,
    Closed,
}

fn path_and_reason(data: &str) -> (String, String) {
    match SendBill::decode(1, data.as_bytes()) {
        Err(DecodeError::Data { path, reason, .. }) => (path, reason),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_derive_takes_its_arguments_or_the_defaults() {
    assert_eq!((Fee::NAME, Fee::TOPIC, Fee::VERSION, Fee::KIND), ("Fee", "fees", 1, Kind::Event));
    assert_eq!((Patient::NAME, Patient::VERSION), ("patient.created", 4));
    assert_eq!(SendBill::KIND, Kind::Command);
    assert_eq!(Fee { amount: 7 }.key().as_deref(), Some("7"));
    assert_eq!(SendBill { number: Some(9), ..SendBill::default() }.key().as_deref(), Some("9"));
    assert_eq!((SendBill::default().key(), Door::Closed.key()), (None, None));
}

#[test]
fn an_enum_rejects_an_unknown_variant() {
    assert_eq!(Door::decode(1, br#""Opened""#), Ok(Door::Opened));
    let error = Door::decode(1, br#""Removed""#).unwrap_err().to_string();
    assert!(error.contains("unknown variant `Removed`"), "{error}");
}

#[test]
fn an_old_version_is_converted_through_every_later_one() {
    let versions = [
        (1, r#"{"name":"Ana Diaz"}"#),
        (2, r#"{"first":"Ana","last":"Diaz"}"#),
        (4, r#"{"names":["Ana","Diaz"]}"#),
    ];
    for (version, data) in versions {
        assert_eq!(Patient::decode(version, data.as_bytes()).unwrap().names, ["Ana", "Diaz"]);
    }
}

#[test]
fn a_version_without_a_type_is_rejected() {
    let (name, known) = (Patient::NAME, 4);
    let decode = |version| Patient::decode(version, br#"{"names":[]}"#);
    assert_eq!(decode(3), Err(DecodeError::OlderVersion { name, found: 3, known }));
    assert_eq!(decode(5), Err(DecodeError::NewerVersion { name, found: 5, known }));
}

#[test]
fn a_conversion_that_panics_is_an_error() {
    let error = Patient::decode(1, br#"{"name":"Ana"}"#).unwrap_err().to_string();
    let expected = "from version 1 to version 2 panicked: a name has two parts";
    assert!(error.ends_with(expected), "{error}");
}

#[test]
fn names_are_compared_whole() {
    let is_same = super::derive::is_same_name;
    assert!(is_same("fee", "fee") && !is_same("fee", "fees") && !is_same("fee", "fed"));
}

#[test]
fn invalid_data_is_reported_with_its_path() {
    let cases = [
        (r#"{"number":"7"}"#, "$.number", "invalid type: string"),
        (r#"{"number":-1,"fees":[]}"#, "$.number", "invalid value"),
        (r#"{"number":[1]}"#, "$.number", "invalid type: sequence"),
        (r#"{"number":{"a":1}}"#, "$.number", "invalid type: map"),
        (r#"{"fees":[{"amount":1},{"amount":256}]}"#, "$.fees[1].amount", "expected u8"),
        (r#"{"fees":[{"amount":1},{"other":2},{}]}"#, "$.fees[1]", "missing field `amount`"),
        (r#"{"fees":[{"amount":1},null]}"#, "$.fees[1]", "invalid type: null"),
        (r#"{"fees":[{"amount":1},7,8]}"#, "$.fees[1]", "invalid type: integer"),
        (r#"{"notes":"\",[{\\","number":true}"#, "$.number", "invalid type: boolean"),
        (
            "{\n \"notes\": \"é\",\n \"fees\": [\n  {\"amount\": 1.5}\n ]\n}",
            "$.fees[0].amount",
            "u8",
        ),
        (r#"{"fees":[{"amount":"#, "$.fees[0].amount", "EOF"),
        ("seven", "$", "expected value"),
        ("{} {}", "$", "trailing characters"),
    ];
    for (data, expected_path, expected_reason) in cases {
        let (path, reason) = path_and_reason(data);
        assert_eq!(path, expected_path, "{data}: {reason}");
        assert!(reason.contains(expected_reason), "{data}: {reason}");
    }
}

#[test]
fn an_error_stays_short_for_huge_or_deep_data() {
    let (_, reason) = path_and_reason(&format!(r#"{{"number":"{}"}}"#, "é".repeat(1 << 16)));
    assert!(reason.chars().count() <= 200 && reason.contains("expected u32"), "{reason}");
    let deep = format!(r#"{{"notes":{}{}}}"#, "[".repeat(10_000), "]".repeat(10_000));
    let (path, reason) = path_and_reason(&deep);
    assert_eq!(path, format!("$.notes{}…", "[0]".repeat(15)));
    assert!(reason.contains("recursion limit"), "{reason}");
}
