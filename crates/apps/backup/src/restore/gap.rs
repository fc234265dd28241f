//! The size of the offset gap.
//!
//! The default grows with the backup's age, and faster than a partition does. A second restore of a
//! backup therefore starts above the offsets that were used after the first.

use quipu_types::TimestampMs;

use super::plan::{Plan, Request, Scope};

/// The largest gap that nodes accept. The default reaches it after three years.
pub const OFFSET_GAP_MAX: u64 = 10_000_000_000_000;
/// The default for a new backup. It covers bursts, and clocks that differ.
const DEFAULT_MIN: u64 = 1_000_000_000;
const OFFSETS_PER_MS: u64 = 100;

impl Request {
    /// The smallest gap that an interrupted run may have left.
    pub(super) fn offset_gap_min(&self) -> u64 {
        self.fixed_offset_gap().unwrap_or(DEFAULT_MIN)
    }

    fn fixed_offset_gap(&self) -> Option<u64> {
        match &self.scope {
            // No consumer has an offset in a renamed topic.
            Scope::Topic { source, target, .. } if source != target => self.offset_gap.or(Some(0)),
            Scope::Topic { .. } | Scope::Cluster => self.offset_gap,
        }
    }
}

impl Plan {
    pub(super) fn plan_offset_gap(&mut self) {
        if let Some(gap) = self.request.fixed_offset_gap() {
            self.offset_gap = gap;
            return;
        }

        let taken_at = self.manifest.clock.unwrap_or(self.manifest.taken_at);
        self.offset_gap = default_gap(taken_at, self.now);
        if [DEFAULT_MIN, OFFSET_GAP_MAX].contains(&self.offset_gap) {
            let warning = "the backup's time is in the future or too long ago to choose a safe \
                           offset gap, so consumers that keep their own offsets can skip new \
                           events if they have used an earlier restore of it";
            self.warnings.push(warning.to_owned());
        }
    }
}

fn default_gap(taken_at: TimestampMs, now: TimestampMs) -> u64 {
    let age_ms = u64::try_from(now.get().saturating_sub(taken_at.get())).unwrap_or(0);
    age_ms.saturating_mul(OFFSETS_PER_MS).saturating_add(DEFAULT_MIN).min(OFFSET_GAP_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_gap_grows_with_the_age_within_its_limits() {
        for (now, gap) in
            [(0, DEFAULT_MIN), (86_401_000, 9_640_000_000), (i64::MAX, OFFSET_GAP_MAX)]
        {
            assert_eq!(default_gap(TimestampMs::new(1_000), TimestampMs::new(now)), gap);
        }
    }
}
