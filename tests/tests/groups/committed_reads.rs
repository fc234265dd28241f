//! No reader shows a marker, or a record of an aborted or open transaction.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::queue::NewQueue;
use quipu_client::{Client, NewRecord, NewTopic, TimestampMs};
use quipu_proto::v1;
use quipu_proto::v1::log_client::LogClient;
use quipu_proto::v1::transactions_client::TransactionsClient;
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{ProducerEpoch, ProducerId, Sequence};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::timeout;

use crate::cli::operator::Operator;
use crate::groups::harness::WAIT;
use crate::groups::sinks::stored;

const TOPIC: &str = "fees";

/// Writes `[number]` in a transaction of the id `pay-NUMBER`, which stays open without `commit`.
pub(crate) async fn write(
    cluster: &Cluster,
    topic_id: &Bytes,
    number: u64,
    commit: Option<bool>,
) -> Result<()> {
    let url = format!("http://{}", cluster.nodes()[0].client_address());
    let (node, id) = (TransactionsClient::connect(url.clone()).await?, format!("pay-{number}"));
    let init = v1::InitTransactionsRequest {
        transactional_id: id.clone(),
        transaction_timeout_ms: 3_600_000,
        ..<_>::default()
    };
    let given = until("a producer", WAIT, async || {
        let response = node.clone().init(init.clone()).await?.into_inner();
        response.producer.with_context(|| format!("{response:?}"))
    });
    let given = given.await?;
    let partition =
        v1::TopicPartitions { topic_id: topic_id.clone(), partitions: vec![0], ..<_>::default() };
    let add = v1::AddToTransactionRequest {
        transactional_id: id.clone(),
        producer: Some(given),
        partitions: vec![partition],
        group: "payers".to_owned(),
        timeout_ms: 0,
    };
    let added = node.clone().add(add).await?.into_inner();
    ensure!(added.error.is_none(), "{added:?}");

    let timestamp: TimestampMs = quipu_client::framework::wall();
    let mut batch = BatchBuilder::new(timestamp);
    batch.push(&Record {
        timestamp,
        value: Some(format!("[{number}]").into()),
        ..<_>::default()
    })?;
    let mut batch = batch.finish_plain();
    let epoch = ProducerEpoch::new(given.epoch.try_into()?);
    batch.set_producer(ProducerId::new(given.id), epoch, Sequence::new(0))?;
    batch.set_transactional();
    let (topic_id, records) = (topic_id.clone(), batch.bytes().clone());
    let batches = vec![v1::ProduceBatch { topic_id, partition: 0, records }];
    let requests = futures::stream::iter([v1::ProduceRequest { batches, ..<_>::default() }]);
    let mut responses = LogClient::connect(url).await?.produce(requests).await?.into_inner();
    let response = responses.message().await?.context("no response")?;
    ensure!(response.results.first().is_some_and(|it| it.error.is_none()), "{response:?}");

    let Some(commit) = commit else { return Ok(()) };
    let end = v1::EndTransactionRequest {
        transactional_id: id,
        producer: Some(given),
        number: added.number,
        commit,
        timeout_ms: 0,
    };
    let ended = node.clone().end(end).await?.into_inner();
    ensure!(ended.error.is_none(), "{ended:?}");
    Ok(())
}

fn number(record: &quipu_client::Record) -> Result<u64> {
    Ok(serde_json::from_slice::<[u64; 1]>(record.value.as_deref().unwrap_or_default())?[0])
}

async fn http(cluster: &Cluster, method: &str, path: &str) -> Result<Value> {
    let url = format!("{}/v1/{path}", cluster.http_url(1));
    let mut curl = Command::new("curl");
    curl.env_clear().args(["-qsS", "-HContent-Type: application/json", "-X", method, &url]);
    Ok(serde_json::from_slice(&curl.output().await?.stdout)?)
}

/// Checks that the readers which end by themselves show exactly these numbers.
async fn check_readers(cluster: &Cluster, client: &Client, expected: &[u64]) -> Result<()> {
    let operator = Operator::of(cluster)?;
    let expected = Vec::from_iter(expected.iter().map(|number| json!([number])));
    let replayed = read_all(client, TOPIC).await?;
    let replayed =
        replayed.iter().map(|it| Ok(json!([number(it)?]))).collect::<Result<Vec<_>>>()?;
    ensure!(replayed == expected, "{replayed:?}");
    let name = format!("all-{}", expected.len());
    for command in [
        "sub fees --from start --until end -o json".to_owned(),
        format!("sub fees --group {name} --from start --until end -o json"),
        format!("sub fees --queue {name} --until end -o json"),
        "export fees".to_owned(),
    ] {
        let ran = operator.run(&Vec::from_iter(command.split(' '))).await?;
        let is_noted = ran.stderr.contains("an open transaction hides the last 2 offsets");
        ensure!(is_noted != expected.contains(&json!([8])), "quipu {command}: {ran:?}");
        // A group or a queue gets the hidden records in its next run.
        let code = if is_noted && !command.contains(&name) { 7 } else { 0 };
        ensure!(ran.code == Some(code), "quipu {command}: {ran:?}");
        let printed = ran.stdout;
        let lines = printed.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        let values = lines.iter().filter(|it| it.get("offset").is_some()).map(|it| &it["value"]);
        ensure!(values.eq(&expected), "quipu {command} printed {printed}");
    }
    let queue = operator.run(&["queue", "describe", &name, "-o", "json"]).await?.good()?.json()?;
    ensure!((queue["state"] == "awaits-transaction") != expected.contains(&json!([8])), "{queue}");
    if queue["state"] == "awaits-transaction" {
        until("the age of the hidden record", WAIT, async || {
            let queue = client.queues().describe(Some(TOPIC), Some(name.as_str())).await?.remove(0);
            ensure!(queue.partitions.iter().any(|it| it.unsettled_age_ms > 0), "no age");
            Ok(())
        })
        .await?;
    }
    for (method, path) in [
        ("GET", "topics/fees/records".to_owned()),
        ("POST", format!("groups/http-{name}/receive?topic=fees")),
    ] {
        let page = http(cluster, method, &path).await?;
        let records = page["records"].as_array().with_context(|| format!("{page}"))?;
        ensure!(records.iter().map(|it| &it["value"]).eq(&expected), "{path}: {page}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_only_committed_records_and_an_operators_abort_releases_them() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let cluster = Cluster::start_with_http(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let admin = client.admin();
    admin.create_topic(NewTopic::new(TOPIC)).await?;
    let id = quipu_client::framework::topic(&client, TOPIC).await?.id.to_bytes().to_vec().into();
    // Each number is its offset. The markers are at 1, 3 and 6.
    write(&cluster, &id, 0, Some(true)).await?;
    write(&cluster, &id, 2, Some(false)).await?;
    client.publish(NewRecord::new(TOPIC, "[4]")).await?;
    write(&cluster, &id, 5, Some(false)).await?;
    write(&cluster, &id, 7, None).await?;
    client.publish(NewRecord::new(TOPIC, "[8]")).await?;

    let (file, lake) = (operator.home().join("sinks.yaml"), operator.home().join("lake"));
    let sink = format!("{{name: lake, topics: [fees], file: {{to: {lake:?}, roll-time: 1s}}}}");
    std::fs::write(&file, format!("sinks: [{sink}]"))?;
    let _sink = operator.command(&["sink", "run", &file.display().to_string()])?.spawn()?;
    client.queues().declare(NewQueue::new(TOPIC, "jobs")).await?;
    let mut receiver = client.queues().receiver([(TOPIC, "jobs")]);
    let mut consumer = client.subscribe([TOPIC]).group("sms").join().await?;
    let mut pipe = client.subscribe([TOPIC]).group("billing").transactional("billing").await?;
    let mut piped = Vec::new();
    // Checks the next records of the readers that wait, and that they then reach `end`.
    let mut follow = async |numbers: &[u64], end: u64| {
        for &expected in numbers {
            let message = timeout(WAIT, consumer.next()).await?.context("the consumer ended")??;
            ensure!(number(&message)? == expected, "{message:?}");
            message.ack().await?;
            let locked = receiver.receive(1, WAIT).await?.pop().context("no record")?;
            ensure!(number(&locked.record)? == expected, "{locked:?}");
        }
        let reached = until("the positions", WAIT, async || {
            for group in ["sms", "billing", "sink.lake"] {
                let group = admin.describe_group(group).await?;
                let is_at_end = |it: &quipu_client::GroupPartition| {
                    it.lag == it.end.map(|last| last - end) && it.committed == Some(end)
                };
                ensure!(group.partitions.first().is_some_and(is_at_end), "{group:?}");
            }
            Ok(())
        });
        let stepping = async {
            loop {
                let step = pipe.step(9, async |records, _| {
                    piped.extend(records.iter().map(|it| it.offset));
                    Ok(())
                });
                step.await?;
            }
        };
        tokio::select! {
            reached = reached => reached?,
            message = consumer.next() => anyhow::bail!("the consumer got {message:?}"),
            failed = stepping => return failed,
        }
        ensure!(receiver.receive(1, Duration::ZERO).await?.is_empty());
        anyhow::Ok(())
    };
    Box::pin(follow(&[0, 4], 7)).await?;
    check_readers(&cluster, &client, &[0, 4]).await?;
    for (offset, count) in [(0, 1), (1, 0), (2, 0), (7, 0)] {
        let id = format!("fees/0@{offset}");
        let found = operator.run(&["find", "--id", &id, "-o", "json"]).await?;
        let (code, report) = (found.code, found.json()?);
        ensure!(code == Some(7) && report["partitions_searched"] == 0, "{offset}: {report}");
        ensure!(report["events"].as_array().map(Vec::len) == Some(count), "{offset}: {report}");
    }
    let exported = operator.run(&["audit", "export", "--correlation", "fees/0@8"]).await?;
    ensure!(exported.code == Some(7), "{exported:?}");

    // An offset behind the open transaction is a valid position, unlike one above the end.
    for (offset, is_valid) in [("9", true), ("10", false)] {
        let read = operator.run(&["sub", TOPIC, "--from", offset, "--until", "end"]).await?;
        let code = if is_valid { 7 } else { 1 };
        ensure!(read.code == Some(code) && read.stdout.is_empty(), "{read:?}");
        let page = http(&cluster, "GET", &format!("topics/fees/records?from={offset}")).await?;
        ensure!((page["records"] == json!([])) == is_valid, "{page}");
    }
    operator.run(&["group", "reset", "all-2", "--to", "8", "--yes"]).await?.good()?;
    ensure!(admin.fetch_offsets("all-2").await?.values().map(|it| it.offset).eq([8]));

    let listed = operator.run(&["transaction", "list", "-o", "json"]).await?.good()?.json()?;
    let open = listed.as_array().into_iter().flatten().find(|it| it["id"] == "pay-7");
    let open = open.with_context(|| format!("{listed}"))?;
    ensure!(open["topics"] == json!([{"topic": TOPIC, "partitions": [0]}]), "{open}");
    ensure!(open["state"] == "open" && open["age_ms"].as_u64() > Some(0), "{open}");
    let table = operator.run(&["transaction", "list"]).await?.good()?.stdout;
    ensure!(["pay-7", "fees/0", "payers"].iter().all(|it| table.contains(it)), "{table}");
    ensure!(operator.run(&["transaction", "abort", "pay-7"]).await?.code == Some(2));
    for (id, code) in [("", 2), ("pay-1", 3), ("pay-0", 6), ("pay-7", 0)] {
        let aborted = operator.run(&["transaction", "abort", id, "--yes"]).await?;
        ensure!(aborted.code == Some(code), "{id:?}: {aborted:?}");
    }
    Box::pin(follow(&[8], 10)).await?;
    check_readers(&cluster, &client, &[0, 4, 8]).await?;
    ensure!(piped == [0, 4, 8] && stored(&lake.join(TOPIC))? == piped, "{piped:?}");
    // No record is hidden any more, so a marker or an aborted record is known to be no event.
    for (offset, code) in [(1, 3), (2, 3), (7, 3), (8, 0)] {
        let found = operator.run(&["find", "--id", &format!("fees/0@{offset}")]).await?;
        ensure!(found.code == Some(code), "{offset}: {found:?}");
    }

    // As a dead-letter topic, it has nothing open once its three records are discarded.
    admin.commit_offsets(quipu_types::dead_letters::GROUP, [(TOPIC, 0, 0)]).await?;
    let letters = quipu_worker::DeadLetters::new(&client);
    let mut open = letters.open(TOPIC).await?;
    while let Some(letter) = open.next().await {
        letters.discard(&[letter?]).await?;
    }
    let topics = letters.topics().await?;
    ensure!(topics.iter().map(|it| it.open).eq([0]), "{topics:?}");
    // A marker without a dead letter next to it is settled too.
    admin.commit_offsets(quipu_types::dead_letters::GROUP, [(TOPIC, 0, 9)]).await?;
    ensure!(letters.topics().await?[0].open > 0);
    operator.run(&["dlq", "discard", TOPIC, "--yes"]).await?.good()?;
    ensure!(letters.topics().await?[0].open == 0);
    cluster.end();
    Ok(())
}
