//! Fails the batches that could not be stored.

use std::time::Duration;

use quipu_types::Effect;

use super::super::TimeoutError;
use super::super::queue::Outcome;
use super::partition::Batch;
use super::{Key, Sender};
use crate::Error;

impl Sender {
    /// Fails the batches, sent or not, that have exceeded the delivery timeout.
    pub(super) fn expire_all(&mut self, now: Duration) {
        let delivery_timeout = self.config.delivery_timeout;
        for (key, partition) in &mut self.partitions {
            let expired_batches = partition.queue.expire(now);
            if !expired_batches.is_empty() {
                self.ready.push_back(*key);
            }
            for settled in expired_batches {
                partition.settle(&self.inbox, settled, delivery_timeout);
            }

            let Some(cutoff) = now.checked_sub(delivery_timeout) else { continue };
            while let Some(open_batch) = partition.buffer.take_opened_before(cutoff) {
                let error = partition.timeout_error(Effect::None, 0, delivery_timeout);
                Batch::unsent(open_batch).settle(&self.inbox, &partition.buffer, Err(error));
            }
        }
    }

    /// Fails all remaining batches because the deadline for closing has passed.
    pub(super) fn give_up(&mut self, deadline: Duration) {
        let keys: Vec<Key> = self.partitions.keys().copied().collect();
        for key in keys {
            let Some(partition) = self.partitions.get(&key) else { continue };
            let last_error = partition.last_error.clone();
            let action = format!("deliver to {} before closing", partition.name());
            self.fail_all(key, |effect| {
                let action = action.clone();
                let last_error = last_error.clone();
                Error::timeout(TimeoutError {
                    action,
                    waited: deadline,
                    attempts: 1,
                    effect,
                    last: last_error,
                })
            });
        }
    }

    /// Fails the batches that are not in flight, once a failure has stopped the producer. In-flight
    /// batches are awaited. If one returns without a response, the next iteration fails it.
    pub(super) fn stop_after_failure(&mut self) {
        let Some(cause) = self.inbox.stopped_by().cloned() else { return };
        let delivery_timeout = self.config.delivery_timeout;
        let outcome = |effect| match effect {
            Effect::None => Outcome::Refused(Error::Closed),
            Effect::Unknown => Outcome::Refused(cause.clone().with_unknown_effect()),
        };

        for partition in self.partitions.values_mut() {
            for settled in partition.queue.drain_waiting(outcome) {
                partition.settle(&self.inbox, settled, delivery_timeout);
            }
            while let Some(open_batch) = partition.buffer.take() {
                Batch::unsent(open_batch).settle(
                    &self.inbox,
                    &partition.buffer,
                    Err(Error::Closed),
                );
            }
        }
    }

    /// Fails all batches of a partition.
    pub(super) fn fail_all(&mut self, key: Key, error: impl Fn(Effect) -> Error) {
        let Some(partition) = self.partitions.get_mut(&key) else { return };
        let delivery_timeout = self.config.delivery_timeout;
        let drained = partition.queue.drain(|effect| Outcome::Refused(error(effect)));
        for settled in drained {
            partition.settle(&self.inbox, settled, delivery_timeout);
        }
        while let Some(open_batch) = partition.buffer.take() {
            let outcome = Err(error(Effect::None));
            Batch::unsent(open_batch).settle(&self.inbox, &partition.buffer, outcome);
        }
    }
}
