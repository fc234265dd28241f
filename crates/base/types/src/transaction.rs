//! What a transaction's coordinator sends to its *participants*: the partitions that it writes to,
//! and the groups whose positions it changes (docs/adr/2026-12-30-transactions.md).

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use crate::{ProducerEpoch, ProducerId, ShardId, TimestampMs};

/// Identifies one transaction. A producer's next transaction is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransactionKey {
    pub producer: ProducerId,
    /// Rises with each transaction of a transactional id.
    pub number: u64,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionResult {
    /// None of its records and positions take effect.
    Abort,
    /// All records and positions of the transaction take effect.
    Commit,
}

/// What a participant knows about a transaction that has not ended there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Enlistment {
    pub key: TransactionKey,
    /// The only producer epoch that may write in the transaction.
    pub epoch: ProducerEpoch,
    /// The shard that stores the transaction's state.
    pub coordinator: ShardId,
}

/// A command from a transaction's coordinator to a participant. Any command may arrive late or more
/// than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParticipantCommand {
    /// Accept the transaction's writes. It aborts an earlier transaction of the same producer, and is
    /// rejected if a later one is enlisted or the participant has too many transactions.
    Enlist(Enlistment),
    /// End the transaction. It changes nothing unless exactly this transaction is enlisted.
    End(TransactionKey, TransactionResult),
}

/// The first byte of an encoded command. Persisted; never reuse.
const ENLIST: u8 = 1;
const ABORT: u8 = 2;
const COMMIT: u8 = 3;

impl TransactionKey {
    /// When the transaction began. A coordinator uses its time as the number, unless that is not
    /// above the previous number. The result is then later than the real time.
    #[must_use]
    pub fn began_at(self) -> TimestampMs {
        TimestampMs::new(i64::try_from(self.number).unwrap_or(i64::MAX))
    }

    /// The size of the encoding.
    pub const BYTES: usize = 16;

    /// Whether the producer id is valid, that is, not negative. `Deserialize` must not check this,
    /// because the replicated command that stages positions contains whatever producer id a client
    /// sent.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        self.producer.get() >= 0
    }

    /// Appends the encoding.
    pub fn put(self, bytes: &mut impl BufMut) {
        bytes.put_i64(self.producer.get());
        bytes.put_u64(self.number);
    }

    /// Reads a key from the front; `None` if the bytes end early or the producer id is negative.
    pub fn take(bytes: &mut impl Buf) -> Option<Self> {
        let producer = ProducerId::new(bytes.try_get_i64().ok().filter(|id| *id >= 0)?);
        Some(Self { producer, number: bytes.try_get_u64().ok()? })
    }
}

impl TransactionResult {
    /// `commit` or `abort`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Abort => "abort",
            Self::Commit => "commit",
        }
    }
}

impl Enlistment {
    /// The size of the encoding.
    pub const BYTES: usize = TransactionKey::BYTES + size_of::<i16>() + size_of::<u32>();

    /// Appends the encoding.
    pub fn put(self, bytes: &mut impl BufMut) {
        self.key.put(bytes);
        bytes.put_i16(self.epoch.get());
        bytes.put_u32(self.coordinator.get());
    }

    /// Reads an enlistment from the front; `None` if the bytes end early or are invalid.
    pub fn take(bytes: &mut impl Buf) -> Option<Self> {
        let key = TransactionKey::take(bytes)?;
        let epoch = ProducerEpoch::new(bytes.try_get_i16().ok().filter(|epoch| *epoch >= 0)?);
        Some(Self { key, epoch, coordinator: ShardId::new(bytes.try_get_u32().ok()?) })
    }
}

impl ParticipantCommand {
    /// Whether [`Self::take`] accepts the command's encoding.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        match self {
            Self::Enlist(Enlistment { key, epoch, .. }) => key.is_valid() && epoch.get() >= 0,
            Self::End(key, _) => key.is_valid(),
        }
    }

    /// The size of the encoding.
    #[must_use]
    pub const fn encoded_bytes(self) -> usize {
        1 + match self {
            Self::Enlist(_) => Enlistment::BYTES,
            Self::End(..) => TransactionKey::BYTES,
        }
    }

    /// Appends the encoding that `docs/formats/bundle.md` describes.
    pub fn put(self, bytes: &mut impl BufMut) {
        match self {
            Self::Enlist(enlistment) => {
                bytes.put_u8(ENLIST);
                enlistment.put(bytes);
            }
            Self::End(key, result) => {
                bytes.put_u8(if result == TransactionResult::Commit { COMMIT } else { ABORT });
                key.put(bytes);
            }
        }
    }

    /// Reads a command from the front; `None` if the bytes end early or are invalid.
    pub fn take(bytes: &mut impl Buf) -> Option<Self> {
        match bytes.try_get_u8().ok()? {
            ENLIST => Enlistment::take(bytes).map(Self::Enlist),
            ABORT => Some(Self::End(TransactionKey::take(bytes)?, TransactionResult::Abort)),
            COMMIT => Some(Self::End(TransactionKey::take(bytes)?, TransactionResult::Commit)),
            _ => None,
        }
    }
}
