//! Commands and their replies. The order of variants and fields is persisted
//! (`docs/formats/queues.md`).

use std::time::Duration;

use quipu_types::queue::{QueueId, QueueSettings, SettleOutcome, Verdict};
use quipu_types::{Offset, TimestampMs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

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
    /// If the cursor is at `from`, adds the entries and moves it to `to`, or to the first entry that
    /// does not fit.
    Admit { queue: QueueId, from: Offset, to: Offset, entries: Vec<Admitted> },
    /// Locks the ready records with the lowest offsets. The first may exceed `bytes_max`.
    Receive { queue: QueueId, now: TimestampMs, rules: Rules, records_max: u32, bytes_max: u32 },
    /// Applies verdicts, in order.
    Settle { queue: QueueId, now: TimestampMs, rules: Rules, settlements: Vec<Settlement> },
    /// Withdraws a record with the due time `due` from all of these queues, or from none.
    Cancel { queues: Vec<QueueId>, offset: Offset, due: TimestampMs },
}

/// What a queue keeps of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    pub offset: Offset,
    pub visible_at: TimestampMs,
    /// The hash of the record's key, or 0 if the record need not wait for any other.
    pub key_hash: u32,
    pub bytes: u32,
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

/// The result of a [`Command`]. Only `Done`, `Received` and `Settled` follow a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The command does not match the counter, the cursor or the log.
    Stale,
    /// The partition has reached one of its limits on queues and entries.
    Full,
    /// The record to cancel may have been delivered.
    TooLate,
    /// The queue has not been created in this partition yet, or was removed.
    UnknownQueue,
    /// The records that were locked, in offset order.
    Received(Vec<Delivery>),
    /// The outcome of each settlement, in the order of the command.
    Settled(Vec<SettleOutcome>),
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

impl Command {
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
    postcard::to_extend(value, Vec::new()).expect("every length is known")
}

fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .expect("every length is known")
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
