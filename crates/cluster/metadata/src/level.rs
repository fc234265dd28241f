//! The format levels of this node. See [`quipu_types::LEVEL`] for what a level is.
//!
//! Every node announces its supported range of levels when it registers, and the metadata group
//! rejects a range that excludes the cluster's finalized level. Each node records the finalized
//! level in its `VERSION` file, so that an older release rejects the directory before it reads
//! anything else. A node writes the formats of a level only after it has recorded that level in
//! `VERSION`.

use quipu_types::LevelRange;

pub(crate) mod recorder;

/// The levels that this node reads and writes. Tests can make a node claim the level of the next
/// release.
#[must_use]
pub fn own() -> LevelRange {
    let own = LevelRange::OWN;
    if quipu_failpoint::is_emulated("emulate.level.next") {
        return LevelRange { max: own.max.next(), ..own };
    }
    own
}
