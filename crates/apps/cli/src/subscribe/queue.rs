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

use super::taken::Printed;
use super::{Printer, SHUTDOWN_WAIT, TAKEN_INTERVAL, flush, report_skipped, stop_requested};
use crate::args::{Global, RangeArgs};
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::{connect, output, start_point};

/// A batch doubles up to this size while each is read within [`BATCH_TIME`]. A slower reader gets
/// one record at a time, so that other receivers get the rest.
const BATCH_MAX: usize = 128;
const BATCH_TIME: Duration = Duration::from_millis(200);
/// With `--until end`, how long to wait for a record before checking whether the queue is drained.
const DRAINED_INTERVAL: Duration = Duration::from_millis(200);

struct Subscription {
    client: Client,
    queues: Queues,
    printer: Printer,
    dead_letters: DeadLetterWriter,
    stop: Shared<LocalBoxFuture<'static, ()>>,
    /// The number of records that could not be acked.
    failures: usize,
    /// How long this batch has waited for the cluster, which does not make its reader slow.
    settling: Cell<Duration>,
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
        if client.queues().declare(NewQueue::new(topic, name).start(start)).await?.is_new {
            output::note(&format!("created queue {name} of {topic}"));
        } else if args.from.is_some() {
            let why = "note: --from has no effect on an existing queue; use `quipu queue reset`";
            output::note(&global.hint(why));
        }
        if end == End::Latest {
            crate::transaction::note_hidden(&client, topic).await;
        }

        let stop = stop_requested().boxed_local().shared();
        let mut subscription = Subscription {
            client: client.clone(),
            queues: client.queues(),
            printer: Printer::new(global.output, (!args.no_decode).then(|| Decoder::new(&client))),
            dead_letters: DeadLetterWriter::new(&client)?,
            stop: stop.clone(),
            failures: 0,
            settling: Cell::default(),
        };

        let mut receiver = client.queues().receiver([(topic, name)]);
        let ended = tokio::select! {
            ended = Box::pin(subscription.follow(&mut receiver, args, name, wait)) => ended,
            () = stop.then(|()| sleep(SHUTDOWN_WAIT)) => {
                let why = "the cluster does not respond, so the last events may be delivered again";
                Err(Failure::with_code(UNAVAILABLE, why))
            }
        };
        receiver.close().await;

        let why = format!("could not ack {}", output::counted(subscription.failures, "event"));
        ended?;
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
        let mut left = args.count.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
        let mut size = 1;
        while left > 0 {
            let next = async {
                let batch = receiver.receive(size.min(left), wait).await?;
                let is_over = batch.is_empty() && self.is_drained(&args.topic, name).await?;
                Ok::<_, quipu_client::Error>((!is_over).then_some(batch))
            };
            let next = tokio::select! {
                biased;
                () = self.stop.clone() => break,
                next = Box::pin(next) => next,
            };
            // The receiver has logged the outage.
            if next.as_ref().is_err_and(quipu_client::Error::is_unavailable) {
                continue;
            }
            let Some(batch) = next? else { break };

            let began = Instant::now();
            let is_full = batch.len() == size;
            let (exhausted, batch): (Vec<_>, Vec<_>) =
                batch.into_iter().partition(|it| it.is_exhausted);
            let stored = futures::future::join_all(exhausted.iter().map(|it| self.dead_letter(it)));
            let (stored, failures) = tokio::join!(stored, Box::pin(self.print(&batch)));
            self.failures += failures? + stored.iter().filter(|is_stored| !**is_stored).count();

            left = left.saturating_sub(batch.len());
            if began.elapsed() > BATCH_TIME + self.settling.take() {
                size = 1;
            } else if is_full {
                size = BATCH_MAX.min(2 * size);
            }
        }
        Ok(())
    }

    /// Whether no record is ready, and none in the log is about to become ready.
    async fn is_drained(&self, topic: &str, name: &str) -> quipu_client::Result<bool> {
        for queue in self.queues.describe(Some(topic), Some(name)).await? {
            if !queue.unavailable.is_empty() || queue.sum(|it| it.ready) > 0 {
                return Ok(false);
            }
            let behind = queue.partitions.iter().filter(|it| it.backlog > 0 && !it.is_full);
            let cursors = Vec::from_iter(behind.map(|it| (it.partition, it.cursor)));
            if cursors.is_empty() {
                continue;
            }

            // The backlog includes the records behind an open transaction, which is the end here.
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
    async fn dead_letter(&self, locked: &Locked) -> bool {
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
            for Locked { record, .. } in batch.iter().take_while(|_| self.stop.peek().is_none()) {
                let text = self.printer.text(record).await?;
                // A full pipe blocks the write, which must not block renewals or Ctrl-C.
                let bytes = tokio::task::spawn_blocking(move || flush(&text)).await??;
                printed.borrow_mut().add((), bytes);
            }
            anyhow::Ok(())
        };

        let mut write = pin!(write.fuse());
        let mut renewed = Instant::now();
        let mut unread = batch;
        let mut failures = 0;
        let mut pause = TAKEN_INTERVAL;
        while let Some(first) = unread.first() {
            let end = tokio::select! {
                biased;
                written = &mut write => {
                    pause = Duration::from_micros(500);
                    written.err().map(Err)
                }
                () = self.stop.clone() => Some(Ok(())),
                () = sleep(pause) => None,
            };
            if end.is_some() {
                // Unless a write in progress is counted, its record is printed again by the next run.
                let _ = timeout(BATCH_TIME, &mut write).await;
            }

            pause = TAKEN_INTERVAL.min(2 * pause);
            let (read, rest) = unread.split_at(printed.borrow_mut().taken().count());
            unread = rest;
            let mut verdicts = Vec::from_iter(read.iter().map(|it| it.receipt.ack()));
            if end.is_some() {
                verdicts.extend(unread.iter().map(|it| it.receipt.defer(Duration::ZERO)));
            } else if renewed.elapsed() >= first.lock_time / 3 {
                renewed = Instant::now();
                verdicts.extend(unread.iter().map(|it| it.receipt.renew()));
            }

            let began = Instant::now();
            let outcomes = self.queues.settle(&verdicts).await;
            self.settling.update(|time| time + began.elapsed());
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

            if let Some(end) = end {
                return end.map(|()| failures);
            }
        }
        Ok(failures)
    }
}

fn position(Locked { record, .. }: &Locked) -> String {
    format!("{}/{}@{}", record.topic, record.partition, record.offset)
}
