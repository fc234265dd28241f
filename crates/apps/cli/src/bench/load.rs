//! The load generator.

use std::time::Duration;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use hdrhistogram::Histogram;
use quipu_client::{Client, Codec, Delivery, NewRecord};
use quipu_runtime::Rng;
use quipu_types::Acks;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::DRAIN_TIMEOUT;
use super::deliveries::{self, Sent};
use super::nodes::{self, Counters};
use super::reading::{Reading, header_value};

/// Maximum number of deliveries per producer that the counting task has not yet received. It is
/// large, so that the task does not delay the producer.
const DELIVERIES_MAX: usize = 200_000;
/// The shortest wait that is worth a wake-up. Records due within this time are sent together.
const SHORTEST_WAIT: Duration = Duration::from_micros(50);
/// Number of distinct payloads, so that caching does not distort the result.
const PAYLOADS: usize = 64;
/// The highest latency that is recorded, in µs.
const LATENCY_US_MAX: u64 = 120_000_000;
/// Without a rate, this many records are sent between two checks of the time.
const BURST_RECORDS: u64 = 1_000;
/// The share of random bytes in a payload that is to be compressed.
const RANDOM_PERCENT: usize = 40;

/// The offered load.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) acks: Acks,
    /// Records per second over all producers. 0 means as fast as they are accepted.
    pub(super) rate: u64,
    pub(super) record_bytes: usize,
    pub(super) is_compressed: bool,
    pub(super) batch_bytes: usize,
    pub(super) linger: Duration,
    pub(super) producers: u32,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    /// The header that carries each record's intended send time, if the records are read.
    pub(super) header: Option<String>,
}

/// The results of the measurement window.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) elapsed: Duration,
    pub(super) acked: u64,
    pub(super) failed: u64,
    pub(super) latency_us: Histogram<u64>,
    /// How late records were sent, relative to the schedule.
    pub(super) lag_us: Histogram<u64>,
    /// The time until a reader had each record, if the records were read.
    pub(super) end_to_end_us: Option<Histogram<u64>>,
}

impl Outcome {
    fn new(elapsed: Duration) -> anyhow::Result<Self> {
        let latency_us = new_histogram()?;
        let lag_us = new_histogram()?;
        Ok(Self { elapsed, acked: 0, failed: 0, latency_us, lag_us, end_to_end_us: None })
    }

    fn add(&mut self, other: &Self) -> anyhow::Result<()> {
        self.acked += other.acked;
        self.failed += other.failed;
        self.latency_us.add(&other.latency_us)?;
        self.lag_us.add(&other.lag_us)?;
        Ok(())
    }
}

/// A histogram of microseconds, with three significant digits.
fn new_histogram() -> anyhow::Result<Histogram<u64>> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).context("histogram")
}

/// Runs every producer. Also returns how much the counters at `metrics_addresses` grew during the
/// measurement window, if there are such addresses.
pub(super) async fn run(
    load: &Load,
    clients: Vec<Client>,
    reading: Option<Reading>,
    topic: &str,
    metrics_addresses: &[String],
) -> anyhow::Result<(Outcome, Option<Counters>)> {
    let run_start = Instant::now();
    let window_start = run_start + load.warmup;
    let window_end = window_start + load.duration;

    let mut producers = JoinSet::new();
    for (index, client) in clients.into_iter().enumerate() {
        let load = load.clone();
        let topic = topic.to_owned();
        producers.spawn(produce(
            load,
            client,
            topic,
            u64::try_from(index)?,
            run_start,
            window_start,
            window_end,
        ));
    }

    let (published, has_published) = oneshot::channel();
    let mut readers = JoinSet::new();
    if let Some(reading) = reading {
        let latency_us = new_histogram()?;
        readers.spawn(reading.measure(
            latency_us,
            run_start,
            window_start,
            window_end,
            has_published,
        ));
    }

    tokio::time::sleep_until(window_start).await;
    let counters_before = if metrics_addresses.is_empty() {
        None
    } else {
        Some(nodes::read(metrics_addresses).await?)
    };
    tokio::time::sleep_until(window_end).await;
    let usage = match counters_before {
        Some(before) => Some(nodes::read(metrics_addresses).await?.since(before)),
        None => None,
    };

    let mut total = Outcome::new(load.duration)?;
    while let Some(outcome) = producers.join_next().await {
        total.add(&outcome??)?;
    }

    // The send fails if there is no reader, or if it has failed, which is reported below.
    let _ = published.send(());
    let read = tokio::time::timeout(DRAIN_TIMEOUT, readers.join_next()).await;
    if let Some(latency_us) = read.context("read the remaining records")? {
        total.end_to_end_us = Some(latency_us??);
    }
    Ok((total, usage))
}

async fn produce(
    load: Load,
    client: Client,
    topic: String,
    seed: u64,
    run_start: Instant,
    window_start: Instant,
    window_end: Instant,
) -> anyhow::Result<Outcome> {
    let producer = client
        .producer()
        .acks(load.acks)
        .linger(load.linger)
        .batch_bytes(load.batch_bytes)
        // Payloads repeat, so automatic compression would store fewer bytes than are sent.
        .compression(if load.is_compressed { Codec::Lz4 } else { Codec::None })
        .idempotent(load.acks == Acks::Quorum)
        .build()?;
    let random_bytes = if load.is_compressed {
        load.record_bytes * RANDOM_PERCENT / 100
    } else {
        load.record_bytes
    };
    let payloads = payloads(load.record_bytes, random_bytes, seed);

    let (sender, receiver) = mpsc::channel(DELIVERIES_MAX);
    #[expect(clippy::disallowed_methods, reason = "the load generator owns its runtime")]
    let counting =
        tokio::spawn(count_deliveries(receiver, load.duration, window_start, window_end));

    let mut lag_us = new_histogram()?;
    let schedule = Schedule { rate: load.rate.max(1), producers: load.producers };
    let mut alarm =
        if load.rate == 0 { None } else { Some(schedule.alarm(run_start, window_end)?) };
    let mut number = 0_u64;
    while Instant::now() < window_end {
        let due_count = match &mut alarm {
            None => number + BURST_RECORDS,
            Some(alarm) => {
                if alarm.changed().await.is_err() {
                    break;
                }
                *alarm.borrow_and_update()
            }
        };
        while number < due_count {
            let intended = if load.rate == 0 {
                Instant::now()
            } else {
                run_start + schedule.send_time(number)?
            };
            let payload = payloads[usize::try_from(number)? % PAYLOADS].clone();
            let mut record = NewRecord::new(topic.as_str(), payload);
            if let Some(header) = &load.header {
                record = record.header(header, header_value(intended - run_start)?);
            }

            let delivery = producer.enqueue(record).await?;
            let delay = intended.elapsed();
            if intended >= window_start && load.rate != 0 {
                lag_us.saturating_record(u64::try_from(delay.as_micros())?);
            }
            sender
                .send(Sent { partition: delivery.partition(), intended, delivery })
                .await
                .context("the task that counts deliveries has stopped")?;
            number += 1;
        }
    }

    drop(sender);
    // The result can be ignored, because each failure is counted when its delivery is awaited.
    let _ = producer.flush().await;
    let joined = tokio::time::timeout(DRAIN_TIMEOUT, counting).await.context("drain")?;
    let mut outcome = joined??;
    outcome.lag_us = lag_us;
    producer.close(crate::connect::CLOSE_TIMEOUT).await?;
    Ok(outcome)
}

/// Evenly spaced send times: each producer has its share of the rate.
#[derive(Clone, Copy)]
struct Schedule {
    rate: u64,
    producers: u32,
}

impl Schedule {
    /// Reports the number of due records whenever one becomes due. It uses a sleeping thread,
    /// because the runtime's timer has only millisecond resolution.
    fn alarm(
        self,
        run_start: Instant,
        window_end: Instant,
    ) -> anyhow::Result<watch::Receiver<u64>> {
        let (sender, alarm) = watch::channel(0);
        let report_due_counts = move || -> anyhow::Result<()> {
            loop {
                let next = run_start + self.send_time(*sender.borrow())?;
                if next >= window_end {
                    return Ok(());
                }
                let wait = next.saturating_duration_since(Instant::now());
                #[expect(clippy::disallowed_methods, reason = "a dedicated thread may sleep")]
                std::thread::sleep(wait.max(SHORTEST_WAIT));
                if sender.send(self.due_count(run_start.elapsed())?).is_err() {
                    return Ok(());
                }
            }
        };
        std::thread::Builder::new().name("bench-alarm".to_owned()).spawn(report_due_counts)?;
        Ok(alarm)
    }

    /// The number of records that are due after the given time. The first is due immediately.
    fn due_count(self, elapsed: Duration) -> anyhow::Result<u64> {
        let count = elapsed.as_nanos() * u128::from(self.rate)
            / (1_000_000_000 * u128::from(self.producers));
        Ok(u64::try_from(count)? + 1)
    }

    /// When a record is due.
    fn send_time(self, number: u64) -> anyhow::Result<Duration> {
        let nanos =
            u128::from(number) * 1_000_000_000 * u128::from(self.producers) / u128::from(self.rate);
        Ok(Duration::from_nanos(u64::try_from(nanos)?))
    }
}

/// Counts the deliveries that complete within the measurement window.
async fn count_deliveries(
    receiver: mpsc::Receiver<Sent<Delivery>>,
    duration: Duration,
    window_start: Instant,
    window_end: Instant,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::new(duration)?;
    deliveries::await_all(receiver, |intended, result| {
        let now = Instant::now();
        if now < window_start || now > window_end {
            return;
        }
        match result {
            Ok(_) => {
                outcome.acked += 1;
                let latency_us = u64::try_from((now - intended).as_micros()).unwrap_or(u64::MAX);
                outcome.latency_us.saturating_record(latency_us.max(1));
            }
            Err(_) => outcome.failed += 1,
        }
    })
    .await;
    Ok(outcome)
}

/// Records of `bytes` that begin with `random_bytes` of random data and are padded with spaces.
fn payloads(bytes: usize, random_bytes: usize, seed: u64) -> Vec<Bytes> {
    let mut rng = Rng::seeded(seed);
    (0..PAYLOADS)
        .map(|_| {
            let mut payload = BytesMut::with_capacity(bytes + 8);
            while payload.len() < random_bytes {
                payload.extend_from_slice(&rng.next_u64().to_le_bytes());
            }
            payload.resize(bytes, b' ');
            payload.freeze()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record is due at its own send time, not at the next record's.
    #[test]
    fn the_due_count_matches_the_send_times() {
        for (rate, producers) in [(1, 1), (3, 1), (300, 1), (50_000, 7)] {
            let schedule = Schedule { rate, producers };
            for after in [0, 1, 999_999_999, 1_000_000_000, 3_333_333_333] {
                let after = Duration::from_nanos(after);
                let due = schedule.due_count(after).unwrap();
                assert!(
                    schedule.send_time(due - 1).unwrap() <= after,
                    "{rate} {producers} {after:?}"
                );
                assert!(
                    schedule.send_time(due + 1).unwrap() > after,
                    "{rate} {producers} {after:?}"
                );
            }
        }
    }
}
