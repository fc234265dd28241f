//! A shard's ownership of a partition. Partitions move between shards. For each of its partitions,
//! a shard therefore stores which move placed it there and whether it is moving.
//!
//! The byte layout is in `docs/formats/bundle.md`.

use bytes::{Buf, BufMut, BytesMut};
use quipu_types::MoveId;

use crate::row::InvalidRow;

/// The number of directory generations reserved for one move. (A generation is a number that
/// distinguishes successive directories of the same partition.) A move needs several generations,
/// because the partition may be closed and received again while the durable checkpoint still needs
/// the old directory.
const GENERATIONS_PER_MOVE: u32 = 1 << 4;
/// The first generation number for partitions that moved here. Partitions that were created here
/// use lower numbers.
const FIRST_MOVED_GENERATION: u32 = 1 << 31;

/// Bits of the first byte. Persisted; never reuse.
mod flag {
    pub(super) const ARRIVED: u8 = 1;
    pub(super) const RECEIVING: u8 = 2;
    pub(super) const SEALED: u8 = 4;
}

/// Which move placed a partition on a shard, and whether it is moving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ownership {
    /// The move that placed the partition on this shard; `None` if the partition was created on
    /// this shard.
    pub arrived_by: Option<MoveId>,
    /// Whether the partition is complete and owned by this shard.
    pub stage: Stage,
}

/// Whether a partition is complete and owned by this shard. Only an open partition is visible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The partition is complete and owned by this shard.
    #[default]
    Open,
    /// The partition is being copied from another shard.
    Receiving,
    /// The partition is about to move away or has moved, and no longer changes.
    Sealed(MoveId),
}

/// How a hosted partition relates to a move that has this shard as its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The same move placed the partition on this shard.
    Same,
    /// The partition is left over from an earlier move, and the new move replaces it.
    Replaces,
    /// This shard owns the partition, and the move is stale.
    Refused,
}

impl Ownership {
    /// The state of a partition that a move has started to copy here.
    pub(crate) const fn receiving(by: MoveId) -> Self {
        Self { arrived_by: Some(by), stage: Stage::Receiving }
    }

    /// Whether the partition is visible.
    #[must_use]
    pub fn is_open(self) -> bool {
        self.stage == Stage::Open
    }

    /// Whether the move `by` is currently copying the partition to this shard.
    #[must_use]
    pub fn is_receiving(self, by: MoveId) -> bool {
        self.stage == Stage::Receiving && self.arrived_by == Some(by)
    }

    pub(crate) fn claim(self, by: MoveId) -> Claim {
        if self.arrived_by == Some(by) {
            return Claim::Same;
        }

        let is_newer = self.arrived_by.is_none_or(|arrived_by| arrived_by < by);
        match self.stage {
            Stage::Receiving if is_newer => Claim::Replaces,
            Stage::Sealed(sealed_by) if is_newer && sealed_by < by => Claim::Replaces,
            Stage::Open | Stage::Receiving | Stage::Sealed(_) => Claim::Refused,
        }
    }

    /// Whether a directory generation belongs to a partition that moved here.
    pub(crate) const fn is_moved(generation: u32) -> bool {
        generation >= FIRST_MOVED_GENERATION
    }

    /// The partition's first directory generation.
    #[must_use]
    pub fn first_generation(arrived_by: Option<MoveId>) -> u32 {
        let Some(by) = arrived_by else { return 0 };
        let number =
            u32::try_from(by.get() % u64::from(FIRST_MOVED_GENERATION / GENERATIONS_PER_MOVE));
        FIRST_MOVED_GENERATION
            + number.expect("the remainder is less than a u32 divisor") * GENERATIONS_PER_MOVE
    }

    /// The first byte of the stored form; [`Self::put_moves`] writes the rest.
    pub(crate) fn flags(self) -> u8 {
        debug_assert!(
            self.stage != Stage::Receiving || self.arrived_by.is_some(),
            "only a move makes a partition incomplete"
        );

        let arrived = if self.arrived_by.is_some() { flag::ARRIVED } else { 0 };
        let stage = match self.stage {
            Stage::Open => 0,
            Stage::Receiving => flag::RECEIVING,
            Stage::Sealed(_) => flag::SEALED,
        };
        arrived | stage
    }

    /// Writes the move ids that the flags indicate.
    pub(crate) fn put_moves(self, into: &mut BytesMut) {
        if let Some(by) = self.arrived_by {
            into.put_u64(by.get());
        }
        if let Stage::Sealed(by) = self.stage {
            into.put_u64(by.get());
        }
    }

    /// Reads what [`Self::flags`] and [`Self::put_moves`] wrote.
    pub(crate) fn get(flags: u8, bytes: &mut impl Buf) -> Result<Self, InvalidRow> {
        let mut get_move = || bytes.try_get_u64().map(MoveId::new).map_err(|_| InvalidRow);

        let has_arrived = flags & flag::ARRIVED != 0;
        let arrived_by = if has_arrived { Some(get_move()?) } else { None };
        let stage = match flags & !flag::ARRIVED {
            0 => Stage::Open,
            flag::RECEIVING if has_arrived => Stage::Receiving,
            flag::SEALED => Stage::Sealed(get_move()?),
            _ => return Err(InvalidRow),
        };
        Ok(Self { arrived_by, stage })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: MoveId = MoveId::new(7);
    const NEW: MoveId = MoveId::new(9);

    fn all() -> Vec<Ownership> {
        let stages = [Stage::Open, Stage::Receiving, Stage::Sealed(NEW)];
        let arrivals = [None, Some(OLD)];
        let pairs = stages.iter().flat_map(|stage| arrivals.map(|by| (*stage, by)));
        let all = pairs.map(|(stage, arrived_by)| Ownership { arrived_by, stage });
        all.filter(|it| it.arrived_by.is_some() || it.stage != Stage::Receiving).collect()
    }

    #[test]
    fn ownership_round_trips_and_invalid_encodings_are_rejected() {
        for ownership in all() {
            let mut bytes = BytesMut::new();
            ownership.put_moves(&mut bytes);
            assert_eq!(
                Ownership::get(ownership.flags(), &mut bytes.clone().freeze()),
                Ok(ownership)
            );
            if !bytes.is_empty() {
                let cut = bytes.len() - 1;
                let found = Ownership::get(ownership.flags(), &mut bytes.freeze().slice(..cut));
                assert_eq!(found, Err(InvalidRow), "{ownership:?}");
            }
        }
        for flags in [flag::RECEIVING, flag::RECEIVING | flag::SEALED, 8, 0xFF] {
            let found = Ownership::get(flags, &mut [0_u8; 32].as_slice());
            assert_eq!(found, Err(InvalidRow), "{flags}");
        }
    }

    #[test]
    fn a_move_replaces_only_the_leftovers_of_an_earlier_move() {
        let next = MoveId::new(11);
        let claims: Vec<Claim> = all().iter().map(|ownership| ownership.claim(next)).collect();
        let open = Claim::Refused;
        let left = Claim::Replaces;
        assert_eq!(claims, [open, open, left, left, left]);
        let late =
            all().iter().map(|ownership| ownership.claim(MoveId::new(8))).collect::<Vec<_>>();
        assert_eq!(late, [open, open, left, open, open], "sealed by a later move");
        let same: Vec<Claim> = all().iter().map(|ownership| ownership.claim(OLD)).collect();
        assert_eq!(same, [open, Claim::Same, Claim::Same, open, Claim::Same]);
    }

    #[test]
    fn different_moves_use_different_directories() {
        assert_eq!(Ownership::first_generation(None), 0);
        let first = Ownership::first_generation(Some(OLD));
        let next = Ownership::first_generation(Some(MoveId::new(8)));
        assert_eq!(next - first, GENERATIONS_PER_MOVE);
        assert!(Ownership::is_moved(first) && !Ownership::is_moved(0));
    }
}
