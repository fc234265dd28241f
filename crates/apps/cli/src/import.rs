//! `quipu import`: publishes the records of an export. A first pass checks the whole file.

mod target;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_client::queue::TICKET_HEADER;
use quipu_client::{Client, Delivery, Effect, Producer, stop_signal};

use crate::args::{Format, Global, ImportArgs};
use crate::exit::{self, Failure};
use crate::export::file::{Item, Reader};
use crate::{connect, output};
use target::Target;

/// How many records may be unacknowledged, and so may be stored twice after a failure.
const IN_FLIGHT_MAX: usize = 10_000;
/// How long an import that stops waits for the records in flight.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `quipu import`.
pub fn run(global: &Global, args: &ImportArgs) -> anyhow::Result<()> {
    let path = args.file.display();
    let metadata = args.file.metadata().with_context(|| format!("open {path}"))?;
    let why = format!("{path} must be a regular file, because it is checked before it is imported");
    ensure!(metadata.is_file(), Failure::usage(why));

    let file = File::open(&args.file).with_context(|| format!("open {path}"))?;
    let rejected = || format!("nothing was imported from {path}");
    let partitions = Reader::new(BufReader::new(&file)).with_context(rejected)?.partitions;

    let records = connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        let target = Target::find(&client, args, partitions).await?;
        let records = check(&client, args, &target, start_pass(&file, "checking")?)
            .await
            .with_context(rejected)?;
        if !args.dry_run {
            let producer = client.producer().build()?;
            let pending = VecDeque::new();
            let import = Import { producer, target, pending, next_line: args.from_line };
            import.run(start_pass(&file, "importing")?).await?;
        }
        Ok(records)
    }))?;

    let summary = format!("{} into {}", output::counted(records, "record"), args.topic);
    match global.output {
        Format::Json => output::json(
            &serde_json::json!({ "topic": args.topic, "records": records, "dry_run": args.dry_run }),
        ),
        Format::Raw => output::line(&records.to_string()),
        Format::Table if args.dry_run => {
            output::line(&format!("would import {summary}; nothing was changed (--dry-run)"))
        }
        Format::Table => output::line(&format!("imported {summary}")),
    }
}

/// Reads the file from its start, with a progress bar.
fn start_pass(mut file: &File, action: &'static str) -> anyhow::Result<Reader<impl BufRead>> {
    file.rewind()?;
    let style = ProgressStyle::with_template("{msg} {bar:30} {bytes}/{total_bytes}  {eta}")?;
    let bar = ProgressBar::new(file.metadata()?.len()).with_style(style).with_message(action);
    Reader::new(BufReader::new(bar.with_finish(ProgressFinish::AndClear).wrap_read(file)))
}

/// Returns the number of records to import.
async fn check(
    client: &Client,
    args: &ImportArgs,
    target: &Target,
    mut reader: Reader<impl BufRead>,
) -> anyhow::Result<u64> {
    let mut records = 0;
    while let Some(item) = reader.read()? {
        let line = reader.line;
        match item {
            Item::Schema(_) if args.ignore_schemas => {}
            Item::Schema(schema) => {
                target::check_schema(client, &schema)
                    .await
                    .with_context(|| format!("line {line}"))?;
            }
            Item::Record(_) if line < args.from_line => {}
            Item::Record(draft) => {
                target.check(draft).with_context(|| format!("line {line}"))?;
                records += 1;
            }
        }
    }

    let why = format!("--from-line {}: the file has {} lines", args.from_line, reader.line);
    ensure!(args.from_line <= reader.line, Failure::usage(why));
    Ok(records)
}

struct Import {
    producer: Producer,
    target: Target,
    /// The records in flight, with their lines.
    pending: VecDeque<(u64, Delivery)>,
    /// Every record before this line is stored.
    next_line: u64,
}

impl Import {
    async fn run(mut self, reader: Reader<impl BufRead>) -> anyhow::Result<()> {
        let outcome = tokio::select! {
            biased;
            () = stop_signal() => Err(anyhow!("interrupted")),
            outcome = Box::pin(self.publish(reader)) => outcome,
        };
        let Err(error) = outcome else { return Ok(()) };

        let repeated_count = self.close_and_count_stored().await;
        if self.next_line == 1 && repeated_count == 0 {
            return Err(error.context("nothing was imported"));
        }

        let mut why = format!("{error:#}\nto continue, add --from-line {}", self.next_line);
        if repeated_count > 0 {
            why += &format!(
                "; up to {} will then be stored twice",
                output::counted(repeated_count, "record")
            );
        }
        Err(Failure::with_code(exit::code_of(&error), why))
    }

    /// Cancel-safe: a record is in `pending` as soon as the producer has it.
    async fn publish(&mut self, mut reader: Reader<impl BufRead>) -> anyhow::Result<()> {
        while let Some(item) = reader.read()? {
            // Lets Ctrl-C interrupt a run of lines that never waits.
            tokio::task::coop::consume_budget().await;
            let Item::Record(mut draft) = item else { continue };
            if reader.line < self.next_line {
                continue;
            }

            if reader.partitions != self.target.partitions {
                draft.partition = match draft.key {
                    // The producer chooses the partition by the key.
                    Some(_) => None,
                    // A delayed record must be where its ticket cancels it.
                    None if draft.headers.iter().any(|it| it.key() == TICKET_HEADER) => None,
                    // To keep their order, the keyless records of a partition go to one partition.
                    None => draft.partition.map(|index| index % self.target.partitions),
                };
            }

            let line = reader.line;
            let record = draft.into_record(&self.target.name);
            let delivery =
                self.producer.enqueue(record).await.with_context(|| format!("line {line}"))?;
            self.pending.push_back((line, delivery));
            self.wait_for_deliveries(IN_FLIGHT_MAX - 1).await?;
        }
        self.wait_for_deliveries(0).await
    }

    /// Waits until at most `in_flight_max` records are in flight. A record that has failed stays
    /// in `pending`.
    async fn wait_for_deliveries(&mut self, in_flight_max: usize) -> anyhow::Result<()> {
        while self.pending.len() > in_flight_max {
            let (line, delivery) = &self.pending[0];
            delivery.clone().await.with_context(|| format!("line {line}"))?;
            self.next_line = line + 1;
            self.pending.pop_front();
        }
        Ok(())
    }

    /// Closes the producer, and counts the records from `next_line` on that may be stored.
    async fn close_and_count_stored(&mut self) -> usize {
        // The deliveries report these errors again.
        let _ = self.producer.close(CLOSE_TIMEOUT).await;
        let _ = self.wait_for_deliveries(0).await;

        let mut count = 0;
        for (_, delivery) in self.pending.drain(..) {
            let is_rejected = delivery.await.is_err_and(|it| it.effect() == Effect::None);
            if !is_rejected {
                count += 1;
            }
        }
        count
    }
}
