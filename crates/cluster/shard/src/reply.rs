//! The reply that a state machine returns for a bundle, with the outcome of each command.
//!
//! A reply is never written to disk, but it is sent between nodes when a proposal was forwarded.
//! Its layout is therefore fixed too; see `docs/formats/bundle.md`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_partition::{AppendRefused, Appended};
use quipu_types::{LeaderEpoch, Offset, ProducerEpoch, Progress, Sequence, TimestampMs};

/// The only layout so far.
const VERSION: u8 = 1;
/// Bytes before the first outcome.
const HEADER_BYTES: usize = 4;
/// Bytes of every outcome.
const OUTCOME_BYTES: usize = 40;

/// Outcome kinds. On the wire; never reuse.
mod kind {
    pub(super) const APPENDED: u8 = 1;
    pub(super) const REFUSED: u8 = 2;
    pub(super) const UNKNOWN_PARTITION: u8 = 3;
    pub(super) const OPENED: u8 = 4;
    pub(super) const CLOSED: u8 = 5;
    pub(super) const TRIMMED: u8 = 6;
    pub(super) const GROUP: u8 = 7;
    pub(super) const IMPORTED: u8 = 8;
    pub(super) const SEALED: u8 = 9;
    pub(super) const MISPLACED: u8 = 10;
    pub(super) const CUT: u8 = 11;
    pub(super) const QUEUE: u8 = 12;
    pub(super) const TRANSACTION: u8 = 13;
}

/// Why an append was refused. On the wire; never reuse.
mod reason {
    pub(super) const OUT_OF_ORDER: u8 = 1;
    pub(super) const FENCED: u8 = 2;
    pub(super) const UNKNOWN_PRODUCER: u8 = 3;
    pub(super) const DUPLICATE: u8 = 4;
    pub(super) const SLOT_CHANGED: u8 = 5;
    pub(super) const NOT_IN_TRANSACTION: u8 = 6;
}

/// The outcome of one command. It is the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The batch is stored. Its offsets were assigned by this command or, if the command is a
    /// retry, by an earlier attempt.
    Appended(Appended),
    /// The producer's sequence or epoch was rejected, or the check did not hold.
    Refused(AppendRefused),
    /// The shard does not host the partition.
    UnknownPartition,
    /// The partition is hosted.
    Opened {
        /// Whether this command started hosting the partition.
        is_new: bool,
    },
    /// The partition is not hosted any more.
    Closed,
    /// The prefix was trimmed.
    Trimmed(Progress),
    /// The response of the consumer groups' state machine, opaque here.
    Group(Bytes),
    /// An encoded [`quipu_delivery::Reply`].
    Queue(Bytes),
    /// The partition has applied a command of a transaction's coordinator.
    Transaction {
        /// False if it did not enlist the transaction.
        is_accepted: bool,
    },
    /// The imported data is stored, by this command or an earlier one.
    Imported(Progress),
    /// There is a segment boundary at the high watermark.
    Cut(Progress),
    /// The partition is sealed and no longer changes.
    Sealed {
        /// The highest leader epoch that its batches can have.
        epoch: LeaderEpoch,
        /// The state from which the target shard continues, opaque here.
        state: Bytes,
    },
    /// The partition is hosted, but not in the stage that the command expects, because another
    /// command was applied first.
    Misplaced,
}

/// Why bytes cannot be decoded as a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReply {
    /// Written by a newer release, or empty.
    #[error("reply version is not supported")]
    Version,
    /// The length of the reply does not match its outcome count.
    #[error("reply has {found} bytes, its count requires {expected}")]
    Length {
        /// The size that the count requires.
        expected: usize,
        /// The actual size.
        found: usize,
    },
    /// An unknown kind of outcome.
    #[error("outcome kind {kind}, reason {reason} is not supported")]
    Kind {
        /// The kind byte.
        kind: u8,
        /// The reason byte.
        reason: u8,
    },
    /// Fields contradict each other.
    #[error("outcome has fields out of range")]
    Fields,
}

/// The fixed fields of an outcome; what they mean depends on the kind.
///
/// In order: kind, reason, flag, values.
type Fields = (u8, u8, bool, [u64; 4]);

/// Encodes the outcomes of a bundle, in the order of its commands.
///
/// # Panics
/// Panics if there are more than 65,535 outcomes. A bundle never has that many commands.
#[must_use]
pub fn encode(outcomes: &[Outcome]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + OUTCOME_BYTES * outcomes.len());
    bytes.put_u8(VERSION);
    bytes.put_u8(0);
    bytes.put_u16(u16::try_from(outcomes.len()).expect("BUNDLE_COMMANDS_MAX fits in a u16"));

    for outcome in outcomes {
        let (kind, reason, flag, values) = to_fields(outcome);
        bytes.put_slice(&[kind, reason, u8::from(flag), 0, 0, 0, 0, 0]);
        for value in values {
            bytes.put_u64(value);
        }
    }

    // Variable-length payloads follow the outcomes, in the same order.
    for outcome in outcomes {
        if let Outcome::Group(answer)
        | Outcome::Queue(answer)
        | Outcome::Sealed { state: answer, .. } = outcome
        {
            bytes.extend_from_slice(answer);
        }
    }
    bytes.freeze()
}

/// Decodes a reply.
///
/// # Errors
/// [`InvalidReply`] describes what is invalid.
pub fn decode(mut bytes: &[u8]) -> Result<Vec<Outcome>, InvalidReply> {
    if bytes.len() < HEADER_BYTES || bytes.get_u8() != VERSION {
        return Err(InvalidReply::Version);
    }

    let _ = bytes.get_u8();
    let count = usize::from(bytes.get_u16());
    let fixed = count * OUTCOME_BYTES;
    let (outcomes, mut answers) = bytes
        .split_at_checked(fixed)
        .ok_or(InvalidReply::Length { expected: fixed, found: bytes.len() })?;

    let decoded: Result<Vec<Outcome>, InvalidReply> =
        outcomes.chunks_exact(OUTCOME_BYTES).map(|one| decode_one(one, &mut answers)).collect();
    match (decoded, answers.len()) {
        (Ok(_), extra @ 1..) => {
            Err(InvalidReply::Length { expected: bytes.len() - extra, found: bytes.len() })
        }
        (decoded, _) => decoded,
    }
}

fn decode_one(mut bytes: &[u8], answers: &mut &[u8]) -> Result<Outcome, InvalidReply> {
    let kind = bytes.get_u8();
    let reason = bytes.get_u8();
    let flag = bytes.get_u8() != 0;
    bytes.advance(5);
    let [a, b, c, d] = std::array::from_fn(|_| bytes.get_u64());

    let progress = || {
        if a > b {
            return Err(InvalidReply::Fields);
        }
        Ok(Progress::new(Offset::new(a), Offset::new(b)))
    };
    let mut answer = || {
        let expected = usize::try_from(a).unwrap_or(usize::MAX);
        let found = answers.len();
        let answer = answers.split_off(..expected).ok_or(InvalidReply::Length { expected, found });
        answer.map(Bytes::copy_from_slice)
    };

    Ok(match (kind, reason) {
        (kind::APPENDED, _) => Outcome::Appended(Appended {
            base_offset: Offset::new(a),
            log_start: Offset::new(b),
            high_watermark_after: Offset::new(c),
            is_duplicate: flag,
            max_timestamp: TimestampMs::new(d.cast_signed()),
        }),
        (kind::REFUSED, reason::OUT_OF_ORDER) => {
            let expected = Sequence::new(narrow(a)?);
            let found = Sequence::new(narrow(b)?);
            Outcome::Refused(AppendRefused::OutOfOrderSequence { expected, found })
        }
        (kind::REFUSED, reason::FENCED) => {
            let current = ProducerEpoch::new(narrow(a)?);
            Outcome::Refused(AppendRefused::ProducerFenced { current })
        }
        (kind::REFUSED, reason::UNKNOWN_PRODUCER) => {
            Outcome::Refused(AppendRefused::UnknownProducer)
        }
        (kind::REFUSED, reason::DUPLICATE) => Outcome::Refused(AppendRefused::DuplicateSequence),
        (kind::REFUSED, reason::SLOT_CHANGED) => Outcome::Refused(AppendRefused::SlotChanged),
        (kind::REFUSED, reason::NOT_IN_TRANSACTION) => {
            Outcome::Refused(AppendRefused::NotInTransaction)
        }
        (kind::TRANSACTION, _) => Outcome::Transaction { is_accepted: flag },
        (kind::UNKNOWN_PARTITION, _) => Outcome::UnknownPartition,
        (kind::OPENED, _) => Outcome::Opened { is_new: flag },
        (kind::CLOSED, _) => Outcome::Closed,
        (kind::TRIMMED, _) => Outcome::Trimmed(progress()?),
        (kind::IMPORTED, _) => Outcome::Imported(progress()?),
        (kind::CUT, _) => Outcome::Cut(progress()?),
        (kind::GROUP, _) => Outcome::Group(answer()?),
        (kind::QUEUE, _) => Outcome::Queue(answer()?),
        (kind::SEALED, _) => {
            Outcome::Sealed { state: answer()?, epoch: LeaderEpoch::new(narrow(b)?) }
        }
        (kind::MISPLACED, _) => Outcome::Misplaced,
        _ => return Err(InvalidReply::Kind { kind, reason }),
    })
}

fn to_fields(outcome: &Outcome) -> Fields {
    let pair = |kind, a, b| (kind, 0, false, [a, b, 0, 0]);
    let bounds = |kind, it: &Progress| pair(kind, it.log_start().get(), it.high_watermark().get());
    let refused = |reason, a, b| (kind::REFUSED, reason, false, [widen(a), widen(b), 0, 0]);
    let length = |bytes: &Bytes| u64::try_from(bytes.len()).unwrap_or(u64::MAX);

    match outcome {
        Outcome::Appended(appended) => {
            let values = [
                appended.base_offset.get(),
                appended.log_start.get(),
                appended.high_watermark_after.get(),
                appended.max_timestamp.get().cast_unsigned(),
            ];
            (kind::APPENDED, 0, appended.is_duplicate, values)
        }
        Outcome::Refused(AppendRefused::OutOfOrderSequence { expected, found }) => {
            refused(reason::OUT_OF_ORDER, expected.get(), found.get())
        }
        Outcome::Refused(AppendRefused::ProducerFenced { current }) => {
            refused(reason::FENCED, i32::from(current.get()), 0)
        }
        Outcome::Refused(AppendRefused::UnknownProducer) => refused(reason::UNKNOWN_PRODUCER, 0, 0),
        Outcome::Refused(AppendRefused::DuplicateSequence) => refused(reason::DUPLICATE, 0, 0),
        Outcome::Refused(AppendRefused::SlotChanged) => refused(reason::SLOT_CHANGED, 0, 0),
        Outcome::Refused(AppendRefused::NotInTransaction) => {
            refused(reason::NOT_IN_TRANSACTION, 0, 0)
        }
        Outcome::Transaction { is_accepted } => (kind::TRANSACTION, 0, *is_accepted, [0; 4]),
        Outcome::UnknownPartition => pair(kind::UNKNOWN_PARTITION, 0, 0),
        Outcome::Opened { is_new } => (kind::OPENED, 0, *is_new, [0; 4]),
        Outcome::Closed => pair(kind::CLOSED, 0, 0),
        Outcome::Trimmed(progress) => bounds(kind::TRIMMED, progress),
        Outcome::Imported(progress) => bounds(kind::IMPORTED, progress),
        Outcome::Cut(progress) => bounds(kind::CUT, progress),
        Outcome::Group(answer) => pair(kind::GROUP, length(answer), 0),
        Outcome::Queue(answer) => pair(kind::QUEUE, length(answer), 0),
        Outcome::Sealed { epoch, state } => pair(kind::SEALED, length(state), widen(epoch.get())),
        Outcome::Misplaced => pair(kind::MISPLACED, 0, 0),
    }
}

fn widen(value: i32) -> u64 {
    i64::from(value).cast_unsigned()
}

fn narrow<T: TryFrom<i64>>(value: u64) -> Result<T, InvalidReply> {
    T::try_from(value.cast_signed()).map_err(|_| InvalidReply::Fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_outcome() -> Vec<Outcome> {
        vec![
            Outcome::Appended(Appended {
                base_offset: Offset::new(42),
                log_start: Offset::new(7),
                high_watermark_after: Offset::new(44),
                is_duplicate: true,
                max_timestamp: TimestampMs::new(-1),
            }),
            Outcome::Refused(AppendRefused::OutOfOrderSequence {
                expected: Sequence::new(3),
                found: Sequence::new(-1),
            }),
            Outcome::Refused(AppendRefused::ProducerFenced { current: ProducerEpoch::new(9) }),
            Outcome::Refused(AppendRefused::UnknownProducer),
            Outcome::Refused(AppendRefused::DuplicateSequence),
            Outcome::Refused(AppendRefused::SlotChanged),
            Outcome::Refused(AppendRefused::NotInTransaction),
            Outcome::Transaction { is_accepted: true },
            Outcome::UnknownPartition,
            Outcome::Opened { is_new: true },
            Outcome::Opened { is_new: false },
            Outcome::Closed,
            Outcome::Trimmed(Progress::new(Offset::new(5), Offset::new(6))),
            Outcome::Imported(Progress::new(Offset::new(5), Offset::new(6))),
            Outcome::Cut(Progress::new(Offset::new(6), Offset::new(6))),
            Outcome::Queue(Bytes::from_static(b"reply")),
            Outcome::Misplaced,
        ]
    }

    #[test]
    fn every_outcome_round_trips() {
        let outcomes = every_outcome();
        assert_eq!(decode(&encode(&outcomes)), Ok(outcomes));
        assert_eq!(decode(&encode(&[])), Ok(Vec::new()));
    }

    #[test]
    fn a_cut_or_padded_reply_is_refused() {
        let bytes = encode(&every_outcome());
        for length in 0..bytes.len() {
            assert!(decode(&bytes[..length]).is_err(), "truncated to {length} bytes");
        }
        let padded = [&bytes[..], &[0]].concat();
        assert!(matches!(decode(&padded), Err(InvalidReply::Length { .. })));
    }

    #[test]
    fn damaged_bytes_never_panic() {
        let bytes = encode(&every_outcome());
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1 << bit;
                let _ = decode(&damaged);
            }
        }
    }
}
