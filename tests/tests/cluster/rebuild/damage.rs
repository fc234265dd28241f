//! Flips a bit in the middle of a journal, in a frame that later frames prove to have been durable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_testkit::until;

use crate::cluster::elasticity::rig::Rig;
use crate::storage::journal_files::{flip, frames, newest};

/// How long the load may take to fill a journal file.
const WAIT: Duration = Duration::from_secs(60);
/// Number of frames that a file must have before one in the middle is damaged.
const FRAMES_MIN: usize = 200;

/// A bit that was flipped in the journal of a stopped node.
pub(crate) struct Damage {
    pub(crate) node: u64,
    file: PathBuf,
    byte: u64,
    /// The number of quarantine directories before the damage.
    pub(crate) quarantines: usize,
    /// The length of the node's log before the damage.
    pub(crate) log: usize,
}

impl Damage {
    /// Kills a node and flips a bit in the middle of its journal.
    pub(crate) async fn to(rig: &mut Rig, node: u64) -> Result<Self> {
        let data = rig.cluster.node(node).dir().join("data");
        until("a journal file with enough frames", WAIT, || async {
            let found = frames(&newest(&data)?)?.len();
            ensure!(found >= FRAMES_MIN, "{found} frames");
            Ok(())
        })
        .await?;
        rig.cluster.node(node).kill()?;
        let file = newest(&data)?;
        let frames = frames(&file)?;
        let byte = frames[frames.len() / 2].start + 20;
        let log = rig.cluster.node(node).log().len();
        flip(&file, byte)?;
        Ok(Self { node, file, byte, quarantines: quarantines(&data)?.len(), log })
    }

    /// Flips the bit back.
    pub(crate) fn undo(&self) -> Result<()> {
        flip(&self.file, self.byte)
    }
}

/// Lists the quarantine directories.
pub(crate) fn quarantines(data: &Path) -> Result<Vec<PathBuf>> {
    let Ok(entries) = std::fs::read_dir(data.join("quarantine")) else { return Ok(Vec::new()) };
    let mut found = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<PathBuf>>>()?;
    found.sort();
    Ok(found)
}

/// Checksums all files of a node except its identity file, which counts starts, and the files that
/// a start removes.
pub(crate) fn files(rig: &mut Rig, node: u64) -> Result<BTreeMap<PathBuf, u32>> {
    let data = rig.cluster.node(node).dir().join("data");
    let mut found = BTreeMap::new();
    collect(&data, &mut found)?;
    let is_kept = |path: &Path| {
        let is_unfinished = path.extension().is_some_and(|ending| ending == "new");
        !path.ends_with("VERSION") && !path.ends_with("LOCK") && !is_unfinished
    };
    found.retain(|path, _| is_kept(path));
    Ok(found)
}

fn collect(folder: &Path, found: &mut BTreeMap<PathBuf, u32>) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.insert(path.clone(), 0);
            collect(&path, found)?;
        } else {
            let sum = crc32c::crc32c(&std::fs::read(&path)?);
            found.insert(path, sum);
        }
    }
    Ok(())
}
