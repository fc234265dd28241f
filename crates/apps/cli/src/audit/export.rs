//! `quipu audit export`. A first pass verifies the log and finds the part of each chain that the
//! export must cover; a second pass writes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::Context;
use quipu_audit::export::{Event, Events, Header, Writer};
use quipu_audit::{ChainId, Hash, Kind, Line, Record};
use quipu_client::{Client, SearchKey, TimestampMs, framework};
use serde_json::json;

use super::acts::{self, Act, Acts};
use super::log::{self, Log};
use super::period::Period;
use crate::args::{AuditExportArgs, Format, Global};
use crate::escape::escaped;
use crate::exit::{CONFLICT, DENIED, FAILED, Failure, NOT_FOUND, UNAVAILABLE};
use crate::trace;
use crate::{connect, output};
use quipu_insight::trace::{Findings, Query, Stop};

/// How far the export of a hash chain extends beyond its last selected record: two days. Only the
/// hashes of the additional records are exported.
///
/// An auditor checks an export against separately saved chain heads, and a head vouches only for
/// the records up to it. If heads are saved daily, one of them falls within this margin.
const MARGIN_MS: i64 = 2 * 24 * 3600 * 1000;
const EVENTS_MAX: usize = 100_000;
/// The number of missing permissions that an error names.
const RULES_SHOWN: usize = 3;

pub(super) fn run(global: &Global, args: &AuditExportArgs) -> anyhow::Result<()> {
    let period = Period::parse(&args.period, framework::wall())?;
    if let Some(path) = args.file.as_deref().filter(|path| path.exists()) {
        let text = format!("{} already exists: remove it, or choose another name", path.display());
        return Err(Failure::with_code(CONFLICT, text));
    }

    connect::block_on(async {
        let client = connect::client(global).await?;
        let mut export =
            Export { period, is_filtered: args.correlation.is_some(), ..Export::default() };
        export.find_events(&client, args).await?;

        let mut spans = Spans::default();
        // Unlike `audit verify`, an export has no `--heads` to compare the log with.
        let saved_heads = [];
        let verified =
            log::verify(&client, saved_heads, |line| spans.add(line, export.selects(&line.record)))
                .await?;
        export.remarks.extend(verified.remarks());
        if let Some(finding) = verified.report.findings.first() {
            export.remarks.push(format!("the audit log fails verification: {finding}"));
        }

        let header = Header {
            cluster: client.cluster_id().context("no node has reported the cluster's id")?,
            created: framework::wall(),
            correlation: args.correlation.clone(),
            since: period.since,
            until: period.until,
            remarks: export.remarks.clone(),
        };
        let writer = Writer::new(header, &export.events, spans.into_ranges());
        let checksum = export.save(&verified.log, writer, args.file.as_deref()).await?;
        let summary = export.into_summary(checksum);
        // Without a file, standard output has the export itself, and must get nothing else.
        if args.file.is_some() {
            summary.print(global.output)?;
        }
        summary.print_notes();

        if verified.report.findings.is_empty() {
            return Ok(());
        }
        let text = "the export was written, but the audit log is damaged: run `quipu audit verify`";
        Err(Failure::with_code(FAILED, text))
    })
}

#[derive(Default)]
struct Export {
    period: Period,
    /// Whether only the records about `events` are selected.
    is_filtered: bool,
    events: Events,
    remarks: Vec<String>,
    records: u64,
    acts: Acts,
    /// The topic id, partition and offset of each event whose publication is in the export.
    published: BTreeSet<(String, u32, u64)>,
}

impl Export {
    async fn find_events(&mut self, client: &Client, args: &AuditExportArgs) -> anyhow::Result<()> {
        let Some(id) = &args.correlation else { return Ok(()) };
        // Publishers choose the timestamps of events, so the period does not limit the search.
        let key = SearchKey::CorrelationId(trace::check_id(id.clone())?);
        let query = Query { key, since: None, topics: args.topics.clone(), limit: EVENTS_MAX };
        let admin = client.admin();
        let found = trace::find_events(&admin, &query).await?;
        check_search(id, &found)?;
        self.remarks.extend(search_remarks(&found, args.topics.len()));

        let topics = admin.list_topics().await?;
        let ids: BTreeMap<_, _> = topics.into_iter().map(|it| (it.name, it.topic_id)).collect();
        for event in found.events {
            let topic = event.record.topic.to_string();
            let topic_id = ids.get(&topic).with_context(|| format!("topic {topic} was deleted"))?;
            self.events.insert(Event {
                topic_id: topic_id.clone(),
                topic,
                partition: event.record.partition,
                offset: event.record.offset,
                id: event.id,
                r#type: event.event_type,
            });
        }
        Ok(())
    }

    /// Whether an audit record belongs in the export. Every `Kind::Lost` record of the period does,
    /// because the records whose loss it reports may have been about the selected events.
    fn selects(&self, record: &Record) -> bool {
        let is_about_events = || self.events.in_record(record).next().is_some();
        self.period.overlaps(record)
            && (!self.is_filtered || record.kind == Kind::Lost || is_about_events())
    }

    /// Writes the export and returns its checksum. After an error, the file does not exist.
    async fn save(
        &mut self,
        log: &Log,
        writer: Writer,
        path: Option<&Path>,
    ) -> anyhow::Result<Hash> {
        let Some(path) = path else { return self.write(log, writer, std::io::stdout()).await };
        let context = || format!("write {}", path.display());
        let file = File::create_new(path).with_context(context)?;
        let outcome = self.write(log, writer, &file).await.with_context(context);
        if outcome.is_err() {
            // A partial file that cannot be removed lacks its checksum, and fails verification.
            let _ = std::fs::remove_file(path);
        }
        outcome
    }

    async fn write(
        &mut self,
        log: &Log,
        mut writer: Writer,
        out: impl Write,
    ) -> anyhow::Result<Hash> {
        let mut out = BufWriter::new(out);
        log.scan("exporting", |stored, _| {
            // The first pass has reported unreadable lines. Here they leave a gap.
            if let Ok(bytes) = stored
                && let Ok(line) = Line::parse(bytes)
            {
                let is_exported = writer.push(&line, bytes, self.selects(&line.record));
                if is_exported {
                    self.summarize(&line.record);
                }
            }
            Ok(out.write_all(&writer.take_output())?)
        })
        .await?;

        let (rest, checksum) = writer.finish();
        out.write_all(&rest)?;
        out.flush()?;
        Ok(checksum)
    }

    fn summarize(&mut self, record: &Record) {
        self.records += 1;
        self.acts.add(&self.events, record);
        if record.kind == Kind::Publish {
            let events = self.events.in_record(record);
            self.published.extend(events.map(|it| (it.topic_id.clone(), it.partition, it.offset)));
        }
    }

    fn into_summary(self, checksum: Hash) -> Summary {
        Summary {
            records: self.records,
            events: self.events.iter().count(),
            published_events: self.published.len(),
            acts: self.acts.into_list(),
            remarks: self.remarks,
            checksum,
        }
    }
}

/// What a finished export contains.
struct Summary {
    records: u64,
    events: usize,
    /// The number of events for which the export shows who published them.
    published_events: usize,
    acts: Vec<Act>,
    remarks: Vec<String>,
    checksum: Hash,
}

impl Summary {
    /// Prints the summary on standard output.
    fn print(&self, format: Format) -> anyhow::Result<()> {
        match format {
            Format::Table => acts::print_table(&self.acts),
            Format::Json => output::json(&json!({
                "records": self.records,
                "events": self.events,
                "acts": self.acts,
                "remarks": self.remarks,
                "checksum": self.checksum,
            })),
            Format::Raw => output::line(&self.checksum.to_string()),
        }
    }

    /// Prints the remarks and the checksum on standard error.
    fn print_notes(&self) {
        let Self { records, events, published_events, remarks, checksum, .. } = self;
        for remark in remarks {
            output::note(&format!("note: {}", escaped(remark)));
        }
        if published_events < events {
            output::note(&format!(
                "note: no record shows who published {} of the {events} event(s): that was outside \
                 the period, was before the topic was restored from a backup, or was not recorded",
                events - published_events
            ));
        }
        output::note(&format!("exported {records} record(s); the checksum is {checksum}"));
    }
}

/// Fails if the search for the correlation id `id` is incomplete, or has found nothing.
fn check_search(id: &str, found: &Findings) -> anyhow::Result<()> {
    if let Some(problem) = found.problems.first() {
        let message = format!("cannot search {}: {}", problem.subject, problem.error);
        return Err(Failure::with_code(UNAVAILABLE, escaped(&message)));
    }
    if let Some(stop) = found.stop {
        let message = match stop {
            Stop::Limit => format!("more than {EVENTS_MAX} events match: narrow it with --topic"),
            Stop::Interrupted => "the search for events was interrupted".to_owned(),
        };
        return Err(Failure::with_code(FAILED, message));
    }
    if found.events.is_empty() && found.hidden_offsets > 0 {
        return Err(Failure::incomplete(trace::HIDDEN_BY_TRANSACTION));
    }
    if found.events.is_empty() {
        return Err(no_events_error(id, &found.denied));
    }
    Ok(())
}

/// What a search has left out. `chosen_topics` is 0 if the caller named none.
fn search_remarks(found: &Findings, chosen_topics: usize) -> Vec<String> {
    let mut remarks = Vec::new();
    let denied_count = found.denied.len();
    if denied_count > 0 {
        let why = "the exporter may not subscribe to them";
        remarks.push(format!("{denied_count} topic(s) were not searched for events: {why}"));
    }
    if found.hidden_offsets > 0 {
        let (count, why) = (found.hidden_offsets, "an open transaction hid them");
        remarks.push(format!("{count} offset(s) were not searched for events: {why}"));
    }
    if chosen_topics > 0 {
        remarks.push(format!("only {chosen_topics} chosen topic(s) were searched for events"));
    }
    remarks
}

/// The error for a search that found no event, and could not read `denied_topics`.
fn no_events_error(id: &str, denied_topics: &BTreeSet<String>) -> anyhow::Error {
    let message = format!("found no event with the correlation id {id}");
    if denied_topics.is_empty() {
        return Failure::with_code(NOT_FOUND, escaped(&message));
    }

    let denied_count = denied_topics.len();
    let rules = denied_topics.iter().take(RULES_SHOWN).map(|topic| format!("subscribe:{topic}"));
    let advice = format!(
        "{denied_count} topic(s) cannot be searched without `subscribe` on them, which the \
         role auditor does not include: ask for a rule for the topic of the events, such as {}",
        Vec::from_iter(rules).join(" or ")
    );
    Failure::with_code(DENIED, escaped(&format!("{message}; {advice}")))
}

/// For each chain, the records from the first selected one to the end of the margin.
#[derive(Default)]
struct Spans {
    chains: BTreeMap<ChainId, Span>,
}

struct Span {
    first_seq: u64,
    last_seq: u64,
    /// The time of the last selected record, at which the margin starts.
    last_selected_at: TimestampMs,
}

impl Spans {
    fn add(&mut self, Line { chain, seq, record, .. }: &Line, is_selected: bool) {
        if is_selected {
            let span = self.chains.entry(*chain).or_insert(Span {
                first_seq: *seq,
                last_seq: *seq,
                last_selected_at: record.time,
            });
            span.last_selected_at = record.time;
        }
        if let Some(span) = self.chains.get_mut(chain)
            && record.time.get().saturating_sub(span.last_selected_at.get()) <= MARGIN_MS
        {
            span.last_seq = span.last_seq.max(*seq);
        }
    }

    fn into_ranges(self) -> BTreeMap<ChainId, RangeInclusive<u64>> {
        self.chains
            .into_iter()
            .map(|(chain, span)| (chain, span.first_seq..=span.last_seq))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_states_that_an_open_transaction_hid_records_from_its_search() {
        assert!(search_remarks(&Findings::default(), 0).is_empty());

        let found = Findings { hidden_offsets: 2, ..Findings::default() };
        assert_eq!(
            search_remarks(&found, 0),
            ["2 offset(s) were not searched for events: an open transaction hid them"]
        );
    }
}
