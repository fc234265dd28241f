//! Realistic text to publish: the Rust sources of this build's dependencies.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

/// The first `count` non-empty lines of the sources in cargo's registry, files in order of name.
///
/// # Errors
/// Fails if fewer lines are available.
pub fn lines(count: usize) -> Result<Vec<Bytes>> {
    let home = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")))
        .context("neither CARGO_HOME nor HOME is set")?;
    let mut found = Vec::with_capacity(count);
    collect(&home.join("registry/src"), count, &mut found)?;
    ensure!(found.len() == count, "found {} lines of source, {count} are needed", found.len());
    Ok(found)
}

fn collect(dir: &Path, count: usize, found: &mut Vec<Bytes>) -> Result<()> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    paths.sort();
    for path in paths {
        if found.len() == count {
            return Ok(());
        }
        if path.is_dir() {
            collect(&path, count, found)?;
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let text = Bytes::from(std::fs::read(&path)?);
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            found.extend(lines.take(count - found.len()).map(|line| text.slice_ref(line)));
        }
    }
    Ok(())
}
