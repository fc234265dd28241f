//! The fault that is planted in a run of a cluster.

use std::fmt;

use crate::archive::Plant as ArchivePlant;
use crate::l1::Plant as L1Plant;
use crate::l2::Plant as L2Plant;

/// A planted fault of any layer above storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    L1(L1Plant),
    Archive(ArchivePlant),
    L2(L2Plant),
}

impl From<L1Plant> for Planted {
    fn from(plant: L1Plant) -> Self {
        Self::L1(plant)
    }
}

impl From<ArchivePlant> for Planted {
    fn from(plant: ArchivePlant) -> Self {
        Self::Archive(plant)
    }
}

impl From<L2Plant> for Planted {
    fn from(plant: L2Plant) -> Self {
        Self::L2(plant)
    }
}

impl fmt::Display for Planted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::L1(plant) => plant.fmt(f),
            Self::Archive(plant) => plant.fmt(f),
            Self::L2(plant) => plant.fmt(f),
        }
    }
}
