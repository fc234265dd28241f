//! The client of `benches/waits.py`: `queue_waits MODE NUMBER…`. It prints its figures as JSON.
//!
//! Keys are numbers. The first record of a key has that offset, and stays locked until `drain`.

use std::collections::HashMap;
use std::io::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quipu_client::queue::{
    DUE_HEADER, Locked, Receiver, Revision, SettleOutcome, TICKET_HEADER, Verb,
};
use quipu_client::{Client, NewRecord};
use serde_json::{Value, json};

const TOPIC: &str = "waits";
const QUEUE: &str = "bench";
const ONE_KEY: Range<u64> = 0..1;
const MANY_KEYS: Range<u64> = 1..901;
const WAIT: Duration = Duration::from_secs(240);
const PROBE_PAUSE: Duration = Duration::from_millis(20);
const DAY_MS: u64 = 86_400_000;
/// A prime that scatters the due times over a day, so that the index is not written in order.
const STRIDE_MS: u64 = 15_485_863;

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let mode = arguments.next().unwrap_or_default();
    let numbers = arguments.map(|it| it.parse::<u64>()).collect::<Result<Vec<_>, _>>()?;
    let client = Client::builder(&std::env::var("QUIPU_SERVERS")?).connect().await?;
    let figures = match (mode.as_str(), numbers.as_slice()) {
        ("fill", &[delays, parked]) => fill(&client, delays, parked, "").await?,
        ("fill-plain", &[delays, parked]) => fill(&client, delays, parked, "x-").await?,
        ("lock", []) => lock(&client).await?,
        ("probe", &[count]) => probe(&client, count).await?,
        ("drain-one", &[parked, seconds]) => drain(&client, ONE_KEY, parked, seconds).await?,
        ("drain-many", &[parked, seconds]) => drain(&client, MANY_KEYS, parked, seconds).await?,
        _ => bail!("unknown mode {mode:?} with {numbers:?}: run benches/waits.py"),
    };
    Ok(writeln!(std::io::stdout(), "{figures}")?)
}

/// Returns the records per second. With a `prefix`, the headers of delays have no meaning.
async fn fill(client: &Client, delays: u64, parked: u64, prefix: &str) -> Result<Value> {
    let keyed =
        |key: u64, place: u64| NewRecord::new(TOPIC, place.to_string()).key(key.to_string());
    let heads = (0..MANY_KEYS.end).map(|key| keyed(key, 0));
    let backlogs = [ONE_KEY, MANY_KEYS].into_iter().flat_map(|Range { start, end }| {
        (0..parked).map(move |at| keyed(start + at % (end - start), 1 + at / (end - start)))
    });
    let tomorrow_ms = u64::try_from(client.now().get())? + DAY_MS;
    let reminders = (0..delays).map(|number| {
        let due_ms = tomorrow_ms + number * STRIDE_MS % DAY_MS;
        NewRecord::new(TOPIC, "reminder")
            .header(format!("{prefix}{DUE_HEADER}"), due_ms.to_string())
            .header(format!("{prefix}{TICKET_HEADER}"), format!("{number:064x}"))
    });

    let producer = client.producer().stop_at_failure(true).build()?;
    let started = Instant::now();
    for record in heads.chain(backlogs).chain(reminders) {
        drop(producer.enqueue(record).await?);
    }
    producer.flush().await?;
    Ok(rate(MANY_KEYS.end + 2 * parked + delays, started))
}

/// Locks the first record of each key.
async fn lock(client: &Client) -> Result<Value> {
    let mut receiver = client.queues().receiver([(TOPIC, QUEUE)]);
    let mut count = 0;
    while count < MANY_KEYS.end {
        count += receive(&mut receiver).await?.len() as u64;
    }
    Ok(json!(count))
}

/// Returns the milliseconds from the start of each publish to its delivery.
async fn probe(client: &Client, count: u64) -> Result<Value> {
    let mut receiver = client.queues().receiver([(TOPIC, QUEUE)]);
    let mut times_ms = Vec::new();
    for _ in 0..count {
        let record = NewRecord::new(TOPIC, "probe").key("another");
        let publishing = Box::pin(async { anyhow::Ok(client.publish(record).await?) });
        let started = Instant::now();
        let (published, batch) = tokio::try_join!(publishing, Box::pin(receive(&mut receiver)))?;
        times_ms.push(started.elapsed().as_secs_f64() * 1e3);

        ensure!(batch.iter().all(|it| Some(it.record.offset) == published.offset), "{batch:?}");
        ack(client, &batch).await?;
        tokio::time::sleep(PROBE_PAUSE).await;
    }
    Ok(json!(times_ms))
}

/// Releases the keys, checks their order, and returns the records per second. The last batch stays
/// locked, so that a single key is stuck again.
async fn drain(client: &Client, keys: Range<u64>, parked: u64, seconds: u64) -> Result<Value> {
    let queues = client.queues();
    let queue = queues.get(TOPIC, QUEUE).await?;
    let mut heads = Vec::from_iter(keys);
    while !heads.is_empty() {
        let revision = Revision { verb: Verb::Drop, includes_locked: true };
        let revised = queues.revise(&queue, 0, &heads, revision).await?;
        heads.drain(..revised.outcomes.len());
    }

    let mut receiver = queues.receiver([(TOPIC, QUEUE)]);
    let mut places = HashMap::new();
    let mut count = 0;
    let started = Instant::now();
    loop {
        let batch = receive(&mut receiver).await?;
        for Locked { record, .. } in &batch {
            let place = places.entry(number(record.key.as_deref())?).or_insert(0_u64);
            *place += 1;
            ensure!(number(record.value.as_deref())? == *place, "out of order: {record:?}");
        }
        count += batch.len() as u64;
        if count == parked || started.elapsed().as_secs() >= seconds {
            return Ok(rate(count, started));
        }
        ack(client, &batch).await?;
    }
}

async fn receive(receiver: &mut Receiver) -> Result<Vec<Locked>> {
    let batch = receiver.receive(1_000, WAIT).await?;
    ensure!(!batch.is_empty(), "no record became ready");
    Ok(batch)
}

async fn ack(client: &Client, batch: &[Locked]) -> Result<()> {
    let acks = Vec::from_iter(batch.iter().map(|it| it.receipt.ack()));
    for outcome in client.queues().settle(&acks).await {
        ensure!(outcome? != SettleOutcome::LockLost);
    }
    Ok(())
}

fn number(text: Option<&[u8]>) -> Result<u64> {
    Ok(str::from_utf8(text.context("a delayed record is delivered")?)?.parse()?)
}

fn rate(count: u64, started: Instant) -> Value {
    let per_second = count as f64 / started.elapsed().as_secs_f64();
    json!({"records": count, "per_second": per_second})
}
