//! The recent values of a figure, for the charts of `Cluster.Summary`. Time is divided into steps,
//! which are numbered from 1970 so that the series of different nodes can be merged.

use quipu_types::TimestampMs;
use quipu_types::limits::{SUMMARY_POINTS, SUMMARY_STEP_MS};
use serde::{Deserialize, Serialize};

/// The number of the step that contains a time.
pub(crate) fn step_at(time: TimestampMs) -> u32 {
    u32::try_from(time.get() / SUMMARY_STEP_MS).unwrap_or(0)
}

/// One value per step, or NaN for a gap. Only changes are stored, so a constant figure needs one
/// entry, and no figure more than about 500 bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Recent {
    changes: Vec<Change>,
    last_step: u32,
}

/// A value that holds from a step until the next change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Change {
    first_step: u32,
    value: f32,
}

impl Recent {
    pub(super) fn is_valid(&self) -> bool {
        self.changes.len() <= 2 * SUMMARY_POINTS
            && self.changes.is_sorted_by_key(|it| it.first_step)
    }

    /// Sets the value of a step. Later steps, which exist if the clock was set back, are removed.
    pub(super) fn record(&mut self, step: u32, value: f32) {
        let changes = &mut self.changes;
        changes.truncate(changes.partition_point(|change| change.first_step < step));

        // Of the changes that are older than the series, the newest still provides its first
        // values.
        let old_count =
            changes.partition_point(|change| (step - change.first_step) as usize >= SUMMARY_POINTS);
        changes.drain(..old_count.saturating_sub(1));

        if !changes.is_empty() && step.saturating_sub(self.last_step) > 1 {
            changes.push(Change { first_step: self.last_step + 1, value: f32::NAN });
        }
        if changes.last().is_none_or(|last| last.value.to_bits() != value.to_bits()) {
            changes.push(Change { first_step: step, value });
        }
        self.last_step = step;
    }

    /// The value of a recent step.
    pub(super) fn value(&self, step: u32) -> f32 {
        if step > self.last_step {
            return f32::NAN;
        }
        self.changes.iter().rfind(|it| it.first_step <= step).map_or(f32::NAN, |it| it.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newest(history: &Recent, end: u32) -> String {
        format!("{:?}", Vec::from_iter((end - 6..end).map(|step| history.value(step))))
    }

    #[test]
    fn a_step_has_its_last_value_or_is_a_gap() {
        let mut history = Recent::default();
        for (step, value) in [(101, 9.0), (101, 1.0), (102, 1.0), (104, 2.0)] {
            history.record(step, value);
        }
        assert_eq!(newest(&history, 106), "[NaN, 1.0, 1.0, NaN, 2.0, NaN]");
        history.record(102, 3.0);
        assert_eq!(newest(&history, 106), "[NaN, 1.0, 3.0, NaN, NaN, NaN]", "the clock went back");
    }

    #[test]
    fn a_history_is_bounded_and_a_constant_needs_one_entry() {
        let mut history = Recent::default();
        (0..=500).for_each(|step| history.record(step, step as f32));
        assert_eq!((history.changes.len(), history.value(440)), (SUMMARY_POINTS + 1, 440.0));
        (501..=600).for_each(|step| history.record(step, 0.0));
        assert_eq!((history.changes.len(), history.value(540)), (1, 0.0));
    }
}
