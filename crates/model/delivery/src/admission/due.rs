//! The due cursor: admits the delays that have ended, and finds the next one.

use super::Draft;
use crate::command::{Admitted, DueStep};
use crate::index::Index;
use crate::job::Need;
use crate::lookup::{DelayRow, DelayScan};
use crate::place::{Place, Placer};
use crate::waiting::DueKey;

/// Number of future rows that are searched for the queue's next delay. If they are all cancelled or
/// belong to other queues, the search continues when the last of them is due.
const ROWS_AHEAD_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct DueScan {
    rows: DelayScan,
    start: DueKey,
    rows_ahead: usize,
}

impl DueScan {
    pub(super) fn new(placer: &Placer) -> Self {
        let start = placer.position.delays.map_or(DueKey::END, |delays| delays.next);
        Self { rows: DelayScan::new(start, placer.needed_offsets()), start, rows_ahead: 0 }
    }

    pub(super) fn run(&mut self, draft: &mut Draft, index: Option<&dyn Index>) -> Result<(), Need> {
        let due_by = draft.placer.position.fence.min(draft.admit.now);
        if self.start.time > due_by {
            // This command raises the fence, and the next one admits the records.
            return Ok(());
        }

        while self.rows_ahead < ROWS_AHEAD_MAX {
            draft.meter.tick()?;
            let Some(row) = self.rows.peek(index)? else {
                self.reach(draft, DueKey::END);
                break;
            };
            self.reach(draft, row.key);

            let is_due = row.key.time <= due_by;
            if let Some(record) = pending(&draft.placer, index, &row)? {
                if !is_due || draft.capacity == 0 {
                    break;
                }
                draft.push(record);
                draft.admit.balance = draft.admit.balance - row.counts();
                draft.placer.position.due_cursor = row.key.successor();
                self.reach(draft, row.key.successor());
            }
            self.rows_ahead += usize::from(!is_due);
            self.rows.advance();
        }
        Ok(())
    }

    /// Notes that no delay below `next` is pending.
    fn reach(&self, draft: &mut Draft, next: DueKey) {
        let cursor = draft.placer.position.due_cursor;
        if next > self.start {
            draft.admit.due = Some(DueStep { cursor, next });
        }
    }
}

/// The record that waits for the time of a row, if there is one.
fn pending(
    placer: &Placer,
    index: Option<&dyn Index>,
    row: &DelayRow,
) -> Result<Option<Admitted>, Need> {
    if !placer.awaits(row) {
        return Ok(None);
    }
    Ok(match placer.place_row(index, row)? {
        Place::Delayed(record) => {
            row.cancellation(&placer.markers, index)?.is_none().then_some(record)
        }
        Place::Postponed(record, marker) => (marker == row.source).then_some(record),
        Place::Ahead(_)
        | Place::Parked(_)
        | Place::Withdrawn
        | Place::Taken(_)
        | Place::Settled => None,
    })
}
