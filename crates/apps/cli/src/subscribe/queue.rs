//! `quipu sub --queue`: receives a batch, prints it, and acks each record once it has been read.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

use anyhow::ensure;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared};
use quipu_client::queue::{Locked, NewQueue, Queues, Receiver};
use quipu_client::{Client, End, Start};
use quipu_insight::decode::Decoder;
use quipu_types::queue::SettleOutcome;
use quipu_worker::DeadLetterWriter;
use tokio::time::{Instant, sleep, timeout};

use super::printed::Printed;
use super::{
    OUTPUT_POLL_INTERVAL, Printer, SHUTDOWN_TIMEOUT, report_skipped, stop_requested, write_stdout,
};
use crate::args::{Global, RangeArgs};
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::{connect, output, start_point};

/// A batch doubles up to this size while each is read within [`BATCH_TIME`]. A slower reader gets
/// one record at a time, so that other receivers get the rest.
const BATCH_MAX: usize = 128;
const BATCH_TIME: Duration = Duration::from_millis(200);
/// With `--until end`, how long to wait for a record before checking whether the queue is drained.
const DRAINED_INTERVAL: Duration = Duration::from_millis(200);
/// With `--until end`, the number of such checks in a row after which the wait is explained.
const SILENT_CHECKS_MAX: u64 = 25;
/// The first pause between checks of the output after a batch is written. Later pauses double.
const OUTPUT_POLL_INTERVAL_MIN: Duration = Duration::from_micros(500);

struct Subscription {
    client: Client,
    queues: Queues,
    printer: Printer,
    dead_letters: DeadLetterWriter,
    stop: Shared<LocalBoxFuture<'static, ()>>,
    /// The number of records that could not be acked.
    failures: usize,
    /// How long this batch has waited for acks and renewals. That does not count as reading time.
    settle_time: Cell<Duration>,
}

/// Counts the consecutive empty batches of a queue that is not drained.
#[derive(Default)]
struct Silence {
    checks: u64,
}

impl Silence {
    fn needs_note(&mut self, received: usize) -> bool {
        self.checks = if received == 0 { self.checks + 1 } else { 0 };
        self.checks == SILENT_CHECKS_MAX
    }
}

pub(super) fn run(global: &Global, args: &RangeArgs, name: &str) -> anyhow::Result<()> {
    let start = args.from.as_deref().map_or(Ok(Start::Earliest), start_point::start)?;
    let end = args.until.as_deref().map_or(Ok(End::Never), start_point::end)?;
    let why = "a queue does not deliver in the order of offsets: use --until end, or -n";
    ensure!(matches!(end, End::Never | End::Latest), Failure::usage(why));
    let wait = if matches!(end, End::Never) { Duration::MAX } else { DRAINED_INTERVAL };

    connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        let topic = args.topic.as_str();
        let is_new = client.queues().declare(NewQueue::new(topic, name).start(start)).await?.is_new;
        if is_new {
            output::note(&format!("created queue {name} of {topic}"));
        } else if args.from.is_some() {
            let why = "note: --from has no effect on an existing queue; use `quipu queue reset`";
            output::note(&global.hint(why));
        }
        if end == End::Latest {
            crate::transaction::note_hidden_records(&client, topic, &[]).await;
        }

        let decoder = if args.no_decode { None } else { Some(Decoder::new(&client)) };
        let stop = stop_requested().boxed_local().shared();
        let mut subscription = Subscription {
            client: client.clone(),
            queues: client.queues(),
            printer: Printer::new(global.output, decoder),
            dead_letters: DeadLetterWriter::new(&client)?,
            stop: stop.clone(),
            failures: 0,
            settle_time: Cell::default(),
        };

        let mut receiver = client.queues().receiver([(topic, name)]);
        let outcome = tokio::select! {
            outcome = Box::pin(subscription.follow(&mut receiver, args, name, wait)) => outcome,
            () = stop.then(|()| sleep(SHUTDOWN_TIMEOUT)) => {
                let why = "the cluster does not respond, so the last events may be delivered again";
                Err(Failure::with_code(UNAVAILABLE, why))
            }
        };
        receiver.close().await;

        outcome?;
        let why = format!("could not ack {}", output::counted(subscription.failures, "event"));
        ensure!(subscription.failures == 0, Failure::with_code(FAILED, why));
        Ok(())
    }))
}

impl Subscription {
    async fn follow(
        &mut self,
        receiver: &mut Receiver,
        args: &RangeArgs,
        name: &str,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let mut remaining_events =
            args.count.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
        let mut batch_size = 1;
        let mut silence = Silence::default();
        while remaining_events > 0 {
            let receiving = async {
                let batch = receiver.receive(batch_size.min(remaining_events), wait).await?;
                if batch.is_empty() && self.is_drained(&args.topic, name).await? {
                    return Ok(None);
                }
                Ok::<_, quipu_client::Error>(Some(batch))
            };
            let received = tokio::select! {
                biased;
                () = self.stop.clone() => break,
                received = Box::pin(receiving) => received,
            };
            let batch = match received {
                Ok(Some(batch)) => batch,
                Ok(None) => break,
                // The receiver has logged the outage.
                Err(error) if error.is_unavailable() => continue,
                Err(error) => return Err(error.into()),
            };

            if silence.needs_note(batch.len()) {
                output::note(&format!(
                    "note: still waiting for queue {name}, which may have more events: its leader \
                     is searching the log, cannot read it or the index of delays, or is \
                     unavailable; `quipu doctor` reports faults"
                ));
            }

            let started_at = Instant::now();
            let is_full = batch.len() == batch_size;
            let (exhausted, batch): (Vec<_>, Vec<_>) =
                batch.into_iter().partition(|it| it.is_exhausted);
            let storing =
                futures::future::join_all(exhausted.iter().map(|it| self.store_dead_letter(it)));
            let (stored, failed_acks) = tokio::join!(storing, Box::pin(self.print(&batch)));
            self.failures += failed_acks?;
            self.failures += stored.iter().filter(|is_stored| !**is_stored).count();

            remaining_events = remaining_events.saturating_sub(batch.len());
            let settle_time = self.settle_time.take();
            if started_at.elapsed() > BATCH_TIME + settle_time {
                batch_size = 1;
            } else if is_full {
                batch_size = BATCH_MAX.min(2 * batch_size);
            }
        }
        Ok(())
    }

    /// Whether no record is ready, and none in the log is about to become ready.
    async fn is_drained(&self, topic: &str, name: &str) -> quipu_client::Result<bool> {
        for queue in self.queues.describe(Some(topic), Some(name)).await? {
            let has_more = queue.partitions.iter().any(|it| it.ready > 0 || it.is_refilling);
            if has_more || !queue.unavailable.is_empty() {
                return Ok(false);
            }
            let with_backlog = queue.partitions.iter().filter(|it| it.backlog > 0 && !it.is_full);
            let cursors = Vec::from_iter(with_backlog.map(|it| (it.partition, it.cursor)));
            if cursors.is_empty() {
                continue;
            }

            // The backlog also counts records that an open transaction hides, for which
            // `--until end` does not wait. So compare the cursors with the readable ends.
            let reader = self.client.reader(&queue.queue.topic).from(Start::Latest);
            let ends = reader.find_starts().await?;
            if cursors.iter().any(|(index, cursor)| ends.get(index).is_none_or(|end| cursor < end))
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the dead letter is stored.
    async fn store_dead_letter(&self, locked: &Locked) -> bool {
        let failure = quipu_worker::Failure::lock_expired();
        let stored = self.dead_letters.settle(locked, failure).await;
        let result = match &stored {
            Ok(_) => "is now a dead letter".to_owned(),
            Err(error) => format!("its dead letter cannot be stored: {error}"),
        };
        report_skipped(&format!("{} has used up its deliveries, and {result}", position(locked)));
        stored.is_ok()
    }

    /// Prints a batch, and renews the locks of its unread records. After a stop or an error, those
    /// return to the queue. Returns the number of acks that failed.
    async fn print(&self, batch: &[Locked]) -> anyhow::Result<usize> {
        let printed = RefCell::new(Printed::new());
        let write = async {
            for Locked { record, .. } in batch {
                if self.stop.peek().is_some() {
                    break;
                }
                let text = self.printer.text(record).await?;
                // A full pipe blocks the write, which must not block renewals or Ctrl-C.
                let bytes = tokio::task::spawn_blocking(move || write_stdout(&text)).await??;
                printed.borrow_mut().add((), bytes);
            }
            anyhow::Ok(())
        };

        let mut write = pin!(write.fuse());
        let mut renewed_at = Instant::now();
        let mut unread = batch;
        let mut failures = 0;
        let mut pause = OUTPUT_POLL_INTERVAL;
        while let Some(first) = unread.first() {
            // `Some` if a failed write or a request to stop ends the batch early.
            let stop_outcome = tokio::select! {
                biased;
                written = &mut write => {
                    pause = OUTPUT_POLL_INTERVAL_MIN;
                    if written.is_err() { Some(written) } else { None }
                }
                () = self.stop.clone() => Some(Ok(())),
                () = sleep(pause) => None,
            };
            if stop_outcome.is_some() {
                // Let a write in progress finish, so that its record can be acked. After a timeout,
                // the record returns to the queue and may be printed again.
                let _ = timeout(BATCH_TIME, &mut write).await;
            }

            pause = OUTPUT_POLL_INTERVAL.min(2 * pause);
            let consumed_count = printed.borrow_mut().take_consumed().count();
            let (read, rest) = unread.split_at(consumed_count);
            unread = rest;
            let mut verdicts = Vec::from_iter(read.iter().map(|it| it.receipt.ack()));
            if stop_outcome.is_some() {
                verdicts.extend(unread.iter().map(|it| it.receipt.defer(Duration::ZERO)));
            } else if renewed_at.elapsed() >= first.lock_time / 3 {
                renewed_at = Instant::now();
                verdicts.extend(unread.iter().map(|it| it.receipt.renew()));
            }

            let started_at = Instant::now();
            let outcomes = self.queues.settle(&verdicts).await;
            self.settle_time.update(|time| time + started_at.elapsed());
            for (locked, outcome) in read.iter().zip(outcomes) {
                let why = match outcome {
                    Ok(SettleOutcome::LockLost) => "its lock has ended".to_owned(),
                    Ok(_) => continue,
                    Err(error) => error.to_string(),
                };
                failures += 1;
                output::note(&format!(
                    "warning: {} may be delivered again: {why}",
                    position(locked)
                ));
            }

            if let Some(stop_outcome) = stop_outcome {
                stop_outcome?;
                break;
            }
        }
        Ok(failures)
    }
}

fn position(Locked { record, .. }: &Locked) -> String {
    format!("{}/{}@{}", record.topic, record.partition, record.offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_long_wait_is_explained_once() {
        let mut silence = Silence::default();
        for (checks, notes) in [(SILENT_CHECKS_MAX - 1, 0), (1, 0), (100, 1), (100, 1)] {
            assert_eq!((0..checks).filter(|_| silence.needs_note(0)).count(), notes);
            assert!(!silence.needs_note(1));
        }
    }
}
