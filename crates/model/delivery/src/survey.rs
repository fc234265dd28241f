//! The jobs that place records for a caller: to list them, to change them, or to wait for one.
//!
//! Each takes a `log` that ends at the last stable offset. None starts for an unknown queue.

use std::collections::{BTreeMap, VecDeque};

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{
    EntryState, Handling, QueueId, Revision, Selection, Unsettled, UnsettledPage, Verb, listed_key,
};
use quipu_types::{Offset, Progress, TimestampMs};

use crate::command::{Admitted, Command, Revise, Rules, Source};
use crate::index::Index;
use crate::job::{Job, Log, Meter, Need, Slot};
use crate::place::{Place, Placer};
use crate::queues::Queues;
use crate::record::Subject;
use crate::view::EntryView;

/// Lists the unsettled records at the start of a selection. It may be stopped at any time.
#[derive(Debug)]
pub struct Listing {
    placer: Placer,
    now: TimestampMs,
    /// Its offsets are those that remain.
    selection: Selection,
    entries: BTreeMap<Offset, EntryView>,
    /// Below this offset, only entries can be selected.
    waiting_from: Offset,
    records: Vec<Unsettled>,
    meter: Meter,
}

/// Builds a [`Command::Revise`] for the first offsets of a revision. It may be stopped at any time.
#[derive(Debug)]
pub struct Reviser {
    placer: Placer,
    queue: QueueId,
    version: u64,
    verb: Verb,
    includes_locked: bool,
    waiting_from: Offset,
    /// The offsets that remain, each with its entry.
    rest: VecDeque<(Offset, Option<Admitted>)>,
    bytes_left: usize,
    records: Vec<(Admitted, Option<Source>)>,
    meter: Meter,
}

/// Finds out what has become of one record.
#[derive(Debug)]
pub struct Inquiry {
    placer: Placer,
    offset: Offset,
    settled_as: Handling,
    handling: Option<Handling>,
}

impl Queues {
    #[must_use]
    pub fn listing(
        &self,
        subject: Subject<'_>,
        now: TimestampMs,
        log: Progress,
        selection: &Selection,
    ) -> Option<Listing> {
        let queue = self.get(subject.id)?;
        let end = selection.offsets.end.min(log.high_watermark());
        let start = selection.offsets.start.max(log.log_start()).min(end);
        let entries = queue.entries.all().range(start..end);
        let waiting_from = match selection.state {
            Some(EntryState::Ready | EntryState::Locked) => end,
            Some(EntryState::Backlog | EntryState::Delayed | EntryState::Retrying) => {
                queue.unparked_from()
            }
            Some(EntryState::Blocked) | None => queue.waiting_from(),
        };
        Some(Listing {
            placer: self.placer(subject, queue, self.markers.end, log),
            now,
            selection: Selection { offsets: start..end, ..selection.clone() },
            entries: entries
                .map(|(&offset, entry)| (offset, queue.view(offset, entry, now)))
                .collect(),
            waiting_from: waiting_from.min(end),
            records: Vec::new(),
            meter: Meter::default(),
        })
    }

    /// `bytes_max` bounds the records to dead-letter, except the first.
    #[must_use]
    pub fn reviser(
        &self,
        subject: Subject<'_>,
        log: Progress,
        revision: &Revision,
        bytes_max: usize,
    ) -> Option<Reviser> {
        let queue = self.get(subject.id)?;
        let entry_at =
            |offset: Offset| queue.entries.all().get(&offset).map(|it| it.to_admitted(offset));
        Some(Reviser {
            placer: self.placer(subject, queue, self.markers.end, log),
            queue: subject.id,
            version: queue.version(),
            verb: revision.verb,
            includes_locked: revision.includes_locked,
            waiting_from: queue.waiting_from().max(log.log_start()),
            rest: revision.offsets.iter().map(|&offset| (offset, entry_at(offset))).collect(),
            bytes_left: if revision.verb == Verb::DeadLetter { bytes_max } else { usize::MAX },
            records: Vec::new(),
            meter: Meter::default(),
        })
    }

    /// What has become of a record, provided that the queue [`delivers`](crate::delivers) it.
    /// Returns `None` if only an [`Inquiry`] can tell.
    #[must_use]
    pub fn handling(&self, id: QueueId, offset: Offset) -> Option<Handling> {
        let Some(queue) = self.get(id) else { return Some(Handling::Pending) };
        if queue.entries.all().contains_key(&offset) {
            Some(Handling::Pending)
        } else if offset >= queue.cursor() {
            (offset >= self.markers.end).then_some(Handling::Pending)
        } else if self.markers.is_empty() && offset < queue.waiting_from() {
            Some(queue.settled_as(offset))
        } else {
            None
        }
    }

    #[must_use]
    pub fn inquiry(&self, subject: Subject<'_>, log: Progress, offset: Offset) -> Option<Inquiry> {
        let queue = self.get(subject.id)?;
        let handling = match self.handling(subject.id, offset) {
            None if offset < log.log_start() => Some(Handling::Unknown),
            None if offset >= log.high_watermark() => Some(Handling::Pending),
            known => known,
        };
        let placer = self.placer(subject, queue, self.markers.end, log);
        Some(Inquiry { placer, offset, settled_as: queue.settled_as(offset), handling })
    }
}

/// Places a record, and counts a cancelled one as withdrawn.
fn locate(
    placer: &Placer,
    index: Option<&dyn Index>,
    offset: Offset,
    slot: &Slot,
) -> Result<Place, Need> {
    let place = placer.place(index, offset, slot)?;
    let can_be_cancelled = matches!(place, Place::Delayed(_) | Place::Settled);
    if can_be_cancelled && placer.is_cancelled(index, offset, slot)? {
        return Ok(Place::Withdrawn);
    }
    Ok(place)
}

impl Job for Listing {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        loop {
            let start = self.selection.offsets.start;
            let next_entry = self.entries.range(start..).next().map(|(offset, _)| *offset);
            let offset = next_entry.into_iter().fold(start.max(self.waiting_from), Offset::min);
            self.selection.offsets.start = offset;
            if self.selection.offsets.is_empty() {
                return Ok(());
            }

            let slot = self.meter.read(log, offset)?;
            if let Some(record) = self.select(index, offset, &slot)? {
                self.records.push(record);
            }
            self.selection.offsets.start = slot.end(offset).min(self.selection.offsets.end);
            if self.records.len() >= QUEUE_CALL_ITEMS_MAX || self.meter.is_call_over() {
                return Ok(());
            }
        }
    }
}

impl Listing {
    fn select(
        &self,
        index: Option<&dyn Index>,
        offset: Offset,
        slot: &Slot,
    ) -> Result<Option<Unsettled>, Need> {
        let entry = self.entries.get(&offset);
        let (state, visible_at, deliveries) = if let Some(entry) = entry {
            (entry.state, entry.visible_at, entry.deliveries)
        } else {
            let (state, record) = match locate(&self.placer, index, offset, slot)? {
                Place::Delayed(it) if it.visible_at > self.now => (EntryState::Delayed, it),
                Place::Ahead(it) | Place::Delayed(it) => (EntryState::Backlog, it),
                Place::Parked(it) => (EntryState::Blocked, it),
                Place::Postponed(it, _) => (EntryState::Retrying, it),
                Place::Withdrawn | Place::Taken(_) | Place::Settled => return Ok(None),
            };
            (state, record.visible_at, u32::from(record.deliveries))
        };

        let (timestamp, key) = match slot {
            Slot::Record(record) => (record.timestamp, record.key.as_deref()),
            Slot::Undecodable | Slot::Gap { .. } => (self.now, None),
        };
        if !self.selection.matches(key, state) {
            return Ok(None);
        }
        Ok(Some(Unsettled {
            offset,
            state,
            timestamp,
            key: key.map(listed_key),
            until: (visible_at > self.now).then_some(visible_at),
            deliveries,
            is_exhausted: entry.is_some_and(|entry| entry.is_exhausted),
        }))
    }

    #[must_use]
    pub fn into_page(self) -> UnsettledPage {
        UnsettledPage {
            records: self.records,
            rest: self.selection.offsets,
            read_bytes: self.meter.read_bytes,
        }
    }
}

impl Job for Reviser {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        while let Some(&(offset, entry)) = self.rest.front() {
            let (record, source) = match entry {
                Some(entry) => (entry, None),
                None => self.find(log, index, offset)?,
            };

            let bytes = record.bytes as usize;
            if !self.records.is_empty() && (bytes > self.bytes_left || self.meter.is_call_over()) {
                break;
            }
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.records.push((record, source));
            self.rest.pop_front();
        }
        Ok(())
    }
}

impl Reviser {
    fn find(
        &mut self,
        log: Log<'_>,
        index: Option<&dyn Index>,
        offset: Offset,
    ) -> Result<(Admitted, Option<Source>), Need> {
        let settled = (Admitted { offset, ..Admitted::default() }, None);
        if offset < self.waiting_from {
            return Ok(settled);
        }

        let slot = self.meter.read(log, offset)?;
        Ok(match locate(&self.placer, index, offset, &slot)? {
            Place::Ahead(record) => (record, Some(Source::Cursor)),
            Place::Parked(record) => (record, Some(Source::Sweep)),
            Place::Delayed(record) | Place::Postponed(record, _) => (record, Some(Source::Due)),
            Place::Withdrawn | Place::Taken(_) | Place::Settled => settled,
        })
    }

    /// Returns `None` if no record has been placed yet.
    #[must_use]
    pub fn command(&self, now: TimestampMs, rules: Rules) -> Option<Command> {
        if self.records.is_empty() {
            return None;
        }
        let Self { queue, version, verb, includes_locked, .. } = *self;
        let records = self.records.clone();
        let revise = Revise { queue, version, now, rules, verb, includes_locked, records };
        Some(Command::Revise(Box::new(revise)))
    }
}

impl Job for Inquiry {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        if self.handling.is_some() {
            return Ok(());
        }

        let slot = log(self.offset).ok_or(Need::Record(self.offset))?;
        self.handling = Some(match locate(&self.placer, index, self.offset, &slot)? {
            Place::Ahead(_) | Place::Parked(_) | Place::Delayed(_) | Place::Postponed(..) => {
                Handling::Pending
            }
            // The index is ahead of the copied state, so the record may have an entry by now.
            Place::Taken(marker) if marker >= self.placer.position.markers_end => Handling::Pending,
            Place::Taken(_) | Place::Settled => self.settled_as,
            Place::Withdrawn => Handling::NotHandled,
        });
        Ok(())
    }
}

impl Inquiry {
    /// It is `Pending` until the job has ended.
    #[must_use]
    pub fn handling(&self) -> Handling {
        self.handling.unwrap_or(Handling::Pending)
    }
}
