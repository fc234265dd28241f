//! File names of a log: the first offset in twenty digits, then an extension for the kind of file
//! (Kafka's layout).

use std::path::{Path, PathBuf};

use quipu_disk::Disk;
use quipu_types::Offset;

use crate::error::FileFailure;

const DIGITS: usize = 20;

/// What a file of a log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Stored batches.
    Log,
    /// The offset index, which maps offsets to file positions.
    Index,
    /// The time index, which maps the largest timestamp so far to an offset.
    TimeIndex,
    /// The compaction marker.
    CompactionMarker,
    /// The pending replacement of a log file. A crash can leave it behind.
    Rewritten,
    /// A staged copy that is to replace log files: another replica's data, or merged segments; see
    /// `prefix.rs`.
    Copied,
}

impl Kind {
    pub(crate) const ALL: [Self; 6] = [
        Self::Log,
        Self::Index,
        Self::TimeIndex,
        Self::CompactionMarker,
        Self::Rewritten,
        Self::Copied,
    ];
    /// The files that make up a sealed segment.
    pub(crate) const SEALED: [Self; 4] =
        [Self::Log, Self::Index, Self::TimeIndex, Self::CompactionMarker];

    const fn extension(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Index => "index",
            Self::TimeIndex => "timeindex",
            Self::CompactionMarker => "cleaned",
            Self::Rewritten => "rewritten",
            Self::Copied => "copied",
        }
    }
}

/// The path of a segment's file.
pub(crate) fn path(dir: &Path, base: Offset, kind: Kind) -> PathBuf {
    let mut path = dir.join(format!("{:0DIGITS$}.{}", base.get(), kind.extension()));
    // Each segment keeps its path in memory, and `join` has doubled the capacity.
    path.shrink_to_fit();
    path
}

/// The path of a file that accompanies a segment's log file.
pub(crate) fn sibling(log: &Path, kind: Kind) -> PathBuf {
    log.with_extension(kind.extension())
}

/// Parses a file name. Returns `None` for a file that does not belong to the log.
pub(crate) fn parse(name: &str) -> Option<(Offset, Kind)> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != DIGITS || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let kind = Kind::ALL.into_iter().find(|kind| kind.extension() == extension)?;
    digits.parse().ok().map(|base| (Offset::new(base), kind))
}

/// Whether a file or directory with this name exists.
pub(crate) fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, FileFailure> {
    disk.exists(path).map_err(|error| FileFailure::new("look up", path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        for kind in Kind::ALL {
            for base in [0, 42, u64::MAX] {
                let base = Offset::new(base);
                let path = path(Path::new("/d"), base, kind);
                let name = path.file_name().unwrap().to_str().unwrap();
                assert_eq!(parse(name), Some((base, kind)), "{name}");
            }
        }
        let first = path(Path::new("/d"), Offset::ZERO, Kind::Log);
        assert_eq!(first, Path::new("/d/00000000000000000000.log"));
        assert_eq!(
            sibling(&first, Kind::TimeIndex),
            Path::new("/d/00000000000000000000.timeindex")
        );
    }

    #[test]
    fn other_names_are_left_alone() {
        for name in [
            "0.log",
            "00000000000000000000",
            "00000000000000000000.txt",
            "00000000000000000000.log.tmp",
            "+0000000000000000000.log",
            "99999999999999999999.log",
        ] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
