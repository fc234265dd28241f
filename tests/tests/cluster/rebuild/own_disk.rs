//! A dedicated disk for a directory of a node, mounted at that directory's path.

use std::path::Path;

use anyhow::Result;
use quipu_testkit::Image;

use crate::cluster::elasticity::rig::Rig;
use crate::storage::bad_start::node::copy;

/// Maximum size of the disk. Unwritten parts use no space.
const DISK_BYTES: u64 = 4 << 30;

/// Moves a directory of a stopped node to a dedicated disk, as described in `docs/how-to/size.md`.
pub(crate) fn move_dir(rig: &mut Rig, node: u64, name: &str, scratch: &Path) -> Result<Image> {
    let dir = rig.cluster.node(node).dir().join("data").join(name);
    let old = dir.with_extension("old");
    std::fs::rename(&dir, &old)?;
    let disk = Image::create(scratch.join(name), dir.clone(), DISK_BYTES)?;
    copy(&old, &dir)?;
    std::fs::remove_dir_all(&old)?;
    Ok(disk)
}
