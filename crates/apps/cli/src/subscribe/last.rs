//! Finds where the last events of each partition start. Markers, and events that were aborted or
//! removed, have offsets too, so it reads backward from the end.

use std::collections::VecDeque;
use std::ops::Range;

use quipu_client::{End, ReaderBuilder, Result, Start};

/// Beyond this count, the offsets are not worth the memory and the second read.
const COUNT_MAX: u64 = 100_000;
/// A window with this many events too many is halved instead of being read to its end. A window that
/// has grown in a long gap can include the whole partition.
const SURPLUS_MAX: u64 = 1_000;

/// The start offsets that `Start::Last(count)` would have if it counted events.
pub(super) async fn starts(reader: &ReaderBuilder, count: u64) -> Result<Vec<(u32, u64)>> {
    let mut starts = Vec::new();
    if count > COUNT_MAX {
        return Ok(starts);
    }

    let firsts = reader.clone().from(Start::Earliest).find_starts().await?;
    for (partition, end) in reader.clone().from(Start::Latest).find_starts().await? {
        let first = firsts.get(&partition).copied().unwrap_or(0);
        let reader = reader.clone().partitions([partition]);
        starts.push((partition, start_among(&reader, first..end, count).await?));
    }
    Ok(starts)
}

async fn start_among(reader: &ReaderBuilder, mut unread: Range<u64>, count: u64) -> Result<u64> {
    let mut start = unread.end;
    let mut missing = count;
    let mut window = count;
    let mut is_halving = false;
    while missing > 0 && !unread.is_empty() {
        if is_halving {
            window = (unread.end - unread.start).div_ceil(2);
        }
        let from = unread.end.saturating_sub(window).max(unread.start);
        let page = reader.clone().from(Start::Offset(from)).until(End::Offset(unread.end));
        let mut records = page.open().await?;
        let mut last = VecDeque::new();
        let mut surplus = 0;
        while surplus < SURPLUS_MAX
            && let Some(record) = records.next().await
        {
            last.push_back(record?.offset);
            if last.len() as u64 > missing {
                last.pop_front();
                surplus += 1;
            }
        }
        if surplus == SURPLUS_MAX {
            unread.start = from;
            is_halving = true;
            continue;
        }

        start = last.front().copied().unwrap_or(start);
        missing -= last.len() as u64;
        unread.end = from;
        window = window.saturating_mul(4);
    }
    Ok(start)
}
