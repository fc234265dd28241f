//! Writers that compete for a few streams. They run as processes of `chaos-service`.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use quipu_client::stream::Expected;
use quipu_client::{Client, NewRecord, NewTopic, Record};
use quipu_runtime::Rng;
use quipu_testkit::read_all;

use crate::history::{Note, StreamStep};
use crate::queues::Log;

/// The name of the service.
pub(crate) const SERVICE: &str = "appends";
const STORE: &str = "accounts";
const STREAMS: u64 = 6;
/// The pause between a read and its append, in which another writer can cause a conflict.
const PACE: Duration = Duration::from_millis(50);

pub(crate) async fn create(client: &Client) -> Result<()> {
    client.admin().create_topic(NewTopic::store(STORE).partitions(3)).await?;
    Ok(())
}

/// Runs four writers.
///
/// # Errors
/// The first failure other than a conflict, after which the process is restarted.
pub async fn write(client: &Client, log: Log) -> Result<()> {
    let writer = async || -> Result<()> {
        loop {
            read_and_append(client, log).await?;
        }
    };
    try_join_all((0..4).map(|_| writer())).await.map(drop)
}

/// Reads the head of a stream, and appends up to three events, mostly at that head.
async fn read_and_append(client: &Client, log: Log) -> Result<()> {
    let (mut rng, streams, now) = (Rng::from_entropy(), client.streams(), || client.now().get());
    let stream = rng.below(STREAMS);
    let (name, note) = (stream.to_string(), |step| log(&Note::Stream { stream, step }));
    let requested_ms = now();
    let page = streams.last(STORE, &name).await?;
    let (head, event) = (page.head, page.events.first().map(event_of).transpose()?);
    note(StreamStep::Read { head, event, requested_ms, at_ms: now() })?;
    tokio::time::sleep(PACE).await;

    let expected = (rng.below(5) > 0).then_some(head);
    let events: Vec<u64> = (0..=rng.below(3)).map(|_| rng.below(1 << 53)).collect();
    let records = events.iter().map(|event| NewRecord::new(STORE, event.to_string())).collect();
    let condition = expected.map_or(Expected::Any, Expected::Revision);
    note(match streams.append(STORE, &name, condition, records).await {
        Ok(it) => StreamStep::Appended { events, expected, first: it.first_revision, at_ms: now() },
        Err(error) => {
            StreamStep::Conflict { events, expected, actual: error.actual_revision().ok_or(error)? }
        }
    })
}

/// Reads the store as a topic, which does not use the index of its streams.
pub(crate) async fn stored(client: &Client) -> Result<Vec<Note>> {
    let note = |record: &Record| {
        let revision = record.revision().context("a record has no revision")?;
        let step = StreamStep::Stored { revision, event: event_of(record)? };
        Ok(Note::Stream { stream: number(record.key.as_deref())?, step })
    };
    read_all(client, STORE).await?.iter().map(note).collect()
}

fn event_of(record: &Record) -> Result<u64> {
    number(record.value.as_deref())
}

fn number(text: Option<&[u8]>) -> Result<u64> {
    Ok(str::from_utf8(text.unwrap_or_default())?.parse()?)
}
