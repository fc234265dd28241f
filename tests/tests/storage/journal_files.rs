//! Reads and damages the journal files of a node (`docs/formats/journal.md`).

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub(crate) const HEADER_BYTES: usize = 64;
const FILE_NUMBER: Range<usize> = 8..16;
const PAYLOAD_BYTES: Range<usize> = 36..40;

/// Returns the journal file that was being written: the newest file that has frames.
pub(crate) fn newest(data: &Path) -> Result<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(data.join("journal"))? {
        files.push(entry?.path());
    }
    files.retain(|path| path.extension().is_some_and(|ending| ending == "journal"));
    files.sort();
    let is_written = |path: &PathBuf| frames(path).is_ok_and(|frames| !frames.is_empty());
    files.into_iter().rev().find(is_written).context("no journal file with frames")
}

/// Returns the bytes that each frame occupies. A recycled file also has frames of its earlier use,
/// which carry a different file number and are omitted.
pub(crate) fn frames(file: &Path) -> Result<Vec<Range<u64>>> {
    let number = file.file_stem().and_then(|name| name.to_str()?.parse::<u64>().ok());
    let number = number.context("the file name is not a number")?;
    let bytes = std::fs::read(file)?;

    let mut frames = Vec::new();
    let mut start = 0;
    while let Some(header) = bytes.get(start..start + HEADER_BYTES)
        && header[FILE_NUMBER] == number.to_le_bytes()
    {
        let payload_bytes = u32::from_le_bytes(header[PAYLOAD_BYTES].try_into()?);
        let end = start + HEADER_BYTES + usize::try_from(payload_bytes)?.next_multiple_of(8);
        frames.push(u64::try_from(start)?..u64::try_from(end)?);
        start = end;
    }
    Ok(frames)
}

/// The length up to the last non-zero byte. Journal files are filled with zeros before use.
pub(crate) fn used_bytes(file: &Path) -> Result<u64> {
    let bytes = std::fs::read(file)?;
    // Most of the file is empty, and comparing whole pages is much faster in a debug build.
    let pages = bytes.chunks(4096).rposition(|page| page != [0; 4096]).map_or(0, |page| page + 1);
    let last = bytes[..bytes.len().min(pages * 4096)].iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(0, |at| u64::try_from(at + 1).unwrap_or(u64::MAX)))
}

pub(crate) fn flip(file: &Path, at: u64) -> Result<()> {
    let file = File::options().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    byte[0] ^= 0x10;
    file.write_all_at(&byte, at)?;
    Ok(())
}
