//! No delayed record is early, missing or delivered after its cancellation, whatever happens to
//! its partition.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{DUE_HEADER, NewQueue, SettleOutcome, Ticket};
use quipu_client::{Client, ErrorCode, NewRecord, NewTopic, Start};
use quipu_events::{Bus, Event};
use quipu_testkit::{Cluster, ClusterOptions, SharedCluster, replicas, until};
use quipu_types::{TimestampMs, key_hash};
use serde::{Deserialize, Serialize};

use super::cluster::{QUEUE, TOPIC, move_to, publish};
use super::crowds::{WAIT, has_only, receive};
use crate::cli::operator::Operator;

const HOUR_MS: i64 = 3_600_000;

/// The due time of each record that must arrive, by its value.
type Expected = BTreeMap<String, i64>;

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    Move,
    Restore,
    DeleteIndexes,
}

#[derive(Clone, Copy)]
struct Load {
    /// The records that stay delayed throughout.
    pending: u64,
    /// The records that become due around each fault, within `spread_ms`.
    per_fault: i64,
    spread_ms: i64,
}

fn delayed(value: &str, due_ms: i64) -> NewRecord {
    NewRecord::new(TOPIC, value.to_owned()).header(DUE_HEADER, due_ms.to_string())
}

/// The lock is short, because a change of leader can lose a response.
async fn declare(client: &Client, name: &str) -> Result<()> {
    let queue = NewQueue::new(TOPIC, name).start(Start::Earliest).set("lock", "20s");
    client.queues().declare(queue).await?;
    Ok(())
}

/// Publishes a copy of a record on each side of its cancellation, and returns their due time.
async fn publish_cancelled(
    client: &Client,
    mut delay_ms: i64,
    expected: &mut Expected,
) -> Result<i64> {
    loop {
        let due_ms = client.now().get() + delay_ms;
        let value = format!("cancelled-{due_ms}");
        let record = NewRecord::new(TOPIC, value.clone());
        let ticket = Ticket::new(&record, TimestampMs::new(due_ms));
        let record = ticket.attach(record)?;
        client.publish(record.clone()).await?;
        match client.queues().cancel(&ticket).await {
            // The machine is overloaded.
            Err(error) if error.code() == Some(ErrorCode::TooLate) => {
                expected.insert(value, due_ms);
                delay_ms *= 2;
            }
            cancelled => {
                cancelled?;
                client.publish(record).await?;
                return Ok(due_ms);
            }
        }
    }
}

/// The last of these records is due after the cancelled ones, which would thus arrive before it.
async fn publish_round(client: &Client, fault: Fault, load: Load) -> Result<Expected> {
    let mut expected = Expected::new();
    let last_ms = publish_cancelled(client, load.spread_ms, &mut expected).await? + 1;
    let mut records = Vec::new();
    for number in 0..load.per_fault {
        let value = format!("{fault:?}-{number}");
        let due_ms = last_ms - load.spread_ms * number / load.per_fault;
        records.push(delayed(&value, due_ms));
        expected.insert(value, due_ms);
    }
    publish(client, records).await?;
    Ok(expected)
}

async fn inject(cluster: &mut Cluster, client: &Client, fault: Fault) -> Result<()> {
    let leader = until("a leader", WAIT, || replicas::preferred_leader(client, TOPIC)).await?;
    match fault {
        Fault::KillLeader => cluster.node(leader).kill(),
        Fault::Move => move_to(client, leader % 3 + 1).await,
        Fault::Restore => {
            let operator = Operator::of(cluster)?;
            operator.run(&["backup", "create", "b"]).await?.good()?;
            client.admin().delete_topic(TOPIC).await?;
            operator.run(&["backup", "restore", "b", "--topic", TOPIC, "--yes"]).await?.good()?;
            Ok(())
        }
        Fault::DeleteIndexes => {
            let indexes =
                Vec::from_iter(cluster.nodes().iter().map(|it| it.dir().join("data/index")));
            let exist = async || indexes.iter().all(|it| it.exists()).then_some(()).context("none");
            until("an index on each node", WAIT, exist).await?;
            cluster.kill_all()?;
            indexes.iter().try_for_each(std::fs::remove_dir_all)?;
            cluster.start_all()?;
            cluster.wait_healthy().await
        }
    }
}

/// Receives exactly the `missing` records, and none before its time.
async fn drain(client: &Client, name: &str, mut missing: Expected) -> Result<()> {
    let mut receiver = client.queues().receiver([(TOPIC, name)]);
    while let Some(first) = missing.keys().next() {
        let batch = receive(&mut receiver).await.with_context(|| format!("{first} is missing"))?;
        let now_ms = client.now().get();
        let acks = Vec::from_iter(batch.iter().map(|it| it.receipt.ack()));
        for (locked, outcome) in batch.iter().zip(client.queues().settle(&acks).await) {
            let value = str::from_utf8(locked.record.value.as_deref().unwrap_or_default())?;
            let due_ms = *missing.get(value).with_context(|| format!("{value} is delivered"))?;
            ensure!(due_ms <= now_ms, "{value} is {} ms early", due_ms - now_ms);
            if outcome? != SettleOutcome::LockLost {
                missing.remove(value);
            }
        }
    }
    receiver.close().await;
    Ok(())
}

async fn check(faults: &[Fault], load: Load) -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    declare(&client, QUEUE).await?;
    let pending = delayed("pending", client.now().get() + HOUR_MS);
    publish(&client, (0..load.pending).map(|_| pending.clone())).await?;

    let mut all = Expected::new();
    for &fault in faults {
        let expected = Box::pin(publish_round(&client, fault, load)).await?;
        all.extend(expected.clone());
        Box::pin(inject(&mut cluster, &client, fault)).await?;
        // A restored topic has a new id.
        client = cluster.client().await?;
        drain(&client, QUEUE, expected).await.with_context(|| format!("after {fault:?}"))?;
        cluster.start_all()?;
        cluster.wait_healthy().await?;
    }

    declare(&client, "later").await?;
    client.queues().reset(TOPIC, QUEUE, Start::Earliest).await?;
    for name in ["later", QUEUE] {
        drain(&client, name, all.clone())
            .await
            .with_context(|| format!("{name} from the start"))?;
        has_only(&client, name, |it| it.delayed, load.pending).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delays_and_cancellations_outlast_deleted_indexes_and_a_reset() -> Result<()> {
    let load = Load { pending: 10, per_fault: 50, spread_ms: 2_000 };
    Box::pin(check(&[Fault::DeleteIndexes], load)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: delays become due for 15 s around each of four faults"]
async fn many_delays_outlast_a_killed_leader_a_move_a_restore_and_deleted_indexes() -> Result<()> {
    let faults = [Fault::KillLeader, Fault::Move, Fault::Restore, Fault::DeleteIndexes];
    let load = Load { pending: 50_000, per_fault: 5_000, spread_ms: 15_000 };
    Box::pin(check(&faults, load)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_renews_a_cancellation_and_an_expired_ticket_is_rejected() -> Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    let record = NewRecord::new(TOPIC, "late");
    let ticket = Ticket::new(&record, TimestampMs::new(client.now().get() + HOUR_MS));
    client.queues().cancel(&ticket).await?;

    let start = client.admin().delete_records(TOPIC, 0, None).await?;
    let end = client.reader(TOPIC).from(Start::Latest).find_starts().await?[&0];
    ensure!(start > 0 && end == start + 1, "the log has {start} up to {end}");

    let expired = Ticket::new(&record, TimestampMs::new(client.now().get() - 8 * 24 * HOUR_MS));
    let error = client.publish(expired.attach(record)?).await.err().context("it was stored")?;
    ensure!(error.code() == Some(ErrorCode::InvalidDelay), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_renews_a_cancellation_and_the_last_events_do_not_count_it() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
    cluster.node(1).set_flag("storage.retention-interval=1s");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(1).set("retention-bytes", "1MiB");
    client.admin().create_topic(topic).await?;

    let record = NewRecord::new(TOPIC, "copy");
    let ticket = Ticket::new(&record, TimestampMs::new(client.now().get() + HOUR_MS));
    client.publish(NewRecord::new(TOPIC, "first")).await?;
    client.publish(NewRecord::new(TOPIC, "last")).await?;
    client.queues().cancel(&ticket).await?;
    let args = ["sub", TOPIC, "--from", "-1", "--until", "end", "-o", "raw"];
    let printed = Operator::of(&cluster)?.run(&args).await?.good()?.stdout;
    ensure!(printed.trim() == "last", "{printed}");

    let offset_of =
        async |start: Start| anyhow::Ok(client.reader(TOPIC).from(start).find_starts().await?[&0]);
    let markers_end = offset_of(Start::Latest).await?;
    // Hashes cannot be compressed.
    let hashes = (0..150_000_u32).map(|number| key_hash(&number.to_be_bytes()));
    let noise = Vec::from_iter(hashes.flat_map(u32::to_be_bytes));
    for _ in 0..5 {
        client.publish(NewRecord::new(TOPIC, noise.clone())).await?;
    }
    until("a trim of the marker", WAIT, async || {
        ensure!(offset_of(Start::Earliest).await? >= markers_end, "the log still has it");
        Ok(())
    })
    .await?;
    ensure!(offset_of(Start::Latest).await? > markers_end + 5, "no marker was appended");
    Ok(())
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "reminders")]
struct ReminderDue {}

#[tokio::test]
async fn a_cancellation_succeeds_only_if_no_change_of_an_alias_can_undo_it() -> Result<()> {
    let cluster = Box::pin(SharedCluster::join()).await?;
    let client = cluster.client().await?;
    let (admin, queues) = (client.admin(), client.queues());
    let bus = Bus::new(client.clone()).topic_prefix(cluster.topic());
    let alias = bus.prefixed("reminders").into_owned();
    let topic = format!("{alias}-1");
    admin.create_topic(NewTopic::new(&topic).partitions(1)).await?;
    queues.declare(NewQueue::new(&topic, QUEUE)).await?;
    admin.set_alias(&alias, [topic.as_str()]).await?;

    let (record, delay) = (NewRecord::new(alias.as_str(), ""), Duration::from_hours(1));
    let delayed = bus.publish(ReminderDue {}).delayed(delay)?;
    let not_final = Some(ErrorCode::InvalidAlias);
    let cases = [
        ("after", Box::pin(bus.publish(ReminderDue {}).after(delay)).await?, &topic, None),
        ("delay", Box::pin(queues.delay(record.clone(), delay)).await?.1, &topic, None),
        ("delayed", delayed.ticket().clone(), &alias, not_final),
        ("new", Ticket::new(&record, delayed.ticket().due()), &alias, not_final),
    ];
    for (way, ticket, name, code) in cases {
        assert_eq!(&*ticket.topic, name.as_str(), "{way}");
        let result = Box::pin(queues.cancel(&ticket)).await.map_err(|error| error.code());
        assert_eq!(result.err(), code.map(Some), "{way}");
    }
    Ok(())
}
