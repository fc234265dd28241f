//! Counts the bytes that were downloaded for a reader with a quota, but not delivered to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::shares::Reader;

/// How often all counts are dropped, which renews the allowances and forgets inactive readers.
const RESET_INTERVAL: Duration = Duration::from_mins(10);
const ALLOWANCE_BYTES_MIN: u64 = 16 << 20;

pub(super) struct Surplus {
    /// The surplus that is free. Data that is read ahead is charged when it is delivered.
    allowance_bytes: u64,
    bytes: BTreeMap<Arc<str>, u64>,
    next_reset: Duration,
}

impl Surplus {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let allowance_bytes = cache_bytes.max(ALLOWANCE_BYTES_MIN);
        Self { allowance_bytes, bytes: BTreeMap::new(), next_reset: Duration::ZERO }
    }

    /// Counts a download, if [`Self::take`] was called for the reader.
    pub(super) fn add(&mut self, reader: &Reader, downloaded_bytes: u64) {
        // Deliveries are not reported while quotas are removed, so the count needs a limit.
        let bytes_max = self.allowance_bytes.saturating_mul(2);
        if let Some(bytes) = self.bytes.get_mut(&reader.name) {
            *bytes = bytes_max.min(*bytes + downloaded_bytes);
        }
    }

    /// Subtracts a delivery, and then removes and returns the bytes above the allowance.
    pub(super) fn take(&mut self, reader: &Reader, delivered_bytes: u64, now: Duration) -> u64 {
        if now >= self.next_reset {
            self.bytes.clear();
            self.next_reset = now + RESET_INTERVAL;
        }

        let bytes = self.bytes.entry(Arc::clone(&reader.name)).or_default();
        let undelivered_bytes = (*bytes).saturating_sub(delivered_bytes);
        *bytes = undelivered_bytes.min(self.allowance_bytes);
        undelivered_bytes - *bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_undelivered_downloads_above_the_allowance_are_charged() {
        const MIB: u64 = 1 << 20;
        let mut surplus = Surplus::new(100 * MIB);
        for (case, now, downloaded, delivered, expected) in [
            ("before the first request", Duration::ZERO, 500, 0, 0),
            ("read ahead", Duration::ZERO, 100, 0, 0),
            ("delivered", Duration::ZERO, 50, 50, 0),
            ("mostly skipped", Duration::ZERO, 50, 1, 49),
            ("charged already", Duration::ZERO, 0, 0, 0),
            ("while quotas were removed", Duration::ZERO, 900, 0, 100),
            ("a reset", RESET_INTERVAL, 0, 0, 0),
            ("a new allowance", RESET_INTERVAL, 101, 0, 1),
        ] {
            surplus.add(&Reader::sequential("a"), downloaded * MIB);
            let charged = surplus.take(&Reader::random("a"), delivered * MIB, now);
            assert_eq!(charged, expected * MIB, "{case}");
        }
    }
}
