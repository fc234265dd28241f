//! The events of an archived topic and of its twin. Both get the same batches at the same offsets.

use std::ops::Range;

use anyhow::{Result, bail, ensure};
use quipu_client::stream::{Expected, LABEL_HEADER};
use quipu_client::{NewRecord, NewTopic, OffsetAt, RecordHeader, TopicChange};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::ProduceRequest;
use quipu_testkit::{TransactionRequest, TransactionalProducer, read_all, until};
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};
use serde_json::json;

use super::scene::{Lines, Scene};
use crate::archive::rig::WAIT;
use crate::kafka::requests::produce_request;

/// The number of committed events. They fit on one page of the console.
pub(super) const EVENTS: u16 = 48;
/// The events of the only batch of an idempotent producer.
pub(super) const IDEMPOTENT: Range<u16> = 4..8;
pub(super) const CORRELATION_ID: &str = "C-1";
/// One of the streams of a store, which get their events in turn.
pub(super) const STREAM: &str = "case-1";

const STREAMS: u16 = 2;
const TAIL: Range<u16> = 44..EVENTS;
/// With this, an object has several blocks.
const PADDING_BYTES: usize = 6 << 10;
const ID_PREFIX: &str = "event-";
const ID_DIGITS: usize = 3;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Log,
    Store,
}

impl Kind {
    pub(super) const ALL: [Self; 2] = [Self::Log, Self::Store];

    pub(super) const fn twin(self) -> &'static str {
        match self {
            Self::Log => "twin-log",
            Self::Store => "twin-store",
        }
    }

    pub(super) fn new_topic(self, name: &str) -> NewTopic {
        match self {
            Self::Log => NewTopic::new(name).partitions(1),
            Self::Store => NewTopic::store(name).partitions(1),
        }
    }
}

pub(super) fn id(number: u16) -> String {
    format!("{ID_PREFIX}{number:0ID_DIGITS$}")
}

/// The events that a page or a report mentions, in its order.
pub(super) fn ids_in(text: &str) -> Lines {
    let digits = text.split(ID_PREFIX).skip(1).filter_map(|rest| rest.get(..ID_DIGITS));
    let mut ids = Lines::from_iter(digits.filter_map(|it| it.parse().ok()).map(id));
    ids.dedup();
    ids
}

/// The timestamps rise, but out of order. The largest is that of the archived event 42.
pub(super) fn timestamp(scene: &Scene, number: u16) -> TimestampMs {
    let place = i64::from(number % TAIL.start);
    let seconds = place + place * 7 % 13;
    TimestampMs::new(scene.origin.get() + seconds * 1_000)
}

fn value(number: u16) -> String {
    json!({"id": id(number), "padding": ".".repeat(PADDING_BYTES)}).to_string()
}

fn batch(scene: &Scene, numbers: Range<u16>) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(timestamp(scene, numbers.start));
    for number in numbers {
        let record = Record {
            timestamp: timestamp(scene, number),
            key: Some(id(number).into()),
            value: Some(value(number).into()),
            headers: vec![
                RecordHeader::new("ce_id", Some(id(number).into())),
                RecordHeader::new("ce_correlationid", Some(CORRELATION_ID.into())),
            ],
        };
        builder.push(&record).expect("a few events fit into a batch");
    }
    builder.finish_plain()
}

fn request_of(topic: &str, batch: &ValidatedBatch) -> ProduceRequest {
    produce_request(topic, Some(batch.bytes().to_vec()))
}

/// The first request of the scene's idempotent producer.
pub(super) fn idempotent_request(
    scene: &Scene,
    topic: &str,
    numbers: Range<u16>,
) -> ProduceRequest {
    let mut batch = batch(scene, numbers);
    let result = batch.set_producer(scene.producer_id, ProducerEpoch::new(0), Sequence::new(0));
    result.expect("a node has issued the id");
    request_of(topic, &batch)
}

pub(super) async fn create_twin(scene: &Scene, kind: Kind) -> Result<()> {
    let client = &scene.rig.client;
    let topic = kind.twin();
    client.admin().create_topic(kind.new_topic(topic)).await?;

    let writer = Writer { scene, topic };
    match kind {
        Kind::Log => {
            writer.write_old_batches().await?;
            writer.write_transactions().await?;
        }
        Kind::Store => writer.append(0..TAIL.start).await?,
    }
    write_tail(scene, topic.to_owned(), kind).await?;

    let values = read_all(client, topic).await?.into_iter().filter_map(|record| record.value);
    ensure!(values.eq((0..EVENTS).map(value)), "{topic} does not have the committed events");
    Ok(())
}

/// Writes all events but the tail, and waits until no disk has them.
pub(super) async fn write_released(scene: &Scene, topic: String, kind: Kind) -> Result<()> {
    let admin = scene.rig.client.admin();
    let writer = Writer { scene, topic: &topic };
    match kind {
        Kind::Log => {
            writer.write_old_batches().await?;
            // The transactions are then in another object.
            scene.rig.wait_released(&topic).await?;
            writer.write_transactions().await?;
        }
        Kind::Store => writer.append(0..TAIL.start).await?,
    }
    scene.rig.wait_released(&topic).await?;
    ensure!(!scene.rig.objects(&topic).await?.is_empty(), "{topic} has no object");

    admin.alter_topic(TopicChange::new(&topic).reset("segment-time")).await?;
    Ok(())
}

pub(super) async fn write_tail(scene: &Scene, topic: String, kind: Kind) -> Result<()> {
    let writer = Writer { scene, topic: &topic };
    match kind {
        Kind::Log => writer.write(TAIL).await,
        Kind::Store => writer.append(TAIL).await,
    }
}

struct Writer<'a> {
    scene: &'a Scene,
    topic: &'a str,
}

impl Writer<'_> {
    async fn write_old_batches(&self) -> Result<()> {
        self.write(0..IDEMPOTENT.start).await?;
        self.send(idempotent_request(self.scene, self.topic, IDEMPOTENT)).await
    }

    /// Aborts a transaction around other events, commits one, and ends with an aborted one.
    async fn write_transactions(&self) -> Result<()> {
        let aborted = self.begin(900..904).await?;
        self.write(IDEMPOTENT.end..16).await?;
        self.end(&aborted, false).await?;

        let committed = self.begin(16..24).await?;
        self.write(24..32).await?;
        self.end(&committed, true).await?;

        self.write(32..TAIL.start).await?;
        let aborted = self.begin(904..908).await?;
        self.end(&aborted, false).await
    }

    async fn write(&self, numbers: Range<u16>) -> Result<()> {
        self.send(request_of(self.topic, &batch(self.scene, numbers))).await
    }

    async fn begin(&self, numbers: Range<u16>) -> Result<TransactionalProducer> {
        let name = format!("{}-{}", self.topic, numbers.start);
        let init = async || {
            let (coordinator, _) = self.scene.kafka(1).await?.coordinator(&name).await?;
            let mut kafka = self.scene.kafka(coordinator).await?;
            TransactionalProducer::init(&mut kafka, &name, 600_000).await
        };
        let producer = until("a coordinator", WAIT, init).await?;
        self.send(producer.add_partitions(&[(self.topic, 0)])).await?;

        let mut batch = batch(self.scene, numbers);
        let id = ProducerId::new(producer.producer_id);
        let epoch = ProducerEpoch::new(producer.epoch);
        batch.set_producer(id, epoch, Sequence::new(0)).expect("the producer is initialised");
        batch.set_transactional();

        let transactional_id = Some(producer.id.clone());
        self.send(ProduceRequest { transactional_id, ..request_of(self.topic, &batch) }).await?;
        Ok(producer)
    }

    /// Waits for the marker, which the next batch could otherwise precede.
    async fn end(&self, producer: &TransactionalProducer, is_committed: bool) -> Result<()> {
        let admin = self.scene.rig.client.admin();
        let while_open = admin.list_offsets(self.topic, &[], OffsetAt::Latest).await?;
        self.send(producer.end(is_committed)).await?;

        until("the marker", WAIT, async || {
            ensure!(admin.list_offsets(self.topic, &[], OffsetAt::Latest).await? != while_open);
            Ok(())
        })
        .await
    }

    /// Sends a request to each node in turn, until the leader or the coordinator accepts it.
    async fn send(&self, request: impl TransactionRequest) -> Result<()> {
        until("a node to accept the request", WAIT, async || {
            let mut codes = Vec::new();
            for node in 1..=3 {
                let code = self.scene.kafka(node).await?.transact(&request).await?;
                if code == KafkaError::None {
                    return Ok(());
                }
                codes.push(code);
            }
            bail!("{}: {codes:?}", self.topic)
        })
        .await
    }

    async fn append(&self, numbers: Range<u16>) -> Result<()> {
        let streams = self.scene.rig.client.streams();
        for number in numbers {
            let stream = format!("case-{}", number % STREAMS);
            let expected = Expected::Revision(u64::from(number / STREAMS));
            let event = NewRecord::new(self.topic, value(number))
                .header("ce_id", id(number))
                .header(LABEL_HEADER, "open - filed");
            Box::pin(streams.append(self.topic, &stream, expected, vec![event])).await?;
        }
        Ok(())
    }
}
