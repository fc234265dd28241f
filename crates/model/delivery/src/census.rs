//! The census: scans the index to correct each queue's counts of delays, and to raise its floor.

use std::collections::BTreeMap;

use quipu_types::queue::QueueId;
use quipu_types::{Offset, Progress, TimestampMs};

use crate::command::{Admitted, Command, Counted, Recount};
use crate::counts::{Counts, Ledger};
use crate::index::{Delay, Index};
use crate::job::{Job, Log, Meter, Need};
use crate::lookup::{DelayRow, DelayScan, Markers};
use crate::place::{Place, Placer, join};
use crate::queues::Queues;
use crate::record::{Subject, from_seconds};
use crate::view::Waiting;

/// Builds a [`Command::Recount`]. Its results are valid only once it has run to its end.
#[derive(Debug)]
pub struct Census {
    now: TimestampMs,
    log_start: Offset,
    markers: Markers,
    rows: DelayScan,
    tallies: Vec<Tally>,
    meter: Meter,
}

/// The count of one queue.
#[derive(Debug)]
struct Tally {
    placer: Placer,
    since: u32,
    first_entry: Option<Offset>,
    counted: Counted,
    /// The ledger at the start, and the delays that were really pending then.
    ledger: Ledger,
    found: Counts,
    lost: u64,
    waiting: Waiting,
}

/// Changes whenever a census may find other delays. Receiving and settling do not change it.
#[derive(Debug, PartialEq, Eq)]
pub struct CensusBasis {
    log: Progress,
    markers_end: Offset,
    versions: Vec<(QueueId, u64)>,
}

impl Queues {
    /// `log` ends at the last stable offset.
    #[must_use]
    pub fn census_basis(&self, log: Progress) -> CensusBasis {
        let versions = self.by_id.iter().map(|(id, queue)| (*id, queue.version())).collect();
        CensusBasis { log, markers_end: self.markers.end, versions }
    }

    /// Starts a census, unless the partition has no pending delays. `log` ends at
    /// the last stable offset.
    #[must_use]
    pub fn census(
        &self,
        queues: &[Subject<'_>],
        now: TimestampMs,
        log: Progress,
    ) -> Option<Census> {
        let tallies: Vec<_> = queues.iter().filter_map(|queue| self.tally(*queue, log)).collect();
        let markers = self.markers_below(self.markers.end, log);
        let start =
            tallies.iter().filter_map(|it| it.placer.position.delays).map(|it| it.next).min()?;

        let mut needed = join(log.high_watermark()..log.high_watermark(), &markers.0);
        for tally in &tallies {
            needed = join(needed, &tally.placer.needed_offsets());
        }
        Some(Census {
            now,
            log_start: log.log_start(),
            markers,
            rows: DelayScan::new(start, needed),
            tallies,
            meter: Meter::default(),
        })
    }

    fn tally(&self, subject: Subject<'_>, log: Progress) -> Option<Tally> {
        let queue = self.get(subject.id)?;
        let old_from = queue.position.delays?.from;
        let counted = Counted {
            queue: subject.id,
            epoch: queue.epoch(),
            version: queue.version(),
            old_from,
            // Any entry may be postponed before the result is applied.
            from: queue.entries.first().into_iter().fold(queue.cursor(), Offset::min),
            has_delays: false,
            lost_delays: queue.lost_delays,
            correction: Counts::default(),
        };
        let placer = self.placer(subject, queue, self.markers.end, log);
        Some(Tally {
            placer,
            since: queue.since,
            first_entry: queue.entries.first(),
            counted,
            ledger: queue.ledger,
            found: Counts::default(),
            lost: 0,
            waiting: Waiting::default(),
        })
    }
}

impl Job for Census {
    fn run(&mut self, _log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        let mut places = Vec::new();
        while let Some(row) = self.rows.peek_needed(index)? {
            self.meter.tick()?;

            // All reads precede the counting, because the row is repeated if one of them fails.
            let cancellation = row.cancellation(&self.markers, index)?;
            for (number, tally) in self.tallies.iter().enumerate() {
                if tally.placer.awaits(&row) {
                    places.push((number, tally.placer.place_row(index, &row)?));
                }
            }

            for (number, place) in places.drain(..) {
                if cancellation.is_none() || !matches!(place, Place::Delayed(_)) {
                    self.tallies[number].count(&row, place, self.now, self.log_start);
                }
            }
            self.rows.advance();
        }
        Ok(())
    }
}

impl Census {
    /// The queues that are not listed have no delays.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<QueueId, Waiting> {
        self.tallies.iter().map(|tally| (tally.counted.queue, tally.waiting)).collect()
    }

    /// Whether a queue has no valid counts until this census ends.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.tallies.iter().any(|tally| tally.ledger.is_incomplete)
    }

    /// Whether an entry has kept this census from raising a floor further, and has left since.
    #[must_use]
    pub fn is_floor_released(&self, state: &Queues) -> bool {
        self.tallies.iter().any(|tally| {
            let queue = state.get(tally.counted.queue).filter(|it| it.position.delays.is_some());
            tally.first_entry == Some(tally.counted.from)
                && queue.is_some_and(|queue| queue.entries.first() != tally.first_entry)
        })
    }

    /// Returns `None` if the command would change nothing.
    #[must_use]
    pub fn command(&self) -> Option<Command> {
        let mut queues = Vec::new();
        for tally in &self.tallies {
            let mut counted = tally.counted;
            // An index that was built after a trim cannot tell what the trim has deleted.
            let is_uncertain = counted.old_from < self.rows.complete_from.min(self.log_start);
            counted.lost_delays += tally.lost.max(if is_uncertain { tally.missing() } else { 0 });
            counted.correction = tally.found - tally.ledger.balance;
            let is_corrected = tally.ledger.is_incomplete || tally.found != tally.ledger.counts();

            // The index may lack the rows of a trim during the census. The next one counts that.
            let is_overtaken = self.rows.complete_from > counted.old_from.max(self.log_start)
                && counted.old_from < tally.placer.position.cursor;
            if !is_overtaken
                && (is_corrected || counted.from > counted.old_from || !counted.has_delays)
            {
                queues.push(counted);
            }
        }

        if queues.is_empty() {
            return None;
        }
        Some(Command::Recount(Box::new(Recount { queues })))
    }
}

impl Tally {
    /// The delays that the queue has counted, and the census has not found. Without valid counts,
    /// it is at least 1, so that no loss is silent.
    fn missing(&self) -> u64 {
        let missing = (self.ledger.counts() - self.found).total();
        missing.max(u64::from(self.ledger.is_incomplete))
    }

    fn count(&mut self, row: &DelayRow, place: Place, now: TimestampMs, log_start: Offset) {
        let offset = row.key.offset;
        let markers_end = self.placer.position.markers_end;
        let is_trimmed = offset < log_start;
        let is_passed = self.placer.position.delays.is_some_and(|delays| row.key < delays.next);
        match place {
            // The record was waiting when the census started, and may be postponed before it ends.
            Place::Taken(marker) | Place::Postponed(_, marker) if marker >= markers_end => {}
            Place::Postponed(_, marker) if marker != row.source => return,
            Place::Delayed(_) | Place::Postponed(..) if is_trimmed => self.lost += 1,
            // The cursor has found the record erased, so the due cursor will not come for its row.
            Place::Delayed(_) | Place::Postponed(..) if is_passed => return,
            Place::Delayed(record) if record.visible_at > now => self.waiting.has_undue = true,
            Place::Delayed(record) => {
                self.waiting.due += 1;
                self.note_age(record);
            }
            Place::Postponed(record, _) => self.note_age(record),
            Place::Ahead(_)
            | Place::Parked(_)
            | Place::Withdrawn
            | Place::Taken(_)
            | Place::Settled => return,
        }

        if !is_trimmed {
            self.counted.from = self.counted.from.min(offset);
            self.counted.has_delays = true;
            // The balance has the postponements since the start.
            if row.source < markers_end || matches!(row.delay, Delay::Published { .. }) {
                self.found = self.found + row.counts();
            }
        }
    }

    fn note_age(&mut self, record: Admitted) {
        let since = from_seconds(record.since.max(self.since));
        let oldest = self.waiting.oldest_since.get_or_insert(since);
        *oldest = since.min(*oldest);
    }
}
