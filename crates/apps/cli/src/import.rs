//! `quipu import`: publishes the records of an export. A first pass checks the whole file.

mod order;
mod progress;
mod tail;
mod target;

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufReader, Seek};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_client::{Client, Delivery, Effect, NewRecord, Producer, Start, partition_for_key};
use quipu_insight::document::Draft;
use quipu_types::limits::TOPIC_PARTITIONS_MAX;

use crate::args::{Format, Global, ImportArgs};
use crate::exit::{self, Failure};
use crate::export::file::{Item, Reader};
use crate::{connect, output};
use order::{Entry, Merge, Order, hash};
use progress::{ADVICE, Progress, ProgressFile};
use tail::Tail;
use target::Target;

/// How many records are sent between two saves of the progress.
const ROUND_RECORDS: u64 = 10_000;
/// How many keys are in memory while their order is checked. They take about 100 MB.
const KEYS_MAX: usize = 2_000_000;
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

    let (records, repeated_max) = connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        let target = Target::find(&client, args, partitions).await?;
        let mut progress_file = ProgressFile::open(args, &target)?;
        let earlier = progress_file.saved;

        let mut order = Order::new(progress_file.scratch().context("create the index")?);
        check(&client, args, &target, &file, &mut order).await.with_context(rejected)?;
        let mut merge = order.merge()?;
        progress_file.skip_stored(&mut merge)?;
        let search = find_tail(&client, args, &target, &file, merge.clone(), &progress_file);
        let tail = Box::pin(search).await?;
        check_repeats(args, tail.repeated_max)?;

        if !args.dry_run {
            if earlier.sent == 0 {
                let ends = client.reader(target.name.as_str()).from(Start::Latest).find_starts();
                progress_file.tail_starts = Box::pin(ends).await.with_context(rejected)?;
            }
            let (producer, id) = Box::pin(client.producer().build_with_id()).await?;
            progress_file.producers.push(id.get());
            let import = Import {
                file: &file,
                records: order.records,
                merge,
                tail: &tail,
                producer,
                target,
                pending: VecDeque::new(),
                progress: earlier,
                progress_file,
            };
            import.run().await?;
        }
        Ok((order.records - earlier.stored - tail.found.len() as u64, tail.repeated_max))
    }))?;

    let summary = format!("{} into {}", output::counted(records, "record"), args.topic);
    match global.output {
        Format::Json => output::json(&serde_json::json!({
            "topic": args.topic,
            "records": records,
            "repeated_max": repeated_max,
            "dry_run": args.dry_run,
        })),
        Format::Raw => output::line(&records.to_string()),
        Format::Table if args.dry_run => {
            output::line(&format!("would import {summary}; nothing was changed (--dry-run)"))
        }
        Format::Table => output::line(&format!("imported {summary}")),
    }
}

fn progress_bar(action: &'static str, length: u64) -> anyhow::Result<ProgressBar> {
    let style = ProgressStyle::with_template("{msg} {bar:30} {percent}%  {eta}")?;
    let bar = ProgressBar::new(length).with_style(style).with_message(action);
    Ok(bar.with_finish(ProgressFinish::AndClear))
}

/// Checks the whole file, and adds its records to `order`.
async fn check(
    client: &Client,
    args: &ImportArgs,
    target: &Target,
    mut file: &File,
    order: &mut Order,
) -> anyhow::Result<()> {
    file.rewind()?;
    let bar = progress_bar("checking", file.metadata()?.len())?;
    let mut reader = Reader::new(BufReader::new(bar.wrap_read(file)))?;
    let mut has_moved_keys = false;

    while let Some(item) = reader.read()? {
        let line = reader.line;
        match item {
            Item::Schema(_) if args.ignore_schemas => {}
            Item::Schema(schema) => {
                target::check_schema(client, &schema)
                    .await
                    .with_context(|| format!("line {line}"))?;
            }
            Item::Record(draft) => {
                has_moved_keys |= is_key_moved(&draft, reader.partitions);
                order
                    .push(entry_of(&draft, &reader, target))
                    .context("write the index (--work-dir selects another directory)")?;
                target.check(draft).with_context(|| format!("line {line}"))?;
            }
        }
    }

    if has_moved_keys && !target.keeps_partitions && !args.ignore_key_order {
        bar.set_message("checking the order of keys");
        order.check_keys(KEYS_MAX)?;
    }
    Ok(())
}

/// Whether the record is outside the partition of its key. Without such records, no key is in two
/// partitions.
fn is_key_moved(draft: &Draft, partitions: u32) -> bool {
    let Some(key) = &draft.key else { return false };
    draft.partition.is_none_or(|index| index != partition_for_key(key, partitions))
}

/// The entry of the record that was read last.
fn entry_of<R>(draft: &Draft, reader: &Reader<R>, target: &Target) -> Entry {
    // A single list keeps the order of the file, which is the fastest to read.
    let list = if target.keeps_partitions { 0 } else { draft.partition.unwrap_or(0) };
    Entry {
        timestamp_ms: draft.timestamp.map_or(i64::MAX, |it| it.get()),
        line: reader.line,
        start: reader.line_start,
        bytes: u32::try_from(reader.text.len()).expect("the reader bounds a line"),
        list: list.min(TOPIC_PARTITIONS_MAX),
        line_hash: hash(&reader.text),
        key_hash: draft.key.as_ref().map_or(0, hash),
    }
}

fn read_record(file: &File, entry: Entry, target: &Target) -> anyhow::Result<NewRecord> {
    let mut text = vec![0_u8; usize::try_from(entry.bytes)?];
    file.read_exact_at(&mut text, entry.start)?;
    ensure!(hash(&text) == entry.line_hash, "the file has changed since it was checked");
    Ok(target.place(Draft::parse(text.trim_ascii_end())?))
}

/// Searches the topic for the records that an earlier run had in flight, with which `merge` starts.
async fn find_tail(
    client: &Client,
    args: &ImportArgs,
    target: &Target,
    file: &File,
    mut merge: Merge<'_>,
    progress_file: &ProgressFile,
) -> anyhow::Result<Tail> {
    let mut tail = Tail::default();
    for _ in progress_file.saved.stored..progress_file.saved.sent {
        let Some(entry) = merge.pop()? else { break };
        tail.push(entry.line, &read_record(file, entry, target)?, target);
    }

    if progress_file.saved.is_in_flight && !args.dry_run {
        tail.fence(client, target, progress_file).await.context("stop the records in flight")?;
    }
    tail.search(client, target, progress_file).await.context("check which records are stored")?;
    Ok(tail)
}

/// Refuses to store records twice, unless the user has allowed it.
fn check_repeats(args: &ImportArgs, repeated_max: u64) -> anyhow::Result<()> {
    if repeated_max == 0 {
        return Ok(());
    }
    let records = output::counted(repeated_max, "record");
    let why = format!(
        "nothing was sent, because up to {records} would be stored twice: to accept that, add \
         --allow-repeats"
    );
    ensure!(args.allow_repeats || args.dry_run, Failure::with_code(exit::CONFLICT, why));
    output::note(&format!("note: up to {records} will be stored twice"));
    Ok(())
}

struct Import<'a> {
    file: &'a File,
    /// The number of records in the file.
    records: u64,
    merge: Merge<'a>,
    tail: &'a Tail,
    producer: Producer,
    target: Target,
    /// The records in flight, which directly follow the stored ones. Those that were found in
    /// `tail` have no delivery.
    pending: VecDeque<(Entry, Option<Delivery>)>,
    /// Its `sent` covers only earlier runs, until [`Self::close`].
    progress: Progress,
    progress_file: ProgressFile,
}

impl Import<'_> {
    async fn run(mut self) -> anyhow::Result<()> {
        let earlier = self.progress;
        let earlier_starts = self.progress_file.tail_starts.clone();
        let outcome = exit::unless_interrupted("interrupted", self.publish()).await;
        let Err(error) = outcome else {
            self.progress_file.remove();
            return Ok(());
        };

        self.close(earlier, earlier_starts).await;
        // The progress that was saved before is still true.
        if let Err(unsaved) = self.progress_file.save(self.progress) {
            output::note(&format!("note: {unsaved:#}"));
        }

        if self.progress_file.saved.sent == 0 {
            return Err(error.context("nothing was imported"));
        }
        Err(Failure::with_code(exit::code_of(&error), format!("{error:#}\n{ADVICE}")))
    }

    /// Cancel-safe: a record is in `pending` as soon as the producer has it.
    async fn publish(&mut self) -> anyhow::Result<()> {
        let bar = progress_bar("importing", self.records - self.progress.stored)?;
        while self.progress.stored < self.records {
            let mut round = self.progress;
            round.sent = self.records.min(round.stored + ROUND_RECORDS);
            round.is_in_flight = true;
            self.progress_file.save(round)?;

            for _ in round.stored..round.sent {
                // Lets Ctrl-C interrupt a run of lines that never waits.
                tokio::task::coop::consume_budget().await;
                let entry = self.merge.pop()?.expect("the index has every record");
                self.enqueue(entry).await.with_context(|| format!("line {}", entry.line))?;
                bar.inc(1);
            }
            self.wait_for_deliveries().await?;
        }
        Ok(())
    }

    async fn enqueue(&mut self, entry: Entry) -> anyhow::Result<()> {
        let delivery = if self.tail.found.contains_key(&entry.line) {
            None
        } else {
            Some(self.producer.enqueue(read_record(self.file, entry, &self.target)?).await?)
        };
        self.pending.push_back((entry, delivery));
        Ok(())
    }

    /// A record that has failed stays in `pending`.
    async fn wait_for_deliveries(&mut self) -> anyhow::Result<()> {
        while let Some((entry, delivery)) = self.pending.front().cloned() {
            if let Some(delivery) = delivery {
                let receipt = delivery.await.with_context(|| format!("line {}", entry.line))?;
                self.progress_file.advance_tail(receipt.partition, receipt.offset);
            } else {
                let (partition, offset) = self.tail.found[&entry.line];
                self.progress_file.advance_tail(partition, Some(offset));
            }
            self.progress.count_stored(entry);
            self.pending.pop_front();
        }
        Ok(())
    }

    /// Closes the producer, and finds the last record that may be stored.
    async fn close(&mut self, earlier: Progress, earlier_starts: BTreeMap<u32, u64>) {
        // The deliveries report these errors again.
        let _ = self.producer.close(CLOSE_TIMEOUT).await;
        let _ = self.wait_for_deliveries().await;

        let mut is_in_flight = false;
        let mut sent = self.progress.stored;
        for (end, (_, delivery)) in (self.progress.stored + 1..).zip(self.pending.drain(..)) {
            let Some(delivery) = delivery else { continue };
            match delivery.await {
                Err(error) if error.effect() == Effect::None => continue,
                Err(_) => is_in_flight = true,
                Ok(_) => {}
            }
            sent = end;
        }

        // Records of an earlier run that do not count as stored yet may precede those of this run,
        // so the next search must start where the last one did.
        if self.progress.stored < earlier.sent {
            self.progress = earlier;
            self.progress_file.tail_starts = earlier_starts;
        }
        self.progress.sent = earlier.sent.max(sent);
        self.progress.is_in_flight = is_in_flight;
    }
}
