//! Ids for idempotent producers (KIP-98), issued from blocks that the metadata group allocates.
//!
//! A node always prefetches some ids, so that new producers can write to every partition that has a
//! quorum even while the metadata group has none. The ids are kept only in memory. Unused ids are
//! discarded when the node stops, so that no id is issued twice.

use std::ops::Range;
use std::time::Duration;

use quipu_runtime::{Clock, Deadline};
use quipu_types::{ClusterId, Effect, ErrorCode, ProducerEpoch, ProducerId, Retry};
use tokio::sync::{Mutex, mpsc};

use crate::Broker;
use crate::error::{OperationError, RETRY_LATER};

/// Number of prefetched ids. This is half of `PRODUCER_ID_BLOCK`, so that a node start uses only
/// one block.
const PREFETCHED_IDS: usize = 500;
/// Timeout for allocating one block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed allocation.
const BLOCK_PAUSE: Duration = Duration::from_secs(1);
/// How long a producer waits for an id when this node has none left. The wait is short, because the
/// producer may get an id from another node.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// This node has no ids left, and the metadata group did not allocate new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has no producer ids left, and the metadata group, which allocates them, does not \
     respond"
)]
pub struct InitProducerError;

impl OperationError for InitProducerError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        (ErrorCode::ControllerUnavailable, Effect::None, Retry::After(RETRY_LATER))
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// Ids that have not been issued to a producer yet.
#[derive(Debug)]
pub(crate) struct ProducerIds {
    sender: mpsc::Sender<ProducerId>,
    receiver: Mutex<mpsc::Receiver<ProducerId>>,
}

impl Default for ProducerIds {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(PREFETCHED_IDS);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl ProducerIds {
    /// Adds a block, and waits until its last id fits into the prefetch queue.
    async fn add(&self, block: Range<i64>) {
        for id in block {
            self.sender.send(ProducerId::new(id)).await.expect("`self` owns the receiver");
        }
    }

    async fn take(
        &self,
        clock: &Clock,
        deadline: Deadline,
    ) -> Result<ProducerId, InitProducerError> {
        let deadline = deadline.earlier(Deadline::after(clock, WAIT_MAX));
        let next = async { self.receiver.lock().await.recv().await };
        let id = deadline.timeout(clock, next).await;
        id.ok().flatten().ok_or(InitProducerError)
    }
}

/// Prefetches ids until cancelled.
pub(crate) async fn run(broker: Broker) {
    let Broker { node, inner } = broker;
    loop {
        let deadline = Deadline::after(&node.clock, BLOCK_TIMEOUT);
        match node.metadata.allocate_producer_ids(deadline).await {
            Ok(block) => inner.producer_ids.add(block).await,
            Err(error) => {
                tracing::debug!(%error, "cannot allocate a block of producer ids");
                tokio::time::sleep(BLOCK_PAUSE).await;
            }
        }
    }
}

impl Broker {
    /// Issues an id that no other producer has had or will have.
    ///
    /// Dropping the future may waste an id, which is harmless because ids are plentiful.
    ///
    /// # Errors
    /// No id is left, and the metadata group does not allocate new ones.
    pub(crate) async fn init_producer(
        &self,
        deadline: Deadline,
    ) -> Result<(ProducerId, ProducerEpoch), InitProducerError> {
        let id = self.inner.producer_ids.take(self.clock(), deadline).await?;
        let id = id.get().saturating_add(first_id(self.node.image().cluster));
        Ok((ProducerId::new(id), ProducerEpoch::new(0)))
    }
}

/// The start of a cluster's range of ids, which is derived from its random id.
///
/// A Kafka producer keeps its id when the cluster at its address is replaced, as `quipu dev` is at
/// each start. If the new cluster issued the same id, it would acknowledge the old producer's
/// batches as duplicates without storing them.
fn first_id(cluster: ClusterId) -> i64 {
    let [.., a, b, c, d] = cluster.to_bytes();
    i64::from(u32::from_be_bytes([a, b, c, d]) >> 2) << 32
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_producers_get_ids_while_the_metadata_group_does_not_respond() {
        let (ids, clock) = (ProducerIds::default(), Clock::system());
        // After two blocks the metadata group loses its quorum.
        let filling = async {
            ids.add(1_000..2_000).await;
            ids.add(5_000..6_000).await;
        };
        let taking = async {
            let mut taken = BTreeSet::new();
            let deadline = || Deadline::after(&clock, Duration::from_secs(30));
            while let Ok(id) = ids.take(&clock, deadline()).await {
                assert!(taken.insert(id), "{id} was issued twice");
            }
            taken
        };
        let ((), taken) = tokio::join!(filling, taking);
        assert_eq!(taken.len(), 2_000);
    }

    #[tokio::test]
    async fn half_a_block_is_prefetched_before_the_first_request() {
        let ids = ProducerIds::default();
        let block = i64::try_from(quipu_types::limits::PRODUCER_ID_BLOCK).expect("small");
        let adding = tokio::task::unconstrained(ids.add(0..block));
        assert!(futures::poll!(std::pin::pin!(adding)).is_pending());
        let kept = ids.receiver.lock().await.len();
        assert_eq!(i64::try_from(kept).expect("small") * 2, block);
    }
}
