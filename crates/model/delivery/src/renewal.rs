//! Appends the cancellations of tickets again before a trim deletes them.
//!
//! A copy of a record can follow its cancellation in the log, until its ticket expires. A marker
//! that was appended after that follows every copy, so it is the last one.

use std::ops::Range;

use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::is_ticket_expired;
use quipu_types::{Offset, TimestampMs};

use crate::command::{self, Renewal, Target, Undecodable};
use crate::marker::Payload;
use crate::queues::Queues;

/// Allows for the clocks of earlier leaders, and for appends between their check and their commit.
const MARGIN_MS: i64 = 24 * 3_600_000;
/// The size of a due time and a ticket's hash in a marker.
const TARGET_BYTES: u64 = 39;
/// Beyond this many renewed cancellations, the oldest are not renewed again. A publisher could
/// otherwise make a log grow for a year, whatever its retention.
pub(crate) const RENEWED_MAX: u64 = 100_000;

impl Queues {
    /// The offsets whose markers a [`Renewal`] must read before `trimmed` is deleted.
    #[must_use]
    pub fn unrenewed(&self, trimmed: Range<Offset>) -> Range<Offset> {
        let start = trimmed.start.max(self.markers.start).max(self.renewed_to);
        start..trimmed.end.min(self.markers.end)
    }

    /// Starts the next renewal, if one is needed before `trimmed` is deleted.
    #[must_use]
    pub fn renewal(&self, now: TimestampMs, trimmed: Range<Offset>) -> Option<Renewal> {
        let offsets = self.unrenewed(trimmed);
        let excess = self.renewed_count.saturating_sub(RENEWED_MAX);
        (!offsets.is_empty()).then(|| Renewal { excess, ..Renewal::new(now, offsets) })
    }

    /// The size of the renewed cancellations. It does not count against a limit on the log's size,
    /// because they would displace records.
    #[must_use]
    pub fn renewed_bytes(&self) -> u64 {
        self.renewed_count.min(RENEWED_MAX) * TARGET_BYTES
    }

    /// Whether a record whose ticket has expired must be rejected.
    #[must_use]
    pub fn may_have_cancelled(&self) -> bool {
        !self.markers.is_empty()
    }
}

impl Renewal {
    #[must_use]
    pub fn new(now: TimestampMs, offsets: Range<Offset>) -> Self {
        Self { now, offsets, replaced: 0, targets: Vec::new(), excess: 0, forgotten: 0 }
    }

    /// The size of the cancellations to append.
    #[must_use]
    pub fn bytes(&self) -> usize {
        command::encode(&self.targets).len()
    }

    /// Makes the renewal append nothing.
    pub fn forget_all(&mut self) {
        self.forgotten += std::mem::take(&mut self.targets).len();
    }

    /// Reads the next marker. If its cancellations do not fit, the renewal ends before it, and
    /// ignores all later ones.
    ///
    /// # Errors
    /// [`Undecodable`].
    pub fn read(
        &mut self,
        offset: Offset,
        appended_at: TimestampMs,
        payload: &[u8],
    ) -> Result<(), Undecodable> {
        if !self.offsets.contains(&offset) {
            return Ok(());
        }
        let (replaced, mut targets) = match command::decode::<Payload>(payload)? {
            Payload::Cancelled(targets) => (0, targets),
            Payload::Renewed(targets) => (targets.len() as u64, targets),
            Payload::Marked(..) => return Ok(()),
        };

        // A cancellation by offset always follows its record.
        let checked_by = TimestampMs::new(appended_at.get().saturating_sub(MARGIN_MS));
        targets.retain(|(due, target)| {
            matches!(target, Target::Ticket(_)) && !is_ticket_expired(*due, checked_by)
        });

        if replaced > 0 && self.replaced < self.excess {
            self.replaced += replaced;
            self.forgotten += targets.len();
        } else if self.targets.len() + targets.len() > QUEUE_CALL_ITEMS_MAX {
            self.offsets.end = offset;
        } else {
            self.replaced += replaced;
            self.targets.extend(targets);
        }
        Ok(())
    }
}
