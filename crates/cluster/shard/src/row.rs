//! The rows that a shard's checkpoint stores in the node's tables. The byte layouts are in
//! `docs/formats/bundle.md`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_consensus::AppliedState;
use quipu_types::{EntryId, LogIndex, PartitionId, Term};

use crate::bundle::{
    CONFIG_BYTES, EPOCH_BYTES, LOG_INDEX_BYTES, PARTITION_ID_BYTES, PartitionConfig, get_partition,
    put_partition,
};
use crate::ownership::Ownership;

/// The format version of the rows; there is only one so far. Persisted; never reuse.
const VERSION: u8 = 1;
/// Bytes of a [`header`].
pub(crate) const HEADER_BYTES: usize = 4;
/// CRC32C over everything before it.
pub(crate) const CRC_BYTES: usize = 4;
const GENERATION_BYTES: usize = 4;
const TERM_BYTES: usize = 8;
const GARBAGE_COUNT_BYTES: usize = 4;
/// Bytes of a partition's row between its header and its move ids.
const PARTITION_FIELDS_BYTES: usize =
    GENERATION_BYTES + LOG_INDEX_BYTES + EPOCH_BYTES + CONFIG_BYTES;
/// Bytes of a shard's row between its header and its list of garbage.
const SHARD_FIELDS_BYTES: usize = TERM_BYTES + LOG_INDEX_BYTES + GARBAGE_COUNT_BYTES;
/// Bytes of one entry of [`ShardRow::garbage`]: a partition and a generation.
const GARBAGE_ENTRY_BYTES: usize = PARTITION_ID_BYTES + GENERATION_BYTES;

/// A row is damaged, or written by a newer release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a checkpoint row is damaged or of an unknown version")]
pub struct InvalidRow;

/// One hosted partition, as of its last checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionRow {
    /// The log index of the entry that opened the partition. It distinguishes the instances of a
    /// partition that was closed and reopened.
    pub(crate) opened: LogIndex,
    pub(crate) epoch_base: i32,
    pub(crate) config: PartitionConfig,
    /// Which of the partition's directories holds its data.
    pub(crate) generation: u32,
    /// Which move placed the partition on this shard, and whether the partition is moving.
    pub(crate) ownership: Ownership,
    /// The partition's own checkpoint, which this crate does not interpret.
    pub(crate) checkpoint: Bytes,
}

/// The shard itself, as of its last checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardRow {
    pub(crate) applied: Option<EntryId>,
    pub(crate) membership: Bytes,
    /// Directories that this checkpoint no longer references, as (partition, generation).
    pub(crate) garbage: Vec<(PartitionId, u32)>,
}

impl PartitionRow {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = header(self.ownership.flags());
        bytes.reserve(PARTITION_FIELDS_BYTES + self.checkpoint.len() + CRC_BYTES);
        bytes.put_u32(self.generation);
        bytes.put_u64(self.opened.get());
        bytes.put_i32(self.epoch_base);
        self.config.encode(&mut bytes);
        self.ownership.put_moves(&mut bytes);
        bytes.extend_from_slice(&self.checkpoint);
        seal(bytes)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, InvalidRow> {
        let (flags, mut bytes) = unseal(bytes, PARTITION_FIELDS_BYTES)?;
        Ok(Self {
            generation: bytes.get_u32(),
            opened: LogIndex::new(bytes.get_u64()),
            epoch_base: bytes.get_i32(),
            config: PartitionConfig::decode(&mut bytes),
            ownership: Ownership::get(flags, &mut bytes)?,
            checkpoint: bytes,
        })
    }
}

impl ShardRow {
    /// The row of a checkpoint at `state`.
    pub(crate) fn new(state: &AppliedState, garbage: Vec<(PartitionId, u32)>) -> Self {
        Self { applied: state.applied, membership: state.membership.clone(), garbage }
    }

    /// The applied state that consensus reads back.
    pub(crate) fn state(&self) -> AppliedState {
        AppliedState { applied: self.applied, membership: self.membership.clone() }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = header(u8::from(self.applied.is_some()));
        let applied = self.applied.unwrap_or_default();
        bytes.put_u64(applied.term.get());
        bytes.put_u64(applied.index.get());
        bytes.put_u32(length(self.garbage.len()));

        for (partition, generation) in &self.garbage {
            put_partition(&mut bytes, *partition);
            bytes.put_u32(*generation);
        }
        bytes.extend_from_slice(&self.membership);
        seal(bytes)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, InvalidRow> {
        let (applied_flag, mut bytes) = unseal(bytes, SHARD_FIELDS_BYTES)?;
        let applied = EntryId::new(Term::new(bytes.get_u64()), LogIndex::new(bytes.get_u64()));
        let count = usize::try_from(bytes.get_u32()).map_err(|_| InvalidRow)?;
        if bytes.len() / GARBAGE_ENTRY_BYTES < count {
            return Err(InvalidRow);
        }

        let garbage = (0..count).map(|_| (get_partition(&mut bytes), bytes.get_u32())).collect();
        Ok(Self { applied: (applied_flag != 0).then_some(applied), membership: bytes, garbage })
    }
}

/// Converts an in-memory length to a `u32` field.
pub(crate) fn length(length: usize) -> u32 {
    u32::try_from(length).expect("an in-memory length is below 4 GiB")
}

/// Starts a row or a part of a snapshot: the version, one byte of flags and two reserved bytes.
pub(crate) fn header(flags: u8) -> BytesMut {
    BytesMut::from([VERSION, flags, 0, 0].as_slice())
}

/// Adds the checksum.
pub(crate) fn seal(mut bytes: BytesMut) -> Bytes {
    bytes.put_u32(crc32c::crc32c(&bytes));
    bytes.freeze()
}

/// Checks the version and the checksum, and that there are at least `body_bytes_min` bytes between
/// the header and the checksum. Returns the flags of the [`header`] and those bytes.
pub(crate) fn unseal(bytes: &Bytes, body_bytes_min: usize) -> Result<(u8, Bytes), InvalidRow> {
    if bytes.len() < HEADER_BYTES + body_bytes_min + CRC_BYTES {
        return Err(InvalidRow);
    }

    let crc_at = bytes.len() - CRC_BYTES;
    let mut crc = &bytes[crc_at..];
    if crc.get_u32() != crc32c::crc32c(&bytes[..crc_at]) || bytes[0] != VERSION {
        return Err(InvalidRow);
    }
    Ok((bytes[1], bytes.slice(HEADER_BYTES..crc_at)))
}

#[cfg(test)]
mod tests {
    use quipu_types::{MoveId, PartitionIndex, TopicId};

    use super::*;
    use crate::ownership::Stage;

    fn partition_row() -> PartitionRow {
        PartitionRow {
            opened: LogIndex::new(77),
            epoch_base: -3,
            config: PartitionConfig { segment_bytes: 1 << 40, segment_age_ms: 7 },
            generation: 2,
            ownership: Ownership {
                arrived_by: Some(MoveId::new(5)),
                stage: Stage::Sealed(MoveId::new(8)),
            },
            checkpoint: Bytes::from_static(b"opaque"),
        }
    }

    fn shard_row() -> ShardRow {
        let partition = PartitionId::new(TopicId::from_bytes([9; 16]), PartitionIndex::new(4));
        ShardRow {
            applied: Some(EntryId::new(Term::new(3), LogIndex::new(99))),
            membership: Bytes::from_static(b"members"),
            garbage: vec![(partition, 0), (partition, 1)],
        }
    }

    #[test]
    fn rows_round_trip() {
        assert_eq!(PartitionRow::decode(&partition_row().encode()), Ok(partition_row()));
        let opened_here = PartitionRow { ownership: Ownership::default(), ..partition_row() };
        assert_eq!(PartitionRow::decode(&opened_here.encode()), Ok(opened_here));
        assert_eq!(ShardRow::decode(&shard_row().encode()), Ok(shard_row()));
        let fresh = ShardRow::default();
        assert_eq!(ShardRow::decode(&fresh.encode()), Ok(fresh));
    }

    #[test]
    fn a_damaged_row_is_refused_wherever_the_damage_is() {
        for row in [partition_row().encode(), shard_row().encode()] {
            for at in 0..row.len() {
                let mut damaged = row.to_vec();
                damaged[at] ^= 0x10;
                let damaged = Bytes::from(damaged);
                assert_eq!(PartitionRow::decode(&damaged), Err(InvalidRow), "byte {at}");
                assert_eq!(ShardRow::decode(&damaged), Err(InvalidRow), "byte {at}");
                let cut = row.slice(..at);
                assert_eq!(PartitionRow::decode(&cut), Err(InvalidRow), "truncated to {at} bytes");
                assert_eq!(ShardRow::decode(&cut), Err(InvalidRow), "truncated to {at} bytes");
            }
        }
    }
}
