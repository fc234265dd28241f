//! The cluster's finalized format level.

use quipu_types::{FormatLevel, MetadataVersion};

use crate::command::{NodeRegistration, Outcome};
use crate::image::Image;
use crate::refusal::Refusal;

/// Checks that a starting node supports the formats that the other nodes write.
pub(super) fn check(image: &Image, new: &NodeRegistration) -> Result<(), Refusal> {
    if new.levels.contains(image.level) {
        return Ok(());
    }
    Err(Refusal::LevelNotRead { node: new.node, known: image.level, levels: new.levels })
}

/// Allows nodes to write the formats of a level. For a node that is down, the levels of its last
/// registration count, because it may restart with the same release.
pub(super) fn finalize(
    image: &mut Image,
    version: MetadataVersion,
    level: FormatLevel,
) -> Result<Outcome, Refusal> {
    let before = image.level;
    if level < before {
        return Err(Refusal::LevelFalls { given: level, known: before });
    }

    let behind: Vec<_> = image
        .nodes
        .iter()
        .filter(|(_, record)| !record.levels.contains(level))
        .map(|(node, record)| (*node, record.levels))
        .collect();
    if !behind.is_empty() {
        return Err(Refusal::LevelNotEverywhere { given: level, behind });
    }

    // A repeated request leaves the version unchanged.
    if level > before {
        image.level = level;
        image.version = version;
    }
    Ok(Outcome::LevelFinalized { before })
}
