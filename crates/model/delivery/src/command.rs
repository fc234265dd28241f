//! Commands and their replies. The order of variants and fields is persisted
//! (`docs/formats/queues.md`).

use std::ops::Range;
use std::time::Duration;

use quipu_types::queue::{
    QueueId, QueueSettings, ReviseOutcome, SettleOutcome, TicketHash, Verb, Verdict,
};
use quipu_types::{Offset, TimestampMs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::counts::Counts;
use crate::waiting::{Delays, DueKey, Parked};

/// The `key_hash` of a record that has no order. No key has this hash.
pub(crate) const NO_KEY: u32 = 0;
/// How far the pause after a nack varies in each direction, in thousandths.
const JITTER_PER_MILLE: u64 = 200;

/// A change to the queues of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the listed queues that are missing, and removes the queues that are not listed. It
    /// is rejected as stale unless `counter` equals the partition's `Queues::counter`. A start
    /// offset outside the log is clamped to the log.
    Sync { counter: u64, queues: Vec<(QueueId, Offset)> },
    /// Adds all of its entries and advances the queue's sources, or changes nothing.
    Admit(Box<Admit>),
    /// Locks the records that have been ready longest. The first may exceed `bytes_max`.
    Receive { queue: QueueId, now: TimestampMs, rules: Rules, records_max: u32, bytes_max: u32 },
    /// Applies verdicts, in order.
    Settle { queue: QueueId, now: TimestampMs, rules: Rules, settlements: Vec<Settlement> },
    /// Withdraws delayed records, each named with its due time, from all present and future queues.
    /// If one of them may have been admitted, it withdraws none.
    Cancel { now: TimestampMs, targets: Vec<(TimestampMs, Target)> },
    /// Applies an operator's verb to records.
    Revise(Box<Revise>),
    /// Replaces the entries with the longest pauses by a marker.
    Postpone { queue: QueueId, now: TimestampMs },
    /// Moves the cursor back to `to`. It is stale unless `epoch` equals `Queue::epoch`.
    Reset { queue: QueueId, epoch: u64, now: TimestampMs, to: Offset },
    /// Drops the records below `end`, except those that are due after `due_by`.
    Purge { queue: QueueId, epoch: u64, end: Offset, due_by: Option<TimestampMs> },
    /// Stores the result of a census.
    Recount(Box<Recount>),
    /// Appends cancellations again. It is stale if their markers have been renewed.
    Renew(Box<Renewal>),
}

/// The records that a cancellation names, among those with one due time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Ticket(TicketHash),
    Offset(Offset),
}

/// The result of an [`Admission`](crate::Admission).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admit {
    pub queue: QueueId,
    pub version: u64,
    pub now: TimestampMs,
    /// The new cursor.
    pub to: Offset,
    pub entries: Vec<Admitted>,
    /// The keys whose parked records have changed. Those without any are no longer parked.
    pub(crate) parked: Vec<(u32, Option<Parked>)>,
    /// The parked records that the sweep did not find, because they were trimmed.
    pub(crate) lost: u64,
    pub(crate) due: Option<DueStep>,
    /// The delays that the cursor has passed over.
    pub(crate) passed: Option<Delays>,
    /// Their number, less the delays that the due cursor has admitted.
    pub(crate) balance: Counts,
}

/// How far an admission has followed the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DueStep {
    pub(crate) cursor: DueKey,
    /// The new [`Delays::next`]. It is [`DueKey::END`] if no delay is left.
    pub(crate) next: DueKey,
}

/// The result of a [`Reviser`](crate::Reviser).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revise {
    pub queue: QueueId,
    pub(crate) version: u64,
    pub(crate) now: TimestampMs,
    pub(crate) rules: Rules,
    pub verb: Verb,
    pub(crate) includes_locked: bool,
    /// Each record, with the source that would admit it. An entry or a settled record has none.
    pub(crate) records: Vec<(Admitted, Option<Source>)>,
}

/// What gives a waiting record its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Due,
    Sweep,
    Cursor,
}

/// The result of a [`Census`](crate::Census).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recount {
    pub(crate) queues: Vec<Counted>,
}

/// The cancellations among `offsets` that must outlast a trim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    pub(crate) now: TimestampMs,
    pub offsets: Range<Offset>,
    /// How many cancellations earlier renewals have appended among `offsets`.
    pub(crate) replaced: u64,
    pub(crate) targets: Vec<(TimestampMs, Target)>,
    /// How many renewed cancellations the partition has beyond its limit.
    #[serde(skip)]
    pub(crate) excess: u64,
    /// How many cancellations are left out although their tickets may be valid.
    #[serde(skip)]
    pub forgotten: usize,
}

/// What a census has found for one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    pub(crate) queue: QueueId,
    pub(crate) epoch: u64,
    pub(crate) version: u64,
    /// [`Delays::from`] before and after the census.
    pub(crate) old_from: Offset,
    pub(crate) from: Offset,
    pub(crate) has_delays: bool,
    /// The queue's total of trimmed delays.
    pub(crate) lost_delays: u64,
    /// The delays that the census has found, less the balance at its start.
    pub(crate) correction: Counts,
}

/// What a queue keeps of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    pub offset: Offset,
    pub visible_at: TimestampMs,
    /// The hash of the record's key, or 0 if the record need not wait for any other.
    pub key_hash: u32,
    pub bytes: u32,
    /// The record's due time, or else its timestamp, in seconds.
    pub since: u32,
    /// The deliveries before the record was postponed.
    pub deliveries: u16,
}

/// The settings that apply needs. They are part of the command, because replicas learn of a change
/// to the metadata at different times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    pub(crate) lock_ms: u64,
    deliveries_max: Option<u32>,
    first_pause_ms: u64,
    longest_pause_ms: u64,
}

/// A verdict on one locked record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub offset: Offset,
    pub lock: u64,
    pub verdict: Verdict,
    /// How long to hide the record, in milliseconds. With `None`, a nack uses the pause from the
    /// queue's settings, and a defer does not pause.
    pub pause_ms: Option<u64>,
}

/// The result of a [`Command`]. Only `Done`, `Received`, `Settled` and `Revised` follow a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The command does not match the counter, the version, the epoch or the log.
    Stale,
    /// The partition has reached one of its limits on queues and entries.
    Full,
    /// The record to cancel may have been delivered.
    TooLate,
    /// The queue has not been created in this partition yet, or was removed.
    UnknownQueue,
    /// The records that were locked, in offset order.
    Received(Vec<Delivery>),
    /// The outcome of each settlement, in the order of the command. A client gets them only after
    /// [`Queues::settle_check`](crate::Queues::settle_check).
    Settled(Vec<SettleOutcome>),
    /// The outcomes of the first records, as far as their entries fit, and the locks on those that
    /// the caller must dead-letter.
    Revised {
        outcomes: Vec<ReviseOutcome>,
        locked: Vec<Delivery>,
    },
}

/// A record that was locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub offset: Offset,
    /// The id of the lock, which is never 0. All records of one reply have the same lock.
    pub lock: u64,
    /// How often the record has been delivered. This delivery counts, unless the record is
    /// exhausted.
    pub deliveries: u32,
    /// The receiver must store a dead letter instead of handling the record.
    pub is_exhausted: bool,
    /// Whether the record is delivered alone in its reply, because it may have crashed earlier
    /// receivers.
    pub is_alone: bool,
}

/// Why bytes are not a command, a reply or a state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    #[error("the bytes are malformed, or were written by a newer release")]
    Malformed,
    #[error("the state of the queues contradicts the log or exceeds a bound")]
    Inconsistent,
}

impl From<&QueueSettings> for Rules {
    fn from(settings: &QueueSettings) -> Self {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            lock_ms: ms(settings.lock),
            deliveries_max: settings.max_deliveries,
            first_pause_ms: ms(settings.first_pause),
            longest_pause_ms: ms(settings.longest_pause),
        }
    }
}

impl Rules {
    pub(crate) fn is_limit_reached(self, deliveries: u16) -> bool {
        self.deliveries_max.is_some_and(|limit| u32::from(deliveries) >= limit)
    }

    /// The pause after a nack. A hash varies it by ±20 %, equally on every replica, so that records
    /// that failed together are not retried together.
    pub(crate) fn pause_ms(self, offset: Offset, deliveries: u16) -> u64 {
        let factor = 2_u64.saturating_pow(deliveries.saturating_sub(1).into());
        let pause_ms = self.first_pause_ms.saturating_mul(factor).min(self.longest_pause_ms);
        let hash = crc32c::crc32c_append(deliveries.into(), &offset.get().to_be_bytes());
        let per_mille = 1_000 - JITTER_PER_MILLE + u64::from(hash) % (2 * JITTER_PER_MILLE + 1);
        pause_ms.saturating_mul(per_mille) / 1_000
    }
}

impl Revise {
    pub fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.records.iter().map(|(record, _)| record.offset)
    }
}

impl Command {
    /// A command that only adds entries and moves the cursor, for tests.
    #[must_use]
    pub fn admit(
        queue: QueueId,
        version: u64,
        now: TimestampMs,
        to: Offset,
        entries: Vec<Admitted>,
    ) -> Self {
        Self::Admit(Box::new(Admit { queue, version, now, to, entries, ..Admit::default() }))
    }

    /// Whether applying the command can append a marker to the log.
    #[must_use]
    pub fn may_append(&self) -> bool {
        match self {
            Self::Cancel { .. } | Self::Revise(_) | Self::Postpone { .. } => true,
            Self::Renew(renewal) => !renewal.targets.is_empty(),
            Self::Sync { .. }
            | Self::Recount(_)
            | Self::Admit(_)
            | Self::Receive { .. }
            | Self::Settle { .. }
            | Self::Reset { .. }
            | Self::Purge { .. } => false,
        }
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// The length of [`Self::encode`].
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        encoded_bytes(self)
    }

    /// # Errors
    /// [`Undecodable`]. Every command that decodes is safe to apply.
    pub fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        decode(bytes)
    }
}

impl Reply {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// # Errors
    /// [`Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        decode(bytes)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("every length is known")
}

fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).expect("every length is known")
}

/// Decodes a value, and requires that encoding it again would give the same length. That rejects
/// trailing bytes, padded numbers and repeated map keys, all of which postcard accepts.
pub(crate) fn decode<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Result<T, Undecodable> {
    let value: T = postcard::from_bytes(bytes).map_err(|_| Undecodable::Malformed)?;
    if encoded_bytes(&value) != bytes.len() {
        return Err(Undecodable::Malformed);
    }
    Ok(value)
}
