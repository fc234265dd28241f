//! Tracks the response data that a client has not read. Responses are sent in pieces, and the
//! unread pieces are counted in buckets by age.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// The width of an age bucket.
pub(crate) const AGE: Duration = Duration::from_secs(10);
/// A piece that is this many buckets old has been unread for at least 30 s.
const AGES_MAX: usize = 4;
/// Number of buckets in the ring. It is twice `AGES_MAX`, so that an old piece is detected before
/// the ring wraps around and makes it look new.
const AGES: usize = 2 * AGES_MAX;

/// Pieces of responses that have not been written yet.
#[derive(Debug, Default)]
pub(crate) struct UnreadResponses {
    bytes: AtomicUsize,
    pieces: [AtomicUsize; AGES],
    /// Notified when the byte count decreases.
    taken: Notify,
}

/// The bucket for the given time.
fn age(now: Duration) -> usize {
    let ages = now.as_secs() / AGE.as_secs();
    usize::try_from(ages).unwrap_or(usize::MAX) % AGES
}

impl UnreadResponses {
    /// Whether a piece has been unread for 30 s. Must be called once in every [`AGE`].
    pub(crate) fn is_stuck(&self, now: Duration) -> bool {
        let now = age(now);
        let old = (AGES_MAX..AGES).map(|ages| (now + AGES - ages) % AGES);
        old.into_iter().any(|age| self.pieces[age].load(Ordering::Relaxed) > 0)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Waits until at most `bytes` bytes are unread.
    pub(crate) async fn at_most(&self, bytes: usize) {
        loop {
            let taken = self.taken.notified();
            let mut taken = std::pin::pin!(taken);
            taken.as_mut().enable();
            if self.bytes.load(Ordering::Acquire) <= bytes {
                return;
            }
            taken.await;
        }
    }

    /// Adds `bytes` to the unread count.
    pub(crate) fn hold(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Subtracts `bytes` from the unread count.
    pub(crate) fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::AcqRel);
        self.taken.notify_waiters();
    }

    /// Registers a piece that is passed to the HTTP layer, and returns its bucket.
    pub(crate) fn add(&self, now: Duration) -> usize {
        let age = age(now);
        self.pieces[age].fetch_add(1, Ordering::Relaxed);
        age
    }

    pub(crate) fn remove(&self, age: usize) {
        self.pieces[age].fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts `bytes` as one piece that is unread from `now` until the guard is dropped.
    pub(crate) fn track(&self, bytes: usize, now: Duration) -> UnreadGuard<'_> {
        self.hold(bytes);
        UnreadGuard { responses: self, bytes, age: self.add(now) }
    }
}

/// See [`UnreadResponses::track`].
pub(crate) struct UnreadGuard<'a> {
    responses: &'a UnreadResponses,
    bytes: usize,
    age: usize,
}

impl Drop for UnreadGuard<'_> {
    fn drop(&mut self) {
        self.responses.remove(self.age);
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
            let age = unread.add(start);
            let stuck = (0..50).find(|after| unread.is_stuck(start + Duration::from_secs(*after)));
            assert!(stuck.is_some_and(|after| (30..=40).contains(&after)), "{start:?}: {stuck:?}");
            unread.remove(age);
            assert!((0..80).all(|after| !unread.is_stuck(start + Duration::from_secs(after))));
        }
    }
}
