//! Models the commands that move a partition between shards.

use std::sync::Arc;

use quipu_shard::{Outcome, Ownership, Stage};
use quipu_types::{EntryId, MoveId, PartitionId};

use super::Model;
use super::partition::PartitionModel;

impl Model {
    pub(super) fn receive(
        &mut self,
        id: EntryId,
        partition: PartitionId,
        by: MoveId,
        is_restart: bool,
    ) -> Outcome {
        if let Some(Ownership { arrived_by, stage }) = self.ownership(partition) {
            match stage {
                Stage::Receiving if arrived_by == Some(by) && is_restart => {}
                _ if arrived_by == Some(by) => return Outcome::Opened { is_new: false },
                Stage::Receiving if arrived_by < Some(by) => {}
                Stage::Sealed(left_by) if left_by < by => {}
                Stage::Open | Stage::Receiving | Stage::Sealed(_) => return Outcome::Misplaced,
            }
        }
        let mut incoming = PartitionModel::new(id.index, 0);
        incoming.ownership = Ownership { arrived_by: Some(by), stage: Stage::Receiving };
        self.partitions.insert(partition, Arc::new(incoming));
        Outcome::Opened { is_new: true }
    }

    pub(super) fn seal(&mut self, id: EntryId, partition: PartitionId, by: MoveId) -> Outcome {
        let Some(found) = self.hosted(partition) else { return Outcome::UnknownPartition };
        if found.ownership.is_open() && found.ownership.arrived_by < Some(by) {
            found.ownership.stage = Stage::Sealed(by);
        }
        if found.ownership.stage != Stage::Sealed(by) {
            return Outcome::Misplaced;
        }
        Outcome::Sealed { epoch: found.epoch(id.term), state: found.state() }
    }

    pub(super) fn unseal(&mut self, partition: PartitionId, by: MoveId) -> Outcome {
        let Some(found) = self.hosted(partition) else { return Outcome::UnknownPartition };
        if found.ownership.stage == Stage::Sealed(by) {
            found.ownership.stage = Stage::Open;
        }
        if found.ownership.is_open() {
            Outcome::Opened { is_new: false }
        } else {
            Outcome::Misplaced
        }
    }

    /// The ownership of a partition, if it is hosted.
    pub(crate) fn ownership(&self, partition: PartitionId) -> Option<Ownership> {
        self.partitions.get(&partition).map(|found| found.ownership)
    }
}
