//! The load generator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use hdrhistogram::Histogram;
use quipu_client::{Client, Codec, Delivery, Error, NewRecord, Producer, Retry};
use quipu_runtime::Rng;
use quipu_types::Acks;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::deliveries::{self, Sent};
use super::nodes::{self, Counters};
use super::outcome::{Outcome, Window, new_histogram};
use super::reading::{Reading, header_value};
use crate::exit::Failure;

/// Maximum number of deliveries per producer that the counting task has not yet received. It is
/// large, so that the task does not delay the producer.
const DELIVERIES_MAX: usize = 200_000;
/// The shortest wait between two sends. Records due within it are sent together, and their wait
/// counts as latency. With more wake-ups, the generator would use as much CPU time as a node.
const SHORTEST_WAIT: Duration = Duration::from_micros(500);
/// Number of distinct payloads, so that caching does not distort the result.
const PAYLOADS: usize = 64;
/// Large records have fewer payloads, which together stay within this size.
const PAYLOADS_BYTES_MAX: usize = 16 << 20;
/// The buffer of one producer, which is the client's default.
const BUFFER_BYTES_MAX: usize = 32 << 20;
/// Many producers divide this size among their buffers, because an overload fills all of them.
const ALL_BUFFERS_BYTES: usize = 256 << 20;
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
    /// How long the last records may take after the measurement.
    pub(super) drain: Duration,
    /// The header that carries each record's intended send time, if the records are read.
    pub(super) header: Option<String>,
}

impl Load {
    /// The size of each producer's buffer.
    fn buffer_bytes(&self) -> usize {
        let share = ALL_BUFFERS_BYTES / self.producers as usize;
        share.min(BUFFER_BYTES_MAX).max(2 * self.record_bytes)
    }
}

/// Runs every producer. Also returns how much the counters at `metrics_addresses` grew during the
/// measurement window, if they could be read. Adds each acknowledgement to `acked`.
///
/// # Errors
/// As soon as the cluster refuses this kind of record. An outage is a result, and not an error.
pub(super) async fn run(
    load: &Load,
    window: Window,
    clients: Vec<Client>,
    reading: Option<Reading>,
    topic: &str,
    metrics_addresses: &[String],
    acked: &Arc<AtomicU64>,
) -> anyhow::Result<(Outcome, Option<Counters>)> {
    let payloads = payloads(load);
    let mut producers = JoinSet::new();
    for (index, client) in (0..).zip(clients) {
        producers.spawn(produce(
            load.clone(),
            index,
            client,
            topic.to_owned(),
            payloads.clone(),
            window,
            Arc::clone(acked),
        ));
    }

    let (published, has_published) = oneshot::channel();
    let mut readers = JoinSet::new();
    if let Some(reading) = reading {
        readers.spawn(reading.measure(new_histogram()?, window, has_published));
    }

    let publishing = async {
        let mut total = Outcome::new(window)?;
        while let Some(outcome) = producers.join_next().await {
            total.add(&outcome??)?;
        }
        anyhow::Ok(total)
    };
    let node_usage = async { Ok(nodes::usage_during(window, metrics_addresses).await) };
    let (mut total, usage) = tokio::try_join!(publishing, node_usage)?;

    // The send fails if there is no reader, or if it has failed, which is reported below.
    let _ = published.send(total.readable());
    match wait_for_reader(&mut readers, load.drain).await {
        Ok(Some(mut latency_us)) => {
            latency_us.add(&total.unsent_us)?;
            total.end_to_end_us = Some(latency_us);
        }
        Ok(None) => {}
        Err(error) => total.read_error = Some(error),
    }
    Ok((total, usage))
}

/// The latencies of the reader, if there is one.
async fn wait_for_reader(
    readers: &mut JoinSet<anyhow::Result<Histogram<u64>>>,
    drain: Duration,
) -> anyhow::Result<Option<Histogram<u64>>> {
    let joined = timeout(drain, readers.join_next()).await.ok();
    let joined = joined.context(
        "the reader did not get all records within --drain; an open transaction can cause that",
    )?;
    joined.transpose()?.transpose()
}

async fn produce(
    load: Load,
    index: u32,
    client: Client,
    topic: String,
    payloads: Vec<Bytes>,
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
        .buffer_bytes(load.buffer_bytes())
        // Payloads repeat, so automatic compression would store fewer bytes than are sent.
        .compression(if load.is_compressed { Codec::Lz4 } else { Codec::None })
        .idempotent(load.acks == Acks::Quorum)
        .build()
        .map_err(|error| Failure::usage(format!("--batch-bytes or --linger: {error}")))?;

    let (sender, receiver) = mpsc::channel(DELIVERIES_MAX);
    // Count in a separate task, so that sending does not delay the measurement of each latency.
    let mut counting = JoinSet::new();
    counting.spawn(count_deliveries(receiver, window, acked));

    let generator =
        Generator { producer: &producer, topic, payloads, header: load.header, window, sender };
    let sending = async {
        let mut outcome = Outcome::new(window)?;
        if load.rate == 0 {
            generator.send_unpaced().await?;
        } else {
            let schedule = Schedule { rate: load.rate, producers: load.producers, index };
            generator.send_on_schedule(schedule, &mut outcome).await?;
        }
        // The result can be ignored, because each failure is counted when its delivery is awaited.
        let _ = producer.close(load.drain).await;
        anyhow::Ok(outcome)
    };
    let counted = async { counting.join_next().await.expect("the task was spawned")? };

    let (mut outcome, deliveries) = tokio::try_join!(sending, counted)?;
    outcome.add(&deliveries)?;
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
        let sending = async {
            for number in 0..u64::MAX {
                self.send(number, Instant::now()).await?;
            }
            Ok(())
        };
        timeout_at(self.window.end, sending).await.unwrap_or(Ok(()))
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
        let (mut due_count, mut sent_count) = (0, 0);
        let sending = async {
            while sent_count < total {
                while sent_count >= due_count {
                    alarm.changed().await.context("the thread of the schedule has stopped")?;
                    due_count = *alarm.borrow_and_update();
                }
                let intended = run_start + schedule.send_time(sent_count)?;
                self.send(sent_count, intended).await?;
                outcome.record_sent(intended, Instant::now());
                sent_count += 1;
            }
            anyhow::Ok(())
        };
        timeout_at(end + CATCH_UP_GRACE, sending).await.unwrap_or(Ok(()))?;

        schedule.count_unsent(sent_count, Instant::now(), outcome)
    }

    /// Waits until the producer accepts the record, however long the cluster is unavailable.
    async fn send(&self, number: u64, intended: Instant) -> anyhow::Result<()> {
        let delivery = loop {
            match self.producer.enqueue(self.record(number, intended)?).await {
                Ok(delivery) => break delivery,
                Err(error) if error.is_unavailable() => tokio::task::yield_now().await,
                Err(error) => return Err(refusal(error)),
            }
        };

        let sent = Sent { partition: delivery.partition(), intended, delivery };
        // This fails only if the counting task has failed, and its error ends the run.
        let _ = self.sender.send(sent).await;
        Ok(())
    }

    fn record(&self, number: u64, intended: Instant) -> anyhow::Result<NewRecord> {
        let payload = self.payloads[usize::try_from(number)? % self.payloads.len()].clone();
        let record = NewRecord::new(self.topic.as_str(), payload);
        Ok(match &self.header {
            Some(header) => record.header(header, header_value(intended - self.window.run_start)?),
            None => record,
        })
    }
}

/// The error of a run whose records cannot be published at all.
fn refusal(error: Error) -> anyhow::Error {
    let Error::TooLarge(record) = &error else {
        return anyhow::Error::new(error).context("the records of the run are refused");
    };
    Failure::usage(format!(
        "a record needs {} bytes with its framing, but the limit is {} ({}): lower --record-bytes, \
         or use --topic with a topic that has a higher limit",
        record.actual, record.limit, record.limited_by
    ))
}

/// The send times of one producer. The records of the run are evenly spaced, and the producers send
/// them in turn.
#[derive(Clone, Copy)]
struct Schedule {
    rate: u64,
    producers: u32,
    /// The producer's place in each turn.
    index: u32,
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

    /// The number of records that are due after the given time.
    fn due_count(self, elapsed: Duration) -> anyhow::Result<u64> {
        self.share_of(elapsed.as_nanos() * u128::from(self.rate) / 1_000_000_000 + 1)
    }

    /// The number of records whose send time is before the given time.
    fn count_before(self, elapsed: Duration) -> anyhow::Result<u64> {
        self.share_of((elapsed.as_nanos() * u128::from(self.rate)).div_ceil(1_000_000_000))
    }

    /// How many of the run's first `count` records this producer sends.
    fn share_of(self, count: u128) -> anyhow::Result<u64> {
        let share = count.saturating_sub(self.index.into()).div_ceil(self.producers.into());
        u64::try_from(share).context("--rate is too high")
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
        let number_in_run =
            u128::from(number) * u128::from(self.producers) + u128::from(self.index);
        let nanos = number_in_run * 1_000_000_000 / u128::from(self.rate);
        Ok(Duration::from_nanos(u64::try_from(nanos)?))
    }
}

/// Fails if a record is refused for good before any was acknowledged, because all would be.
async fn count_deliveries(
    receiver: mpsc::Receiver<Sent<Delivery>>,
    window: Window,
    acked: Arc<AtomicU64>,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::new(window)?;
    deliveries::await_all(receiver, |intended, result| {
        let acked_before = acked.fetch_add(u64::from(result.is_ok()), Ordering::Relaxed);
        if let Err(error) = &result
            && error.retry() == Retry::Never
            && acked_before == 0
        {
            return Err(refusal(error.clone()));
        }
        outcome.record_result(intended, Instant::now(), result.err());
        Ok(())
    })
    .await?;
    Ok(outcome)
}

/// Records of random data. Those that are to be compressed are padded with spaces.
fn payloads(load: &Load) -> Vec<Bytes> {
    let bytes = load.record_bytes;
    let random_bytes = if load.is_compressed { bytes * RANDOM_PERCENT / 100 } else { bytes };
    let mut rng = Rng::seeded(0);
    (0..(PAYLOADS_BYTES_MAX / bytes).clamp(1, PAYLOADS))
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
            let schedule = Schedule { rate, producers, index: 0 };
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
    fn producers_take_turns_and_together_keep_the_rate() {
        let schedules = [0, 1, 2].map(|index| Schedule { rate: 2, producers: 3, index });
        let second_records_ms = schedules.map(|it| it.send_time(1).unwrap().as_millis());
        assert_eq!(second_records_ms, [1_500, 2_000, 2_500]);
        assert_eq!(schedules.map(|it| it.due_count(Duration::ZERO).unwrap()), [1, 0, 0]);
        assert_eq!(schedules.map(|it| it.count_before(Duration::from_secs(2)).unwrap()), [2, 1, 1]);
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
            let schedule = Schedule { rate, producers, index: 0 };
            schedule.count_unsent(first, window.end + second, &mut outcome).unwrap();
            assert_eq!((outcome.unsent(), outcome.due()), (unsent, unsent));
            let measured_ms = outcome.latency_us.value_at_quantile(0.5) / 1_000;
            assert!(measured_ms.abs_diff(median_ms) < 10, "{measured_ms} ms at {rate}/s");
        }
    }
}
