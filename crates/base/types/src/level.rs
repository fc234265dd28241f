//! Format levels: one version number for everything that nodes of different releases must agree on.
//!
//! A level identifies a set of formats: the journal, segments, checkpoints, table rows, the
//! identity file, replicated commands and the messages between nodes. `docs/formats/levels.md`
//! lists them. A release adds a level if it changes any of these formats in a way that the previous
//! release cannot read. Such a release reads both the old and the new formats, and keeps writing
//! the old formats until the cluster is *finalized* at the new level. Until then, a rollback to the
//! old release is possible.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The oldest level this release reads and writes.
pub const MIN_LEVEL: FormatLevel = FormatLevel::FIRST;
/// The newest level this release reads and writes.
pub const LEVEL: FormatLevel = FormatLevel::FIRST;

/// Identifies a set of formats. Persisted; never reuse a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatLevel(u32);

impl FormatLevel {
    /// The formats of release 0.1.0.
    pub const FIRST: Self = Self(1);

    /// Wraps a level.
    #[must_use]
    pub const fn new(value: u32) -> Self {
        Self(value)
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }

    /// The level after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Default for FormatLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The inclusive range of levels that a node can read and write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LevelRange {
    /// The oldest supported level.
    pub min: FormatLevel,
    /// The newest supported level.
    pub max: FormatLevel,
}

impl LevelRange {
    /// The levels that this release supports.
    pub const OWN: Self = Self { min: MIN_LEVEL, max: LEVEL };

    /// Whether the range contains `level`.
    #[must_use]
    pub const fn contains(self, level: FormatLevel) -> bool {
        self.min.0 <= level.0 && level.0 <= self.max.0
    }
}

impl fmt::Display for LevelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "level {}", self.min)
        } else {
            write!(f, "levels {} to {}", self.min, self.max)
        }
    }
}

const _: () = assert!(MIN_LEVEL.0 <= LEVEL.0, "MIN_LEVEL must not exceed LEVEL");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_includes_its_ends_and_is_displayed() {
        let range = LevelRange { min: FormatLevel::new(2), max: FormatLevel::new(4) };
        let held: Vec<u32> =
            (0..6).filter(|level| range.contains(FormatLevel::new(*level))).collect();
        assert_eq!(held, [2, 3, 4]);
        assert_eq!(range.to_string(), "levels 2 to 4");
        assert_eq!(LevelRange::default().to_string(), "level 1");
        assert!(LevelRange::OWN.contains(LEVEL) && LevelRange::OWN.contains(MIN_LEVEL));
    }
}
