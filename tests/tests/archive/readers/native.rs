//! The readers of the Rust client.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use quipu_client::queue::{self, NewQueue, Queue, Span};
use quipu_client::stream::{Filter, Order};
use quipu_client::{OffsetAt, OutOfRange, ReaderBuilder, Record, SearchKey, Start, TopicPartition};

use super::history::{CORRELATION_ID, EVENTS, STREAM, timestamp};
use super::scene::{Lines, Source};
use crate::archive::rig::WAIT;

fn line(record: &Record) -> String {
    format!("{record:?}")
}

/// A reader that took an archived offset for a deleted one would skip to the end.
async fn read(builder: ReaderBuilder) -> Result<Lines> {
    let reader = builder.on_out_of_range(OutOfRange::Latest).open().await?;
    Ok(reader.map_ok(|record| line(&record)).try_collect().await?)
}

pub(super) async fn replay(source: Source<'_>) -> Result<Lines> {
    read(source.client().replay(source.topic)).await
}

/// Starts inside a batch, and gets one batch with each fetch.
pub(super) async fn small_fetches(source: Source<'_>) -> Result<Lines> {
    let builder = source.client().replay(source.topic).from(Start::Offset(5));
    read(builder.fetch_bytes(1 << 10)).await
}

pub(super) async fn group(source: Source<'_>) -> Result<Lines> {
    let builder = source.client().subscribe([source.topic]).group(source.reader_name());
    let mut consumer = builder.on_below_start(OutOfRange::Latest).join().await?;

    let mut lines = Lines::new();
    for _ in 0..EVENTS {
        let message = consumer.next().await.context("the consumer ended")??;
        lines.push(line(&message));
        message.ack_later();
    }
    consumer.shutdown(WAIT).await?;

    let positions = source.client().admin().fetch_offsets(&source.reader_name()).await?;
    lines.extend(positions.values().map(|position| format!("position {}", position.offset)));
    Ok(lines)
}

pub(super) async fn time_lookups(source: Source<'_>) -> Result<Lines> {
    let admin = source.client().admin();
    let mut lines = Lines::new();
    for number in 0..EVENTS {
        let at = OffsetAt::Timestamp(timestamp(source.scene, number));
        let found = admin.list_offsets(source.topic, &[], at).await?;
        lines.push(format!("{at:?}: {found:?}"));
    }
    Ok(lines)
}

/// Has no start time, unlike a trace, so the scan itself meets the archive.
pub(super) async fn search(source: Source<'_>) -> Result<Lines> {
    let partition = TopicPartition::new(source.topic, 0);
    let key = SearchKey::CorrelationId(CORRELATION_ID.to_owned());
    let mut search = source.client().admin().search(partition, key, None);

    let mut lines = Lines::new();
    while let Some(page) = Box::pin(search.next_page()).await? {
        lines.extend(page.events.iter().map(|event| format!("{event:?}")));
    }
    Ok(lines)
}

async fn declare(source: Source<'_>) -> Result<Queue> {
    let queue = NewQueue::new(source.topic, source.reader_name()).start(Start::Earliest);
    Ok(source.client().queues().declare(queue.set("lock", "1h")).await?.queue)
}

pub(super) async fn queue(source: Source<'_>) -> Result<Lines> {
    declare(source).await?;
    let mut receiver = source.client().queues().receiver([(source.topic, source.reader_name())]);

    let mut by_offset = BTreeMap::new();
    while by_offset.len() < usize::from(EVENTS) {
        for locked in receiver.receive(10, WAIT).await? {
            ensure!(locked.deliveries == 1, "delivery {} of {}", locked.deliveries, locked.receipt);
            by_offset.insert(locked.record.offset, line(&locked.record));
        }
    }
    Ok(by_offset.into_values().collect())
}

pub(super) async fn queue_listing(source: Source<'_>) -> Result<Lines> {
    let queue = declare(source).await?;
    let queues = source.client().queues();

    let mut span = Span::whole(0);
    let mut lines = Lines::new();
    while !span.offsets.is_empty() {
        for record in queues.unsettled(&queue, &mut span, &queue::Filter::default()).await? {
            lines.push(format!("{} {} {:?}", record.offset, record.timestamp_ms, record.key));
        }
    }
    Ok(lines)
}

pub(super) async fn stream(source: Source<'_>) -> Result<Lines> {
    let page = source.client().streams().read_all(source.topic, STREAM, 1).await?;
    let line = |it: &Record| format!("{} {:?} {:?}", it.offset, it.revision(), it.value);
    Ok(page.events.iter().map(line).collect())
}

pub(super) async fn stream_listing(source: Source<'_>) -> Result<Lines> {
    let all = Filter::default();
    let by_prefix = Filter { prefix: STREAM.to_owned(), ..Filter::default() };

    let mut lines = list(source, &all, Order::OldestFirst).await?;
    lines.extend(list(source, &all, Order::NewestFirst).await?);
    lines.extend(list(source, &by_prefix, Order::OldestFirst).await?);
    Ok(lines)
}

async fn list(source: Source<'_>, filter: &Filter, order: Order) -> Result<Lines> {
    let streams = source.client().streams();
    let mut cursor = None::<String>;
    let mut lines = Lines::new();
    loop {
        let page = streams.list(source.topic, filter, order, cursor.as_deref(), 10).await?;
        lines.extend(
            page.streams.iter().map(|it| format!("{} {} {:?}", it.name, it.head, it.label)),
        );

        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(lines);
        }
    }
}
