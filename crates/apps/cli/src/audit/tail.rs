//! `quipu audit tail`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;

use quipu_audit::{ChainId, Line, export};
use quipu_client::{Client, Error, OutOfRange, Start, TimestampMs, framework, stop_signal};
use quipu_insight::audit::{self, Selection};
use quipu_types::TopicName;

use super::file;
use super::log::{self, Log, Stored};
use super::period::Period;
use crate::args::{AuditTailArgs, Format, Global};
use crate::exit::{FAILED, Failure};
use crate::{connect, output, start_point};

/// This many unreadable lines are reported individually.
const UNREADABLE_SHOWN_MAX: u64 = 10;

pub(super) fn run(global: &Global, args: &AuditTailArgs) -> anyhow::Result<()> {
    let mut tail = Tail {
        args,
        count: args.count.unwrap_or(50),
        period: Period::parse(&args.period, framework::wall())?,
        selection: Selection {
            kinds: args.kinds.clone(),
            principal: args.principal.clone(),
            action: args.action.clone(),
            target: args.target.clone(),
            outcome: args.outcome.clone(),
            ..Selection::default()
        },
        format: global.output,
        recent: BTreeMap::new(),
        is_truncated: false,
        last_seqs: BTreeMap::new(),
        unreadable_lines: 0,
    };

    if let Some(path) = &args.file {
        let mut line_number = 0_u64;
        file::for_each_line(path, |line| {
            line_number += 1;
            if export::is_entry(line) {
                return Ok(());
            }
            tail.add_to_recent(Ok(line), &format_args!("line {line_number}"))
        })?;
        tail.print_recent()?;
    } else {
        connect::block_on(async {
            let client = connect::client(global).await?;
            tail.read_cluster(&client).await
        })?;
    }

    if tail.unreadable_lines > 0 {
        let text =
            format!("{} line(s) are unreadable: run `quipu audit verify`", tail.unreadable_lines);
        return Err(Failure::with_code(FAILED, text));
    }
    // With `-n` or without `--since`, only the most recent records were asked for.
    if tail.is_truncated && args.count.is_none() && args.period.since.is_some() && !args.follow {
        return Err(Failure::incomplete("it does not reach back to --since"));
    }
    Ok(())
}

struct Tail<'a> {
    args: &'a AuditTailArgs,
    /// How many records to print.
    count: u32,
    period: Period,
    selection: Selection,
    format: Format,
    /// The most recent matching records as they will be printed, by time, chain and number.
    recent: BTreeMap<(TimestampMs, ChainId, u64), String>,
    /// Whether `recent` has dropped a record.
    is_truncated: bool,
    /// The highest number of each chain so far, so that `--follow` prints no repeats.
    last_seqs: BTreeMap<ChainId, u64>,
    unreadable_lines: u64,
}

impl Tail<'_> {
    async fn read_cluster(&mut self, client: &Client) -> anyhow::Result<()> {
        let start = match self.period.since {
            Some(since) => Start::Timestamp(since),
            None if self.has_filter() && self.count > 0 => Start::Earliest,
            None => Start::Last(self.count.into()),
        };

        let log = Log::open(client, start).await?.ok_or_else(log::not_found)?;
        log.scan("reading", |stored, position| self.add_to_recent(stored, position)).await?;
        self.print_recent()?;
        if self.args.follow { self.follow(client, &log).await } else { Ok(()) }
    }

    async fn follow(&mut self, client: &Client, log: &Log) -> anyhow::Result<()> {
        let ends = log.offsets.iter().map(|(index, range)| (*index, range.end));
        let mut reader = client
            .reader(TopicName::AUDIT)
            .start_offsets(ends)
            .on_out_of_range(OutOfRange::Earliest)
            .open()
            .await?;

        let mut stop = pin!(stop_signal());
        let mut output_closed = pin!(output::reader_gone());
        loop {
            let record = tokio::select! {
                record = reader.next() => record,
                () = &mut stop => None,
                () = &mut output_closed => None,
            };
            let record = match record {
                None => return Ok(()),
                Some(Err(error @ Error::Undecodable(_))) => {
                    self.report_unreadable(&TopicName::AUDIT, &error);
                    continue;
                }
                Some(record) => record?,
            };

            let bytes = record.value.as_deref().unwrap_or_default();
            let position = format!("{}/{}@{}", record.topic, record.partition, record.offset);
            let Some(line) = self.parse(bytes, &position) else { continue };
            let is_new = line.seq > self.last_seqs.get(&line.chain).copied().unwrap_or(0);
            self.mark_seen(&line);
            if is_new && self.matches(&line) {
                output::line(&self.render(&line, bytes))?;
            }
        }
    }

    fn add_to_recent(&mut self, stored: Stored<'_>, position: &dyn Display) -> anyhow::Result<()> {
        let bytes = match stored {
            Ok(bytes) => bytes,
            Err(error) => {
                self.report_unreadable(position, error);
                return Ok(());
            }
        };
        let Some(line) = self.parse(bytes, position) else { return Ok(()) };

        if self.args.follow {
            self.mark_seen(&line);
        }
        if self.matches(&line) {
            self.recent.insert((line.record.time, line.chain, line.seq), self.render(&line, bytes));
            if self.recent.len() > usize::try_from(self.count)? {
                self.recent.pop_first();
                self.is_truncated = true;
            }
        }
        Ok(())
    }

    fn print_recent(&self) -> anyhow::Result<()> {
        if self.is_truncated && (self.has_filter() || self.args.file.is_some()) {
            output::note("earlier records match too: raise -n, or use `quipu audit export`");
        }
        if self.format == Format::Table {
            let names = ["TIME", "NODE", "KIND", "OUTCOME", "PRINCIPAL", "ACTION", "DETAILS"];
            output::line(&row(&names.map(str::to_owned)))?;
        }
        self.recent.values().try_for_each(|text| output::line(text))
    }

    /// Parses a line, or reports it as unreadable.
    fn parse(&mut self, bytes: &[u8], position: &dyn Display) -> Option<Line> {
        match Line::parse(bytes) {
            Ok(line) => Some(line),
            Err(error) => {
                self.report_unreadable(position, &error);
                None
            }
        }
    }

    fn report_unreadable(&mut self, position: &dyn Display, error: &dyn Display) {
        self.unreadable_lines += 1;
        if self.unreadable_lines <= UNREADABLE_SHOWN_MAX {
            output::note(&format!("skipped: {position}: {error}"));
        }
    }

    fn mark_seen(&mut self, line: &Line) {
        let last_seq = self.last_seqs.entry(line.chain).or_default();
        *last_seq = line.seq.max(*last_seq);
    }

    fn has_filter(&self) -> bool {
        let AuditTailArgs { period, principal, action, target, kinds, outcome, node, .. } =
            self.args;
        let texts = [&period.since, &period.until, principal, action, target, outcome];
        texts.iter().any(|text| text.is_some()) || !kinds.is_empty() || node.is_some()
    }

    fn matches(&self, Line { chain, record, .. }: &Line) -> bool {
        self.period.overlaps(record)
            && self.selection.matches(record)
            && self.args.node.is_none_or(|node| node == chain.node.get())
    }

    fn render(&self, Line { chain, record, .. }: &Line, bytes: &[u8]) -> String {
        if self.format != Format::Table {
            return String::from_utf8_lossy(bytes).into_owned();
        }
        row(&[
            start_point::time(record.time),
            chain.node.to_string(),
            record.kind.to_string(),
            record.outcome.to_string(),
            output::optional(record.principal.as_ref()),
            output::optional(record.action.as_ref()),
            details(record),
        ])
    }
}

/// The columns have fixed widths, because `--follow` prints rows one at a time.
fn row([time, node, kind, outcome, principal, action, details]: &[String; 7]) -> String {
    let row = format!(
        "{time:24}  {node:4}  {kind:7}  {outcome:7}  {principal:16}  {action:24}  {details}"
    );
    row.trim_end().to_owned()
}

fn details(record: &audit::Record) -> String {
    let mut parts = Vec::from_iter(record.operation.clone());
    parts.extend(audit::details(record));
    parts.join("; ")
}
