//! Tracks the response data that a client has not read. Responses are sent in pieces, and the
//! unread pieces are counted in buckets by age.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// The width of an age bucket.
pub(crate) const BUCKET_WIDTH: Duration = Duration::from_secs(10);
/// The age, in buckets, from which an unread piece counts as stuck. The piece may have been added
/// at the very end of its bucket, so four buckets mean at least 30 s.
const STUCK_AGE: usize = 4;
/// Number of buckets in the ring. It is twice `STUCK_AGE`, so that an old piece is detected before
/// the ring wraps around and makes it look new.
const BUCKETS: usize = 2 * STUCK_AGE;

/// Pieces of responses that have not been written yet.
#[derive(Debug, Default)]
pub(crate) struct UnreadResponses {
    bytes: AtomicUsize,
    pieces: [AtomicUsize; BUCKETS],
    /// Notified when the byte count decreases.
    released: Notify,
}

/// The bucket for the given time.
fn bucket_at(now: Duration) -> usize {
    let periods = now.as_secs() / BUCKET_WIDTH.as_secs();
    usize::try_from(periods).unwrap_or(usize::MAX) % BUCKETS
}

impl UnreadResponses {
    /// Whether a piece has been unread for 30 s. Must be called once in every [`BUCKET_WIDTH`].
    pub(crate) fn is_stuck(&self, now: Duration) -> bool {
        let current_bucket = bucket_at(now);
        (STUCK_AGE..BUCKETS).any(|age| {
            let bucket = (current_bucket + BUCKETS - age) % BUCKETS;
            self.pieces[bucket].load(Ordering::Relaxed) > 0
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Waits until at most `bytes` bytes are unread.
    pub(crate) async fn wait_until_at_most(&self, bytes: usize) {
        loop {
            let mut released = std::pin::pin!(self.released.notified());
            released.as_mut().enable();
            if self.bytes.load(Ordering::Acquire) <= bytes {
                return;
            }
            released.await;
        }
    }

    /// Adds `bytes` to the unread count.
    pub(crate) fn hold(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Subtracts `bytes` from the unread count.
    pub(crate) fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::AcqRel);
        self.released.notify_waiters();
    }

    /// Registers a piece that is passed to the HTTP layer, and returns its bucket.
    pub(crate) fn add_piece(&self, now: Duration) -> usize {
        let bucket = bucket_at(now);
        self.pieces[bucket].fetch_add(1, Ordering::Relaxed);
        bucket
    }

    pub(crate) fn remove_piece(&self, bucket: usize) {
        self.pieces[bucket].fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts `bytes` as one piece that is unread from `now` until the guard is dropped.
    pub(crate) fn track(&self, bytes: usize, now: Duration) -> UnreadGuard<'_> {
        self.hold(bytes);
        UnreadGuard { responses: self, bytes, bucket: self.add_piece(now) }
    }
}

/// See [`UnreadResponses::track`].
pub(crate) struct UnreadGuard<'a> {
    responses: &'a UnreadResponses,
    bytes: usize,
    bucket: usize,
}

impl Drop for UnreadGuard<'_> {
    fn drop(&mut self) {
        self.responses.remove_piece(self.bucket);
        self.responses.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_piece_that_is_unread_for_thirty_seconds_is_stuck() {
        for start in [0, 5, 9, 10, 79, 81] {
            let unread = UnreadResponses::default();
            let start = Duration::from_secs(start);
            let bucket = unread.add_piece(start);
            let stuck = (0..50).find(|after| unread.is_stuck(start + Duration::from_secs(*after)));
            assert!(stuck.is_some_and(|after| (30..=40).contains(&after)), "{start:?}: {stuck:?}");
            unread.remove_piece(bucket);
            assert!((0..80).all(|after| !unread.is_stuck(start + Duration::from_secs(after))));
        }
    }
}
