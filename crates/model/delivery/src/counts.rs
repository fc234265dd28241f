//! How many delays a queue has below its cursor. The order of fields is persisted.

use std::ops::{Add, Sub};

use serde::{Deserialize, Serialize};

/// Numbers of records that wait for a time without an entry, or a change of these numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) published: i64,
    pub(crate) postponed: i64,
}

/// Commands keep the counts current. Apply cannot tell which records a cancellation or a trim
/// removes, so a census corrects the counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The delays that were ever passed or postponed, less those that the due cursor admitted.
    pub(crate) balance: Counts,
    /// The result of the last census, less the balance at its start. Each census replaces it, so
    /// that its command may be late or repeated.
    pub(crate) correction: Counts,
    /// No census has counted the delays that a reset or a purge has left.
    pub(crate) is_incomplete: bool,
}

impl Counts {
    pub(crate) const PUBLISHED: Self = Self { published: 1, postponed: 0 };
    pub(crate) const POSTPONED: Self = Self { published: 0, postponed: 1 };

    pub(crate) fn published(self) -> u64 {
        self.published.max(0).cast_unsigned()
    }

    pub(crate) fn postponed(self) -> u64 {
        self.postponed.max(0).cast_unsigned()
    }

    pub(crate) fn total(self) -> u64 {
        self.published() + self.postponed()
    }
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            published: self.published.wrapping_add(other.published),
            postponed: self.postponed.wrapping_add(other.postponed),
        }
    }
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            published: self.published.wrapping_sub(other.published),
            postponed: self.postponed.wrapping_sub(other.postponed),
        }
    }
}

impl Ledger {
    pub(crate) fn counts(self) -> Counts {
        self.balance + self.correction
    }

    pub(crate) fn book(&mut self, change: Counts) {
        self.balance = self.balance + change;
    }
}
