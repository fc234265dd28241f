//! How a command may change a partition. Debug builds check this at every command.

use quipu_types::{PartitionId, Progress};

use super::ShardStateMachine;
use crate::bundle::{Command, PartitionControl};
use crate::ownership::{Ownership, Stage};
use crate::reply::Outcome;

/// The parts of a hosted partition that the invariants are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    generation: u32,
    ownership: Ownership,
    epoch_base: i32,
    progress: Progress,
}

impl ShardStateMachine {
    pub(super) fn summary(&self, partition: PartitionId) -> Option<Summary> {
        self.hosted.get(&partition).map(|hosted| Summary {
            generation: hosted.generation,
            ownership: hosted.ownership,
            epoch_base: hosted.epoch_base,
            progress: hosted.partition.progress(),
        })
    }

    /// Asserts the invariants of a command that was just applied. `before` is the summary of its
    /// partition before that.
    pub(super) fn check_transition(
        &self,
        before: Option<Summary>,
        command: &Command,
        outcome: &Outcome,
    ) {
        let after = self.summary(command.partition());
        if matches!(outcome, Outcome::UnknownPartition | Outcome::Misplaced | Outcome::Refused(_)) {
            debug_assert_eq!(after, before, "a rejected command has no effect");
        }

        let Some(before) = before else { return };
        let Some(after) = after else {
            let is_close = matches!(command, Command::Control(PartitionControl::Close { .. }));
            debug_assert!(is_close, "only a close removes a partition");
            return;
        };

        if after.generation == before.generation {
            check_same_partition(before, after, outcome);
        } else {
            debug_assert!(!before.ownership.is_open(), "an open partition is never replaced");
            debug_assert!(
                after.ownership.arrived_by >= before.ownership.arrived_by,
                "a stale move replaces nothing"
            );
        }
    }
}

fn check_same_partition(before: Summary, after: Summary, outcome: &Outcome) {
    let old = before.progress;
    let new = after.progress;
    debug_assert!(after.epoch_base >= before.epoch_base, "leader epochs never fall");
    debug_assert!(new.high_watermark() >= old.high_watermark(), "the high watermark never falls");
    debug_assert!(new.log_start() >= old.log_start(), "the log start never falls");
    debug_assert_eq!(
        after.ownership.arrived_by, before.ownership.arrived_by,
        "a partition arrives once"
    );

    match (before.ownership.stage, after.ownership.stage) {
        (Stage::Open | Stage::Sealed(_), Stage::Receiving) => {
            unreachable!("a complete partition never becomes incomplete")
        }
        (Stage::Receiving, Stage::Sealed(_)) => unreachable!("only a complete partition moves on"),
        (Stage::Sealed(_), _) => debug_assert_eq!(new, old, "a sealed partition does not change"),
        (Stage::Open | Stage::Receiving, _) => {}
    }

    if let Outcome::Appended(appended) = outcome {
        debug_assert!(before.ownership.is_open(), "only the owning shard appends");
        if appended.is_duplicate {
            debug_assert_eq!(new, old, "a duplicate is not stored");
        } else {
            debug_assert_eq!(
                appended.base_offset,
                old.high_watermark(),
                "the base offset is the high watermark"
            );
        }
    } else if let Outcome::Transaction { .. } | Outcome::Queue(_) = outcome {
        debug_assert!(
            new.high_watermark() <= old.high_watermark().plus(1),
            "a marker is one record"
        );
    } else if before.ownership.is_open() {
        debug_assert_eq!(
            new.high_watermark(),
            old.high_watermark(),
            "only an append assigns offsets"
        );
    }

    if matches!(outcome, Outcome::Sealed { .. })
        && !quipu_failpoint::is_planted("plant.move.not-sealed")
    {
        debug_assert!(!after.ownership.is_open(), "a partition is visible in at most one shard");
    }
}
