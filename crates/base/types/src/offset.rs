//! Record offsets, the offset range of a partition, and acknowledgement levels.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::number_id;

number_id! {
    /// The position of a record in a partition: dense from 0, never reused.
    Offset, u64
}

impl Offset {
    /// The first offset of every partition.
    pub const ZERO: Self = Self(0);

    /// The offset `count` records later.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

number_id! {
    /// The leader epoch in which a batch was appended: the shard's term plus the partition's epoch
    /// base. It stays monotonic across moves between shards and is written into each stored batch.
    LeaderEpoch, i32
}

/// The offset range of a partition. Invariant: `log_start ≤ high_watermark`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(Offset, Offset)", into = "(Offset, Offset)")]
pub struct Progress {
    log_start: Offset,
    high_watermark: Offset,
}

impl TryFrom<(Offset, Offset)> for Progress {
    type Error = &'static str;

    fn try_from((log_start, high_watermark): (Offset, Offset)) -> Result<Self, Self::Error> {
        if log_start > high_watermark {
            return Err("the log start is above the high watermark");
        }
        Ok(Self { log_start, high_watermark })
    }
}

impl From<Progress> for (Offset, Offset) {
    fn from(progress: Progress) -> Self {
        (progress.log_start, progress.high_watermark)
    }
}

impl Progress {
    /// Progress recovered from a checkpoint.
    ///
    /// # Panics
    /// Panics if the invariant does not hold. The checkpoint has already been validated, so a
    /// violation would be a bug.
    #[must_use]
    pub fn new(log_start: Offset, high_watermark: Offset) -> Self {
        let progress = Self { log_start, high_watermark };
        progress.assert_invariant();
        progress
    }

    /// The first retained offset.
    #[must_use]
    pub const fn log_start(&self) -> Offset {
        self.log_start
    }

    /// The next offset to assign, which is also the first offset that is not visible to readers.
    #[must_use]
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Advances the high watermark and returns whether it moved. It never decreases.
    pub fn advance_high_watermark_to(&mut self, to: Offset) -> bool {
        let moved = to > self.high_watermark;
        self.high_watermark = self.high_watermark.max(to);
        self.assert_invariant();
        moved
    }

    /// Advances the log start, at most to the high watermark, and returns whether it moved.
    pub fn advance_log_start_to(&mut self, to: Offset) -> bool {
        let to = to.min(self.high_watermark);
        let moved = to > self.log_start;
        self.log_start = self.log_start.max(to);
        self.assert_invariant();
        moved
    }

    fn assert_invariant(&self) {
        assert!(
            self.log_start <= self.high_watermark,
            "log start {} is above high watermark {}",
            self.log_start,
            self.high_watermark
        );
    }
}

/// The acknowledgement level: when a producer is notified that its batch is stored. See
/// `docs/explanation/durability.md`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acks {
    /// The producer does not wait for an acknowledgement, so data loss goes unnoticed.
    None,
    /// Acknowledged after the leader's own flush. The write is provisional until a quorum has it.
    Leader,
    /// Acknowledged once the batch is committed and on the disks of at least `min_insync` replicas.
    #[default]
    Quorum,
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Leader => "leader",
            Self::Quorum => "quorum",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_never_decreases_and_keeps_its_invariant() {
        let mut progress = Progress::default();
        assert!(progress.advance_high_watermark_to(Offset::new(10)));
        assert!(!progress.advance_high_watermark_to(Offset::new(5)));
        assert!(progress.advance_log_start_to(Offset::new(99)), "clamped to the high watermark");
        assert_eq!(progress, Progress::new(Offset::new(10), Offset::new(10)));
    }
}
