//! The reads that accompany a [`Command::Cancel`].

use std::ops::Range;

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::{Offset, Progress, TimestampMs};

use crate::command::{Command, Target};
use crate::index::Index;
use crate::job::{Job, Log, Meter, Need};
use crate::lookup::Markers;
use crate::place::delay_of;
use crate::queues::Queues;

/// Finds the records to cancel at the start of a range. It may be stopped at any time.
#[derive(Debug)]
pub struct Cancellation {
    now: TimestampMs,
    fence: TimestampMs,
    markers: Markers,
    start: Offset,
    rest: Range<Offset>,
    targets: Vec<(TimestampMs, Target)>,
    counts: CancelCounts,
    meter: Meter,
}

/// The delayed records that a [`Cancellation`] has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CancelCounts {
    /// Those that its command cancels.
    pub pending: u64,
    /// Those that were cancelled before.
    pub cancelled: u64,
    pub too_late: u64,
}

/// Why a cancellation of a single offset fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotCancelled {
    OutOfRange,
    TooLate,
    NotDelayed,
}

impl CancelCounts {
    /// How many records of `offsets` are cancelled once the command is applied.
    ///
    /// # Errors
    /// [`NotCancelled`]. A longer range skips such offsets.
    pub fn outcome(self, offsets: &Range<Offset>, log: Progress) -> Result<u64, NotCancelled> {
        let cancelled = self.pending + self.cancelled;
        if cancelled > 0 || offsets.start.plus(1) < offsets.end {
            Ok(cancelled)
        } else if offsets.start >= log.high_watermark() {
            Err(NotCancelled::OutOfRange)
        } else if offsets.start < log.log_start() || self.too_late > 0 {
            Err(NotCancelled::TooLate)
        } else {
            Err(NotCancelled::NotDelayed)
        }
    }
}

/// Finds out whether a cancellation that is too late repeats an earlier one.
#[derive(Debug)]
pub struct CancelCheck {
    markers: Markers,
    due: TimestampMs,
    target: Target,
    is_cancelled: bool,
}

impl Queues {
    /// `offsets` are clamped to `log`, which ends at the last stable offset.
    #[must_use]
    pub fn cancellation(
        &self,
        now: TimestampMs,
        log: Progress,
        offsets: Range<Offset>,
    ) -> Cancellation {
        let start = offsets.start.max(log.log_start());
        Cancellation {
            now,
            fence: self.fence.max(now),
            markers: self.markers_below(self.markers.end, log),
            start,
            rest: start..offsets.end.min(log.high_watermark()),
            targets: Vec::new(),
            counts: CancelCounts::default(),
            meter: Meter::default(),
        }
    }

    #[must_use]
    pub fn cancel_check(&self, log: Progress, due: TimestampMs, target: Target) -> CancelCheck {
        let markers = self.markers_below(self.markers.end, log);
        CancelCheck { markers, due, target, is_cancelled: false }
    }
}

impl Job for Cancellation {
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        while !self.rest.is_empty() && self.targets.len() < QUEUE_CALL_ITEMS_MAX {
            let offset = self.rest.start;
            if offset > self.start && self.meter.is_call_over() {
                break;
            }

            let slot = self.meter.read(log, offset)?;
            if let Some((key, ticket)) = delay_of(offset, &slot) {
                if self.markers.cancelling(index, key, ticket)?.is_some() {
                    self.counts.cancelled += 1;
                } else if key.time <= self.fence {
                    self.counts.too_late += 1;
                } else {
                    self.counts.pending += 1;
                    self.targets.push((key.time, Target::Offset(offset)));
                }
            }
            self.rest.start = slot.end(offset);
        }
        Ok(())
    }
}

impl Cancellation {
    #[must_use]
    pub fn counts(&self) -> CancelCounts {
        self.counts
    }

    /// The first offset of the range that was not read.
    #[must_use]
    pub fn resume_at(&self) -> Option<Offset> {
        (!self.rest.is_empty()).then_some(self.rest.start)
    }

    /// Returns `None` if there is nothing to cancel.
    #[must_use]
    pub fn command(&self) -> Option<Command> {
        if self.targets.is_empty() {
            return None;
        }
        Some(Command::Cancel { now: self.now, targets: self.targets.clone() })
    }
}

impl Job for CancelCheck {
    fn run(&mut self, _log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        self.is_cancelled = self.markers.naming(index, self.due, self.target)?.is_some();
        Ok(())
    }
}

impl CancelCheck {
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled
    }
}
