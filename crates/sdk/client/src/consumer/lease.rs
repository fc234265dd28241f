//! The time until which the coordinator cannot have expired this member's session.
//!
//! A process that resumes after a suspension still holds its partitions, and its fetches still
//! return events. Another member may own those partitions by then. The consumer checks the lease
//! itself, because it may run before the membership task does.

use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// When the lease ends. It is `None` while the consumer is not a member. The lease then blocks
    /// nothing, because the consumer has no partitions, and its stream must still yield errors.
    end: Mutex<Option<Instant>>,
    consumer: AtomicWaker,
}

impl Lease {
    pub(super) fn set_end(&self, end: Option<Instant>) {
        let previous_end = std::mem::replace(&mut *self.end.lock(), end);
        if previous_end != end {
            self.consumer.wake();
        }
    }

    /// Pending from the end of the lease until it is renewed or the membership ends.
    pub(super) fn poll_unexpired(&self, context: &Context<'_>) -> Poll<()> {
        let end = self.end.lock();
        if end.is_none_or(|end| Instant::now() < end) {
            return Poll::Ready(());
        }
        // The lock is still held, so a renewal cannot miss this waker.
        self.consumer.register(context.waker());
        Poll::Pending
    }
}
