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

use super::acts::{self, Acts};
use super::log::{self, Log};
use super::period::Period;
use crate::args::{AuditExportArgs, Format, Global};
use crate::escape::escaped;
use crate::exit::{CONFLICT, DENIED, FAILED, Failure, NOT_FOUND, UNAVAILABLE};
use crate::trace;
use crate::{connect, output};
use quipu_insight::trace::Query;

/// A chain continues for this long after its last selected record, as hashes, so that a head that
/// was saved once a day covers that record.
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
        let select = |line: &Line| spans.add(line, export.selects(&line.record));
        let verified = log::verify(&client, [], select).await?;
        export.remarks.extend(verified.remarks());
        if let Some(finding) = verified.report.findings.first() {
            export.remarks.push(format!("the audit log fails verification: {finding}"));
        }

        let header = Header {
            cluster: client.cluster_id().unwrap_or_default(),
            created: framework::wall(),
            correlation: args.correlation.clone(),
            since: period.since,
            until: period.until,
            remarks: export.remarks.clone(),
        };
        let writer = Writer::new(header, &export.events, spans.into_ranges());
        let checksum = export.save(&verified.log, writer, args.file.as_deref()).await?;
        export.report(args.file.is_some().then_some(global.output), checksum)?;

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
    /// The events whose publication was written.
    published: BTreeSet<(String, u32, u64)>,
}

impl Export {
    async fn find_events(&mut self, client: &Client, args: &AuditExportArgs) -> anyhow::Result<()> {
        let Some(id) = &args.correlation else { return Ok(()) };
        // Publishers choose the timestamps of events, so the period does not limit the search.
        let key = SearchKey::CorrelationId(trace::checked(id.clone())?);
        let query = Query { key, since: None, topics: args.topics.clone(), limit: EVENTS_MAX };
        let admin = client.admin();
        let found = trace::find_events(&admin, &query).await?;

        let denied = found.denied.len();
        let failure = if let Some(problem) = found.problems.first() {
            Some((UNAVAILABLE, format!("cannot search {}: {}", problem.subject, problem.error)))
        } else if found.stop.is_some() {
            Some((FAILED, format!("more than {EVENTS_MAX} events match: narrow it with --topic")))
        } else if !found.events.is_empty() {
            None
        } else if denied > 0 {
            let rules = found.denied.iter().take(RULES_SHOWN).map(|it| format!("subscribe:{it}"));
            let text = format!(
                "{denied} topic(s) cannot be searched without `subscribe` on them, which the role \
                 auditor does not include: ask for a rule for the topic of the events, such as {}",
                Vec::from_iter(rules).join(" or ")
            );
            Some((DENIED, format!("found no event with the correlation id {id}; {text}")))
        } else {
            Some((NOT_FOUND, format!("found no event with the correlation id {id}")))
        };
        if let Some((code, text)) = failure {
            return Err(Failure::with_code(code, escaped(&text)));
        }

        if denied > 0 {
            let why = "the exporter may not subscribe to them";
            self.remarks.push(format!("{denied} topic(s) were not searched for events: {why}"));
        }
        if !args.topics.is_empty() {
            let count = args.topics.len();
            self.remarks.push(format!("only {count} chosen topic(s) were searched for events"));
        }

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

    /// A lost record may have been about the events, so every report of a loss is selected.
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
        let written = self.write(log, writer, &file).await.with_context(context);
        if written.is_err() {
            let _ = std::fs::remove_file(path);
        }
        written
    }

    async fn write(
        &mut self,
        log: &Log,
        mut writer: Writer,
        out: impl Write,
    ) -> anyhow::Result<Hash> {
        let mut out = BufWriter::new(out);
        let copy = log.scan("exporting", |stored, _| {
            // The first pass has reported unreadable lines. Here they leave a gap.
            if let Ok(bytes) = stored
                && let Ok(line) = Line::parse(bytes)
                && writer.push(&line, bytes, self.selects(&line.record))
            {
                self.count(&line.record);
            }
            Ok(out.write_all(&writer.take_output())?)
        });
        copy.await?;

        let (rest, checksum) = writer.finish();
        out.write_all(&rest)?;
        out.flush()?;
        Ok(checksum)
    }

    fn count(&mut self, record: &Record) {
        self.records += 1;
        self.acts.add(&self.events, record);
        if record.kind == Kind::Publish {
            let events = self.events.in_record(record);
            self.published.extend(events.map(|it| (it.topic_id.clone(), it.partition, it.offset)));
        }
    }

    /// `format` is `None` if standard output has the export itself.
    fn report(self, format: Option<Format>, checksum: Hash) -> anyhow::Result<()> {
        let Self { events, remarks, records, acts, published, .. } = self;
        let events = events.iter().count();
        let acts = acts.into_list();
        match format {
            Some(Format::Table) => acts::print_table(&acts)?,
            Some(Format::Json) => output::json(&json!({
                "records": records,
                "events": events,
                "acts": acts,
                "remarks": remarks,
                "checksum": checksum,
            }))?,
            Some(Format::Raw) => output::line(&checksum.to_string())?,
            None => {}
        }

        for remark in &remarks {
            output::note(&format!("note: {}", escaped(remark)));
        }
        if published.len() < events {
            output::note(&format!(
                "note: no record shows who published {} of the {events} event(s): that was outside \
                 the period, was before the topic was restored from a backup, or was not recorded",
                events - published.len()
            ));
        }
        output::note(&format!("exported {records} record(s); the checksum is {checksum}"));
        Ok(())
    }
}

/// For each chain, the records from the first selected one to the end of the margin.
#[derive(Default)]
struct Spans {
    /// With the time of the last selected record.
    chains: BTreeMap<ChainId, (RangeInclusive<u64>, TimestampMs)>,
}

impl Spans {
    fn add(&mut self, Line { chain, seq, record, .. }: &Line, is_selected: bool) {
        if is_selected {
            self.chains.entry(*chain).or_insert((*seq..=*seq, record.time)).1 = record.time;
        }
        if let Some((span, selected)) = self.chains.get_mut(chain)
            && record.time.get().saturating_sub(selected.get()) <= MARGIN_MS
        {
            *span = *span.start()..=*span.end().max(seq);
        }
    }

    fn into_ranges(self) -> BTreeMap<ChainId, RangeInclusive<u64>> {
        self.chains.into_iter().map(|(chain, (span, _))| (chain, span)).collect()
    }
}
