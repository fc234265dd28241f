//! Handling of produce responses, broken streams and unresponsive servers.

use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId, ProducerId, Retry, TimestampMs};

use super::super::delivery::Stored;
use super::super::queue::AttemptResult;
use super::invalid::InvalidRecords;
use super::node::InFlightRequest;
use super::{GRACE, Key, Sender, UNRESPONSIVE_AFTER, with_effect};
use crate::Error;
use crate::link::{LinkEvent, LinkId, Produce, abandon};

/// Number of attempts for an unknown topic. A node may briefly not know a topic that was just
/// created.
const UNKNOWN_TOPIC_ATTEMPTS: u32 = 7;

impl Sender {
    pub(super) fn on_event(&mut self, event: LinkEvent<v1::ProduceResponse>) {
        match event {
            LinkEvent::Response { link, address, response } => {
                self.on_response(link, &address, response)
            }
            LinkEvent::Down { link, error, has_sent, .. } => self.on_down(link, &error, has_sent),
            LinkEvent::Expiring { .. } => {}
        }
    }

    fn on_response(&mut self, link: LinkId, address: &str, response: v1::ProduceResponse) {
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }
        let Some(unanswered) = node.unanswered.remove(&response.request_id) else { return };

        node.link.succeeded();
        node.answered_at = self.inbox.now();

        let whole = response.error.map(|error| Error::from_proto(error, address));
        let mut results = response.results.into_iter();
        for (key, number) in unanswered.batches {
            #[cfg(feature = "sim")]
            if quipu_failpoint::is_planted("plant.client.results-swapped") {
                results.as_mut_slice().reverse();
            }
            let result = match (&whole, results.next()) {
                (Some(error), _) => Err(error.clone()),
                (None, Some(result)) => {
                    if self.resend_valid(key, number, link, &result, address) {
                        continue;
                    }
                    if result.is_expired {
                        self.warn_of_expired(key);
                    }
                    stored(result, address)
                }
                (None, None) => {
                    Err(Error::stream_ended("produce to", address, "a batch has no result"))
                }
            };
            self.settle(key, number, link, result);
        }
    }

    /// If the server named invalid records, removes them from their batch. Returns whether the rest of
    /// the batch is resent.
    fn resend_valid(
        &mut self,
        key: Key,
        number: u64,
        link: LinkId,
        result: &v1::ProduceResult,
        address: &str,
    ) -> bool {
        // The transaction is aborted in any case.
        if self.config.transactional.is_some() {
            return false;
        }

        let stops = self.config.stops_at_failure;
        let Some(invalid) = InvalidRecords::of(result, address, stops) else { return false };
        let Some(partition) = self.partitions.get_mut(&key) else { return false };
        let queue = &mut partition.queue;
        if !queue.shorten(number, link, |batch, earlier| batch.shorten(&invalid, earlier)) {
            return false;
        }

        queue.record_result::<Stored>(number, link, AttemptResult::Again(Effect::None));
        self.ready.push_back(key);
        true
    }

    /// Warns, once per topic, that retention will soon delete the events that were just stored.
    fn warn_of_expired(&self, key: Key) {
        let Some(partition) = self.partitions.get(&key) else { return };
        let topic = &partition.buffer.topic;
        if topic.is_first_expired() {
            tracing::warn!(
                "events for topic {:?} are older than its retention and will be deleted soon \
                 after they are stored; check the clock of this machine",
                topic.name
            );
        }
    }

    /// Handles the result of one batch.
    fn settle(&mut self, key: Key, number: u64, link: LinkId, result: Result<Stored, Error>) {
        let now = self.inbox.now();
        let Some(partition) = self.partitions.get_mut(&key) else { return };
        let verdict = match result {
            Ok(stored) => {
                partition.succeeded();
                // The error is not the cause of a later stall. A transaction keeps it, because it
                // fails with that error if an earlier batch has left a gap.
                if self.config.transactional.is_none() {
                    partition.last_error = None;
                }
                self.stored_at = now;
                AttemptResult::Stored(stored)
            }
            Err(error) => self.classify_error(key, now, error),
        };

        let gone = match &verdict {
            AttemptResult::Refused(error) if error.is_not_found() => Some(error.clone()),
            AttemptResult::Refused(_)
            | AttemptResult::Stored(_)
            | AttemptResult::SequenceUsed(..)
            | AttemptResult::Again(_)
            | AttemptResult::Gap(_) => None,
        };

        let Some(partition) = self.partitions.get_mut(&key) else { return };
        if let Some(settled) = partition.queue.record_result(number, link, verdict) {
            partition.settle(&self.inbox, settled, self.config.delivery_timeout);
        }
        if let Some(error) = gone {
            self.refuse_all(key, |effect| with_effect(error.clone(), effect));
        }
        self.ready.push_back(key);
    }

    /// Classifies an error for the batch, and updates the partition's state and the cached
    /// metadata.
    fn classify_error(&mut self, key: Key, now: Duration, error: Error) -> AttemptResult<Stored> {
        let partition = self.partitions.get_mut(&key).expect("looked up by the caller");
        let client = &self.client;
        let view = &client.view;
        let name = partition.buffer.topic.name.clone();
        let effect = error.effect();
        let code = error.code();

        if code == Some(ErrorCode::DuplicateSequence) {
            partition.succeeded();
            let stored = Stored { base_offset: None, is_duplicate: true, log_append_time: None };
            return AttemptResult::SequenceUsed(stored, error);
        }
        // The client now logs in as another principal than the one that received the producer id.
        let may_be_foreign = error.is_denied() && self.config.transactional.is_none();
        let foreign = if may_be_foreign { error.number("producer") } else { None };
        if let Some(id) = foreign.map(|id| ProducerId::new(id.cast_signed())) {
            partition.last_identity.take_if(|(last, _)| *last == id);
            self.identities.forget(id);
        }
        let is_gap = foreign.is_some()
            || matches!(code, Some(ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer));
        if is_gap && effect == Effect::None {
            partition.failed(now, Duration::ZERO, error.clone());
            return AttemptResult::Gap(error);
        }

        let is_unknown_topic = error.is_not_found();
        if is_unknown_topic && partition.attempts.failures < UNKNOWN_TOPIC_ATTEMPTS {
            partition.failed(now, Duration::ZERO, error);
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
                view.set_leader(&name, key.1, leader);
                partition.redirected(now, leader, error);
                AttemptResult::Again(effect)
            }
            Retry::After(pause) => {
                // Errors after which the leader may have changed. These are the routing errors and
                // two others. A node with a full disk transfers its leaderships. A leader that
                // cannot reach a quorum may have been replaced without knowing it.
                let may_move = |code: ErrorCode| {
                    code.is_routing()
                        || matches!(code, ErrorCode::StorageFull | ErrorCode::NotEnoughReplicas)
                };
                if code.is_some_and(may_move) {
                    partition.forget_leader();
                    client.want_refresh();
                }
                if code == Some(ErrorCode::PartitionNotReady) {
                    partition.awaits(now, pause, error);
                } else {
                    partition.failed(now, pause, error);
                }
                AttemptResult::Again(effect)
            }
        }
    }

    /// Handles the end of a stream. Its in-flight batches return to their queues.
    fn on_down(&mut self, link: LinkId, error: &Error, has_sent: bool) {
        let now = self.inbox.now();
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }

        let effect = if has_sent { Effect::Unknown } else { Effect::None };
        let (sent, waiting) = node.close(now, error);
        self.ready.extend(waiting);

        for key in sent {
            let Some(partition) = self.partitions.get_mut(&key) else { continue };
            #[cfg(feature = "sim")]
            if quipu_failpoint::is_planted("plant.client.lost-without-effect") {
                partition.queue.stream_lost(link, Effect::None);
            }
            partition.queue.stream_lost(link, effect);
            partition.last_error = Some(error.clone());
            self.ready.push_back(key);
            if error.is_denied() {
                self.refuse_all(key, |effect| with_effect(error.clone(), effect));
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
    pub(super) fn check_unresponsive(&mut self, now: Duration) {
        let answer_due = self.request_timeout() + GRACE;
        let delivery_due = self.config.delivery_timeout + GRACE;
        let mut given_up = Vec::new();
        for node in self.nodes.values() {
            let (Some(link), Some(oldest)) = (node.link.id(), node.oldest()) else { continue };
            let silent = now.saturating_sub(oldest.sent_at.max(node.answered_at));
            let waited = now.saturating_sub(oldest.sent_at);
            if silent >= UNRESPONSIVE_AFTER {
                self.client.want_refresh();
            }
            let is_deposed = silent >= UNRESPONSIVE_AFTER && self.is_deposed(link.node, oldest);
            if is_deposed || silent >= answer_due || waited >= delivery_due {
                given_up.push((link, waited));
            }
        }

        for (link, waited) in given_up {
            self.on_down(link, &abandon::<Produce>(&self.client, link.node, waited), true);
        }
    }

    /// Whether, according to the current metadata, another node leads a partition of the request
    /// sent to this node.
    fn is_deposed(&self, node: NodeId, oldest: &InFlightRequest) -> bool {
        oldest.batches.iter().any(|(key, _)| {
            let partition = self.partitions.get(key);
            let name = partition.map(|partition| &partition.buffer.topic.name);
            let leader = name.and_then(|name| self.client.view.leader(name, key.1));
            leader.is_some_and(|leader| leader != node)
        })
    }
}

fn stored(result: v1::ProduceResult, address: &str) -> Result<Stored, Error> {
    match result.error {
        Some(error) => Err(Error::from_proto(error, address)),
        None => Ok(Stored {
            base_offset: result.base_offset,
            is_duplicate: result.is_duplicate,
            log_append_time: result.log_append_time_ms.map(TimestampMs::new),
        }),
    }
}
