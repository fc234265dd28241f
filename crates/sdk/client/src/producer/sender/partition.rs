//! Per-partition state of the sender: the queue, the leader and the retry state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_compression as compression;
use quipu_types::record::{Codec, ValidatedBatch};
use quipu_types::{Effect, NodeId, ProducerEpoch, ProducerId};

use super::super::TimeoutError;
use super::super::buffer::{Buffer, OpenBatch};
use super::super::builder::Config;
use super::super::delivery::{BatchResult, BatchResultSender, Stored};
use super::super::inbox::Inbox;
use super::super::queue::{Outcome, Queue, Settled};
use super::attempts::Attempts;
use super::invalid::{InvalidRecords, Removed};
use super::packing::AdaptiveCompression;
use crate::Error;
use crate::link::LinkId;
use crate::trace::SpanContext;

/// A closed batch that is being delivered.
#[derive(Debug)]
pub(super) struct Batch {
    id: u64,
    result_sender: BatchResultSender,
    reserved_bytes: usize,
    records: u32,
    pub(super) opened_at: Duration,
    /// Span of the first record with a sampled trace.
    span: Option<SpanContext>,
    /// The encoded batch, or `None` if it will never be sent.
    bytes: Option<ValidatedBatch>,
    removed: Removed,
}

impl Batch {
    /// Closes an open batch. If compression fails, the batch is returned with the error so that the
    /// caller can fail it.
    pub(super) fn finish(open: OpenBatch, codec: Codec) -> Result<Self, Box<(Self, Error)>> {
        let (builder, batch) = Self::split(open);
        match compression::finish(builder, codec) {
            Ok(bytes) => Ok(Self { bytes: Some(bytes), ..batch }),
            Err(error) => Err(Box::new((batch, Error::invalid(error.to_string())))),
        }
    }

    /// An open batch that will never be sent.
    pub(super) fn unsent(open: OpenBatch) -> Self {
        let (_builder, batch) = Self::split(open);
        batch
    }

    fn split(open: OpenBatch) -> (quipu_types::record::BatchBuilder, Self) {
        let batch = Self {
            id: open.id,
            result_sender: open.result_sender,
            reserved_bytes: open.reserved_bytes,
            records: open.builder.record_count(),
            opened_at: open.opened_at,
            span: open.span,
            bytes: None,
            removed: Removed::default(),
        };
        (open.builder, batch)
    }

    pub(super) fn records(&self) -> u32 {
        self.records
    }

    /// Size on the wire, or 0 for a batch that will never be sent.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.as_ref().map_or(0, |batch| batch.bytes().len())
    }

    /// Removes the invalid records, and returns the number of remaining records. Returns `None` if
    /// there is nothing to resend. `earlier_effect` is the effect of the batch's earlier attempts.
    pub(super) fn shorten(
        &mut self,
        invalid: &InvalidRecords,
        earlier_effect: Effect,
    ) -> Option<u32> {
        let rest = self.removed.remove(self.bytes.as_ref()?, invalid, earlier_effect)?.batch;
        let records = rest.as_ref().map(ValidatedBatch::record_count);
        self.records = records.unwrap_or(0);
        self.bytes = rest;
        records
    }

    /// Notifies all waiting callers and releases the reserved memory.
    pub(super) fn settle(self, inbox: &Inbox, buffer: &Buffer, outcome: Result<Stored, Error>) {
        let metrics = &buffer.topic.metrics;
        // An offset shows that this version of the batch was stored under its sequence, and therefore
        // that no earlier version, which still had the removed records, was stored.
        let is_exact = outcome.as_ref().is_ok_and(|stored| stored.base_offset.is_some())
            && self.bytes.is_some_and(|batch| batch.header().is_idempotent());
        let result = BatchResult { outcome, removed: self.removed.finish(is_exact) };

        if let Some(error) = result.first_error() {
            inbox.record_failure(error);
        }
        for (_, error) in result.removed.as_deref().unwrap_or_default() {
            metrics.record_failed(1, error.label());
        }
        match &result.outcome {
            Ok(_) => {
                let duration = inbox.now().saturating_sub(self.opened_at);
                metrics.record_stored(u64::from(self.records), duration);
            }
            Err(error) => metrics.record_failed(u64::from(self.records), error.label()),
        }

        // If no caller is waiting, the outcome appears only in the metrics.
        let _ = self.result_sender.send(result);
        inbox.record_settled(self.id, self.reserved_bytes);
    }
}

/// A batch as it goes into a request.
pub(super) struct OutgoingBatch {
    /// Its number in the partition's queue.
    pub(super) number: u64,
    /// Its bytes, with the producer fields set.
    pub(super) records: Bytes,
    pub(super) span: Option<SpanContext>,
}

/// A partition that records were enqueued for.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) buffer: Arc<Buffer>,
    pub(super) queue: Queue<Batch, LinkId>,
    /// The current leader. It is kept until it fails, because metadata that arrives in the meantime
    /// may be stale.
    pub(super) leader: Option<NodeId>,
    /// The leader at the last failure. Metadata that names the same node does not trigger an early
    /// retry.
    pub(super) failed_leader: Option<NodeId>,
    /// The producer id and epoch used last.
    pub(super) last_identity: Option<(ProducerId, ProducerEpoch)>,
    pub(super) attempts: Attempts,
    pub(super) packing: AdaptiveCompression,
    pub(super) last_error: Option<Error>,
}

impl Partition {
    pub(super) fn new(buffer: Arc<Buffer>, config: &Config) -> Self {
        Self {
            buffer,
            queue: Queue::new(config.max_in_flight, config.is_idempotent),
            leader: None,
            failed_leader: None,
            last_identity: None,
            attempts: Attempts::default(),
            packing: AdaptiveCompression::default(),
            last_error: None,
        }
    }

    /// Human-readable name, such as `fees/3`.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.buffer.topic.name, self.buffer.partition)
    }

    /// The next batch to send on `route`, which then counts as in flight.
    pub(super) fn take_next(
        &mut self,
        route: LinkId,
        is_transactional: bool,
    ) -> Option<OutgoingBatch> {
        let sending = self.queue.take_next(route)?;
        let bytes = sending.batch.bytes.as_mut().expect("batches in the queue are finished");
        if let Some(fields) = sending.producer_fields {
            let header = bytes.header();
            let is_stamped = header.producer_id == fields.id
                && header.producer_epoch == fields.epoch
                && header.base_sequence == fields.sequence;
            if !is_stamped {
                bytes
                    .set_producer(fields.id, fields.epoch, fields.sequence)
                    .expect("the server issues non-negative ids");
            }
        }

        if is_transactional && !bytes.header().is_transactional() {
            bytes.set_transactional();
        }
        Some(OutgoingBatch {
            number: sending.number,
            records: bytes.bytes().clone(),
            span: sending.batch.span,
        })
    }

    /// Records a failed attempt; see [`Attempts::record_failure`].
    pub(super) fn record_failure(&mut self, now: Duration, at_least: Duration, error: Error) {
        self.attempts.record_failure(now, at_least);
        self.last_error = Some(error);
    }

    /// Records a `PARTITION_NOT_READY` error; see [`Attempts::record_not_ready`].
    pub(super) fn record_not_ready(&mut self, now: Duration, pause: Duration, error: Error) {
        self.attempts.record_not_ready(now, pause);
        self.last_error = Some(error);
    }

    /// Records that a batch for the node `sent_to` was redirected to `leader`. The two are the same
    /// if the leader's address reaches another node.
    pub(super) fn record_redirect(
        &mut self,
        now: Duration,
        sent_to: NodeId,
        leader: NodeId,
        error: Error,
    ) {
        // An earlier batch may have got the same redirect while this batch was in flight. Count
        // that redirect only once.
        let is_counted = self.leader == Some(leader) && sent_to != leader;
        if !is_counted {
            self.attempts.record_redirect(now);
            self.last_error = Some(error);
            self.leader = Some(leader);
        }
    }

    /// Forgets the leader after a failure. The next attempt looks it up in the cached metadata.
    pub(super) fn forget_leader(&mut self) {
        if let Some(leader) = self.leader.take() {
            self.failed_leader = Some(leader);
        }
    }

    pub(super) fn record_success(&mut self) {
        self.failed_leader = None;
        self.attempts = Attempts::default();
    }

    pub(super) fn settle(
        &self,
        inbox: &Inbox,
        settled: Settled<Batch, Stored>,
        delivery_timeout: Duration,
    ) {
        let outcome = match settled.outcome {
            Outcome::Stored(stored) => Ok(stored),
            Outcome::Refused(error) => Err(error),
            Outcome::Expired(effect) => {
                Err(self.timeout_error(effect, settled.attempts, delivery_timeout))
            }
        };
        settled.batch.settle(inbox, &self.buffer, outcome);
    }

    pub(super) fn timeout_error(&self, effect: Effect, attempts: u32, waited: Duration) -> Error {
        Error::timeout(TimeoutError {
            action: format!("deliver to {}", self.name()),
            waited,
            attempts,
            effect,
            last: self.last_error.clone(),
        })
    }
}
