//! Finds the unsettled records that a command selects, and lists them for `quipu queue records`.

use quipu_client::TimestampMs;
use quipu_client::queue::{Filter, Queue, Queues, UnsettledRecord};
use quipu_insight::document;
use quipu_insight::queues::{Listed, scan};
use quipu_insight::text::cut;

use super::definition;
use super::progress::Progress;
use crate::args::{Format, Global, QueueRecords};
use crate::exit::{Failure, cut_by_limit};
use crate::output::{self, optional};

/// A table shows this many characters of a key.
const KEY_CHARS: usize = 40;

/// A scan that shows its progress.
pub(super) struct Scan<'a> {
    scan: scan::Scan<'a>,
    found_count: usize,
    progress: Progress,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        queues: &Queues,
        queue: &'a Queue,
        records: QueueRecords,
    ) -> anyhow::Result<Self> {
        let filter =
            Filter { key: records.key.map(Into::into), state: records.state.map(Into::into) };
        let scan = scan::Scan::new(queues.clone(), queue, &records.positions, filter)
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Self { scan, found_count: 0, progress: Progress::new() })
    }

    /// The next records with their partition, or `None` at the end.
    pub(super) async fn next_page(
        &mut self,
    ) -> anyhow::Result<Option<(u32, Vec<UnsettledRecord>)>> {
        let Some((partition, records)) = self.scan.next_page().await? else { return Ok(None) };
        self.found_count += records.len();
        if let Some(next) = self.scan.next_position() {
            self.progress.show(format!("searching at {next}; found {}", self.found_count));
        }
        Ok(Some((partition, records)))
    }
}

pub(super) async fn list(
    global: &Global,
    queues: &Queues,
    records: QueueRecords,
    count: Option<usize>,
) -> anyhow::Result<()> {
    let count_max = count.unwrap_or(100);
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
        let why = format!("more records match, from {partition}@{} on: raise -n", next.offset);
        return cut_by_limit(count.is_some(), &why);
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
