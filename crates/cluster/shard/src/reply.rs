//! The reply that a state machine returns for a bundle, with the outcome of each command.
//!
//! A reply is never written to disk, but it is sent between nodes when a proposal was forwarded.
//! Its layout is therefore fixed too; see `docs/formats/bundle.md`.

use bytes::Bytes;
use quipu_consensus::encoding::Payload;
use quipu_partition::archive::ArchiveRefused;
use quipu_partition::{AppendRefused, Appended, Floor};
use quipu_types::{LeaderEpoch, Progress};
use serde::{Deserialize, Serialize};

/// The outcome of one command. It is the same on every replica. On the wire; add variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    Group(#[serde(with = "opaque")] Bytes),
    /// An encoded [`quipu_delivery::Reply`].
    Queue(#[serde(with = "opaque")] Bytes),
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
        #[serde(with = "opaque")]
        state: Bytes,
    },
    /// The partition is hosted, but not in the stage that the command expects, because another
    /// command was applied first.
    Misplaced,
    /// Nothing was trimmed, because the records are still needed.
    Held(Floor),
    /// The new version of the partition's archive, or why it is unchanged.
    Archived(Result<u64, ArchiveRefused>),
}

/// Bytes cannot be decoded as a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reply is malformed, or a newer release wrote it")]
pub struct InvalidReply;

/// Encodes the outcomes of a bundle, in the order of its commands.
#[must_use]
pub fn encode(outcomes: &[Outcome]) -> Bytes {
    outcomes.encode()
}

/// Decodes a reply.
///
/// # Errors
/// If the reply is malformed, or has more outcomes than a bundle can have commands.
pub fn decode(bytes: &Bytes) -> Result<Vec<Outcome>, InvalidReply> {
    // An outcome is much larger in memory than on the wire. So check first that their count fits in
    // a `u16`, as that of a bundle's commands does.
    u16::decode_front(bytes.clone()).ok_or(InvalidReply)?;
    Vec::decode(bytes.clone()).ok_or(InvalidReply)
}

/// Encodes bytes as one block. `Bytes` has no `Serialize` in this workspace, so that batches cannot
/// become a field of a payload, where decoding would copy them.
mod opaque {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, target: S) -> Result<S::Ok, S::Error> {
        target.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(source: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(source).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{Offset, ProducerEpoch, QueueId, Sequence, TimestampMs};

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
            Outcome::Group(Bytes::from_static(b"{}")),
            Outcome::Sealed { epoch: LeaderEpoch::new(3), state: Bytes::from_static(b"state") },
            Outcome::Misplaced,
            Outcome::Held(Floor { offset: Offset::new(5), holder: QueueId::new(7) }),
            Outcome::Archived(Ok(7)),
            Outcome::Archived(Err(ArchiveRefused::Offsets)),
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
            assert!(decode(&bytes.slice(..length)).is_err(), "truncated to {length} bytes");
        }
        let padded = [&bytes[..], &[0]].concat();
        assert_eq!(decode(&padded.into()), Err(InvalidReply));
    }

    #[test]
    fn a_reply_has_no_more_outcomes_than_a_bundle_can_have_commands() {
        let reply = |count| encode(&vec![Outcome::Closed; count]);
        assert!(decode(&reply(65_535)).is_ok());
        assert_eq!(decode(&reply(65_536)), Err(InvalidReply));
    }

    #[test]
    fn every_outcome_has_the_documented_layout() {
        let expected: [&[u8]; 22] = [
            &[0, 42, 7, 44, 1, 1],
            &[1, 0, 6, 1],
            &[1, 1, 18],
            &[1, 2],
            &[1, 3],
            &[1, 4],
            &[1, 5],
            &[8, 1],
            &[2],
            &[3, 1],
            &[3, 0],
            &[4],
            &[5, 5, 6],
            &[9, 5, 6],
            &[10, 6, 6],
            b"\x07\x05reply",
            b"\x06\x02{}",
            b"\x0B\x06\x05state",
            &[12],
            &[13, 5, 7],
            &[14, 0, 7],
            &[14, 1, 2],
        ];
        let found: Vec<Bytes> = every_outcome().iter().map(Payload::encode).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn damaged_bytes_never_panic() {
        let bytes = encode(&every_outcome());
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1 << bit;
                let _ = decode(&damaged.into());
            }
        }
    }
}
