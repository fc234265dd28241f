//! Opening a log that was written and then damaged. It must return the original bytes or an error,
//! never different bytes.

use std::path::PathBuf;

use quipu_disk::Disk;
use quipu_types::Offset;

use super::segment_rig::{Written, dir, open, search_timestamps, written};
use crate::input::file_bytes;
use crate::{Seed, Verdict};

/// Size of one corruption descriptor: file, position and action.
const DAMAGE_BYTES: usize = 4;
/// Maximum number of corruptions per input.
const DAMAGES_MAX: usize = 8;

/// The input is a list of corruptions.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let written = written();
    let damages = input.as_chunks::<DAMAGE_BYTES>().0.iter().take(DAMAGES_MAX);
    let is_whole = damages.len() == 0;
    damages.for_each(|damage| corrupt(&written, damage));
    match open(&written.disk, Offset::ZERO, written.end) {
        Ok(log) => {
            search_timestamps(&log, Offset::ZERO);
            let read = written.assert_right_or_refused(&log);
            assert!(
                !is_whole || read >= written.batches.len(),
                "an undamaged log returns all batches"
            );
            Verdict::Accepted
        }
        Err(refused) => {
            assert!(!is_whole, "an undamaged log is refused: {refused}");
            Verdict::Refused
        }
    }
}

/// Flips bits of a byte, or truncates, extends or removes a file.
fn corrupt(written: &Written, damage: &[u8]) {
    let mut files: Vec<PathBuf> = written
        .disk
        .read_dir(&dir())
        .expect("the log has files")
        .into_iter()
        .map(|entry| dir().join(entry.name))
        .collect();
    files.sort();
    let [file, high, low, how] = *damage else { return };
    let Some(path) = files.get(usize::from(file) % 9) else { return };
    let mut bytes = file_bytes(&written.disk, path);
    let at = usize::from(u16::from_be_bytes([high, low])) % bytes.len().max(1);
    match how {
        0 => bytes.truncate(at),
        1 => return written.replace(path, None),
        2 => bytes.extend_from_within(at..),
        how if !bytes.is_empty() => bytes[at] ^= how,
        _ => {}
    }
    written.replace(path, Some(&bytes));
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-whole", Vec::new()),
        ("ok-index-gone", vec![0, 0, 0, 1]),
        ("ok-flipped", vec![1, 0, 100, 64]),
        ("ok-longer", vec![6, 0, 3, 2]),
        ("ok-cut", vec![1, 0, 90, 0]),
        ("ok-log-gone", vec![1, 0, 0, 1]),
    ]
}
