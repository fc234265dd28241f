//! Decides where a record without an entry is in a queue. Every job uses it, so they all agree.

use std::ops::Range;

use quipu_types::queue::{QueueSettings, TicketHash};
use quipu_types::{Offset, Progress};

use crate::command::{Admitted, NO_KEY};
use crate::index::{Delay, Index, due_key, text_hash, ticket};
use crate::job::{Need, Slot};
use crate::lookup::{DelayRow, Markers};
use crate::marker::Mark;
use crate::overlay::Overlay;
use crate::position::Position;
use crate::queue::Queue;
use crate::queues::Queues;
use crate::record::{Subject, delivers, key_hash, size, to_seconds};
use crate::waiting::{DueKey, Parked};

/// Where a record is. One that waits has the entry that it will get.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place {
    /// It has no delay, and the cursor has not reached it.
    Ahead(Admitted),
    Parked(Admitted),
    /// It waits until `visible_at`, on either side of the cursor, unless it is cancelled. Only some
    /// callers need to know that, so they call [`Placer::is_cancelled`] themselves.
    Delayed(Admitted),
    /// It waits until `visible_at`, because of the marker at this offset.
    Postponed(Admitted, Offset),
    /// An operator has dropped it.
    Withdrawn,
    /// An operator has given it an entry, with the marker at this offset.
    Taken(Offset),
    /// No source will admit it.
    Settled,
}

/// A copy of what decides the places in one queue.
#[derive(Debug)]
pub(crate) struct Placer {
    name: String,
    pub(crate) settings: QueueSettings,
    type_hashes: Vec<u64>,
    pub(crate) position: Position,
    pub(crate) parked: Overlay<Parked>,
    pub(crate) markers: Markers,
}

impl Queues {
    /// The markers below `end` that can affect an unsettled or uncounted record.
    pub(crate) fn markers_below(&self, end: Offset, log: Progress) -> Markers {
        Markers(self.markers.start.max(self.prune_below(log.log_start()))..end)
    }

    /// A placer that knows the markers below `markers_end`.
    pub(crate) fn placer(
        &self,
        subject: Subject<'_>,
        queue: &Queue,
        markers_end: Offset,
        log: Progress,
    ) -> Placer {
        Placer {
            name: subject.name.to_owned(),
            settings: subject.settings.clone(),
            type_hashes: subject.settings.types.iter().map(|name| text_hash(name)).collect(),
            position: queue.position.clone(),
            parked: Overlay::new(queue.entries.parked()),
            markers: self.markers_below(markers_end, log),
        }
    }
}

impl Placer {
    /// Places what the log has at an offset.
    pub(crate) fn place(
        &self,
        index: Option<&dyn Index>,
        offset: Offset,
        slot: &Slot,
    ) -> Result<Place, Need> {
        let unknown = Admitted { offset, since: u32::MAX, ..Admitted::default() };
        let published = match slot {
            Slot::Record(record) if delivers(record, &self.name, &self.settings) => {
                let bytes = size(record);
                if let Some(key) = due_key(offset, record) {
                    self.place_delayed(key, bytes)
                } else {
                    let key_hash = key_hash(record, self.settings.order);
                    let since = to_seconds(record.timestamp);
                    self.place_undelayed(Admitted { key_hash, bytes, since, ..unknown })
                }
            }
            Slot::Undecodable => self.place_undelayed(unknown),
            Slot::Record(_) | Slot::Gap { .. } => return Ok(Place::Settled),
        };
        Ok(self.place_marked(index, offset)?.unwrap_or(published))
    }

    /// Whether a row is this queue's, and the due cursor has yet to pass it.
    pub(crate) fn awaits(&self, row: &DelayRow) -> bool {
        self.position.is_pending(row.key) && self.owns(row.delay)
    }

    fn owns(&self, delay: Delay) -> bool {
        match delay {
            Delay::Published { type_hash, name_hash, .. } => {
                let has_type = self.type_hashes.is_empty()
                    || type_hash.is_some_and(|hash| self.type_hashes.contains(&hash));
                has_type && name_hash.is_none_or(|hash| hash == text_hash(&self.name))
            }
            Delay::Postponed { first_id } => first_id == self.position.first_id,
        }
    }

    /// Places the record of a row that the queue [awaits](Self::awaits).
    pub(crate) fn place_row(
        &self,
        index: Option<&dyn Index>,
        row: &DelayRow,
    ) -> Result<Place, Need> {
        let published = match row.delay {
            Delay::Published { bytes, .. } => self.place_delayed(row.key, bytes),
            Delay::Postponed { .. } => Place::Settled,
        };
        Ok(self.place_marked(index, row.key.offset)?.unwrap_or(published))
    }

    pub(crate) fn is_cancelled(
        &self,
        index: Option<&dyn Index>,
        offset: Offset,
        slot: &Slot,
    ) -> Result<bool, Need> {
        let Some((key, ticket)) = delay_of(offset, slot) else { return Ok(false) };
        Ok(self.markers.cancelling(index, key, ticket)?.is_some())
    }

    /// The offsets whose rows decide which delays are pending.
    pub(crate) fn needed_offsets(&self) -> Range<Offset> {
        let cursor = self.position.cursor;
        let from = self.position.delays.map_or(cursor, |delays| delays.from.min(cursor));
        join(from..cursor, &self.markers.0)
    }

    fn place_undelayed(&self, record: Admitted) -> Place {
        if record.offset >= self.position.cursor {
            Place::Ahead(record)
        } else if self.parked.get(record.key_hash).is_some_and(|it| it.next <= record.offset) {
            Place::Parked(record)
        } else {
            Place::Settled
        }
    }

    fn place_delayed(&self, key: DueKey, bytes: u32) -> Place {
        let DueKey { time: visible_at, offset } = key;
        let purged = self.position.purged;
        if !self.is_waiting(key) || (offset < purged.end && visible_at <= purged.due_by) {
            return Place::Settled;
        }
        let since = to_seconds(visible_at);
        Place::Delayed(Admitted {
            offset,
            visible_at,
            key_hash: NO_KEY,
            bytes,
            since,
            deliveries: 0,
        })
    }

    /// The place that a mark gives a record. It overrides how the record was published.
    pub(crate) fn place_marked(
        &self,
        index: Option<&dyn Index>,
        offset: Offset,
    ) -> Result<Option<Place>, Need> {
        let position = &self.position;
        if !position.marked.contains(&offset) {
            return Ok(None);
        }
        let Some((marker, mark)) = self.markers.mark(index, position.first_id, offset)? else {
            return Ok(None);
        };

        let is_replayed = position.is_replayed(offset, marker);
        Ok(match mark {
            Mark::Dropped => Some(Place::Withdrawn),
            Mark::Taken if is_replayed => None,
            Mark::Taken => Some(Place::Taken(marker)),
            Mark::Postponed { until: visible_at, bytes, since, deliveries } => {
                let is_purged =
                    offset < position.purged.end && marker < position.purged.markers_end;
                if is_purged || !self.is_waiting(DueKey { time: visible_at, offset }) {
                    return Ok(Some(Place::Settled));
                }
                let deliveries = if is_replayed { 0 } else { deliveries };
                let record =
                    Admitted { offset, visible_at, key_hash: NO_KEY, bytes, since, deliveries };
                Some(Place::Postponed(record, marker))
            }
        })
    }

    fn is_waiting(&self, key: DueKey) -> bool {
        key.offset >= self.position.cursor || self.position.is_pending(key)
    }
}

/// The key and the ticket of a delayed record.
pub(crate) fn delay_of(offset: Offset, slot: &Slot) -> Option<(DueKey, Option<TicketHash>)> {
    let Slot::Record(record) = slot else { return None };
    Some((due_key(offset, record)?, ticket(record)))
}

/// Extends `range` so that it includes `other`.
pub(crate) fn join(range: Range<Offset>, other: &Range<Offset>) -> Range<Offset> {
    if other.is_empty() { range } else { range.start.min(other.start)..range.end.max(other.end) }
}
