//! Corrects the outcomes of verdicts on records that may have a mark.
//!
//! Only the index tells whether such a record without an entry still waits. Apply cannot read it,
//! and returns `LockLost` even for the repetition of an ack that took effect.

use quipu_types::queue::SettleOutcome;
use quipu_types::{Offset, Progress};

use crate::index::Index;
use crate::job::{Job, Log, Need};
use crate::place::{Place, Placer};
use crate::queues::Queues;
use crate::record::Subject;

/// Replaces `LockLost` with `AlreadySettled` for the records that have left the queue.
#[derive(Debug)]
pub struct SettleCheck {
    placer: Placer,
    log_start: Offset,
    /// The records that remain, each with its position in `outcomes`.
    rest: Vec<(usize, Offset)>,
    outcomes: Vec<SettleOutcome>,
}

impl Queues {
    /// Takes the offsets and outcomes of a settle command that this state has applied. Returns
    /// `None` if the outcomes are final.
    #[must_use]
    pub fn settle_check(
        &self,
        subject: Subject<'_>,
        log: Progress,
        offsets: &[Offset],
        outcomes: &[SettleOutcome],
    ) -> Option<SettleCheck> {
        let queue = self.get(subject.id)?;
        let is_uncertain = |&(at, offset): &(usize, Offset)| {
            outcomes.get(at) == Some(&SettleOutcome::LockLost)
                && queue.position.marked.contains(&offset)
                && !queue.entries.all().contains_key(&offset)
        };
        let rest: Vec<_> = offsets.iter().copied().enumerate().filter(is_uncertain).collect();
        if rest.is_empty() {
            return None;
        }

        let placer = self.placer(subject, queue, queue.position.markers_end, log);
        Some(SettleCheck { placer, log_start: log.log_start(), rest, outcomes: outcomes.to_vec() })
    }
}

impl Job for SettleCheck {
    fn run(&mut self, _log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need> {
        while let Some(&(at, offset)) = self.rest.last() {
            if self.has_left(index, offset)? {
                self.outcomes[at] = SettleOutcome::AlreadySettled;
            }
            self.rest.pop();
        }
        Ok(())
    }
}

impl SettleCheck {
    fn has_left(&self, index: Option<&dyn Index>, offset: Offset) -> Result<bool, Need> {
        if offset < self.log_start {
            return Ok(true);
        }

        let position = &self.placer.position;
        Ok(match self.placer.place_marked(index, offset)? {
            None => offset < position.cursor,
            // After a later marker than the copied state has, the record may have an entry.
            Some(Place::Taken(marker)) => marker < position.markers_end,
            Some(place) => matches!(place, Place::Withdrawn | Place::Settled),
        })
    }

    /// They are final once the job has ended.
    #[must_use]
    pub fn into_outcomes(self) -> Vec<SettleOutcome> {
        self.outcomes
    }
}
