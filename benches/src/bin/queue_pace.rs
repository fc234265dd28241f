//! The Quipu client of `benches/queues.py`: `queue_pace MODE TOPIC RECORDS SECONDS`.
//!
//! `fill` publishes records. `queue` and `group` run a worker named `bench` until it has
//! handled the records or the time is over, and print its records per second. The variable
//! `HANDLERS` is its concurrency.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use quipu_client::{Client, Codec, ConsumerBuilder, NewRecord};
use quipu_worker::Worker;

const RECORD_BYTES: usize = 256;

#[tokio::main]
async fn main() -> Result<()> {
    let [_, mode, topic, records, seconds] = &Vec::from_iter(std::env::args())[..] else {
        bail!("usage: queue_pace fill|queue|group TOPIC RECORDS SECONDS");
    };
    let (records, time) = (records.parse()?, Duration::from_secs(seconds.parse()?));
    let client = Client::builder(&std::env::var("QUIPU_SERVERS")?).connect().await?;
    let record = NewRecord::new(topic.as_str(), vec![b'x'; RECORD_BYTES]);
    match mode.as_str() {
        "fill" => fill(&client, record, records).await,
        "queue" => work(client.subscribe([topic.as_str()]).queue("bench"), records, time).await,
        "group" => work(client.subscribe([topic.as_str()]).group("bench"), records, time).await,
        _ => bail!("unknown mode {mode:?}"),
    }
}

/// The keys differ, so that a group can use all its handlers. RabbitMQ does not compress either.
async fn fill(client: &Client, record: NewRecord, records: u32) -> Result<()> {
    let producer = client.producer().compression(Codec::None).stop_at_failure(true).build()?;
    for key in 0..records {
        drop(producer.enqueue(record.clone().key(key.to_string())).await?);
    }
    Ok(producer.flush().await?)
}

/// The time runs from the first record until the worker has stopped, so it includes the last acks.
async fn work(subscription: ConsumerBuilder, records: u32, time: Duration) -> Result<()> {
    static HANDLED: AtomicU32 = AtomicU32::new(0);
    let handle = |_| async {
        HANDLED.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };
    let handled = async |count| {
        while HANDLED.load(Ordering::Relaxed) < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let handlers: usize = std::env::var("HANDLERS")?.parse()?;
    let mut started = Instant::now();
    let stop = async {
        handled(1).await;
        started = Instant::now();
        tokio::time::timeout(time, handled(records)).await
    };
    Worker::new(subscription.concurrency(handlers)).run_until(handle, stop).await?;
    let rate = f64::from(HANDLED.load(Ordering::Relaxed)) / started.elapsed().as_secs_f64();
    Ok(writeln!(std::io::stdout(), "{rate}")?)
}
