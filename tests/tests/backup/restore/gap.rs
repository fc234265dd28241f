//! `--offset-gap`.

use std::fs;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{Delayed, NewQueue};
use quipu_client::stream::Expected;
use quipu_client::{Client, NewRecord, NewTopic, OutOfRange, Start};
use quipu_insight::extent::Extent;
use quipu_insight::summary::Summary;
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_testkit::{read_all, until};
use quipu_worker::DeadLetters;

use super::{WAIT, checksums, expect, positions};
use crate::backup::{cluster_of, create, data_files, newest, publish};
use crate::cli::operator::Operator;

/// It takes three batches.
const GAP: u64 = 5_000_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_count_includes_a_gap() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let operator = Operator::of(&cluster)?;
    let mut client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    client.queues().declare(NewQueue::new("fees", "q")).await?;
    publish(&client, "fees", 0..3).await?;
    client.admin().commit_offsets("g", [("fees", 0, 0)]).await?;
    // The second backup must keep the first gap.
    for location in ["a", "b"] {
        expect(&operator, &format!("backup create {location} --exclude __audit"), 0, "").await?;
        client.admin().delete_topic("fees").await?;
        let restore = format!("backup restore {location} -y --topic fees --offset-gap {GAP}");
        expect(&operator, &restore, 0, "plus").await?;
        client = cluster.client().await?;
        publish(&client, "fees", 0..1).await?;
    }

    let end = 5 + 2 * GAP;
    until("every count to be 5", WAIT, async || {
        for (name, count) in Box::pin(counts(&client, end)).await? {
            ensure!(count == 5, "{name} is {count}");
        }
        Ok(())
    })
    .await?;
    assert_eq!(client.reader("fees").from(Start::Last(3)).find_starts().await?[&0], 2);

    // Only the last event remains. A reader in the gap before it has missed nothing.
    client.admin().force_delete_records("fees", 0, Some(end - 1)).await?;
    let queue = client.queues().describe(Some("fees"), Some("q")).await?.remove(0);
    assert_eq!(queue.sum(|it| it.lost), 4);
    let reader = client.reader("fees").on_out_of_range(OutOfRange::Fail);
    let mut reader = reader.from(Start::Offset(4 + GAP)).open().await?;
    assert_eq!(reader.next().await.context("no event")??.offset, end - 1);
    Ok(())
}

/// Each figure that counts all events of the topic `fees`, which ends at `end`.
async fn counts(client: &Client, end: u64) -> Result<Vec<(&'static str, u64)>> {
    let topic = client.admin().describe_topic("fees").await?;
    let group = client.admin().describe_group("g").await?;
    let queue = client.queues().describe(Some("fees"), Some("q")).await?.remove(0);
    let purges = client.queues().preview_purge(&queue.queue, Delayed::Drop).await?;
    let extent = Extent::of(client, "fees", &[]).await?;
    let summary = Summary::all(client).await?;
    Ok(vec![
        ("the described count", topic.partitions[0].gaps.count(0..end)),
        ("the lag", group.partitions.iter().filter_map(|it| it.lag).sum()),
        ("the queue's length", queue.unsettled()),
        ("the purge's count", purges[0].dropped),
        ("the extent's length", extent.len()),
        ("the summary's count", summary.topics.get("fees").context("no topic")?.records),
        ("the summary's lag", summary.groups.get("g").context("no group")?.lag),
    ])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_stores_dead_letters_and_backups_continue_after_each_of_three_gaps() -> Result<()> {
    let mut cluster = cluster_of(1).await?;
    let mut client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    client.admin().create_topic(NewTopic::store("cases").partitions(2)).await?;
    client.queues().declare(NewQueue::new("fees", "q")).await?;
    publish(&client, "fees", 0..5).await?;
    client.admin().commit_offsets("g", [("fees", 0, 5)]).await?;
    client.admin().force_delete_records("fees", 0, None).await?;
    client.admin().create_topic(NewTopic::new("fees.dlq")).await?;
    publish(&client, "fees.dlq", 0..2).await?;
    client.admin().commit_offsets("quipu.dlq", [("fees.dlq", 0, 0)]).await?;
    let event = |id: u64| vec![NewRecord::new("cases", "x").header("ce_id", id.to_string())];
    client.streams().append("cases", "a", Expected::NoStream, event(0)).await?;
    let mut offsets = Vec::new();
    for round in 1..=3 {
        let end = 5 + (round - 1) * (GAP + 1);
        client.admin().commit_offsets("idle", [("fees", 0, end)]).await?;
        let target = cluster_of(1).await?;
        let operator = Operator::of(&target)?;
        create(&Operator::of(&cluster)?, operator.home().join("b")).await?;
        std::mem::replace(&mut cluster, target).end();
        expect(&operator, &format!("backup restore b -y --offset-gap {GAP}"), 0, "plus").await?;
        cluster.kill_all()?;
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        client = cluster.client().await?;
        assert_eq!(positions(&client, "g").await?[0].1, 5 + GAP);
        until("no lag in the gap", WAIT, async || {
            ensure!(client.admin().describe_group("idle").await?.partitions[0].lag == Some(0));
            Ok(())
        })
        .await?;
        assert_eq!(DeadLetters::new(&client).topics().await?[0].open, 2);
        let again = "backup create c --exclude __audit -o json";
        expect(&operator, again, 0, "").await?;
        assert_eq!(expect(&operator, again, 0, "").await?.json()?["uploaded_objects"], 0);
        let queues = client.queues();
        until("an empty queue", WAIT, async || {
            ensure!(queues.describe(Some("fees"), Some("q")).await?[0].unsettled() == 0);
            Ok(())
        })
        .await?;
        publish(&client, "fees", 0..1).await?;
        offsets.push(4 + round * (GAP + 1));
        let new = queues.receiver([("fees", "q")]).receive(1, WAIT).await?.pop().context("none")?;
        assert_eq!(Some(&new.record.offset), offsets.last());
        queues.settle_one(new.receipt.ack()).await?;
        client.streams().append("cases", "a", Expected::Revision(round), event(round)).await?;
    }
    assert_eq!(
        Vec::from_iter(read_all(&client, "fees").await?.iter().map(|it| it.offset)),
        offsets
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_run_may_change_the_gap_until_a_partition_is_complete() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let (admin, location) = (client.admin(), operator.home().join("b"));
    admin.create_topic(NewTopic::new("fees").partitions(2)).await?;
    client.publish(NewRecord::new("fees", "paid").partition(1)).await?;
    expect(&operator, "backup create b --exclude __audit", 0, "").await?;
    expect(&operator, "topic delete fees --yes", 0, "").await?;
    expect(&operator, "backup restore b --topic fees --dry-run --offset-gap 0", 0, "can skip")
        .await?;
    let restore = async |name: &str, gap: u64, code: i32, text: &str| {
        let line = format!("backup restore b -y --topic fees --as {name} --offset-gap {gap}");
        expect(&operator, &line, code, text).await
    };
    restore("a", u64::MAX, 2, "10000000000000").await?;
    let data = data_files(&location).await?.remove(0);
    let intact = fs::read(&data)?;
    fs::write(&data, vec![0; intact.len()])?;
    restore("a", 10, 1, "fails authentication").await?;
    restore("b", 10, 1, "fails authentication").await?;
    fs::write(&data, intact)?;
    restore("a", 20, 0, "continuing").await?;

    let step = |backup, step| v1::RestoreRequest { backup, step: Some(step), ..<_>::default() };
    let status = step(String::new(), Step::Status(<_>::default()));
    let v1::RestoringTopic { topic_id, backup, .. } =
        admin.restore_step(status).await?.topics.remove(0);
    let manifest = newest(&location).await?.1;
    let checkpoint =
        manifest.partitions().find(|it| it.0.name == "fees").map(|it| it.2.checkpoint.clone());
    let first = v1::RestorePartition { topic_id, checkpoint, offset_gap: 10, ..<_>::default() };
    admin.restore_step(step(backup, Step::Partition(first))).await?;
    restore("b", 20, 6, "--offset-gap 10").await?;
    restore("b", 5, 0, "plus 10").await?;
    for (topic, ends) in [("a", [20, 21]), ("b", [10, 11])] {
        assert_eq!(Vec::from_iter(checksums(&client, topic).await?.iter().map(|it| it.1)), ends);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_new_events_follow_every_offset_that_a_consumer_has_stored() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    for topic in ["saved", "excluded"] {
        client.admin().create_topic(NewTopic::new(topic)).await?;
        publish(&client, topic, 0..10).await?;
    }
    expect(&operator, "backup create b --exclude excluded", 0, "").await?;

    let mut stored = 15;
    for (scope, topics) in [("", vec!["saved", "excluded"]), (" --topic saved", vec!["saved"])] {
        for &topic in &topics {
            client.admin().delete_topic(topic).await?;
        }
        let restore = format!("backup restore b --yes -o json{scope}");
        let result = expect(&operator, &restore, 0, "").await?.json()?;
        let end = result["offset_gap"].as_u64().context("no gap")? + 18;
        for topic in topics {
            publish(&cluster.client().await?, topic, 100..108).await?;
            let read = format!("sub {topic} --from {stored} --until end -o raw");
            let values = expect(&operator, &read, 0, "value-100").await?.stdout;
            assert_eq!(values.lines().count(), 8, "{topic}: {values}");
            assert_eq!(checksums(&client, topic).await?[0].1, end);
        }
        // The second restore must also pass the offsets of the first.
        stored = end;
    }
    Ok(())
}
