//! Reads the index, once it covers what a job depends on.

use std::collections::VecDeque;
use std::ops::Range;

use quipu_types::queue::{QueueId, TicketHash};
use quipu_types::{Offset, TimestampMs};
use serde::de::DeserializeOwned;

use crate::command::Target;
use crate::counts::Counts;
use crate::index::{
    Delay, Index, IndexError, cancellation_key, cancellation_keys, delay_key, mark_key,
    parse_delay_key, successor,
};
use crate::job::Need;
use crate::marker::Mark;
use crate::waiting::DueKey;

/// Number of rows that one read of the index returns.
const PAGE_ROWS: usize = 256;

/// Returns the index if it covers `offsets`.
fn covering<'a>(
    index: Option<&'a dyn Index>,
    offsets: &Range<Offset>,
) -> Result<&'a dyn Index, Need> {
    let Some(index) = index else { return Err(Need::Index(offsets.clone())) };
    let covered = index.covered();
    let start = offsets.start.max(index.log_start());
    if covered.start > start || covered.end < offsets.end {
        return Err(Need::Index(start.min(offsets.end)..offsets.end));
    }
    Ok(index)
}

fn malformed() -> IndexError {
    IndexError("a row is malformed".to_owned())
}

fn parse<T: DeserializeOwned>(value: &[u8]) -> Result<T, IndexError> {
    postcard::from_bytes(value).map_err(|_| malformed())
}

/// The offsets of the markers that a job must know. It may also see later ones.
#[derive(Clone, Debug)]
pub(crate) struct Markers(pub(crate) Range<Offset>);

impl Markers {
    fn get<T: DeserializeOwned>(
        &self,
        index: Option<&dyn Index>,
        key: &[u8],
    ) -> Result<Option<T>, Need> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let Some(value) = covering(index, &self.0)?.get(key)? else { return Ok(None) };
        Ok(Some(parse(&value)?))
    }

    /// The last mark of a record, with the offset of its marker.
    pub(crate) fn mark(
        &self,
        index: Option<&dyn Index>,
        first_id: QueueId,
        offset: Offset,
    ) -> Result<Option<(Offset, Mark)>, Need> {
        self.get(index, &mark_key(first_id, offset))
    }

    /// The offset of the last marker that names a target.
    pub(crate) fn naming(
        &self,
        index: Option<&dyn Index>,
        due: TimestampMs,
        target: Target,
    ) -> Result<Option<Offset>, Need> {
        self.get(index, &cancellation_key(due, target))
    }

    /// The offset of a marker that cancels a record. If one follows the record, this one does.
    pub(crate) fn cancelling(
        &self,
        index: Option<&dyn Index>,
        key: DueKey,
        ticket: Option<TicketHash>,
    ) -> Result<Option<Offset>, Need> {
        if quipu_failpoint::is_planted("plant.queues.cancel-ignored") {
            return Ok(None);
        }
        match (self.naming(index, key.time, Target::Offset(key.offset))?, ticket) {
            (None, Some(ticket)) => self.naming(index, key.time, Target::Ticket(ticket)),
            (marker, _) => Ok(marker),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DelayRow {
    pub(crate) key: DueKey,
    /// The offset of the record, or of the marker that postponed it.
    pub(crate) source: Offset,
    pub(crate) delay: Delay,
    /// False if no cancellation has a due time near this one, which saves looking for one.
    may_be_cancelled: bool,
}

impl DelayRow {
    /// What the row adds to the counts of a queue that awaits it.
    pub(crate) fn counts(&self) -> Counts {
        match self.delay {
            Delay::Published { .. } => Counts::PUBLISHED,
            Delay::Postponed { .. } => Counts::POSTPONED,
        }
    }

    /// See [`Markers::cancelling`].
    pub(crate) fn cancellation(
        &self,
        markers: &Markers,
        index: Option<&dyn Index>,
    ) -> Result<Option<Offset>, Need> {
        match self.delay {
            Delay::Published { ticket, .. } if self.may_be_cancelled => {
                markers.cancelling(index, self.key, ticket)
            }
            Delay::Published { .. } | Delay::Postponed { .. } => Ok(None),
        }
    }
}

/// Reads the delays in the order of their keys.
#[derive(Debug)]
pub(crate) struct DelayScan {
    needed: Range<Offset>,
    next_page: Vec<u8>,
    page: VecDeque<DelayRow>,
    /// A key above all rows of `needed`, once the scan has met a newer row.
    needed_end: Option<DueKey>,
    /// The scan may have missed rows from below this offset.
    pub(crate) complete_from: Offset,
}

impl DelayScan {
    /// A scan from `start` that sees at least the rows of the offsets `needed`.
    pub(crate) fn new(start: DueKey, needed: Range<Offset>) -> Self {
        Self {
            needed,
            next_page: delay_key(start),
            page: VecDeque::new(),
            needed_end: None,
            complete_from: Offset::ZERO,
        }
    }

    pub(crate) fn peek(&mut self, index: Option<&dyn Index>) -> Result<Option<DelayRow>, Need> {
        if self.page.is_empty() {
            self.read_page(covering(index, &self.needed)?)?;
        }
        Ok(self.page.front().copied())
    }

    /// Like [`Self::peek`], but the scan ends even if publishers add rows faster than it reads.
    pub(crate) fn peek_needed(
        &mut self,
        index: Option<&dyn Index>,
    ) -> Result<Option<DelayRow>, Need> {
        let Some(row) = self.peek(index)? else { return Ok(None) };
        if row.source >= self.needed.end && self.needed_end.is_none() {
            let index = covering(index, &self.needed)?;
            let time = last_time(index, row.key.time)?;
            self.complete_from = self.complete_from.max(index.covered().start);
            self.needed_end = Some(DueKey { time, offset: self.needed.end });
        }
        Ok(self.needed_end.is_none_or(|end| row.key < end).then_some(row))
    }

    pub(crate) fn advance(&mut self) {
        self.page.pop_front();
    }

    fn read_page(&mut self, index: &dyn Index) -> Result<(), IndexError> {
        let rows = index.scan(&self.next_page, &delay_key(DueKey::END), PAGE_ROWS)?;
        self.complete_from = self.complete_from.max(index.covered().start);
        let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else {
            return Ok(());
        };

        let parse_key = |key: &[u8]| parse_delay_key(key).ok_or_else(malformed);
        let keys = cancellation_keys(parse_key(first)?.time, parse_key(last)?.time);
        let may_be_cancelled = !index.scan(&keys.start, &keys.end, 1)?.is_empty();

        let mut page = VecDeque::with_capacity(rows.len());
        for (key, value) in &rows {
            let (source, delay) = parse::<(Offset, Delay)>(value)?;
            page.push_back(DelayRow { key: parse_key(key)?, source, delay, may_be_cancelled });
        }
        self.page = page;
        self.next_page = successor(last);
        Ok(())
    }
}

/// The latest due time in the index, but at least `start`. It bisects, because scans only ascend.
fn last_time(index: &dyn Index, start: TimestampMs) -> Result<TimestampMs, IndexError> {
    let mut low = start.get().max(0);
    let mut high = i64::MAX;
    while low < high {
        let middle = high - (high - low) / 2;
        let key = DueKey { time: TimestampMs::new(middle), offset: Offset::ZERO };
        if index.scan(&delay_key(key), &delay_key(DueKey::END), 1)?.is_empty() {
            high = middle - 1;
        } else {
            low = middle;
        }
    }
    Ok(TimestampMs::new(low))
}
