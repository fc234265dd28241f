//! Chooses the size of a move's pieces from their delay, as TCP Vegas chooses its window.
//!
//! Pieces share the links and the journal with appends and heartbeats. So they grow only while a
//! step is spent mostly on its round trip, and stay small between nearby nodes and on slow links.

use std::time::Duration;

use super::piece::{PIECE_BYTES_MAX, PIECE_BYTES_MIN};

/// Larger pieces may double the duration of a step, but add at most this time to it.
const ADDED_DELAY_MAX: Duration = Duration::from_millis(100);

/// The size limits in a step, which imports one piece and fetches the next.
#[derive(Clone, Copy, Debug)]
pub(super) struct PieceSize {
    import_bytes: usize,
    fetch_bytes: usize,
    /// The shortest step since both pieces last had the lowest limit.
    baseline: Duration,
}

impl PieceSize {
    pub(super) const INITIAL: Self = Self {
        import_bytes: PIECE_BYTES_MIN,
        fetch_bytes: PIECE_BYTES_MIN,
        baseline: Duration::ZERO,
    };

    pub(super) const fn fetch_bytes(&self) -> usize {
        self.fetch_bytes
    }

    pub(super) fn record_step(&mut self, step: Duration) {
        let are_smallest = self.import_bytes.max(self.fetch_bytes) == PIECE_BYTES_MIN;
        if are_smallest || step < self.baseline {
            self.baseline = step;
        }
        let allowed = self.baseline + self.baseline.min(ADDED_DELAY_MAX);

        // Either half of the step may be the slow one, so only the smaller size is known to fit.
        let measured_bytes = self.import_bytes.min(self.fetch_bytes) as u128;
        let scaled_bytes = measured_bytes * allowed.as_nanos() / step.as_nanos().max(1);
        let next_bytes = usize::try_from(scaled_bytes).unwrap_or(usize::MAX);

        self.import_bytes = self.fetch_bytes;
        self.fetch_bytes = next_bytes.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates many steps, and returns the duration of the longest in milliseconds.
    fn run(size: &mut PieceSize, round_trip_ms: u64, import_ns_per_byte: u64) -> u128 {
        let mut longest = Duration::ZERO;
        for _ in 0..200 {
            let bytes = u64::try_from(size.import_bytes).unwrap();
            let transfer = Duration::from_nanos(bytes * import_ns_per_byte);
            let step = Duration::from_millis(round_trip_ms) + transfer;
            size.record_step(step);
            longest = longest.max(step);
        }
        longest.as_millis()
    }

    #[test]
    fn pieces_grow_until_they_delay_other_traffic() {
        // With the smallest pieces, the steps take 3.6 ms, 106 ms and 211 ms.
        let cases = [(1, 10, 7), (80, 100, 206), (2, 800, 311)];
        for (round_trip_ms, import_ns_per_byte, expected_ms) in cases {
            let mut size = PieceSize::INITIAL;
            assert_eq!(run(&mut size, round_trip_ms, import_ns_per_byte), expected_ms, "{size:?}");
        }
    }

    #[test]
    fn pieces_reach_their_maximum_on_a_fast_link_whenever_its_round_trip_changes() {
        let mut size = PieceSize::INITIAL;
        for round_trip_ms in [20, 80, 400, 20] {
            run(&mut size, round_trip_ms, 1);
            assert_eq!(size.fetch_bytes(), PIECE_BYTES_MAX, "{round_trip_ms} ms");
        }
    }
}
