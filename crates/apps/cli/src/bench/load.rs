//! The load generator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use quipu_client::{Client, Codec, Delivery, NewRecord, Producer};
use quipu_runtime::Rng;
use quipu_types::Acks;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::DRAIN_TIMEOUT;
use super::deliveries::{self, Sent};
use super::nodes::{self, Counters};
use super::outcome::{Outcome, Window, new_histogram};
use super::reading::{Reading, header_value};

/// Maximum number of deliveries per producer that the counting task has not yet received. It is
/// large, so that the task does not delay the producer.
const DELIVERIES_MAX: usize = 200_000;
/// The shortest wait between two sends. Records due within it are sent together, and their wait
/// counts as latency. With more wake-ups, the generator would use as much CPU time as a node.
const SHORTEST_WAIT: Duration = Duration::from_micros(500);
/// Number of distinct payloads, so that caching does not distort the result.
const PAYLOADS: usize = 64;
/// How long after the window a producer that is behind its schedule continues to send.
const CATCH_UP_GRACE: Duration = Duration::from_secs(1);
/// Unsent records are counted in at most this many steps, because there can be billions.
const UNSENT_STEPS: u64 = 10_000;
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
    /// With `None`, the client's default applies.
    pub(super) linger: Option<Duration>,
    pub(super) producers: u32,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    /// The header that carries each record's intended send time, if the records are read.
    pub(super) header: Option<String>,
}

/// Runs every producer. Also returns how much the counters at `metrics_addresses` grew during the
/// measurement window, if they could be read. Adds each acknowledgement to `acked`.
pub(super) async fn run(
    load: &Load,
    window: Window,
    clients: Vec<Client>,
    reading: Option<Reading>,
    topic: &str,
    metrics_addresses: &[String],
    acked: &Arc<AtomicU64>,
) -> anyhow::Result<(Outcome, Option<Counters>)> {
    let mut producers = JoinSet::new();
    for (index, client) in clients.into_iter().enumerate() {
        let seed = u64::try_from(index)?;
        producers.spawn(produce(
            load.clone(),
            client,
            topic.to_owned(),
            seed,
            window,
            Arc::clone(acked),
        ));
    }

    let (published, has_published) = oneshot::channel();
    let mut readers = JoinSet::new();
    if let Some(reading) = reading {
        readers.spawn(reading.measure(new_histogram()?, window, has_published));
    }

    tokio::time::sleep_until(window.start).await;
    let counters_before = nodes::read_or_warn(metrics_addresses).await;
    tokio::time::sleep_until(window.end).await;
    let usage = match counters_before {
        Some(before) => nodes::read_or_warn(metrics_addresses).await.map(|it| it.since(before)),
        None => None,
    };

    let mut total = Outcome::new(window)?;
    while let Some(outcome) = producers.join_next().await {
        total.add(&outcome??)?;
    }

    // The send fails if there is no reader, or if it has failed, which is reported below.
    let _ = published.send(());
    let read = tokio::time::timeout(DRAIN_TIMEOUT, readers.join_next()).await;
    if let Some(latency_us) = read.context("read the remaining records")? {
        let mut latency_us = latency_us??;
        latency_us.add(&total.unsent_us)?;
        total.end_to_end_us = Some(latency_us);
    }
    Ok((total, usage))
}

async fn produce(
    load: Load,
    client: Client,
    topic: String,
    seed: u64,
    window: Window,
    acked: Arc<AtomicU64>,
) -> anyhow::Result<Outcome> {
    let mut builder = client.producer();
    if let Some(linger) = load.linger {
        builder = builder.linger(linger);
    }
    let producer = builder
        .acks(load.acks)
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
    let counting = tokio::spawn(count_deliveries(receiver, window, acked));

    let mut outcome = Outcome::new(window)?;
    let generator =
        Generator { producer: &producer, topic, payloads, header: load.header, window, sender };
    if load.rate == 0 {
        generator.send_unpaced().await?;
    } else {
        let schedule = Schedule { rate: load.rate, producers: load.producers };
        generator.send_on_schedule(schedule, &mut outcome).await?;
    }

    // The result can be ignored, because each failure is counted when its delivery is awaited.
    let _ = producer.flush().await;
    let joined = tokio::time::timeout(DRAIN_TIMEOUT, counting).await.context("drain")?;
    outcome.add(&joined??)?;
    producer.close(crate::connect::CLOSE_TIMEOUT).await?;
    Ok(outcome)
}

/// Sends the records of one producer. Dropping it lets the counting task finish.
struct Generator<'a> {
    producer: &'a Producer,
    topic: String,
    payloads: Vec<Bytes>,
    header: Option<String>,
    window: Window,
    sender: mpsc::Sender<Sent<Delivery>>,
}

impl Generator<'_> {
    /// Keeps the client's buffer full until the window ends.
    async fn send_unpaced(self) -> anyhow::Result<()> {
        let mut number = 0;
        loop {
            let now = Instant::now();
            if now >= self.window.end {
                return Ok(());
            }
            self.send(number, now).await?;
            number += 1;
        }
    }

    /// Sends each record that is due before the window ends, or counts it as unsent.
    async fn send_on_schedule(
        self,
        schedule: Schedule,
        outcome: &mut Outcome,
    ) -> anyhow::Result<()> {
        let Window { run_start, end, .. } = self.window;
        let total = schedule.count_before(end - run_start)?;
        let mut alarm = schedule.alarm(run_start, end)?;
        let mut due_count = 0;
        for number in 0..total {
            while number >= due_count {
                alarm.changed().await.context("the thread that keeps the schedule has stopped")?;
                due_count = *alarm.borrow_and_update();
            }
            let intended = run_start + schedule.send_time(number)?;
            self.send(number, intended).await?;

            let now = Instant::now();
            outcome.record_sent(intended, now);
            if now >= end + CATCH_UP_GRACE {
                return schedule.count_unsent(number + 1, now, outcome);
            }
        }
        Ok(())
    }

    async fn send(&self, number: u64, intended: Instant) -> anyhow::Result<()> {
        let payload = self.payloads[usize::try_from(number)? % PAYLOADS].clone();
        let mut record = NewRecord::new(self.topic.as_str(), payload);
        if let Some(header) = &self.header {
            record = record.header(header, header_value(intended - self.window.run_start)?);
        }

        let delivery = self.producer.enqueue(record).await?;
        let sent = Sent { partition: delivery.partition(), intended, delivery };
        self.sender.send(sent).await.context("the task that counts deliveries has stopped")
    }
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

    /// The number of records whose send time is before the given time.
    fn count_before(self, elapsed: Duration) -> anyhow::Result<u64> {
        let count = (elapsed.as_nanos() * u128::from(self.rate))
            .div_ceil(1_000_000_000 * u128::from(self.producers));
        Ok(u64::try_from(count)?)
    }

    /// Counts the window's records from the number `first` on as unsent. They have waited until
    /// `now`.
    fn count_unsent(self, first: u64, now: Instant, outcome: &mut Outcome) -> anyhow::Result<()> {
        let Window { run_start, start, end } = outcome.window;
        let total = self.count_before(end - run_start)?;
        let mut number = first.max(self.count_before(start - run_start)?);
        let step = total.saturating_sub(number).div_ceil(UNSENT_STEPS);
        while number < total {
            let count = step.min(total - number);
            number += count;
            let last_intended = run_start + self.send_time(number - 1)?;
            outcome.record_unsent(count, now - last_intended);
        }
        Ok(())
    }

    /// When a record is due.
    fn send_time(self, number: u64) -> anyhow::Result<Duration> {
        let nanos =
            u128::from(number) * 1_000_000_000 * u128::from(self.producers) / u128::from(self.rate);
        Ok(Duration::from_nanos(u64::try_from(nanos)?))
    }
}

async fn count_deliveries(
    receiver: mpsc::Receiver<Sent<Delivery>>,
    window: Window,
    acked: Arc<AtomicU64>,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::new(window)?;
    deliveries::await_all(receiver, |intended, result| {
        outcome.record_result(intended, Instant::now(), result.is_ok());
        acked.fetch_add(u64::from(result.is_ok()), Ordering::Relaxed);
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

    #[test]
    fn the_unsent_records_of_the_window_count_with_the_time_that_they_waited() {
        let second = Duration::from_secs(1);
        let window = Window::new(Instant::now(), second, second * 10);
        for (rate, producers, first, unsent, median_ms) in [
            (1_000, 1, 7_000, 4_000, 3_000),
            (1_000, 3, 0, 3_333, 6_000),
            (1_000_000_000, 1, 0, 10_000_000_000, 6_000),
            (1_000, 1, 11_000, 0, 0),
        ] {
            let mut outcome = Outcome::new(window).unwrap();
            let schedule = Schedule { rate, producers };
            schedule.count_unsent(first, window.end + second, &mut outcome).unwrap();
            assert_eq!((outcome.unsent(), outcome.due()), (unsent, unsent));
            let measured_ms = outcome.latency_us.value_at_quantile(0.5) / 1_000;
            assert!(measured_ms.abs_diff(median_ms) < 10, "{measured_ms} ms at {rate}/s");
        }
    }
}
