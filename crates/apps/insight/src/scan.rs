//! Searches a topic from its newest record backwards, in steps of bounded cost.
//!
//! A partition can only be read forwards, so a step reads windows of offsets, each below the previous
//! one, and merges the partitions by time.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::{Result, TimestampMs};
use tokio::time::Instant;

use crate::decode::Decoder;
use crate::extent::{Extent, READ_BYTES_MAX, size};
use crate::filter::{Content, Filter};

/// A step ends after this time or these bytes, once it has read every partition.
pub const STEP_TIME: Duration = Duration::from_secs(1);
const STEP_BYTES: usize = 32 << 20;

/// The result of a step.
pub struct Step<R> {
    /// The matches, newest first.
    pub rows: Vec<R>,
    /// The time back to which the search has come.
    pub reached: Option<TimestampMs>,
    /// Whether the filter needed a value that could not be decoded.
    pub has_undecoded: bool,
}

/// What a step has read of one partition.
struct Tail<R> {
    /// The lowest offset that was read, and the time of its record.
    low: u64,
    low_time: Option<TimestampMs>,
    /// The matches that are not returned yet, newest last.
    matches: Vec<(u64, TimestampMs, R)>,
}

impl<R> Tail<R> {
    /// The latest time that the next match can have, if times follow offsets. `None` if unknown.
    fn time(&self) -> Option<TimestampMs> {
        self.matches.last().map(|(_, time, _)| *time).or(self.low_time)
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
    let tail = |(index, low)| (index, Tail { low, low_time: None, matches: Vec::new() });
    let mut tails: BTreeMap<u32, Tail<R>> = extent.ends().offsets.into_iter().map(tail).collect();
    let window_bytes = (STEP_BYTES / 2 / tails.len().max(1)).min(READ_BYTES_MAX / 4);

    let begun = Instant::now();
    let mut bytes = 0;
    let mut window = count as u64;
    let mut step = Step { rows: Vec::new(), reached: None, has_undecoded: false };

    while step.rows.len() < count {
        let open = tails
            .iter_mut()
            .filter(|(index, it)| !it.matches.is_empty() || it.low > extent.ranges[index].start);
        let Some((index, tail)) = open.max_by_key(|(_, it)| (it.time().is_none(), it.time()))
        else {
            break;
        };

        step.reached = tail.time();
        if let Some((_, _, row)) = tail.matches.pop() {
            step.rows.push(row);
            continue;
        }
        if tail.low_time.is_some() && (bytes >= STEP_BYTES || begun.elapsed() >= STEP_TIME) {
            break;
        }

        let range = tail.low.saturating_sub(window).max(extent.ranges[index].start)..tail.low;
        let (records, next) = extent.read(*index, range.clone(), usize::MAX).await?;
        let read: usize = records.iter().map(size).sum();
        bytes += read;
        if next < range.end {
            // The newest records of the window did not fit. A window of one offset always fits.
            window = (records.len() as u64 / 4).max(1);
            continue;
        }

        let schemas = decoder.resolve(&records).await;
        let wanted = count - step.rows.len();
        tail.low = range.start;
        for record in records.iter().rev() {
            let content = Content::new(record, &schemas);
            tail.low_time = Some(record.timestamp);
            step.has_undecoded |= filter.obstacle(&content).is_some();
            if filter.matches(&content) {
                tail.matches.insert(0, (record.offset, record.timestamp, row(&content)));
            }
            // A small record may take long to decode.
            if tail.matches.len() == wanted || begun.elapsed() >= 2 * STEP_TIME {
                tail.low = record.offset;
                break;
            }
            tokio::task::coop::consume_budget().await;
        }

        if read > window_bytes {
            window = window.div_ceil(2);
        } else if tail.matches.len() < wanted && range.end - range.start == window {
            // Matches are rare, or compaction has left a gap.
            window = window.saturating_mul(2);
        }
    }

    for (range, tail) in extent.ranges.values_mut().zip(tails.values()) {
        range.end = tail.matches.last().map_or(tail.low, |(offset, ..)| offset + 1);
    }
    Ok(step)
}
