//! Reads files of records and of heads, which may be large and may contain anything.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_audit::{Anchor, LINE_BYTES_MAX};

use crate::exit::Failure;

/// Maximum number of heads that are read from the files of `--heads`. This covers more than 400
/// days of five nodes that each log a head every minute.
const HEADS_MAX: usize = 3_000_000;

/// A bar on standard error that is shown only on a terminal, and cleared when it is dropped.
pub(super) fn progress_bar(length: u64, message: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {percent} %  {msg}  {elapsed}");
    let bar = ProgressBar::new(length).with_style(style.expect("the template is valid"));
    bar.with_finish(ProgressFinish::AndClear).with_message(message)
}

/// Passes each line to `visit`, without its line end. A line that is too long for a record is cut to
/// one byte above that limit.
pub(super) fn for_each_line(
    path: &Path,
    mut visit: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let context = || format!("read {}", path.display());
    let file = File::open(path).with_context(context)?;
    let bar = progress_bar(file.metadata().with_context(context)?.len(), "reading");
    let mut reader = BufReader::new(bar.wrap_read(file));

    let bytes_max = u64::try_from(LINE_BYTES_MAX + 1)?;
    let mut line = Vec::new();
    while reader.by_ref().take(bytes_max).read_until(b'\n', &mut line).with_context(context)? > 0 {
        let has_line_end = line.pop_if(|byte| *byte == b'\n').is_some();
        if !has_line_end {
            reader.skip_until(b'\n').with_context(context)?;
        }
        visit(&line)?;
        line.clear();
    }
    Ok(())
}

/// The heads in the files of `--heads`.
///
/// # Errors
/// If a file has none, because the user would otherwise trust a comparison that was not made.
pub(super) fn heads(paths: &[PathBuf]) -> anyhow::Result<BTreeSet<Anchor>> {
    let mut heads = BTreeSet::new();
    for path in paths {
        let mut has_head = false;
        let file_name = path.display();
        for_each_line(path, |line| {
            for head in Anchor::find_all(&String::from_utf8_lossy(line)) {
                has_head = true;
                heads.insert(head);
            }
            if heads.len() > HEADS_MAX {
                let text = format!("--heads {file_name}: more than {HEADS_MAX} heads; pass fewer");
                return Err(Failure::usage(text));
            }
            Ok(())
        })?;
        if !has_head {
            let text = format!("--heads {file_name}: the file has no head (CHAIN:NUMBER:HASH)");
            return Err(Failure::usage(text));
        }
    }
    Ok(heads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_cut_and_the_next_one_is_whole() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let longest = "x".repeat(LINE_BYTES_MAX);
        let long = "x".repeat(3 * LINE_BYTES_MAX);
        std::fs::write(&file, format!("a\n\n{longest}\n{long}\nlast")).unwrap();
        let mut lengths = Vec::new();
        let count = |line: &[u8]| {
            lengths.push(line.len());
            Ok(())
        };
        for_each_line(file.path(), count).unwrap();
        assert_eq!(lengths, [1, 0, LINE_BYTES_MAX, LINE_BYTES_MAX + 1, 4]);
    }
}
