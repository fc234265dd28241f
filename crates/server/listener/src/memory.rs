//! Memory for requests. It is reserved before processing begins and released when the response is
//! ready.

use std::sync::Arc;

use quipu_connections::ConnectionHandle;
use quipu_types::limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics;

/// A permit counts in units of this many bytes.
const UNIT_BYTES: usize = 1 << 10;

/// The memory available for requests, across all connections.
#[derive(Clone, Debug)]
pub struct RequestMemory {
    semaphore: Arc<Semaphore>,
    units: usize,
    /// The connection whose requests reserve memory through this handle.
    connection: Option<ConnectionHandle>,
}

/// A request's memory reservation, released on drop.
pub(crate) type RequestPermit = OwnedSemaphorePermit;

impl Default for RequestMemory {
    fn default() -> Self {
        Self::new(limits::NODE_REQUEST_BYTES_MAX)
    }
}

impl RequestMemory {
    /// Creates a budget of `bytes`, or of one maximum-size request if that is more.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let budget_bytes = bytes.max(limits::GRPC_MESSAGE_BYTES_MAX);
        let units = budget_bytes.div_ceil(UNIT_BYTES).min(Semaphore::MAX_PERMITS);
        Self { semaphore: Arc::new(Semaphore::new(units)), units, connection: None }
    }

    /// Returns a handle for the requests of one connection. While a request waits for memory, its
    /// bytes count toward that connection's limit on received but unprocessed bytes.
    pub(crate) fn for_connection(&self, connection: Option<ConnectionHandle>) -> Self {
        Self { connection, ..self.clone() }
    }

    /// Waits for memory. This applies back-pressure, because a connection is not read while its
    /// request waits.
    ///
    /// Dropping the future reserves nothing.
    pub(crate) async fn reserve(&self, bytes: usize) -> RequestPermit {
        let units = bytes.div_ceil(UNIT_BYTES).clamp(1, self.units);
        let permits = u32::try_from(units).unwrap_or(u32::MAX);
        let acquisition = Arc::clone(&self.semaphore).acquire_many_owned(permits);
        self.wait_for(bytes, acquisition).await.expect("the semaphore is never closed")
    }

    /// The size of the budget.
    pub(crate) const fn bytes(&self) -> usize {
        self.units * UNIT_BYTES
    }

    /// Awaits `admission`. In the meantime, the waiting request's `bytes` count toward the limit of
    /// its connection.
    pub(crate) async fn wait_for<T>(&self, bytes: usize, admission: impl Future<Output = T>) -> T {
        let _queued_guard =
            self.connection.as_ref().map(|connection| connection.track_queued_request(bytes));
        admission.await
    }

    /// Updates the gauges of the used memory. Call it before a scrape.
    pub fn refresh_metrics(&self) {
        let used_units = self.units - self.semaphore.available_permits();
        metrics::set_memory(used_units * UNIT_BYTES, self.bytes());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_waits_until_another_is_answered() {
        let memory = RequestMemory::new(0);
        let first = memory.reserve(limits::GRPC_MESSAGE_BYTES_MAX).await;
        let mut second = Box::pin(memory.reserve(1));
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_request_above_the_limit_takes_all_memory_and_does_not_block() {
        let memory = RequestMemory::new(0);
        assert!(memory.reserve(usize::MAX).now_or_never().is_some());
    }
}
