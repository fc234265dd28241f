//! A topic with schema validation stores only valid records, and an invalid record does not harm the
//! other records of its batch.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::{Client, Codec, Effect, Error, ErrorCode, NewRecord, NewTopic, TopicChange};
use quipu_kafka_wire::KafkaError;
use quipu_testkit::{DevNode, KafkaConnection, SharedCluster, metrics, read_all, until};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{TimestampMs, limits};

use crate::cli::operator::Operator;
use crate::kafka::requests::{produce, produce_request};

const WAIT: Duration = Duration::from_secs(60);
const CASE: &str = r#"{"title": "CaseFiled", "type": "object", "required": ["case_id"],
    "properties": {"case_id": {"type": "string"}}}"#;
const VALID: &str = r#"{"case_id":"A-1"}"#;
const INVALID: &str = r#"{"case_id":17}"#;

async fn register(client: &Client, subject: &str, format: SchemaFormat, text: &str) -> Result<u32> {
    let new = NewSchema::new(subject, SchemaSource::new(format, text));
    Ok(client.schemas().register(new).await?.schema.id)
}

/// Creates a topic with one partition and these settings.
async fn create(client: &Client, name: &str, settings: &[(&str, &str)]) -> Result<()> {
    let topic = settings.iter().fold(NewTopic::new(name), |topic, (key, it)| topic.set(*key, *it));
    client.admin().create_topic(topic).await?;
    Ok(())
}

/// A value with the prefix of Confluent's serializers.
fn prefixed(id: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), value.as_ref()].concat()
}

fn with_schema(topic: &str, id: u32, value: impl quipu_client::IntoPayload) -> NewRecord {
    NewRecord::new(topic, value).header("ce_dataschema", format!("/schemas/ids/{id}"))
}

/// Checks that the record is rejected with a message that contains `expected`.
async fn is_rejected(client: &Client, record: NewRecord, expected: &str) -> Result<()> {
    let error =
        client.publish(record).await.err().with_context(|| format!("stored: {expected}"))?;
    ensure!(error.code() == Some(ErrorCode::InvalidRecord), "{expected}: {error}");
    ensure!(error.to_string().contains(expected), "{expected}: {error}");
    Ok(())
}

#[tokio::test]
async fn one_wrong_field_is_named_and_its_999_neighbours_are_stored_once_and_in_order() -> Result<()>
{
    let cluster = SharedCluster::join().await?;
    let (client, topic) = (cluster.client().await?, cluster.topic());
    create(&client, topic, &[("schema-validation", "full")]).await?;
    // The schema is used immediately, so the partition's leader may not have received it yet.
    let id = register(&client, &format!("{topic}-value"), SchemaFormat::Json, CASE).await?;
    let producer = client.producer().batch_bytes(4 << 10).compression(Codec::Zstd).build()?;
    let value =
        |n: u64| if n == 400 { INVALID.to_owned() } else { format!(r#"{{"case_id":"{n}"}}"#) };
    let mut deliveries = Vec::new();
    for number in 0..1_000 {
        deliveries.push(producer.enqueue(with_schema(topic, id, value(number))).await?);
    }
    for (number, delivery) in (0_u64..).zip(deliveries) {
        match delivery.await {
            Ok(receipt) if number != 400 => {
                let expected = number - u64::from(number > 400);
                ensure!(receipt.offset.is_none_or(|at| at == expected), "{number}: {receipt:?}");
            }
            Err(Error::Server(error)) if number == 400 => {
                let expected =
                    format!(r#"CaseFiled (schema {id}): /case_id: 17 is not of type "string""#);
                ensure!(error.message == expected && error.effect == Effect::None, "{error:?}");
                ensure!(
                    error.fields.get("path").is_some_and(|path| path == "/case_id"),
                    "{error:?}"
                );
            }
            other => bail!("record {number}: {other:?}"),
        }
    }
    let stored = read_all(&client, topic).await?.into_iter().map(|record| record.value);
    let expected =
        (0..1_000).filter(|number| *number != 400).map(|it| Some(Bytes::from(value(it))));
    ensure!(stored.eq(expected), "the topic does not have exactly the valid records, in order");
    Ok(())
}

#[tokio::test]
async fn a_record_must_name_a_schema_of_a_subject_that_its_topic_allows() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (client, topic) = (cluster.client().await?, cluster.topic());
    let json = async |subject: &str| {
        let text = format!(r#"{{"title": "{subject}", "type": "object"}}"#);
        register(&client, subject, SchemaFormat::Json, &text).await
    };
    let (filed, closed) = (format!("{topic}.Filed"), format!("{topic}.Closed"));
    let (own, other) = (json(&format!("{topic}-value")).await?, json(&closed).await?);
    let (first, second) = (json(&filed).await?, json(&format!("{filed}.v2")).await?);
    let (listed, fixed) = (format!("{topic}.listed"), format!("{topic}.fixed"));
    let id = ("schema-validation", "id");
    create(&client, topic, &[id]).await?;
    create(&client, &listed, &[id, ("event-types", filed.as_str())]).await?;
    create(&client, &fixed, &[id, ("schema-subject", closed.as_str())]).await?;
    let typed = |topic: &str, name: &str, id| {
        with_schema(topic, id, "{}").header("ce_type", name.to_owned())
    };
    let guid = client.schemas().by_id(own).await?.guid.to_bytes();
    for record in [
        with_schema(topic, own, "id does not check the value"),
        NewRecord::new(topic, prefixed(own, "{}")),
        NewRecord::new(topic, "{}").header("__value_schema_id", [&[1][..], &guid].concat()),
        NewRecord::tombstone(topic, "key"),
        typed(topic, &closed, other),
        typed(&listed, &filed, first),
        typed(&listed, &filed, second).header("ce_eventversion", "2"),
        NewRecord::new(listed.as_str(), prefixed(first, "{}")),
        with_schema(&fixed, other, "{}"),
    ] {
        client.publish(record.clone()).await.with_context(|| format!("{record:?}"))?;
    }
    for (record, expected) in [
        (NewRecord::new(topic, "{}"), "names no schema"),
        (NewRecord::new(topic, ""), "names no schema"),
        (NewRecord::new(topic, vec![0_u8, 0, 0]), "truncated"),
        (NewRecord::new(topic, prefixed(u32::MAX, "{}")), "no schema has the id 4294967295"),
        (NewRecord::new(topic, prefixed(other, "{}")), "not a version of subject"),
        (typed(topic, &filed, other), "not a version of subject"),
        (typed(&listed, &filed, second), "not a version of subject"),
        (typed(&listed, &closed, other), "accepts only the event types"),
        (typed(&fixed, &filed, first), "not a version of subject"),
    ] {
        is_rejected(&client, record, expected).await?;
    }
    ensure!(read_all(&client, topic).await?.len() == 5);
    client.admin().alter_topic(TopicChange::new(topic).reset("schema-validation")).await?;
    until("the topic to accept any record", WAIT, async || {
        Ok(client.publish(NewRecord::new(topic, "{}")).await.map(drop)?)
    })
    .await
}

#[tokio::test]
async fn hostile_values_are_rejected_and_the_node_keeps_serving() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let client = node.client().await?;
    create(&client, "values", &[("schema-validation", "full"), ("event-types", "A,N,P,J")]).await?;
    let texts =
        register(&client, "A", SchemaFormat::Avro, r#"{"type":"array","items":"string"}"#).await?;
    let nulls =
        register(&client, "N", SchemaFormat::Avro, r#"{"type":"array","items":"null"}"#).await?;
    let tree = "syntax = \"proto3\"; message Tree { Tree child = 1; }";
    let tree = register(&client, "P", SchemaFormat::Protobuf, tree).await?;
    let json = register(&client, "J", SchemaFormat::Json, CASE).await?;
    // An Avro block of 2^62 items, and the end of the array.
    let huge = [[0x80; 9].as_slice(), &[0x01, 0x00]].concat();
    let nested = |depth: usize| {
        (0..depth).fold(Vec::new(), |inner: Vec<u8>, _| {
            let mut outer = vec![0x0a];
            prost::encoding::encode_varint(inner.len() as u64, &mut outer);
            [outer, inner].concat()
        })
    };
    let record = |id, value: &[u8]| NewRecord::new("values", prefixed(id, value));
    let hostile = [
        (texts, b"\x02\x06ab".to_vec()),
        (texts, huge.clone()),
        (nulls, huge),
        (tree, [vec![0], nested(200)].concat()),
        // One message index, which is 5.
        (tree, vec![0x02, 0x0a]),
        (json, "[".repeat(10_000).into_bytes()),
        (json, b"{\"case_id\":".to_vec()),
    ];
    for (id, value) in &hostile {
        is_rejected(&client, record(*id, value), &format!("schema {id}")).await?;
    }
    let mut bomb = BatchBuilder::new(TimestampMs::new(0));
    let value = prefixed(json, vec![b' '; limits::BATCH_PLAIN_BYTES_MAX]);
    bomb.push(&Record { value: Some(value.into()), ..Record::default() })?;
    let bomb = quipu_compression::finish(bomb, Codec::Zstd)?.bytes().to_vec();
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    let result = produce(&mut kafka, produce_request("values", Some(bomb))).await?;
    ensure!(result.error_code == KafkaError::MessageTooLarge, "{result:?}");

    client.publish(record(texts, b"\x02\x06abc\x00")).await?;
    client.publish(record(tree, &[vec![0], nested(3)].concat())).await?;
    client.publish(with_schema("values", tree, nested(3))).await?;
    ensure!(read_all(&client, "values").await?.len() == 3);
    let labels = ["reason=\"value\""];
    let counted =
        metrics::at(node.metrics_address(), "quipu_invalid_records_total", &labels).await?;
    ensure!(counted >= 7.0, "{counted} invalid records were counted");
    Ok(())
}

#[tokio::test]
async fn a_kafka_producer_gets_error_87_with_a_bounded_list_of_the_invalid_records() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let client = node.client().await?;
    create(&client, "cases", &[("schema-validation", "full")]).await?;
    let id = register(&client, "cases-value", SchemaFormat::Json, CASE).await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    let mut send = async |values: &[&str]| {
        let mut batch = BatchBuilder::new(TimestampMs::new(0));
        for value in values {
            batch.push(&Record { value: Some(prefixed(id, value).into()), ..Record::default() })?;
        }
        produce(&mut kafka, produce_request("cases", Some(batch.finish_plain().bytes().to_vec())))
            .await
    };
    let result = send(&[VALID, INVALID, VALID, "{}"]).await?;
    let indexes = result.record_errors.iter().map(|error| error.batch_index);
    ensure!(result.error_code.code() == 87 && indexes.eq([1, 3]), "{result:?}");
    let expected = format!("record 1, CaseFiled (schema {id}): /case_id: 17");
    ensure!(
        result.error_message.as_ref().is_some_and(|it| it.starts_with(&expected)),
        "{result:?}"
    );
    ensure!(send(&[INVALID; 1_500]).await?.record_errors.len() == 1_000);
    let result = send(&[VALID]).await?;
    ensure!((result.error_code, result.base_offset) == (KafkaError::None, 0), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn quipu_pub_names_the_latest_schema_and_stops_at_the_first_invalid_line() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (client, topic) = (cluster.client().await?, cluster.topic());
    create(&client, topic, &[("schema-validation", "full")]).await?;
    let quipu = Operator::of(&cluster)?;
    let ended = quipu.run(&["pub", topic, VALID]).await?;
    ensure!(ended.code == Some(3) && ended.stderr.contains("quipu schema register"), "{ended:?}");

    let filed = format!("{topic}.Filed");
    register(&client, &filed, SchemaFormat::Json, CASE).await?;
    register(&client, &format!("{topic}-value"), SchemaFormat::Json, r#"{"type":"array"}"#).await?;
    quipu.run(&["pub", topic, "[]"]).await?.good()?;
    std::fs::write(quipu.home().join("cases"), [VALID, VALID, INVALID, VALID].join("\n"))?;
    let ended = quipu.run(&["pub", topic, "--type", &filed, "--file", "cases"]).await?;
    let names_the_line = ended.stderr.contains("line 3: ") && ended.stderr.contains("/case_id");
    ensure!(ended.code == Some(1) && names_the_line, "{ended:?}");
    ensure!(read_all(&client, topic).await?.len() == 3);

    let typed = format!("{topic}.typed");
    create(&client, &typed, &[("schema-validation", "id"), ("event-types", &filed)]).await?;
    let ended = quipu.run(&["pub", &typed, VALID]).await?;
    let advice = format!("accepts the event types {filed}: name one of them in the header ce_type");
    ensure!(ended.code == Some(3) && ended.stderr.contains(&advice), "{ended:?}");
    let second = ["pub", &typed, VALID, "--type", &filed, "-H", "ce_eventversion=2"];
    let ended = quipu.run(&second).await?;
    let advice = format!("no schema is registered under the subject {filed}.v2");
    ensure!(ended.code == Some(3) && ended.stderr.contains(&advice), "{ended:?}");
    Ok(())
}

#[tokio::test]
async fn quipu_pub_encodes_json_and_the_commands_that_print_records_decode_it() -> Result<()> {
    const FEE: &str = r#"{"amount":89014103211118510720}"#;
    let cluster = SharedCluster::join().await?;
    // `quipu dlq` reads any record of a topic with such a name.
    let (client, topic) = (cluster.client().await?, &format!("{}.dlq", cluster.topic()));
    create(&client, topic, &[]).await?;
    let money =
        r#"{"type":"fixed","name":"Money","size":9,"logicalType":"decimal","precision":20}"#;
    register(&client, topic, SchemaFormat::Avro, money).await?;
    register(&client, &format!("{topic}-key"), SchemaFormat::Avro, r#""string""#).await?;
    let fee = r#"{"type":"record","name":"Fee","fields":[{"name":"amount","type":"Money"}]}"#;
    let fee = SchemaSource::new(SchemaFormat::Avro, fee).reference("Money", topic, 1);
    let id =
        client.schemas().register(NewSchema::new(format!("{topic}-value"), fee)).await?.schema.id;

    let quipu = Operator::of(&cluster)?;
    let ended = quipu.run(&["pub", topic, r#"{"amount":0.5}"#]).await?;
    ensure!(ended.code == Some(1) && ended.stderr.contains("/amount: expected"), "{ended:?}");
    quipu.run(&["pub", topic, "--key", "17", FEE]).await?.good()?;
    quipu.run(&["pub", topic, "--no-encode", "plain"]).await?.good()?;
    client.publish(NewRecord::new(topic.as_str(), prefixed(0x7f7f_7f7f, "x"))).await?;

    let decoded = format!(r#""decoded":{FEE},"schema_id":{id},"decoded_key":"17""#);
    let stored = format!("(hex 00{id:08x}{:018x})", 89_014_103_211_118_510_720_u128);
    let in_json = [&decoded, r#""value":"plain","headers":[]}"#, r#""schema_error":""#];
    let cases: [(&[&str], &[&str]); 5] = [
        (&["replay", topic], &[&format!(r#"key="17" {FEE}"#), "key=- plain", "@2 is not decoded"]),
        (&["replay", topic, "--no-decode"], &[&stored]),
        (&["replay", topic, "-o", "json"], &in_json),
        (&["dlq", "show", topic, "-o", "json"], &in_json),
        (&["sub", topic, "--group", topic, "-n", "1", "-o", "raw"], &[FEE]),
    ];
    for (command, expected) in cases {
        let ended = quipu.run(command).await?.good()?;
        let printed = ended.stdout + &ended.stderr;
        ensure!(expected.iter().all(|it| printed.contains(it)), "{command:?}: {printed}");
    }
    Ok(())
}
