//! `quipu queue drop`, `dead-letter` and `run`.
//!
//! They first find all selected records, and then change exactly those. Otherwise, dropping the ready
//! record of a key would make the next one ready, and `--state ready` would drop that too.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use quipu_client::queue::{Queue, Queues, ReviseOutcome, Verb};
use quipu_insight::flows::queue_warning;
use quipu_insight::queues::revise::{Reviser, Stopped};
use serde::Serialize;

use super::progress::Progress;
use super::records::Scan;
use super::{definition, is_confirmed};
use crate::args::{Format, Global, QueueConsent, QueueRecords};
use crate::confirm::warn_of;
use crate::exit::{CONFLICT, Failure, NOT_FOUND, unless_interrupted};
use crate::output::{self, counted};

/// One command changes at most this many records. Their offsets take 160 MB.
const RECORDS_MAX: usize = 20_000_000;

/// The offsets to change, by partition.
type Offsets = BTreeMap<u32, Vec<u64>>;

/// The result of a command, as `-o json` prints it. The counts add up to those of `selected`.
#[derive(Default, Serialize)]
struct Report {
    /// The number of records in each state before the change.
    selected: BTreeMap<String, usize>,
    done: usize,
    already_settled: usize,
    locked: usize,
    not_waiting: usize,
    /// The records that are not known to be changed, after a dry run or a failure.
    remaining: usize,
}

pub(super) async fn run(
    global: &Global,
    queues: &Queues,
    records: QueueRecords,
    change: Reviser,
    consent: QueueConsent,
) -> anyhow::Result<()> {
    let has_positions = !records.positions.is_empty();
    let is_restricted = has_positions || records.key.is_some() || records.state.is_some();
    let why = "select records with a position such as 0@42 or 0@100..9000, --key or --state";
    ensure!(is_restricted, Failure::usage(why));

    let queue = definition(queues, &records.queue).await?;
    // Report a missing permission before the scan, which can take long.
    queues.clone().validate_only(true).revise(&queue, 0, &[0], change.revision).await?;
    let destination = change.destination(&queue)?;
    let (offsets, mut report) = select(&change, Scan::new(queues, &queue, records)?).await?;

    if report.selected.is_empty() {
        let text = format!("no unsettled record of queue {} matches", queue.name);
        ensure!(!has_positions, Failure::with_code(NOT_FOUND, text));
        output::note(&text);
    } else if global.output == Format::Table {
        let rows =
            report.selected.iter().map(|(state, count)| vec![state.clone(), count.to_string()]);
        output::table(&["state", "records"], rows)?;
    }
    if change.revision.verb != Verb::Run {
        warn_of(queue_warning(&queue.topic, &queue.name));
    }

    let effect = change.effect(&counted(report.remaining, "record"), destination.as_deref());
    let mut result: anyhow::Result<()> = Ok(());
    if report.remaining > 0 && is_confirmed(&queue, consent, &effect)? {
        let applying = apply(&change, queues, &queue, &offsets, &mut report);
        result = unless_interrupted("interrupted", applying).await;
        output::note(&change.summary(&counted(report.done, "record")));
    }

    // A closed output must not hide a failure.
    let printed = report.print(global);
    result.with_context(|| {
        let remaining = counted(report.remaining, "record");
        format!("stopped with up to {remaining} unchanged; repeat the command to continue")
    })?;
    ensure!(report.locked == 0 || consent.dry_run, Failure::silent(CONFLICT));
    printed
}

async fn select(change: &Reviser, mut scan: Scan<'_>) -> anyhow::Result<(Offsets, Report)> {
    let mut offsets = Offsets::new();
    let mut report = Report::default();
    while let Some((partition, records)) = scan.next_page().await? {
        for record in records {
            *report.selected.entry(record.state().to_string()).or_default() += 1;
            report.remaining += 1;
            match change.reason_to_skip(&record) {
                Some(outcome) => report.count(outcome),
                None => offsets.entry(partition).or_default().push(record.offset),
            }
        }
        if report.remaining > RECORDS_MAX {
            return Err(Failure::usage(format!(
                "more than {RECORDS_MAX} records match, so nothing was changed: select a \
                 range, or use `quipu queue purge`"
            )));
        }
    }
    Ok((offsets, report))
}

async fn apply(
    change: &Reviser,
    queues: &Queues,
    queue: &Queue,
    offsets: &Offsets,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    for (&partition, offsets) in offsets {
        let mut rest = offsets.as_slice();
        while !rest.is_empty() {
            let revising = change.revise(queues, queue, partition, rest, report.done == 0);
            let outcomes = Box::pin(revising).await.map_err(error_of)?;
            rest = &rest[outcomes.len()..];
            for outcome in outcomes {
                report.count(outcome);
            }

            let summary = change.summary(&counted(report.done, "record"));
            progress.show(format!("{summary}; {} remain", report.remaining));
        }
    }
    Ok(())
}

fn error_of(Stopped { consequence, error }: Stopped) -> anyhow::Error {
    match consequence {
        Some(consequence) => anyhow::Error::new(error).context(consequence),
        None => error.into(),
    }
}

impl Report {
    fn count(&mut self, outcome: ReviseOutcome) {
        self.remaining -= 1;
        match outcome {
            ReviseOutcome::Done => self.done += 1,
            ReviseOutcome::AlreadySettled => self.already_settled += 1,
            ReviseOutcome::Locked => self.locked += 1,
            ReviseOutcome::NotWaiting => self.not_waiting += 1,
        }
    }

    fn print(&self, global: &Global) -> anyhow::Result<()> {
        let skipped = [
            (self.already_settled, "that had already left the queue"),
            (self.not_waiting, "without a delay or a pause"),
            (self.locked, "that a receiver holds: wait for the receiver, or pass --locked"),
        ];
        for (count, why) in skipped {
            if count > 0 {
                output::note(&format!("skipped {} {why}", counted(count, "record")));
            }
        }

        match global.output {
            Format::Json => output::json(self),
            Format::Raw => output::line(&self.done.to_string()),
            Format::Table => Ok(()),
        }
    }
}
