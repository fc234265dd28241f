//! Counts the records that a purge would drop and keep.

use quipu_types::queue::PurgePreview;
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};

use crate::index::Index;
use crate::job::{Job, Log, Meter, Need};
use crate::place::{Place, Placer};
use crate::queues::Queues;
use crate::record::Subject;
use crate::view::{Summary, Waiting};

/// Reads the backlog, because a purge also keeps the delays that the cursor has not reached.
#[derive(Debug)]
pub struct PurgeCount {
    placer: Placer,
    next: Offset,
    preview: PurgePreview,
    meter: Meter,
}

impl Queues {
    /// `log` ends at the last stable offset. `waiting` is the result of the last census.
    #[must_use]
    pub fn purge_count(
        &self,
        subject: Subject<'_>,
        now: TimestampMs,
        log: Progress,
        waiting: Option<Waiting>,
        gaps: &OffsetGaps,
    ) -> Option<PurgeCount> {
        let queue = self.get(subject.id)?;
        let end = log.high_watermark();
        let mut summary = self.describe(subject.id, now, end, usize::MAX, gaps)?;
        summary.add_delays(queue, waiting, now, log.log_start());

        let Summary { backlog, ready, locked, retrying, blocked, delayed, .. } = summary;
        let due = backlog + ready + locked + retrying + blocked;
        Some(PurgeCount {
            placer: self.placer(subject, queue, self.markers.end.min(end), log),
            next: queue.cursor(),
            preview: PurgePreview { end, now, due, delayed, is_counting: summary.is_counting },
            meter: Meter::default(),
        })
    }
}

impl Job for PurgeCount {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        while self.next < self.preview.end {
            let slot = self.meter.read(log, self.next)?;
            if let Place::Delayed(record) = self.placer.place(index, self.next, &slot)?
                && record.visible_at > self.preview.now
            {
                let is_cancelled = self.placer.is_cancelled(index, self.next, &slot)?;
                self.preview.due -= 1;
                self.preview.delayed += u64::from(!is_cancelled);
            }
            self.next = slot.end(self.next);
        }
        Ok(())
    }
}

impl PurgeCount {
    /// Whether a count that starts after the next census will be better.
    #[must_use]
    pub fn awaits_census(&self) -> bool {
        self.preview.is_counting
    }

    /// The counts so far. Records that are still unread count as due.
    #[must_use]
    pub fn preview(&self) -> PurgePreview {
        let is_counting = self.preview.is_counting || self.next < self.preview.end;
        PurgePreview { is_counting, ..self.preview }
    }
}
