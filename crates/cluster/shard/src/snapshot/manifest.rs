//! The manifest, which describes the contents of a snapshot.

use bytes::{Buf, BufMut, Bytes};
use quipu_types::{LogIndex, Offset, PartitionId};

use crate::bundle::{
    CONFIG_BYTES, EPOCH_BYTES, LOG_INDEX_BYTES, OFFSET_BYTES, PARTITION_ID_BYTES, PartitionConfig,
    get_partition, put_partition,
};
use crate::ownership::Ownership;
use crate::row::{InvalidRow, header, length, seal, unseal};

/// Bytes of the number of rows.
const COUNT_BYTES: usize = 4;
/// Bytes of the length of a partition's state.
const STATE_LENGTH_BYTES: usize = 4;
/// Bytes of a row between its ownership and its state, which both vary in size. Reading these
/// fields panics if fewer bytes remain.
const ROW_BYTES: usize = PARTITION_ID_BYTES
    + LOG_INDEX_BYTES
    + EPOCH_BYTES
    + CONFIG_BYTES
    + 2 * OFFSET_BYTES
    + STATE_LENGTH_BYTES;

/// The flag for rows that start with their ownership. Without it, all have the default one.
const WITH_OWNERSHIPS: u8 = 1;
/// The flag for rows that end with the offsets of their archive. Without it, those are 0.
const WITH_ARCHIVES: u8 = 2;

/// Every partition of a shard at one applied index, in order, and its consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) rows: Vec<ManifestRow>,
    /// The shard's consumer groups, opaque here.
    pub(crate) groups: Bytes,
}

/// One partition of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ManifestRow {
    pub(crate) partition: PartitionId,
    /// The log index of the entry that opened the partition. It distinguishes the instances of a
    /// partition that was closed and reopened.
    pub(crate) opened: LogIndex,
    pub(crate) epoch_base: i32,
    pub(crate) config: PartitionConfig,
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    /// The sender has no segments below this offset.
    pub(crate) released_end: Offset,
    pub(crate) archive_end: Offset,
    /// Which move placed the partition on the shard, and whether the partition is moving.
    pub(crate) ownership: Ownership,
    /// The partition's own encoded state, which this crate does not interpret.
    pub(crate) state: Bytes,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Bytes {
        let has_ownerships = self.rows.iter().any(|row| row.ownership != Ownership::default());
        let has_archives = self.rows.iter().any(|row| row.archive_end > Offset::ZERO);
        let ownerships_flag = if has_ownerships { WITH_OWNERSHIPS } else { 0 };
        let archives_flag = if has_archives { WITH_ARCHIVES } else { 0 };

        let mut bytes = header(ownerships_flag | archives_flag);
        bytes.put_u32(length(self.rows.len()));

        for row in &self.rows {
            if has_ownerships {
                bytes.put_u8(row.ownership.flags());
                row.ownership.put_moves(&mut bytes);
            }
            put_partition(&mut bytes, row.partition);
            bytes.put_u64(row.opened.get());
            bytes.put_i32(row.epoch_base);
            row.config.encode(&mut bytes);
            bytes.put_u64(row.log_start.get());
            bytes.put_u64(row.high_watermark.get());
            bytes.put_u32(length(row.state.len()));
            bytes.extend_from_slice(&row.state);
            if has_archives {
                bytes.put_u64(row.released_end.get());
                bytes.put_u64(row.archive_end.get());
            }
        }

        bytes.extend_from_slice(&self.groups);
        seal(bytes)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, InvalidRow> {
        let (flags, mut bytes) = unseal(bytes, COUNT_BYTES)?;
        let has_ownerships = flags & WITH_OWNERSHIPS != 0;
        let has_archives = flags & WITH_ARCHIVES != 0;
        let count = usize::try_from(bytes.get_u32()).map_err(|_| InvalidRow)?;
        let mut rows: Vec<ManifestRow> = Vec::with_capacity(count.min(bytes.len() / ROW_BYTES));

        for _ in 0..count {
            let ownership =
                if has_ownerships { get_ownership(&mut bytes)? } else { Ownership::default() };
            let mut row = ManifestRow::decode(&mut bytes, ownership)?;
            if has_archives {
                row.get_archive(&mut bytes)?;
            }

            if rows.last().is_some_and(|last| last.partition >= row.partition) {
                return Err(InvalidRow);
            }
            rows.push(row);
        }
        Ok(Self { rows, groups: bytes })
    }

    /// The row of a partition.
    pub(crate) fn row(&self, partition: PartitionId) -> Option<&ManifestRow> {
        let index = self.rows.binary_search_by_key(&partition, |row| row.partition).ok()?;
        self.rows.get(index)
    }
}

impl ManifestRow {
    /// The first offset that is neither trimmed nor archived.
    pub(crate) fn unarchived_start(&self) -> Offset {
        self.log_start.max(self.archive_end)
    }

    fn get_archive(&mut self, bytes: &mut Bytes) -> Result<(), InvalidRow> {
        let mut get_offset = || bytes.try_get_u64().map(Offset::new).map_err(|_| InvalidRow);
        self.released_end = get_offset()?;
        self.archive_end = get_offset()?;

        let is_ordered = (self.released_end..=self.high_watermark).contains(&self.archive_end);
        if is_ordered { Ok(()) } else { Err(InvalidRow) }
    }

    fn decode(bytes: &mut Bytes, ownership: Ownership) -> Result<Self, InvalidRow> {
        if bytes.len() < ROW_BYTES {
            return Err(InvalidRow);
        }

        let partition = get_partition(bytes);
        let opened = LogIndex::new(bytes.get_u64());
        let epoch_base = bytes.get_i32();
        let config = PartitionConfig::decode(bytes);
        let log_start = Offset::new(bytes.get_u64());
        let high_watermark = Offset::new(bytes.get_u64());
        let state_bytes = usize::try_from(bytes.get_u32()).map_err(|_| InvalidRow)?;
        if bytes.len() < state_bytes || log_start > high_watermark {
            return Err(InvalidRow);
        }

        let state = bytes.split_to(state_bytes);
        Ok(Self {
            partition,
            opened,
            epoch_base,
            config,
            log_start,
            high_watermark,
            released_end: Offset::ZERO,
            archive_end: Offset::ZERO,
            ownership,
            state,
        })
    }
}

fn get_ownership(bytes: &mut Bytes) -> Result<Ownership, InvalidRow> {
    let flags = bytes.try_get_u8().map_err(|_| InvalidRow)?;
    Ownership::get(flags, bytes)
}
