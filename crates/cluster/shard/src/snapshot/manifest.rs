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

/// The header's flags if the rows omit their ownership, because all have the default one.
const WITHOUT_OWNERSHIPS: u8 = 0;
/// The header's flags if each row starts with its ownership.
const WITH_OWNERSHIPS: u8 = 1;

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
    /// Which move placed the partition on the shard, and whether the partition is moving.
    pub(crate) ownership: Ownership,
    /// The partition's own encoded state, which this crate does not interpret.
    pub(crate) state: Bytes,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Bytes {
        let has_ownerships = self.rows.iter().any(|row| row.ownership != Ownership::default());
        let flags = if has_ownerships { WITH_OWNERSHIPS } else { WITHOUT_OWNERSHIPS };
        let mut bytes = header(flags);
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
        }

        bytes.extend_from_slice(&self.groups);
        seal(bytes)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, InvalidRow> {
        let (flags, mut bytes) = unseal(bytes, COUNT_BYTES)?;
        let has_ownerships = flags != WITHOUT_OWNERSHIPS;
        let count = usize::try_from(bytes.get_u32()).map_err(|_| InvalidRow)?;
        let mut rows: Vec<ManifestRow> = Vec::with_capacity(count.min(bytes.len() / ROW_BYTES));

        for _ in 0..count {
            let ownership =
                if has_ownerships { get_ownership(&mut bytes)? } else { Ownership::default() };
            let row = ManifestRow::decode(&mut bytes, ownership)?;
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
            ownership,
            state,
        })
    }
}

fn get_ownership(bytes: &mut Bytes) -> Result<Ownership, InvalidRow> {
    let flags = bytes.try_get_u8().map_err(|_| InvalidRow)?;
    Ownership::get(flags, bytes)
}
