use std::collections::BTreeSet;

use proptest::prelude::*;
use quipu_client::NewRecord;
use serde::{Deserialize, Serialize};

use super::*;
use crate::outgoing::Outgoing;
use crate::{BusError, Event};

const FEE: &str = r#"{"amount":120}"#;
const TYPE: (&str, &str) = ("ce_type", "Fee");

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct Fee {
    amount: u32,
}

#[derive(Debug, Event, Serialize, Deserialize)]
#[event(topic = "fines", key = ticket, version = 3)]
struct Fine {
    ticket: String,
}

fn record(headers: &[(&str, &str)], value: impl AsRef<[u8]>) -> Record {
    let empty = NewRecord::new("fees", value.as_ref().to_vec());
    stored(headers.iter().fold(empty, |it, (key, value)| it.header(*key, (*value).to_owned())))
}

fn stored(record: NewRecord) -> Record {
    let NewRecord { topic, key, value, headers, .. } = record;
    Record {
        topic,
        partition: 3,
        offset: 17,
        timestamp: TimestampMs::new(5),
        key,
        value,
        headers,
        is_in_store: false,
    }
}

fn structured(value: impl AsRef<[u8]>) -> Record {
    record(&[("content-type", "Application/CloudEvents+JSON; charset=utf-8")], value)
}

fn written(event: Outgoing) -> Record {
    stored(event.into_record("fees", "desk").unwrap().1)
}

fn read(record: &Record) -> AnyEvent {
    AnyEvent::read(record, None).unwrap()
}

#[track_caller]
fn assert_rejected(record: &Record, expected: &str) {
    let error = AnyEvent::read(record, None).expect_err(expected).to_string();
    assert!(error.contains(expected) && error.len() < 400, "{error}");
}

#[test]
fn an_event_is_written_as_plain_json_with_cloudevents_headers() {
    let event = Outgoing::encode(&Fee { amount: 120 }).unwrap();
    let id = event.envelope.id.to_string();
    let headers = [
        ("ce_specversion", "1.0"),
        ("ce_id", &id),
        ("ce_source", "desk"),
        TYPE,
        ("content-type", "application/json"),
        ("ce_correlationid", &id),
    ];
    assert_eq!(written(event), record(&headers, FEE));
}

#[test]
fn version_tenant_and_user_are_read_back() {
    let fine = Outgoing::encode(&Fine { ticket: "T-1".into() }).unwrap();
    let record = written(fine.with_tenant("north".into()).with_user("ana".into()));
    let Meta { version, tenant, user, source, .. } = read(&record).meta;
    assert_eq!((version, source.as_deref()), (3, Some("desk")));
    assert_eq!((tenant.as_deref(), user.as_deref()), (Some("north"), Some("ana")));
    assert_eq!(record.header("ce_authtype"), Some(Some(&"app_user".into())));
    assert_eq!(record.key, Some("T-1".into()), "the key of the type takes precedence");
    let fee = Outgoing::encode(&Fee { amount: 1 }).unwrap().with_tenant("north".into());
    assert_eq!(written(fee).key, Some("north".into()));
}

#[test]
fn an_attribute_that_a_reader_would_reject_is_not_written() {
    let fee = Outgoing::encode(&Fee { amount: 1 }).unwrap();
    let wrong = [
        (fee.clone().with_tenant(String::new()), "desk", "tenant is null or empty"),
        (fee.clone().with_user("x".repeat(513)), "desk", "authid has 513 bytes; at most 512"),
        (fee, "", "source is null or empty"),
    ];
    for (event, source, expected) in wrong {
        let error = event.into_record("fees", source).unwrap_err();
        assert!(matches!(error, BusError::Envelope(_)), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn generated_ids_are_distinct_version_7_uuids() {
    let generate = || (0..2_000).map(|_| EventId::generate()).collect::<Vec<_>>();
    let other_thread = std::thread::spawn(generate);
    let ids: BTreeSet<_> = generate().into_iter().chain(other_thread.join().unwrap()).collect();
    assert_eq!(ids.len(), 4_000);
    let version = |id: &EventId| uuid::Uuid::parse_str(id.as_str()).unwrap().get_version_num();
    assert!(ids.iter().all(|id| version(id) == 7));
}

#[tokio::test]
async fn an_event_published_while_another_is_handled_continues_its_chain() {
    let handled = [
        (record(&[TYPE, ("ce_id", "E-2"), ("ce_correlationid", "C-1")], FEE), "C-1", "E-2"),
        (record(&[TYPE], FEE), "fees/3@17", "fees/3@17"),
    ];
    for (record, correlation, cause) in handled {
        let context = read(&record).meta.trace_context();
        let next = context.scope(async { Outgoing::encode(&Fee { amount: 1 }) }).await;
        let meta = read(&written(next.unwrap())).meta;
        assert_eq!(meta.correlation_id, correlation);
        assert_eq!(meta.causation_id.unwrap().as_str(), cause);
    }
}

#[test]
fn an_added_envelope_keeps_the_headers_of_the_record() {
    let own = NewRecord::new("fees", FEE).header("ce_id", "E-1").header("ce_eventversion", "2");
    let meta = read(&stored(add_envelope(own, "desk", "Fee").unwrap())).meta;
    assert_eq!((meta.id.as_str(), &*meta.correlation_id, meta.version), ("E-1", "E-1", 2));
}

#[test]
fn the_first_rule_that_matches_gives_the_type() {
    let tagged = r#"{"type":"InValue","data":{"amount":120}}"#;
    let prefixed = |json: &str| [&[0, 0, 0, 0, 42], json.as_bytes()].concat();
    let cases = [
        (record(&[("content-type", STRUCTURED_JSON), TYPE], tagged), "InValue", FEE),
        (record(&[TYPE], tagged), "Fee", tagged),
        (record(&[], prefixed(tagged)), "InValue", FEE),
        (record(&[], prefixed(FEE)), "Only", FEE),
        (record(&[], tagged), "InValue", FEE),
        (record(&[], r#" {"type":"Flat","a":1}"#), "Flat", r#" {"type":"Flat","a":1}"#),
        (record(&[], FEE), "Only", FEE),
        (record(&[], r#"{"type":7}"#), "Only", r#"{"type":7}"#),
    ];
    for (record, event_type, data) in cases {
        let event = AnyEvent::read(&record, Some("Only")).unwrap();
        assert_eq!((&*event.meta.event_type, event.data()), (event_type, data.as_bytes()));
    }
    let schema = read(&record(&[TYPE], prefixed(FEE))).meta.schema;
    assert_eq!(schema.as_deref(), Some("/schemas/ids/42"));
}

#[test]
fn a_structured_event_has_its_attributes_and_data_in_the_value() {
    let event = read(&structured(
        r#"{"specversion":"1.0","id":"E-1","type":"Fee","source":"/desk","eventversion":1,
            "time":"1970-01-01T01:00:01+01:00","tenant":null,"other":[1],"data":{"amount":120}}"#,
    ));
    let Meta { id, source, time, tenant, .. } = event.meta();
    assert_eq!((id.as_str(), source.as_deref(), time.get()), ("E-1", Some("/desk"), 1_000));
    assert_eq!((tenant, event.decode()), (&None, Ok(Fee { amount: 120 })));
    assert_eq!(read(&structured(r#"{"type":"A","data_base64":"/wA="}"#)).data(), [0xff, 0]);
    let text = structured(r#"{"type":"A","datacontenttype":"text/plain","data":"a\nb"}"#);
    assert_eq!(read(&text).data(), b"a\nb");
    assert!(has_envelope(&text) && !has_envelope(&record(&[], r#"{"type":"A"}"#)));
}

#[test]
fn a_structured_event_without_a_content_type_keeps_its_attributes() {
    let value = r#"{"specversion":"1.0","id":"E-1","type":"Fee","eventversion":2,"data":{}}"#;
    let event = read(&record(&[], value));
    assert_eq!((event.meta.id.as_str(), event.meta.version, event.data()), ("E-1", 2, &b"{}"[..]));
}

#[test]
fn a_structured_event_gets_no_second_envelope() {
    let own = NewRecord::new("fees", FEE).header("content-type", STRUCTURED_JSON);
    let error = add_envelope(own, "desk", "Fee").unwrap_err();
    assert!(error.to_string().contains("has its own type"), "{error}");
}

#[test]
fn binary_data_that_resembles_a_schema_prefix_stays_intact() {
    let value = [0, 0, 0, 0, 42, b'{', 1];
    let event = read(&record(&[TYPE, ("content-type", "application/octet-stream")], value));
    assert_eq!((event.data(), &event.meta.schema), (&value[..], &None));
}

#[test]
fn an_invalid_origin_is_not_used_as_the_id() {
    for origin in ["", &"x".repeat(513)] {
        let event = read(&record(&[TYPE, (quipu_worker::REDRIVE_ORIGIN, origin)], FEE));
        assert_eq!(event.meta.id.as_str(), "fees/3@17");
    }
}

#[test]
fn missing_attributes_come_from_the_record() {
    let Meta { id, version, time, source, .. } = read(&record(&[TYPE], FEE)).meta;
    assert_eq!((id.as_str(), version, time.get(), source), ("fees/3@17", 1, 5, None));
}

#[test]
fn an_invalid_header_is_rejected_by_name() {
    let (long, huge) = ("x".repeat(64 << 10), "x".repeat(1 << 20));
    let cases = [
        (("ce_id", ""), "id is null or empty"),
        (("ce_id", &long), "id has 65536 bytes; at most 512"),
        (("ce_correlationid", &huge), "correlationid has 1048576 bytes; at most 256"),
        (("ce_specversion", "0.3"), "specversion is \"0.3\"; it must be 1.0"),
        (("ce_eventversion", "-1"), "eventversion is \"-1\"; it must be a number from 1"),
        (("ce_eventversion", "0"), "it must be a number from 1"),
        (("ce_eventversion", "4294967296"), "it must be a number from 1"),
        (("ce_time", "yesterday"), "time is \"yesterday\""),
        (("content-type", "application/cloudevents+avro"), "+avro\" is not supported"),
        (("content-type", "application/cloudevents-batch+json"), "is not supported"),
    ];
    for (header, expected) in cases {
        assert_rejected(&record(&[TYPE, header], FEE), expected);
    }
    assert_rejected(&record(&[TYPE, ("ce_id", "a"), ("ce_id", "a")], FEE), "id is given twice");
    let typed =
        |value| Record { headers: vec![RecordHeader::new("ce_type", value)], ..record(&[], FEE) };
    assert_rejected(&typed(None), "type is null or empty");
    assert_rejected(&typed(Some(vec![0xff; 9_999].into())), "it must be UTF-8 text");
}

#[test]
fn a_record_may_have_65536_headers_but_no_more() {
    let mut record = record(&[TYPE], FEE);
    record.headers.resize(65_536, RecordHeader::new("other", None));
    assert_eq!(read(&record).decode(), Ok(Fee { amount: 120 }));
    record.headers.push(RecordHeader::new("other", None));
    assert_rejected(&record, "65537 headers; at most 65536");
}

#[test]
fn an_invalid_structured_event_is_rejected_with_the_cause() {
    let long_id = format!(r#"{{"type":"A","id":"{}"}}"#, "x".repeat(64 << 10));
    let cases = [
        ("", "EOF"),
        (r#"{"type":"A","data":{"amo"#, "EOF while parsing a string at line 1 column 24"),
        (r#"{"type":"A"} {}"#, "trailing characters"),
        (r#"[{"type":"A"}]"#, "expected a JSON object"),
        (r#"{"data":1}"#, "no field \"type\""),
        (r#"{"type":7}"#, "type is \"7\"; it must be a JSON string"),
        (r#"{"type":"A","id":""}"#, "id is null or empty"),
        (&long_id, "id has 65536 bytes"),
        (r#"{"type":"A","id":"a","id":"b"}"#, "id is given twice"),
        (r#"{"type":"A","data":1,"data":2}"#, "data is given twice"),
        (r#"{"type":"A","specversion":"0.3"}"#, "it must be 1.0"),
        (r#"{"type":"A","eventversion":-1}"#, "it must be a number from 1"),
        (r#"{"type":"A","data":1,"data_base64":"AA=="}"#, "both data and data_base64"),
        (r#"{"type":"A","data_base64":"!"}"#, "not Base64"),
    ];
    for (value, expected) in cases {
        assert_rejected(&structured(value), expected);
    }
}

#[test]
fn a_record_that_matches_no_rule_has_no_type() {
    for value in ["", "text", r#"["Fee",{}]"#, r#"{"type":7}"#, r#"{"type":"Fee""#, FEE] {
        assert_eq!(
            AnyEvent::read(&record(&[], value), None),
            Err(EnvelopeError::NoType),
            "{value}"
        );
    }
    for avro in [record(&[], [0, 0, 0, 0, 42, 2]), record(&[(SCHEMA_HEADER, "id")], [2])] {
        assert_eq!(AnyEvent::read(&avro, None), Err(EnvelopeError::OnlySchema));
    }
}

#[test]
fn ten_thousand_levels_do_not_overflow_the_stack() {
    let deep = "[".repeat(10_000) + &"]".repeat(10_000);
    let value = format!(r#"{{"type":"Fee","other":{deep},"data":{{"amount":{deep}}}}}"#);
    for record in [structured(&value), record(&[], &value)] {
        let error = read(&record).decode::<Fee>().unwrap_err();
        assert!(error.to_string().contains("invalid at $.amount"), "{error}");
    }
    assert_rejected(&structured(format!(r#"{{"type":{deep}}}"#)), "it must be a JSON string");
}

#[test]
fn an_event_is_decoded_only_as_its_own_type_format_and_version() {
    let name = Fee::NAME;
    let cases = [
        (
            record(&[("ce_type", "Fine")], FEE),
            DecodeError::OtherType { name, found: "Fine".into() },
        ),
        (
            record(&[TYPE, ("ce_eventversion", "999")], FEE),
            DecodeError::NewerVersion { name, found: 999, known: 1 },
        ),
        (
            record(&[TYPE, ("content-type", "application/avro")], FEE),
            DecodeError::ContentType { name, found: "application/avro".into() },
        ),
        (Record { value: None, ..record(&[TYPE], "") }, DecodeError::NoData { name }),
    ];
    for (record, expected) in cases {
        assert_eq!(read(&record).decode::<Fee>(), Err(expected));
    }
}

proptest! {
    #[test]
    fn a_damaged_value_causes_no_panic(at in 0..70_usize, cut in 0..20_usize, bytes: Vec<u8>) {
        let valid = r#"{"type":"Fee","id":"é","data":{"a":[{"b":"\""}],"amount":1},"eventversion":1,"x":[1,2,3,4,5]}"#;
        let mut value = valid.as_bytes().to_vec();
        value.splice(at..at + cut, bytes.into_iter().take(3));
        for record in [structured(&value), record(&[], &value)] {
            let _ = AnyEvent::read(&record, Some("Fee")).map(|event| event.decode::<Fee>());
        }
    }
}

#[test]
fn the_ids_of_replies_are_those_of_the_documented_vectors() {
    #[derive(Deserialize)]
    struct Vector {
        position: u64,
        group: String,
        handled: [String; 5],
        reply: [String; 3],
        id: String,
    }

    let page = include_str!("../../../../../docs/formats/envelope.md");
    let lines: Vec<_> = page.lines().filter(|it| it.starts_with(r#"{"position""#)).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let vector: Vector = serde_json::from_str(line).unwrap();
        let [topic, key, event_type, source, id] = vector.handled;
        let mut handled = NewRecord::new(topic.as_str(), FEE)
            .key(key)
            .header("ce_type", event_type)
            .header("ce_id", id);
        if !source.is_empty() {
            handled = handled.header("ce_source", source);
        }

        let [topic, key, event_type] = &vector.reply;
        let event = read(&stored(handled));
        let id = event.meta().reply_id(
            &vector.group,
            vector.position,
            topic,
            key.as_bytes(),
            event_type,
        );
        assert_eq!(id.as_str(), vector.id, "{line}");
    }
}
