//! Decides which records get an entry, and when. The proposer runs this, not apply.
//!
//! Three sources run in turn: the due cursor, the sweep of parked keys, and the cursor. The cursor
//! is last, so that it sees what the others have admitted.

mod due;
mod sweep;

use std::collections::{BTreeSet, VecDeque};

use quipu_types::queue::QueueId;
use quipu_types::{Offset, Progress, TimestampMs};

use self::due::DueScan;
use self::sweep::Sweep;
use crate::command::{Admit, Admitted, Command, NO_KEY, Source};
use crate::counts::Counts;
use crate::index::Index;
use crate::job::{Job, Log, Meter, Need, Slot};
use crate::overlay::Overlay;
use crate::place::{Place, Placer};
use crate::queue::Queue;
use crate::queues::Queues;
use crate::record::Subject;
use crate::waiting::{Delays, DueKey, Parked};

/// Builds a [`Command::Admit`].
#[derive(Debug)]
pub struct Admission {
    draft: Box<Draft>,
    /// The sources that have work and have not ended.
    sources: VecDeque<Source>,
    due: DueScan,
    sweep: Sweep,
    end: Offset,
    /// The capacity that is kept for the sources after the current one.
    later_capacity: usize,
    /// Whether the queue had delays or parked keys at the start.
    has_waiting: bool,
}

/// The command so far, and the queue as that command would leave it.
#[derive(Debug)]
struct Draft {
    admit: Admit,
    /// Its cursor stays where the admission has started.
    placer: Placer,
    key_counts: Overlay<usize>,
    changed_keys: BTreeSet<u32>,
    /// The size of `changed_keys` at which the current source changes no further key.
    changed_keys_max: usize,
    changed_keys_per_source: usize,
    key_limit: usize,
    /// The entries and parked keys that the current source may still add.
    capacity: usize,
    meter: Meter,
}

impl Queues {
    /// Whether a queue may have records below `end` to admit, can add entries, and has too few ready
    /// records for the largest `Receive`. `shard_capacity` is the number of entries that the shard
    /// may still add.
    #[must_use]
    pub fn wants_admission(
        &self,
        id: QueueId,
        now: TimestampMs,
        end: Offset,
        shard_capacity: usize,
    ) -> bool {
        self.get(id).is_some_and(|queue| !self.sources(queue, now, end, shard_capacity).is_empty())
    }

    fn sources(
        &self,
        queue: &Queue,
        now: TimestampMs,
        end: Offset,
        shard_capacity: usize,
    ) -> VecDeque<Source> {
        let has_capacity = || self.capacity(queue, shard_capacity) > 0;
        let has_half_empty_key = queue.entries.has_parked_with(self.key_limit(queue) / 2);

        let mut sources = VecDeque::new();
        if queue.position.has_due(now) && has_capacity() {
            sources.push_back(Source::Due);
        }
        if queue.entries.has_parked_with(0) || (has_half_empty_key && has_capacity()) {
            sources.push_back(Source::Sweep);
        }
        if queue.cursor() < end && has_capacity() {
            sources.push_back(Source::Cursor);
        }

        if !sources.is_empty() && queue.ready(now, self.bounds.admitted) == self.bounds.admitted {
            sources.clear();
        }
        sources
    }

    /// Starts an admission, if the queue [wants one](Self::wants_admission). `log` ends at the last
    /// stable offset.
    #[must_use]
    pub fn admission(
        &self,
        subject: Subject<'_>,
        now: TimestampMs,
        log: Progress,
        shard_capacity: usize,
    ) -> Option<Admission> {
        let queue = self.get(subject.id)?;
        let end = log.high_watermark();
        let sources = self.sources(queue, now, end, shard_capacity);
        if sources.is_empty() {
            return None;
        }

        let draft = Box::new(Draft {
            admit: Admit {
                queue: subject.id,
                version: queue.version(),
                now,
                to: queue.cursor(),
                ..Admit::default()
            },
            placer: self.placer(subject, queue, queue.position.markers_end, log),
            key_counts: Overlay::new(queue.entries.key_counts()),
            changed_keys: BTreeSet::new(),
            changed_keys_max: 0,
            changed_keys_per_source: self.bounds.changed_keys,
            key_limit: self.key_limit(queue),
            capacity: 0,
            meter: Meter::default(),
        });
        let mut admission = Admission {
            due: DueScan::new(&draft.placer),
            sweep: Sweep::default(),
            draft,
            sources,
            end,
            has_waiting: queue.position.delays.is_some() || !queue.entries.parked().is_empty(),
            later_capacity: self.capacity(queue, shard_capacity).min(self.bounds.admitted),
        };
        admission.start_source();
        Some(admission)
    }
}

impl Job for Admission {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        while let Some(&source) = self.sources.front() {
            match source {
                Source::Due => self.due.run(&mut self.draft, index)?,
                Source::Sweep => self.sweep.run(&mut self.draft, log, index)?,
                Source::Cursor => self.draft.advance_cursor(self.end, log, index)?,
            }
            self.end_source();
        }
        Ok(())
    }
}

impl Admission {
    /// Gives the next source an equal share of the capacity that is left.
    fn start_source(&mut self) {
        let Some(&source) = self.sources.front() else { return };
        let draft = &mut *self.draft;
        let capacity = draft.capacity + self.later_capacity;
        let source_count = self.sources.len();
        // The rounding varies, so that each source has its turns at a single free entry.
        draft.capacity = (capacity + draft.draw() % source_count) / source_count;
        self.later_capacity = capacity - draft.capacity;

        draft.changed_keys_max = draft.changed_keys.len() + draft.changed_keys_per_source;
        if source == Source::Sweep {
            self.sweep = Sweep::new(draft);
        }
    }

    /// Ends the current source, and keeps its progress. Call it when the source has had its time,
    /// or cannot get what it needs.
    pub fn end_source(&mut self) {
        if self.sources.pop_front() == Some(Source::Sweep) {
            self.sweep.stop(&mut self.draft);
        }
        self.start_source();
    }

    /// Whether the due cursor and the sweep have ended.
    #[must_use]
    pub fn is_at_cursor(&self) -> bool {
        self.sources.iter().all(|source| *source == Source::Cursor)
    }

    /// Whether most of the records that are read next will probably be delivered soon. A sweep
    /// passes over most of what it reads, and so does a cursor among delays or parked records.
    #[must_use]
    pub fn reads_for_delivery(&self) -> bool {
        let draft = &self.draft;
        let has_waiting =
            self.has_waiting || draft.admit.passed.is_some() || !draft.changed_keys.is_empty();
        let read_count = self.next_offset().get() - draft.placer.position.cursor.get();
        self.is_at_cursor() && (!has_waiting || 2 * self.entry_count() as u64 > read_count)
    }

    /// The record that the cursor reads next.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.draft.admit.to
    }

    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.draft.admit.entries.len()
    }

    /// Whether the command would do more than move the cursor past records that the queue skips.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let admit = &self.draft.admit;
        !admit.entries.is_empty()
            || admit.due.is_some()
            || admit.passed.is_some()
            || !self.draft.changed_keys.is_empty()
            || self.draft.placer.position.is_fenced(admit.now)
    }

    /// Lets the cursor continue up to a later end of the log.
    pub fn extend(&mut self, now: TimestampMs, end: Offset) {
        self.draft.admit.now = now;
        self.end = end;
        if self.sources.is_empty() {
            self.sources.push_back(Source::Cursor);
        }
    }

    /// Returns `None` if no source has made progress.
    #[must_use]
    pub fn into_command(mut self) -> Option<Command> {
        self.sweep.stop(&mut self.draft);
        if !self.is_urgent() && self.next_offset() == self.draft.placer.position.cursor {
            return None;
        }

        let Draft { mut admit, placer, changed_keys, .. } = *self.draft;
        for key_hash in changed_keys {
            admit.parked.push((key_hash, placer.parked.get(key_hash)));
        }
        Some(Command::Admit(Box::new(admit)))
    }
}

impl Draft {
    /// A number that varies between admissions without a pattern.
    fn draw(&self) -> usize {
        crc32c::crc32c(&self.admit.version.to_be_bytes()) as usize
    }

    fn entries_of(&self, key_hash: u32) -> usize {
        self.key_counts.get(key_hash).unwrap_or(0)
    }

    fn can_change_keys(&self) -> bool {
        self.changed_keys.len() < self.changed_keys_max
    }

    fn push(&mut self, record: Admitted) {
        self.capacity = self.capacity.saturating_sub(1);
        if record.key_hash != NO_KEY {
            let count = self.entries_of(record.key_hash) + 1;
            self.key_counts.set(record.key_hash, Some(count));
        }
        // The due time is the later one only if the time has gone back.
        let visible_at = record.visible_at.max(self.admit.now);
        self.admit.entries.push(Admitted { visible_at, ..record });
    }

    fn advance_cursor(
        &mut self,
        end: Offset,
        log: Log<'_>,
        index: Option<&dyn Index>,
    ) -> Result<(), Need> {
        while self.admit.to < end && self.capacity > 0 && self.can_change_keys() {
            let offset = self.admit.to;
            let slot = self.meter.read(log, offset)?;
            self.pass(index, offset, &slot)?;
            self.admit.to = slot.end(offset).min(end);
        }
        Ok(())
    }

    fn pass(&mut self, index: Option<&dyn Index>, offset: Offset, slot: &Slot) -> Result<(), Need> {
        let place = self.placer.place(index, offset, slot)?;
        match place {
            Place::Ahead(record) => self.push_or_park(record),
            Place::Delayed(record) if quipu_failpoint::is_planted("plant.queues.due-early") => {
                self.push(Admitted { visible_at: self.admit.now, ..record });
            }
            Place::Delayed(record) | Place::Postponed(record, _) => {
                let key = DueKey { time: record.visible_at, offset };
                let is_postponed = matches!(place, Place::Postponed(..));
                if key >= self.placer.position.due_cursor {
                    Delays::of(key).add_to(&mut self.admit.passed);
                    let one = if is_postponed { Counts::POSTPONED } else { Counts::PUBLISHED };
                    self.admit.balance = self.admit.balance + one;
                } else if is_postponed || !self.placer.is_cancelled(index, offset, slot)? {
                    self.push(record);
                }
            }
            Place::Parked(_) | Place::Withdrawn | Place::Taken(_) | Place::Settled => {}
        }
        Ok(())
    }

    fn push_or_park(&mut self, record: Admitted) {
        let Admitted { offset, key_hash, .. } = record;
        if let Some(parked) = self.placer.parked.get_mut(key_hash) {
            // After a reset, the cursor passes records that are parked already.
            if offset >= parked.end {
                parked.end = offset.plus(1);
                parked.count = parked.count.saturating_add(1);
                self.changed_keys.insert(key_hash);
            }
        } else if self.entries_of(key_hash) >= self.key_limit {
            self.placer.parked.set(key_hash, Some(Parked::of(record)));
            self.changed_keys.insert(key_hash);
            self.capacity -= 1;
        } else {
            self.push(record);
        }
    }
}
