//! The settings of a producer: plain data that is validated once.

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::limits::{BATCH_BYTES_MAX, PRODUCER_BATCHES_KEPT};
use quipu_types::record::{Codec, FENCE_EPOCH, FENCE_KEY};
use quipu_types::{Acks, ProducerEpoch, ProducerId};

use super::{Handle, Inbox, Producer, sender};
use crate::call::Target;
use crate::clock::FOREVER;
use crate::record::NewRecord;
use crate::shared::Shared;
use crate::{Error, Result};

/// The settings of a producer. See [`ProducerBuilder`] for the meaning of each field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(super) acks: Acks,
    pub(super) linger: Duration,
    /// Whether a batch also lingers while the producer has no request in flight.
    pub(super) lingers_when_idle: bool,
    pub(super) batch_bytes: usize,
    /// Replaces `batch_bytes` in a partition with a backlog.
    pub(super) backlog_batch_bytes: usize,
    /// The codec for all batches. With `None`, the sender decides per batch whether to compress.
    pub(super) compression: Option<Codec>,
    pub(super) max_in_flight: usize,
    pub(super) buffer_bytes: usize,
    pub(super) delivery_timeout: Duration,
    pub(super) is_idempotent: bool,
    /// Maximum size of an event in bytes. With `None`, the topic's limit applies.
    pub(super) event_bytes_max: Option<usize>,
    pub(super) stops_at_failure: bool,
    /// The producer id and epoch, if the batches belong to transactions. The transaction
    /// coordinator has assigned them, so this producer never changes them.
    pub(super) transactional: Option<(ProducerId, ProducerEpoch)>,
    /// The id and epoch to start with, if they were requested before the producer started.
    pub(super) first_identity: Option<(ProducerId, ProducerEpoch)>,
}

/// Settings of a [`Producer`].
#[derive(Clone, Debug)]
#[must_use = "call build()"]
pub struct ProducerBuilder {
    client: Arc<Shared>,
    config: Config,
    /// Whether the producer is idempotent. If unset, this is derived from the acknowledgement
    /// level.
    idempotent: Option<bool>,
}

impl ProducerBuilder {
    pub(crate) fn new(client: Arc<Shared>) -> Self {
        let config = Config {
            acks: Acks::Quorum,
            linger: Duration::from_millis(5),
            lingers_when_idle: false,
            batch_bytes: 64 << 10,
            backlog_batch_bytes: 256 << 10,
            compression: None,
            max_in_flight: PRODUCER_BATCHES_KEPT,
            buffer_bytes: 32 << 20,
            delivery_timeout: Duration::from_secs(120),
            is_idempotent: true,
            event_bytes_max: None,
            stops_at_failure: false,
            transactional: None,
            first_identity: None,
        };
        Self { client, config, idempotent: None }
    }

    /// When an event counts as stored. Default: quorum. A topic may reject weaker levels.
    pub fn acks(self, acks: Acks) -> Self {
        Self { config: Config { acks, ..self.config }, ..self }
    }

    /// How long every batch waits for more events before it is sent. With zero, a batch is sent
    /// immediately, but events that arrive while earlier batches are in flight are still batched.
    ///
    /// By default, a batch waits only while an earlier request is in flight, and for at most 5 ms.
    /// A single event is thus sent immediately.
    pub fn linger(self, linger: Duration) -> Self {
        Self { config: Config { linger, lingers_when_idle: true, ..self.config }, ..self }
    }

    /// A batch that reaches this size is sent without lingering. Default: 64 KiB, and 256 KiB
    /// while the partition has a backlog.
    pub fn batch_bytes(self, bytes: usize) -> Self {
        Self {
            config: Config { batch_bytes: bytes, backlog_batch_bytes: bytes, ..self.config },
            ..self
        }
    }

    /// The compression codec for batches. Servers pass batches on unchanged.
    ///
    /// By default, LZ4 is used when it is worthwhile: for batches of at least 4 KiB, as long as it
    /// makes them an eighth smaller.
    pub fn compression(self, codec: Codec) -> Self {
        Self { config: Config { compression: Some(codec), ..self.config }, ..self }
    }

    /// Maximum number of in-flight batches per partition: 1 to 32, because servers remember that
    /// many batches to recognise a retry. Default: 32.
    pub fn max_in_flight(self, batches: usize) -> Self {
        Self { config: Config { max_in_flight: batches, ..self.config }, ..self }
    }

    /// Memory for unacknowledged events. When it is full, publishing waits. Default: 32 MiB.
    pub fn buffer_bytes(self, bytes: usize) -> Self {
        Self { config: Config { buffer_bytes: bytes, ..self.config }, ..self }
    }

    /// Timeout for the whole delivery of an event, including all retries. Default: 2 min. If it
    /// expires after the event was sent, the effect is unknown.
    pub fn delivery_timeout(self, timeout: Duration) -> Self {
        let delivery_timeout = timeout.min(FOREVER);
        Self { config: Config { delivery_timeout, ..self.config }, ..self }
    }

    /// Whether servers deduplicate retries. This is on by default with acknowledgement by a quorum.
    /// The weaker levels do not support it: their retries may store an event twice, and out of
    /// order unless [`Self::max_in_flight`] is 1.
    pub fn idempotent(self, is_idempotent: bool) -> Self {
        Self { idempotent: Some(is_idempotent), ..self }
    }

    /// The maximum size of an event. Default: the topic's limit (its `max-batch-bytes`). A value
    /// above that limit has no effect.
    pub fn event_bytes_max(self, bytes: usize) -> Self {
        Self { config: Config { event_bytes_max: Some(bytes), ..self.config }, ..self }
    }

    /// Whether the producer stops sending at the first failed event. Default: off, so later events
    /// are stored even if an earlier one is missing.
    ///
    /// If it is on, the producer closes itself at the first failure. Events that were not sent by
    /// then fail with [`Error::Closed`]. Events that were already sent are awaited, and each
    /// [`crate::Delivery`] reports whether its event is stored.
    pub fn stop_at_failure(self, stops: bool) -> Self {
        Self { config: Config { stops_at_failure: stops, ..self.config }, ..self }
    }

    /// Makes the producer write transactional batches with this id and epoch. It stops at the first
    /// failure, because continuing after a sequence gap needs a new epoch from the coordinator.
    pub(crate) fn transactional(mut self, id: ProducerId, epoch: ProducerEpoch) -> Self {
        self.config.transactional = Some((id, epoch));
        self.stop_at_failure(true)
    }

    /// As [`Self::build`], and also returns the producer id, by which the caller can recognize its
    /// records after a crash.
    #[doc(hidden)]
    pub async fn build_with_id(mut self) -> Result<(Producer, ProducerId)> {
        let request = v1::InitProducerRequest {};
        let (response, from) =
            self.client.call_on(Target::Any, "get a producer id", request).await?;
        let (id, epoch) = sender::parse_identity(&response, &from)?;
        self.config.first_identity = Some((id, epoch));
        Ok((self.build()?, id))
    }

    /// Fences a producer id in all partitions of a topic. Once this has succeeded, they store no
    /// further batch with that id. It can be repeated, and is denied for another principal's id.
    #[doc(hidden)]
    pub async fn fence(mut self, id: ProducerId, topic: &str) -> Result<()> {
        self.config.first_identity = Some((id, FENCE_EPOCH));
        let producer = self.idempotent(true).compression(Codec::None).build()?;
        let partitions = Box::pin(producer.prepare(topic)).await?;

        let mut deliveries = Vec::new();
        for partition in 0..partitions {
            let fence = NewRecord::tombstone(topic, FENCE_KEY).partition(partition);
            deliveries.push(Box::pin(producer.enqueue(fence)).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        Ok(())
    }

    /// Starts the producer. Call it within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Invalid`] when settings contradict each other.
    pub fn build(self) -> Result<Producer> {
        let is_quorum = self.config.acks == Acks::Quorum;
        if self.idempotent == Some(true) && !is_quorum {
            let acks = self.config.acks;
            return Err(Error::invalid(format!(
                "idempotent(true) needs acks quorum, not {acks}: a weaker level cannot tell \
                 whether the sequence has a gap"
            )));
        }
        let is_idempotent = self.idempotent.unwrap_or(is_quorum);
        let config = Config { is_idempotent, ..self.config };
        config.validate()?;

        let inbox = Arc::new(Inbox::new(config.buffer_bytes, config.stops_at_failure));
        sender::start(self.client.clone(), config, inbox.clone());
        Ok(Producer { handle: Arc::new(Handle { client: self.client, config, inbox }) })
    }
}

impl Config {
    /// Whether the producer must fail rather than change its id or epoch. Only the coordinator
    /// raises the epoch of a transactional id, and a fence would become an ordinary record.
    pub(super) fn has_fixed_identity(&self) -> bool {
        let sends_fences = self.first_identity.is_some_and(|(_, epoch)| epoch == FENCE_EPOCH);
        self.transactional.is_some() || sends_fences
    }

    fn validate(&self) -> Result<()> {
        let check_range = |name: &str, value: usize, min: usize, max: usize| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            Err(Error::invalid(format!("{name} is {value}; it must be {min} to {max}")))
        };

        let buffer_max = usize::try_from(u32::MAX).expect("u32 fits in usize");
        check_range("max_in_flight", self.max_in_flight, 1, PRODUCER_BATCHES_KEPT)?;
        check_range("batch_bytes", self.batch_bytes, 1, BATCH_BYTES_MAX)?;
        let event_bytes = self.event_bytes_max.unwrap_or(1);
        check_range("event_bytes_max", event_bytes, 1, BATCH_BYTES_MAX)?;
        check_range("buffer_bytes", self.buffer_bytes, event_bytes, buffer_max)?;

        if self.delivery_timeout <= self.linger {
            let Self { delivery_timeout, linger, .. } = self;
            return Err(Error::invalid(format!(
                "delivery_timeout {delivery_timeout:?} must be longer than linger {linger:?}"
            )));
        }
        Ok(())
    }
}
