//! The names of a partition's objects. No name is written twice.

use std::fmt;

use quipu_types::{ArchiveId, Offset, PartitionId, TopicId};

/// The name of an object within the folder of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectName {
    /// The batches from `start` to `end`.
    Log { start: Offset, end: Offset, version: u64, random: u64 },
    /// A list of entries.
    Catalog { version: u64, random: u64 },
}

impl ObjectName {
    /// Parses the last part of a path. Returns `None` for any name that a node does not write.
    #[must_use]
    pub fn parse(file_name: &str) -> Option<Self> {
        let (stem, extension) = file_name.split_once('.')?;
        let mut fields = stem.rsplit('-');
        let random = u64::from_str_radix(fields.next()?, 16).ok()?;
        let version = fields.next()?.parse().ok()?;

        let name = if extension == "log" {
            let end = Offset::new(fields.next()?.parse().ok()?);
            let start = Offset::new(fields.next()?.parse().ok()?);
            Self::Log { start, end, version, random }
        } else {
            Self::Catalog { version, random }
        };
        (name.to_string() == file_name).then_some(name)
    }

    /// The version of the section under which the object was written.
    #[must_use]
    pub const fn version(self) -> u64 {
        match self {
            Self::Log { version, .. } | Self::Catalog { version, .. } => version,
        }
    }

    /// The object's path in the bucket.
    #[must_use]
    pub fn path(self, archive: ArchiveId, partition: PartitionId) -> String {
        format!("{}/{self}", partition_folder(archive, partition))
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log { start, end, version, random } => {
                write!(f, "{:020}-{:020}-{version}-{random:016x}.log", start.get(), end.get())
            }
            Self::Catalog { version, random } => write!(f, "{version}-{random:016x}.catalog"),
        }
    }
}

/// The folder that has a folder for each partition of a topic.
#[must_use]
pub fn topic_folder(archive: ArchiveId, topic: TopicId) -> String {
    format!("{archive}/{topic}")
}

/// The folder that has the objects of a partition.
#[must_use]
pub fn partition_folder(archive: ArchiveId, partition: PartitionId) -> String {
    format!("{}/{}", topic_folder(archive, partition.topic), partition.index)
}
