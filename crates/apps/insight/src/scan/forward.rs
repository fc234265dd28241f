//! Searches a topic from its oldest record forwards, and merges the partitions by time.

use std::collections::VecDeque;
use std::ops::Range;

use quipu_client::{Result, TimestampMs};
use tokio::time::Instant;

use super::{Match, STEP_BYTES, STEP_TIME, Step};
use crate::decode::{Decoder, Resolved};
use crate::extent::{Extent, READ_BYTES_MAX, size};
use crate::filter::{Content, Filter};

/// What a step has read of one partition.
struct Head<R> {
    partition: u32,
    unread: Range<u64>,
    /// The time of the last record that was examined.
    last_time: Option<TimestampMs>,
    /// The matches that are not returned yet, oldest first, each with its size.
    matches: VecDeque<(Match<R>, usize)>,
}

impl<R> Head<R> {
    /// The earliest time that the next match can have, if times follow offsets. `None` if unknown.
    fn time(&self) -> Option<TimestampMs> {
        self.matches.front().map(|(oldest, _)| oldest.time).or(self.last_time)
    }

    /// What a later step would have to search.
    fn rest(&self) -> Range<u64> {
        self.matches.front().map_or(self.unread.start, |(oldest, _)| oldest.offset)..self.unread.end
    }
}

/// Returns up to `count` matches, and raises the extent's starts to what remains. The returned
/// matches, and those that wait for other partitions, each have about [`READ_BYTES_MAX`] at most.
pub async fn oldest<R>(
    extent: &mut Extent,
    decoder: &Decoder,
    filter: &Filter,
    count: usize,
    row: impl Fn(&Content<'_>, &Resolved) -> R,
) -> Result<Step<R>> {
    let mut heads = Vec::from_iter(extent.ranges.iter().map(|(index, range)| Head::<R> {
        partition: *index,
        unread: range.clone(),
        last_time: None,
        matches: VecDeque::new(),
    }));
    let head_bytes_max = READ_BYTES_MAX / heads.len().max(1);
    let mut window_records = count.div_ceil(heads.len().max(1));

    let started_at = Instant::now();
    let mut read_bytes = 0;
    let mut returned_bytes = 0;
    let mut has_advanced = false;
    let mut step = Step { rows: Vec::new(), reached: None, has_undecoded: false };

    while step.rows.len() < count && returned_bytes < READ_BYTES_MAX {
        // A partition whose time is unknown comes first.
        let unfinished = heads.iter_mut().filter(|head| !head.rest().is_empty());
        let Some(head) = unfinished.min_by_key(|head| head.time()) else { break };

        step.reached = head.time();
        if let Some((oldest, bytes)) = head.matches.pop_front() {
            step.rows.push(oldest.row);
            returned_bytes += bytes;
            has_advanced = true;
            continue;
        }
        let is_spent = read_bytes >= STEP_BYTES || started_at.elapsed() >= STEP_TIME;
        if is_spent && has_advanced && head.last_time.is_some() {
            break;
        }

        let portion = extent.portion(head.partition, head.unread.clone(), window_records).await?;
        if let Some(batch) = portion.first_undecodable {
            step.has_undecoded = true;
            extent.undecodable.entry(head.partition).or_insert(batch);
        }
        read_bytes += portion.records.iter().map(size).sum::<usize>();
        if head.last_time.is_some() {
            window_records = window_records.saturating_mul(2);
        }

        let schemas = decoder.resolve(&portion.records).await;
        let decoding_since = Instant::now();
        let mut head_bytes = 0;
        head.unread.start = portion.next_offset;
        for (index, record) in portion.records.iter().enumerate() {
            let content = Content::new(record, &schemas);
            head.last_time = Some(record.timestamp);
            step.has_undecoded |= filter.obstacle(&content).is_some();
            let is_match = filter.matches(&content);
            let bytes = if is_match { decoded_size(&content) } else { 0 };
            head_bytes += bytes;

            // A record that is next in the order never waits, so it may have any size.
            let is_next = index == 0 && head.last_time <= step.reached;
            let is_full = head_bytes > head_bytes_max || head.matches.len() == count;
            if !is_next && (is_full || decoding_since.elapsed() >= STEP_TIME) {
                head.unread.start = record.offset;
                window_records = index + 1;
                break;
            }

            if is_match {
                let row = row(&content, &schemas);
                let found = Match { offset: record.offset, time: record.timestamp, row };
                head.matches.push_back((found, bytes));
            }
            has_advanced |= head.matches.is_empty();
            tokio::task::coop::consume_budget().await;
        }
    }

    extent.ranges = heads.iter().map(|head| (head.partition, head.rest())).collect();
    Ok(step)
}

/// The memory of a record and of its decoded parts.
fn decoded_size(content: &Content<'_>) -> usize {
    let texts = content.key.iter().chain(&content.value);
    size(content.record) + texts.map(|it| it.text.len()).sum::<usize>()
}
