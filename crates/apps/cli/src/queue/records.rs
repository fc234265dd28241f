//! Finds the unsettled records that a command selects, and lists them for `quipu queue records`.

use std::collections::VecDeque;

use quipu_client::TimestampMs;
use quipu_client::queue::{Filter, Queue, Queues, Span, UnsettledRecord};
use quipu_insight::document;
use quipu_insight::queues::Listed;
use quipu_insight::text::cut;

use super::definition;
use super::progress::Progress;
use crate::args::{Format, Global, QueueRecords};
use crate::exit::Failure;
use crate::output::{self, optional};

/// A table shows this many characters of a key.
const KEY_CHARS: usize = 40;

/// Reads the selected records page by page, in the order of partitions and offsets.
pub(super) struct Scan<'a> {
    queues: &'a Queues,
    queue: &'a Queue,
    spans: VecDeque<Span>,
    filter: Filter,
    found_count: usize,
    progress: Progress,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        queues: &'a Queues,
        queue: &'a Queue,
        records: QueueRecords,
    ) -> anyhow::Result<Self> {
        let spans = spans(queue, &records.positions)?.into();
        let filter =
            Filter { key: records.key.map(Into::into), state: records.state.map(Into::into) };
        Ok(Self { queues, queue, spans, filter, found_count: 0, progress: Progress::new() })
    }

    /// The next records with their partition, or `None` at the end.
    pub(super) async fn next_page(
        &mut self,
    ) -> anyhow::Result<Option<(u32, Vec<UnsettledRecord>)>> {
        let Some(mut span) = self.spans.pop_front() else { return Ok(None) };
        let records = Box::pin(self.queues.unsettled(self.queue, &mut span, &self.filter)).await?;
        self.found_count += records.len();

        let partition = span.partition;
        self.progress.show(format!(
            "searching partition {partition}, at offset {} of {}; found {}",
            span.offsets.start, span.offsets.end, self.found_count
        ));
        if !span.offsets.is_empty() {
            self.spans.push_front(span);
        }
        Ok(Some((partition, records)))
    }
}

/// Parses positions into sorted spans that do not overlap. No position selects everything.
fn spans(queue: &Queue, positions: &[String]) -> anyhow::Result<Vec<Span>> {
    if positions.is_empty() {
        return Ok((0..queue.partitions).map(Span::whole).collect());
    }

    // Other commands print a position with its topic.
    let prefix = format!("{}/", queue.topic);
    let mut spans = Vec::new();
    for text in positions {
        let span = text.strip_prefix(&prefix).unwrap_or(text).parse::<Span>();
        spans.push(span.map_err(|error| Failure::usage(error.to_string()))?);
    }

    spans.sort_by_key(|span| (span.partition, span.offsets.start));
    spans.dedup_by(|next, kept| {
        let is_joined = next.partition == kept.partition && next.offsets.start <= kept.offsets.end;
        if is_joined {
            kept.offsets.end = kept.offsets.end.max(next.offsets.end);
        }
        is_joined
    });
    Ok(spans)
}

pub(super) async fn list(
    global: &Global,
    queues: &Queues,
    records: QueueRecords,
    count_max: usize,
) -> anyhow::Result<()> {
    let queue = definition(queues, &records.queue).await?;
    let mut scan = Scan::new(queues, &queue, records)?;
    let mut found: Vec<(u32, UnsettledRecord)> = Vec::new();
    while found.len() <= count_max
        && let Some((partition, page)) = scan.next_page().await?
    {
        found.extend(page.into_iter().map(|record| (partition, record)));
    }
    drop(scan);

    let shown = found.iter().take(count_max);
    if global.output == Format::Json {
        output::json(&Vec::from_iter(shown.map(|(index, record)| Listed::new(*index, record))))?;
    } else {
        let header = ["position", "state", "key", "published", "deliveries", "until"];
        output::rows(global, &header, shown.map(|(index, record)| row(*index, record)))?;
    }

    if let Some((partition, next)) = found.get(count_max) {
        output::note(&format!("more records match, from {partition}@{} on: raise -n", next.offset));
    }
    Ok(())
}

fn row(partition: u32, record: &UnsettledRecord) -> Vec<String> {
    let key = record.key.as_deref().map(|key| cut(&String::from_utf8_lossy(key), KEY_CHARS));
    vec![
        format!("{partition}@{}", record.offset),
        format!("{}{}", record.state(), if record.is_exhausted { ", exhausted" } else { "" }),
        optional(key),
        time(record.timestamp_ms),
        record.deliveries.to_string(),
        optional(record.until_ms.map(time)),
    ]
}

fn time(ms: i64) -> String {
    document::time(TimestampMs::new(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_positions_select_each_record_once() {
        let queue = Queue { topic: "mail".to_owned(), ..Queue::default() };
        let positions = ["1@3", "0@5..9", "mail/0@2..6", "0@7"].map(str::to_owned);
        let expected = [Span { partition: 0, offsets: 2..9 }, Span { partition: 1, offsets: 3..4 }];
        assert_eq!(spans(&queue, &positions).unwrap(), expected);
    }
}
