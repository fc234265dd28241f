//! Producer ids. After a sequence gap, a partition continues with the next epoch of its id, or with
//! a new id.
//!
//! When a partition stops using an epoch, abandoned batches of that epoch may still be in flight,
//! with an unknown outcome. If the partition continues with the next epoch of the same id, the
//! server fences those batches (KIP-98) as soon as a newer batch is stored. If it continued with a
//! different id, the server could store them after the newer batch.

use std::time::Duration;

use quipu_proto::v1;
use quipu_types::record::FENCE_EPOCH;
use quipu_types::{ProducerEpoch, ProducerId};
use tokio::sync::mpsc;

use super::{Key, Sender, with_effect};
use crate::call::Target;
use crate::shared::Shared;
use crate::tasks::spawn_detached;
use crate::{Error, backoff};

/// The result of InitProducer.
pub(super) type InitProducerResult = Result<(ProducerId, ProducerEpoch), Error>;

/// The latest producer id and the partitions that wait for a new one. All partitions share an id,
/// because sequences are counted per partition.
#[derive(Debug)]
pub(super) struct Identities {
    current: Option<(ProducerId, ProducerEpoch)>,
    is_requested: bool,
    failures: u32,
    waiting: Vec<Key>,
    sender: mpsc::Sender<InitProducerResult>,
    receiver: mpsc::Receiver<InitProducerResult>,
}

impl Identities {
    pub(super) fn new(current: Option<(ProducerId, ProducerEpoch)>) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self { current, is_requested: false, failures: 0, waiting: Vec::new(), sender, receiver }
    }

    /// Gives this id to no further partition.
    pub(super) fn forget(&mut self, id: ProducerId) {
        if self.current.is_some_and(|(current_id, _)| current_id == id) {
            self.current = None;
        }
    }

    pub(super) async fn init_result(&mut self) -> Option<InitProducerResult> {
        self.receiver.recv().await
    }
}

impl Sender {
    /// Gives the partition an id and epoch that it has not used. Returns false if it has to wait
    /// for a new id, or if its batches have failed instead.
    pub(super) fn assign_identity(&mut self, key: Key) -> bool {
        let Some(partition) = self.partitions.get_mut(&key) else { return false };
        if self.config.has_fixed_identity() && partition.last_identity.is_some() {
            let error = partition.last_error.clone().unwrap_or(Error::Closed);
            self.fail_all(key, |effect| with_effect(error.clone(), effect));
            return false;
        }

        let newest = self.config.transactional.or(self.identities.current);
        if let Some((id, epoch)) = next_identity(partition.last_identity, newest) {
            partition.last_identity = Some((id, epoch));
            partition.queue.set_identity(id, epoch);
            return true;
        }

        self.identities.waiting.push(key);
        if !self.identities.is_requested {
            self.request_identity();
        }
        false
    }

    /// Starts a call whose result goes to [`Self::on_identity`].
    fn request_identity(&mut self) {
        self.identities.is_requested = true;
        let pause = match self.identities.failures {
            0 => Duration::ZERO,
            failures => backoff::pause(failures, Duration::ZERO),
        };
        let client = self.client.clone();
        let sender = self.identities.sender.clone();
        spawn_detached(async move {
            tokio::time::sleep(pause).await;
            let result = init_producer(&client).await;
            // The send fails only if the producer has stopped, and then no id is needed.
            let _ = sender.send(result).await;
        });
    }

    pub(super) fn on_identity(&mut self, init_result: InitProducerResult) {
        let identities = &mut self.identities;
        identities.is_requested = false;
        let waiting = std::mem::take(&mut identities.waiting);
        match init_result {
            Ok(identity) => {
                identities.current = Some(identity);
                identities.failures = 0;
            }
            Err(error) => {
                identities.failures += 1;
                for key in &waiting {
                    if let Some(partition) = self.partitions.get_mut(key) {
                        partition.last_error = Some(error.clone());
                    }
                    if error.is_denied() {
                        self.fail_all(*key, |effect| with_effect(error.clone(), effect));
                    }
                }
            }
        }
        self.ready.extend(waiting);
    }
}

/// The id and epoch that a partition uses after `last_identity`, or `None` if it needs a new id.
fn next_identity(
    last_identity: Option<(ProducerId, ProducerEpoch)>,
    newest: Option<(ProducerId, ProducerEpoch)>,
) -> Option<(ProducerId, ProducerEpoch)> {
    let Some((id, epoch)) = last_identity else { return newest };
    // A deliberate defect, which the simulator must detect.
    #[cfg(feature = "sim")]
    if quipu_failpoint::is_planted("plant.client.epoch-reused") {
        return last_identity;
    }
    match epoch.get().checked_add(1).filter(|next| *next < FENCE_EPOCH.get()) {
        Some(epoch) => Some((id, ProducerEpoch::new(epoch))),
        None => newest.filter(|(newer, _)| *newer != id),
    }
}

async fn init_producer(client: &Shared) -> InitProducerResult {
    // A single attempt: the sender retries on the next node after a backoff, and can report the
    // error in the meantime.
    let (response, from) = client.once(Target::Any, v1::InitProducerRequest {}).await?;
    parse_identity(&response, &from)
}

pub(crate) fn parse_identity(
    response: &v1::InitProducerResponse,
    from: &str,
) -> InitProducerResult {
    if let Ok(epoch) = i16::try_from(response.producer_epoch)
        && epoch >= 0
        && response.producer_id >= 0
    {
        return Ok((ProducerId::new(response.producer_id), ProducerEpoch::new(epoch)));
    }
    Err(Error::stream_ended("call", from, "the producer id is negative"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_serves_until_its_epochs_are_used_up() {
        let at = |id, epoch| Some((ProducerId::new(id), ProducerEpoch::new(epoch)));
        assert_eq!(next_identity(None, None), None);
        assert_eq!(next_identity(None, at(7, 0)), at(7, 0));
        assert_eq!(next_identity(at(7, 0), at(7, 0)), at(7, 1));
        assert_eq!(
            next_identity(at(7, 3), at(9, 0)),
            at(7, 4),
            "late batches of the old id stay fenced"
        );
        assert_eq!(next_identity(at(7, i16::MAX - 1), at(7, 0)), None, "a new id is needed");
        assert_eq!(next_identity(at(7, i16::MAX - 1), at(9, 0)), at(9, 0));
    }
}
