//! What the nodes do in each step of a restore, and the state that returns with the events.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::backup::BackupPoint;
use quipu_client::health::WarningKind;
use quipu_client::queue::{NewQueue, SettleOutcome};
use quipu_client::stream::Expected;
use quipu_client::{Client, ErrorCode, NewRecord, NewTopic};
use quipu_events::Bus;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{OffsetFetchRequest, OffsetFetchRequestTopic};
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, read_all, replicas, until};
use quipu_workflow::{Flow, FlowState, Task};
use tokio::time::timeout;

use crate::kafka::requests::{fetch, fetch_request};
use crate::queues::cluster::{TOPIC, move_to};

const WAIT: Duration = Duration::from_secs(60);
const TRIP: &str =
    "{flow: trip, steps: [{id: room, action: book}, {id: fee, signal: paid, timeout: 1d}]}";

fn one_node() -> ClusterOptions {
    ClusterOptions { nodes: 1, ..ClusterOptions::default() }
}

async fn step(client: &Client, step: Step) -> quipu_client::Result<v1::RestoreResponse> {
    let request = v1::RestoreRequest { backup: "b".into(), step: Some(step), ..<_>::default() };
    client.admin().restore_step(request).await
}

fn code<T>(result: quipu_client::Result<T>) -> Option<ErrorCode> {
    result.err()?.code()
}

/// Creates the topics of a backup point, and returns the step that completes each partition.
async fn begin(
    point: &BackupPoint,
    into: &Client,
    is_whole_cluster: bool,
) -> Result<Vec<v1::RestorePartition>> {
    let mut pieces = Vec::new();
    for topic in point.topics.iter().filter(|it| it.name != "__audit") {
        let saved: Vec<_> =
            point.partitions.iter().filter(|it| it.topic_id == topic.topic_id).collect();
        let (record, ends) =
            (topic.record.clone().into(), saved.iter().map(|it| it.high_watermark).collect());
        let new = v1::RestoreTopic { record, ends, is_whole_cluster, ..<_>::default() };
        let created = step(into, Step::Topic(new)).await?.topics.remove(0);
        for it in saved {
            pieces.push(v1::RestorePartition {
                topic_id: created.topic_id.clone(),
                partition: it.partition,
                log_start: it.log_start,
                batches: point.read(it, it.log_start, 0).await?.concat().into(),
                checkpoint: Some(it.checkpoint.clone()),
                leader_epoch: it.leader_epoch,
                offset_gap: 0,
                is_pipelined: false,
            });
        }
    }
    Ok(pieces)
}

fn finish(pieces: &[v1::RestorePartition]) -> Step {
    Step::Finish(v1::RestoreFinish {
        topic_ids: pieces.iter().map(|it| it.topic_id.clone()).collect(),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_skips_damage_fences_a_running_plain_one() -> Result<()> {
    let cluster = Cluster::start_with(one_node()).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    let point = client.admin().begin_backup(&[], |_| ()).await?;
    let saved = point.topics.iter().find(|it| it.name == TOPIC).expect("the topic is saved");
    let copy = Step::Topic(v1::RestoreTopic {
        record: saved.record.clone().into(),
        name: "copy".into(),
        ends: vec![0],
        ..<_>::default()
    });
    let topic_id = step(&client, copy.clone()).await?.topics.remove(0).topic_id;

    let salvage = v1::RestoreRequest {
        backup: "b".into(),
        losses: Some(1),
        step: Some(copy),
        ..<_>::default()
    };
    client.admin().restore_step(salvage).await?;

    let piece = v1::RestorePartition { topic_id, ..<_>::default() };
    for late in [finish(std::slice::from_ref(&piece)), Step::Partition(piece)] {
        assert_eq!(code(step(&client, late).await), Some(ErrorCode::RestoreConflict));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_served_only_when_it_is_complete_and_has_its_positions() -> Result<()> {
    let (port, source) = (free_ports(1)?[0], Cluster::start_with(one_node()).await?);
    let old = source.client().await?;
    old.admin().create_topic(NewTopic::new(TOPIC)).await?;
    for value in ["0", "1", "2", "3"] {
        old.publish(NewRecord::new(TOPIC, value)).await?;
    }
    old.admin().delete_records(TOPIC, 0, Some(1)).await?;
    let point = old.admin().begin_backup(&[], |_| ()).await?;

    let mut cluster = Cluster::prepare(one_node())?;
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("other")).await?;
    let mut consumer = client.subscribe_glob("*").group("g").join().await?;
    let pieces = begin(&point, &client, false).await?;
    let whole = &pieces[0];
    let (third, mut flipped) = (whole.batches.len() / 3, whole.batches.to_vec());
    flipped[third - 1] ^= 1;
    for batches in
        [Bytes::from(flipped), whole.batches.slice(third..), whole.batches.slice(..third)]
    {
        let damaged = Step::Partition(v1::RestorePartition { batches, ..whole.clone() });
        assert_eq!(code(step(&client, damaged).await), Some(ErrorCode::InvalidRestore));
        assert_eq!(code(step(&client, finish(&pieces)).await), Some(ErrorCode::InvalidRestore));
    }
    for _ in 0..2 {
        let stored = step(&client, Step::Partition(whole.clone())).await?;
        assert_eq!((stored.end, stored.is_complete), (4, true));
    }

    let hasty = Client::builder(&cluster.url()).request_timeout(Duration::from_secs(1));
    let committed = hasty.connect().await?.admin().commit_offsets("h", [(TOPIC, 0, 4)]).await;
    assert_eq!(code(committed), Some(ErrorCode::TopicRestoring));
    let mut kafka = KafkaConnection::connect(port).await?;
    let fetched = fetch(&mut kafka, fetch_request(TOPIC, 1)).await?;
    assert_eq!(fetched.error_code, KafkaError::NotLeaderOrFollower);
    let topics =
        Some(vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }]);
    let position = OffsetFetchRequest { group_id: "g".into(), topics, ..<_>::default() };
    assert_eq!(kafka.call(7, position).await?.error_code, KafkaError::CoordinatorLoadInProgress);
    ensure!(client.admin().describe_topic(TOPIC).await?.restoring.as_deref() == Some("b"));
    ensure!(
        client
            .admin()
            .describe_cluster()
            .await?
            .warnings
            .iter()
            .any(|it| it.kind == WarningKind::Restore)
    );

    let waiting = client.enqueue(NewRecord::new(TOPIC, "4")).await?;
    let offsets =
        vec![v1::CommitOffset { topic_id: whole.topic_id.clone(), offset: 2, ..<_>::default() }];
    let positions = Step::Positions(v1::RestorePositions { group: "g".into(), offsets });
    step(&client, positions.clone()).await?;
    step(&client, finish(&pieces)).await?;
    step(&client, finish(&pieces)).await?;
    assert_eq!(code(step(&client, positions).await), Some(ErrorCode::RestoreConflict));
    waiting.await?;
    ensure!(read_all(&client, TOPIC).await?.iter().map(|it| it.offset).eq(1..5));
    assert_eq!(timeout(WAIT, consumer.next()).await?.context("ended")??.offset, 2);
    source.end();
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: restarts three nodes, and moves a partition"]
async fn queues_stores_and_sagas_continue_from_the_backup_point() -> Result<()> {
    let source = Cluster::start_with(one_node()).await?;
    let old = source.client().await?;
    old.admin().create_topic(NewTopic::new(TOPIC)).await?;
    old.queues().declare(NewQueue::new(TOPIC, "q").set("lock", "5s")).await?;
    for value in ["locked", "settled", "ready"] {
        old.publish(NewRecord::new(TOPIC, value)).await?;
    }
    let (delayed, _) =
        old.queues().delay(NewRecord::new(TOPIC, "later"), Duration::from_hours(1)).await?;
    old.publish(delayed).await?;
    let event = |id: &'static str| vec![NewRecord::new("cases", id).header("ce_id", id)];
    old.admin().create_topic(NewTopic::store("cases").partitions(2)).await?;
    old.streams().append("cases", "a", Expected::NoStream, event("1")).await?;
    let flow = Flow::new(&Bus::new(old.clone()), "trip");
    flow.apply(TRIP).await?;
    let trip = flow.start("Lima").await?;
    let mut receiver = old.queues().receiver([(TOPIC, "q")]);
    receiver.receive(1, WAIT).await?;
    let second = receiver.receive(1, WAIT).await?.pop().context("no record")?;
    old.queues().settle_one(second.receipt.ack()).await?;
    let point = old.admin().begin_backup(&[], |_| ()).await?;
    // The restored queue will give the same number to its next lock.
    let stale = receiver.receive(1, WAIT).await?.pop().context("no record")?.receipt;

    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let pieces = begin(&point, &client, true).await?;
    source.end();
    for piece in &pieces {
        step(&client, Step::Partition(v1::RestorePartition { checkpoint: None, ..piece.clone() }))
            .await?;
    }
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    cluster.node(1).kill()?;
    for piece in &pieces {
        step(
            &client,
            Step::Partition(v1::RestorePartition { batches: Bytes::new(), ..piece.clone() }),
        )
        .await?;
    }
    step(&client, finish(&pieces)).await?;
    cluster.node(1).start()?;

    let (queues, mut offsets) = (client.queues(), Vec::new());
    let mut receiver = queues.receiver([(TOPIC, "q")]);
    while offsets.len() < 2 {
        let locked = receiver.receive(10, WAIT).await?;
        let outcome = queues.settle_one(stale.ack()).await;
        ensure!(matches!(outcome, Err(_) | Ok(SettleOutcome::LockLost)), "{outcome:?}");
        ensure!(!locked.is_empty(), "only {offsets:?} were delivered");
        for it in locked {
            queues.settle_one(it.receipt.ack()).await?;
            offsets.push(it.record.offset);
        }
    }
    offsets.sort_unstable();
    assert_eq!(offsets, [0, 2]);

    let again = client.streams().append("cases", "a", Expected::Any, event("1")).await?;
    ensure!(again.receipt.is_duplicate, "{again:?}");
    client.streams().append("cases", "a", Expected::Revision(1), event("2")).await?;

    let flow = Flow::new(&Bus::new(client.clone()), "trip");
    let _worker = flow.worker().action("book", |_: Task| async { Ok("room 12") }).start();
    flow.signal(&trip, "paid", ()).await?;
    assert_eq!(timeout(WAIT, flow.finished(&trip)).await??.state, FlowState::Completed);

    cluster.wait_healthy().await?;
    move_to(&client, 2).await?;
    let only_delayed = async || {
        ensure!(queues.describe(Some(TOPIC), Some("q")).await?[0].unsettled() == 1);
        Ok(())
    };
    until("the delayed record to remain", WAIT, only_delayed).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    cluster.end();
    Ok(())
}
