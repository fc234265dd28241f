//! Handling of produce responses, broken streams and unresponsive servers.

use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId, Retry, TimestampMs};

use super::super::delivery::Stored;
use super::super::queue::AttemptResult;
use super::invalid::InvalidRecords;
use super::node::{AffectedPartitions, InFlightRequest};
use super::{
    CONNECT_OVERDUE_AFTER, GRACE, Key, OVERDUE_AFTER, Sender, UNRESPONSIVE_AFTER, with_effect,
};
use crate::Error;
use crate::link::{LinkEvent, LinkId, Produce, abandon};

/// How many attempts a batch gets while its node reports the topic as unknown. A node may briefly
/// not know a topic that was just created.
const UNKNOWN_TOPIC_ATTEMPTS: u32 = 7;

impl Sender {
    pub(super) fn on_event(&mut self, event: LinkEvent<v1::ProduceResponse>) {
        match event {
            LinkEvent::Response { link, address, response } => {
                self.on_response(link, &address, response)
            }
            LinkEvent::Down { link, error, effect, .. } => self.on_down(link, &error, effect),
            LinkEvent::Expiring { .. } => {}
        }
    }

    fn on_response(&mut self, link: LinkId, address: &str, response: v1::ProduceResponse) {
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }
        let Some(request) = node.in_flight.remove(&response.request_id) else { return };

        node.link.record_success();
        node.record_response(request.sent_at, self.inbox.now());

        let request_error = response.error.map(|error| Error::from_proto(error, address));
        let mut results = response.results.into_iter();
        for (key, batch_number) in request.batches {
            // A deliberate defect, which the simulator must detect.
            #[cfg(feature = "sim")]
            if quipu_failpoint::is_planted("plant.client.results-swapped") {
                results.as_mut_slice().reverse();
            }
            let result = match (&request_error, results.next()) {
                (Some(error), _) => Err(error.clone()),
                (None, Some(result)) => {
                    let is_resent = self.resend_valid(key, batch_number, link, &result, address);
                    if is_resent {
                        continue;
                    }
                    if result.is_expired {
                        self.warn_of_expired(key);
                    }
                    stored_from_proto(result, address)
                }
                (None, None) => {
                    Err(Error::stream_ended("produce to", address, "a batch has no result"))
                }
            };
            self.on_batch_result(key, batch_number, link, result);
        }
    }

    /// If the server named invalid records, removes them from their batch. Returns whether the rest of
    /// the batch is resent.
    fn resend_valid(
        &mut self,
        key: Key,
        batch_number: u64,
        link: LinkId,
        result: &v1::ProduceResult,
        address: &str,
    ) -> bool {
        // One invalid record aborts the whole transaction, so resending the others is useless.
        if self.config.transactional.is_some() {
            return false;
        }

        let stops_at_failure = self.config.stops_at_failure;
        let Some(invalid) = InvalidRecords::of(result, address, stops_at_failure) else {
            return false;
        };
        let Some(partition) = self.partitions.get_mut(&key) else { return false };
        let queue = &mut partition.queue;
        let is_shortened = queue.shorten(batch_number, link, |batch, earlier_effect| {
            batch.shorten(&invalid, earlier_effect)
        });
        if !is_shortened {
            return false;
        }

        queue.record_result::<Stored>(batch_number, link, AttemptResult::Again(Effect::None));
        self.ready.push_back(key);
        true
    }

    /// Warns, once per topic, that retention will soon delete the events that were just stored.
    fn warn_of_expired(&self, key: Key) {
        let Some(partition) = self.partitions.get(&key) else { return };
        let topic = &partition.buffer.topic;
        if topic.claim_expiry_warning() {
            tracing::warn!(
                "events for topic {:?} are older than its retention and will be deleted soon \
                 after they are stored; check the clocks of the nodes and of this machine, which \
                 `quipu doctor` compares",
                topic.name
            );
        }
    }

    /// Handles the result of one batch.
    fn on_batch_result(
        &mut self,
        key: Key,
        batch_number: u64,
        link: LinkId,
        result: Result<Stored, Error>,
    ) {
        let now = self.inbox.now();
        let Some(partition) = self.partitions.get_mut(&key) else { return };
        let attempt_result = match result {
            Ok(stored) => {
                partition.record_success();
                // The partition's last error must not be reported as the cause of a later stall. A
                // transaction keeps that error, and fails with it if an earlier batch has left a gap.
                if self.config.transactional.is_none() {
                    partition.last_error = None;
                }
                self.stored_at = now;
                AttemptResult::Stored(stored)
            }
            Err(error) => self.handle_error(key, link.node, now, error),
        };

        // If the topic or the partition does not exist, its other batches fail too.
        let not_found_error = if let AttemptResult::Refused(error) = &attempt_result
            && error.is_not_found()
        {
            Some(error.clone())
        } else {
            None
        };

        let Some(partition) = self.partitions.get_mut(&key) else { return };
        if let Some(settled) = partition.queue.record_result(batch_number, link, attempt_result) {
            partition.settle(&self.inbox, settled, self.config.delivery_timeout);
        }
        if let Some(error) = not_found_error {
            self.fail_all(key, |effect| with_effect(error.clone(), effect));
        }
        self.ready.push_back(key);
    }

    /// Decides what an error means for its batch. It also updates the partition's producer id,
    /// backoff and leader, and the cached metadata.
    fn handle_error(
        &mut self,
        key: Key,
        sent_to: NodeId,
        now: Duration,
        error: Error,
    ) -> AttemptResult<Stored> {
        let partition = self.partitions.get_mut(&key).expect("looked up by the caller");
        let client = &self.client;
        let view = &client.view;
        let name = partition.buffer.topic.name.clone();
        let effect = error.effect();
        let code = error.code();

        if code == Some(ErrorCode::DuplicateSequence) {
            partition.record_success();
            let stored = Stored { base_offset: None, is_duplicate: true, log_append_time: None };
            return AttemptResult::SequenceUsed(stored, error);
        }

        // A producer id is denied if the client now logs in as another principal. The partition
        // then continues as after a sequence gap, with a new id.
        let is_fixed = self.config.has_fixed_identity();
        let denied_id = if is_fixed { None } else { error.denied_producer_id() };
        if let Some(id) = denied_id {
            if partition.last_identity.is_some_and(|(last_id, _)| last_id == id) {
                partition.last_identity = None;
            }
            self.identities.forget(id);
        }
        let is_gap = denied_id.is_some()
            || matches!(code, Some(ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer));
        if is_gap && effect == Effect::None {
            partition.record_failure(now, Duration::ZERO, error.clone());
            return AttemptResult::Gap(error);
        }

        let is_unknown_topic = error.is_not_found();
        if is_unknown_topic && partition.attempts.failures < UNKNOWN_TOPIC_ATTEMPTS {
            partition.record_failure(now, Duration::ZERO, error);
            partition.forget_leader();
            client.want_refresh();
            return AttemptResult::Again(effect);
        }

        match error.retry() {
            Retry::Never => {
                if is_unknown_topic {
                    view.forget_topic(&name);
                }
                AttemptResult::Refused(error)
            }
            Retry::At(leader) => {
                view.set_leader(&name, key.partition, leader);
                partition.record_redirect(now, sent_to, leader, error);
                AttemptResult::Again(effect)
            }
            Retry::After(pause) => {
                if code.is_some_and(may_change_leader) {
                    partition.forget_leader();
                    client.want_refresh();
                }
                if code == Some(ErrorCode::PartitionNotReady) {
                    partition.record_not_ready(now, pause, error);
                } else {
                    partition.record_failure(now, pause, error);
                }
                AttemptResult::Again(effect)
            }
        }
    }

    /// Handles the end of a stream. Its in-flight batches return to their queues, and `effect` says
    /// whether they may have been stored.
    fn on_down(&mut self, link: LinkId, error: &Error, effect: Effect) {
        let now = self.inbox.now();
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }

        let AffectedPartitions { in_flight, waiting } = node.close(now, error);
        self.ready.extend(waiting);

        for key in in_flight {
            let Some(partition) = self.partitions.get_mut(&key) else { continue };
            // A deliberate defect, which the simulator must detect.
            #[cfg(feature = "sim")]
            if quipu_failpoint::is_planted("plant.client.lost-without-effect") {
                partition.queue.record_stream_loss(link, Effect::None);
            }
            partition.queue.record_stream_loss(link, effect);
            partition.last_error = Some(error.clone());
            self.ready.push_back(key);
            if error.is_denied() {
                self.fail_all(key, |effect| with_effect(error.clone(), effect));
            }
        }

        for partition in self.partitions.values_mut() {
            if partition.leader == Some(link.node) {
                partition.forget_leader();
            }
        }
        self.client.want_refresh();
    }

    /// Checks for streams whose server does not respond, because leadership may have moved or the
    /// server may hang. A server that responds slowly is not treated as unresponsive: retrying
    /// would only add to its load.
    pub(super) fn abandon_unresponsive(&mut self, now: Duration) {
        let silence_max = self.request_timeout() + GRACE;
        let wait_max = self.config.delivery_timeout + GRACE;
        let mut abandoned_links = Vec::new();
        for node in self.nodes.values() {
            let (Some(link), Some(oldest)) = (node.link.id(), node.oldest()) else { continue };
            let silent_for = now.saturating_sub(oldest.sent_at.max(node.responded_at));
            let waited = now.saturating_sub(oldest.sent_at);
            let is_suspect = is_suspect(node.link.is_connecting(), silent_for, waited);
            if is_suspect {
                self.client.want_refresh();
            }
            let is_deposed = is_suspect && self.is_deposed(link.node, oldest);
            if is_deposed || silent_for >= silence_max || waited >= wait_max {
                abandoned_links.push((link, waited));
            }
        }

        for (link, waited) in abandoned_links {
            let error = abandon::<Produce>(&self.client, link.node, waited);
            self.on_down(link, &error, Effect::Unknown);
        }
    }

    /// Whether, according to the current metadata, another node leads a partition of the request
    /// sent to this node.
    fn is_deposed(&self, node: NodeId, oldest: &InFlightRequest) -> bool {
        oldest.batches.iter().any(|(key, _)| {
            let Some(partition) = self.partitions.get(key) else { return false };
            let leader = self.client.view.leader(&partition.buffer.topic.name, key.partition);
            leader.is_some_and(|leader| leader != node)
        })
    }
}

/// Whether to check for another leader. The stream stays open unless there is one.
fn is_suspect(is_connecting: bool, silent_for: Duration, waited: Duration) -> bool {
    let overdue_after = if is_connecting { CONNECT_OVERDUE_AFTER } else { OVERDUE_AFTER };
    silent_for >= UNRESPONSIVE_AFTER || waited >= overdue_after
}

/// Whether the leader may have changed after this error. Besides the routing errors, there are two:
/// a node with a full disk transfers its leaderships, and a leader that cannot reach a quorum may
/// have been replaced without knowing it.
fn may_change_leader(code: ErrorCode) -> bool {
    code.is_routing() || matches!(code, ErrorCode::StorageFull | ErrorCode::NotEnoughReplicas)
}

fn stored_from_proto(result: v1::ProduceResult, address: &str) -> Result<Stored, Error> {
    match result.error {
        Some(error) => Err(Error::from_proto(error, address)),
        None => Ok(Stored {
            base_offset: result.base_offset,
            is_duplicate: result.is_duplicate,
            log_append_time: result.log_append_time_ms.map(TimestampMs::new),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_suspect_sooner_while_it_opens() {
        for (is_connecting, waited_ms, expected) in
            [(true, 499, false), (true, 500, true), (false, 1_999, false), (false, 2_000, true)]
        {
            let waited = Duration::from_millis(waited_ms);
            assert_eq!(is_suspect(is_connecting, waited, waited), expected, "{waited:?}");
        }
    }
}
