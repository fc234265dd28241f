//! Searches a topic from its newest record backwards, in steps of bounded cost.
//!
//! A partition can only be read forwards, so a step reads windows of offsets, each below the previous
//! one, and merges the partitions by time. [`oldest`] searches in the other direction.

mod forward;

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::{Record, Result, TimestampMs};
use tokio::time::Instant;

pub use self::forward::oldest;
use crate::decode::{Decoder, Resolved};
use crate::extent::{Extent, Portion, READ_BYTES_MAX, size};
use crate::filter::{Content, Filter};

/// Time after which a step ends, provided that it has read from every partition.
pub const STEP_TIME: Duration = Duration::from_secs(1);
/// Bytes read after which a step ends, provided that it has read from every partition.
const STEP_BYTES: usize = 32 << 20;

/// The result of a step.
pub struct Step<R> {
    /// The matches, in the order of the search.
    pub rows: Vec<R>,
    /// The time to which the search has come.
    pub reached: Option<TimestampMs>,
    /// Whether a batch, or a value that the filter needed, could not be decoded.
    pub has_undecoded: bool,
}

/// What a step has read of one partition.
struct Tail<R> {
    /// The lowest offset that was read, and the time of its record.
    low_offset: u64,
    low_time: Option<TimestampMs>,
    /// The matches that are not returned yet, newest last.
    matches: Vec<Match<R>>,
}

struct Match<R> {
    offset: u64,
    time: TimestampMs,
    row: R,
}

impl<R> Tail<R> {
    /// The latest time that the next match can have, if times follow offsets. `None` if unknown.
    fn time(&self) -> Option<TimestampMs> {
        self.matches.last().map(|newest| newest.time).or(self.low_time)
    }
}

/// Returns up to `count` matches, and lowers the extent's ends to what remains. Steps that follow each
/// other therefore return each match once.
pub async fn newest<R>(
    extent: &mut Extent,
    decoder: &Decoder,
    filter: &Filter,
    count: usize,
    row: impl Fn(&Content<'_>) -> R,
) -> Result<Step<R>> {
    let mut has_undecoded = false;
    let select = |record: &Record, schemas: &Resolved| {
        let content = Content::new(record, schemas);
        has_undecoded |= filter.obstacle(&content).is_some();
        filter.matches(&content).then(|| row(&content))
    };
    let step = newest_selected(extent, decoder, count, select).await?;
    Ok(Step { has_undecoded: has_undecoded || step.has_undecoded, ..step })
}

/// Like [`newest`]. A record matches if `select` returns its row.
pub(crate) async fn newest_selected<R>(
    extent: &mut Extent,
    decoder: &Decoder,
    count: usize,
    mut select: impl FnMut(&Record, &Resolved) -> Option<R>,
) -> Result<Step<R>> {
    let mut tails: BTreeMap<u32, Tail<R>> = BTreeMap::new();
    for (index, range) in &extent.ranges {
        tails.insert(*index, Tail { low_offset: range.end, low_time: None, matches: Vec::new() });
    }
    let window_bytes_max = (STEP_BYTES / 2 / tails.len().max(1)).min(READ_BYTES_MAX / 4);

    let started_at = Instant::now();
    let mut total_bytes = 0;
    let mut window_offsets = count as u64;
    let mut step = Step { rows: Vec::new(), reached: None, has_undecoded: false };

    while step.rows.len() < count {
        // A partition whose time is unknown comes first, and then the partition that can have the
        // newest match.
        let next_partition = tails
            .iter_mut()
            .filter(|(index, tail)| {
                !tail.matches.is_empty() || tail.low_offset > extent.ranges[index].start
            })
            .max_by_key(|(_, tail)| (tail.time().is_none(), tail.time()));
        let Some((index, tail)) = next_partition else { break };

        step.reached = tail.time();
        if let Some(newest) = tail.matches.pop() {
            step.rows.push(newest.row);
            continue;
        }
        if tail.low_time.is_some()
            && (total_bytes >= STEP_BYTES || started_at.elapsed() >= STEP_TIME)
        {
            break;
        }

        let start = tail.low_offset.saturating_sub(window_offsets).max(extent.ranges[index].start);
        let range = start..tail.low_offset;
        let Portion { records, next_offset, first_undecodable } =
            extent.portion(*index, range.clone(), usize::MAX).await?;
        step.has_undecoded |= first_undecodable.is_some();
        let read_bytes: usize = records.iter().map(size).sum();
        total_bytes += read_bytes;
        if next_offset < range.end {
            // The newest records of the window did not fit. A window of one offset always fits.
            window_offsets = (records.len() as u64 / 4).max(1);
            continue;
        }

        let schemas = decoder.resolve(&records).await;
        let wanted_count = count - step.rows.len();
        tail.low_offset = range.start;
        for record in records.iter().rev() {
            tail.low_time = Some(record.timestamp);
            if let Some(row) = select(record, &schemas) {
                let oldest = Match { offset: record.offset, time: record.timestamp, row };
                tail.matches.insert(0, oldest);
            }
            // Check the time after each record. The limit on bytes does not bound it, because even
            // a small record may take long to decode.
            if tail.matches.len() == wanted_count || started_at.elapsed() >= 2 * STEP_TIME {
                tail.low_offset = record.offset;
                break;
            }
            tokio::task::coop::consume_budget().await;
        }

        if read_bytes > window_bytes_max {
            window_offsets = window_offsets.div_ceil(2);
        } else if tail.matches.len() < wanted_count && range.end - range.start == window_offsets {
            // Matches are rare, or compaction has left a gap.
            window_offsets = window_offsets.saturating_mul(2);
        }
    }

    for (range, tail) in extent.ranges.values_mut().zip(tails.values()) {
        range.end = tail.matches.last().map_or(tail.low_offset, |newest| newest.offset + 1);
    }
    Ok(step)
}
