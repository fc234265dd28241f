//! `quipu queue drop`, `dead-letter` and `run`.
//!
//! They first find all selected records, and then change exactly those. Otherwise, dropping the ready
//! record of a key would make the next one ready, and `--state ready` would drop that too.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use quipu_client::queue::{
    Queue, QueueEntryState, Queues, ReviseOutcome, Revision, UnsettledRecord, Verb,
};
use quipu_client::{Client, stop_signal};
use quipu_insight::flows::queue_warning;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use serde::Serialize;

use super::dead_letter::DeadLetters;
use super::progress::Progress;
use super::records::Scan;
use super::{definition, is_confirmed};
use crate::args::{Format, Global, QueueConsent, QueueRecords};
use crate::confirm::warn_of;
use crate::exit::{CONFLICT, FAILED, Failure, NOT_FOUND};
use crate::output::{self, counted};

/// One command changes at most this many records. Their offsets take 160 MB.
const RECORDS_MAX: usize = 20_000_000;

/// The offsets to change, by partition.
type Offsets = BTreeMap<u32, Vec<u64>>;

/// What a command does with each record.
pub(super) struct Change {
    revision: Revision,
    dead_letters: Option<DeadLetters>,
}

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
    change: Change,
    consent: QueueConsent,
) -> anyhow::Result<()> {
    let has_positions = !records.positions.is_empty();
    let is_restricted = has_positions || records.key.is_some() || records.state.is_some();
    let why = "select records with a position such as 0@42 or 0@100..9000, --key or --state";
    ensure!(is_restricted, Failure::usage(why));

    let queue = definition(queues, &records.queue).await?;
    // Report a missing permission before the scan, which can take long.
    queues.clone().validate_only(true).revise(&queue, 0, &[0], change.revision).await?;
    let (offsets, mut report) = change.select(Scan::new(queues, &queue, records)?).await?;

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

    let mut result: anyhow::Result<()> = Ok(());
    if report.remaining > 0 && is_confirmed(&queue, consent, &change.effect(report.remaining))? {
        result = tokio::select! {
            result = Box::pin(change.apply(queues, &queue, &offsets, &mut report)) => result,
            () = stop_signal() => Err(Failure::with_code(FAILED, "interrupted")),
        };
        output::note(&change.summary(report.done));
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

impl Change {
    pub(super) fn dropping(includes_locked: bool) -> Self {
        Self { revision: Revision { verb: Verb::Drop, includes_locked }, dead_letters: None }
    }

    pub(super) fn dead_lettering(
        client: &Client,
        includes_locked: bool,
        reason: String,
    ) -> anyhow::Result<Self> {
        let revision = Revision { verb: Verb::DeadLetter, includes_locked };
        Ok(Self { revision, dead_letters: Some(DeadLetters::new(client, reason)?) })
    }

    pub(super) fn running() -> Self {
        Self { revision: Revision { verb: Verb::Run, includes_locked: false }, dead_letters: None }
    }

    async fn select(&self, mut scan: Scan<'_>) -> anyhow::Result<(Offsets, Report)> {
        let mut offsets = Offsets::new();
        let mut report = Report::default();
        while let Some((partition, records)) = scan.next_page().await? {
            for record in records {
                *report.selected.entry(record.state().to_string()).or_default() += 1;
                report.remaining += 1;
                match self.reason_to_skip(&record) {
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

    /// Predicts that the leader would leave a record unchanged, so that the confirmation omits it.
    fn reason_to_skip(&self, record: &UnsettledRecord) -> Option<ReviseOutcome> {
        let state = record.state();
        let is_waiting = matches!(state, QueueEntryState::Delayed | QueueEntryState::Retrying);
        let is_held = state == QueueEntryState::Locked && !self.revision.includes_locked;
        match self.revision.verb {
            Verb::Run if !is_waiting => Some(ReviseOutcome::NotWaiting),
            Verb::Drop if is_held => Some(ReviseOutcome::Locked),
            // An interrupted command leaves exhausted locks.
            Verb::DeadLetter if is_held && !record.is_exhausted => Some(ReviseOutcome::Locked),
            Verb::Run | Verb::Drop | Verb::DeadLetter => None,
        }
    }

    async fn apply(
        &self,
        queues: &Queues,
        queue: &Queue,
        offsets: &Offsets,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut progress = Progress::new();
        for (&partition, offsets) in offsets {
            let mut rest = offsets.as_slice();
            while !rest.is_empty() {
                // The first dead letter goes alone. It creates the topic, and if it cannot be stored,
                // only one record has become exhausted.
                let is_trial = self.dead_letters.is_some() && report.done == 0;
                let count = if is_trial { 1 } else { QUEUE_CALL_ITEMS_MAX.min(rest.len()) };
                let revised =
                    queues.revise(queue, partition, &rest[..count], self.revision).await?;
                if let Some(dead_letters) = &self.dead_letters {
                    dead_letters.settle(&revised.locked).await?;
                }

                rest = &rest[revised.outcomes.len()..];
                for outcome in revised.outcomes {
                    report.count(outcome);
                }
                progress.show(format!(
                    "{}; {} remain",
                    self.summary(report.done),
                    report.remaining
                ));
            }
        }
        Ok(())
    }

    /// Worded to follow "this" in a confirmation.
    fn effect(&self, count: usize) -> String {
        let records = counted(count, "record");
        match self.revision.verb {
            Verb::Drop => format!("drops {records}, which this queue then never delivers"),
            Verb::DeadLetter => format!("moves {records} to the dead-letter topic"),
            Verb::Run => format!("ends the delay or pause of {records}"),
        }
    }

    fn summary(&self, count: usize) -> String {
        let records = counted(count, "record");
        match self.revision.verb {
            Verb::Drop => format!("dropped {records}"),
            Verb::DeadLetter => format!("dead-lettered {records}"),
            Verb::Run => format!("ended the delay or pause of {records}"),
        }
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
