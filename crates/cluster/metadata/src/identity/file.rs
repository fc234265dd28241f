//! The `VERSION` file: `docs/formats/identity.md`.

use std::io;
use std::path::Path;

use quipu_disk::{Disk, OpenMode};
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, Incarnation, NodeId, ReplicaId, StartHistory, StartId,
};
use serde::{Deserialize, Serialize};

use super::{Founder, IdentityError, Rebuild};
use crate::level;

/// The format that this release writes. Persisted; incremented with each change.
pub(super) const FORMAT: u64 = 1;
/// Maximum size of a `VERSION` file. Even a list of thousands of founders takes less space.
const BYTES_MAX: u64 = 1 << 20;
/// Prefix of the checksum on the last line.
const CHECKSUM_PREFIX: &str = "crc32c ";

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VersionFile {
    /// The format version. It is the first field, so that a file in any other format can be
    /// recognized by it.
    format: u64,
    /// The cluster's finalized level. Releases that do not support it refuse to start.
    pub(super) level: FormatLevel,
    pub(super) node: NodeId,
    pub(super) directory: DirectoryId,
    pub(super) incarnation: Incarnation,
    pub(super) starts: StartHistory,
    /// Nil until the node belongs to a cluster.
    pub(super) cluster: ClusterId,
    pub(super) founders: Vec<Founder>,
    /// The node's replica id in the metadata group after a rebuild. Absent if it equals the node
    /// id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replica: Option<ReplicaId>,
    /// Present only while a rebuild is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rebuild: Option<Rebuild>,
    /// The target cluster, while `quipu recover` is rewriting the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) recovering: Option<ClusterId>,
    /// The peer address of a node without a configured id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    /// Whether peers have reported that the node was removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) removed: bool,
}

/// The fields common to all formats.
#[derive(Deserialize)]
struct AnyFormat {
    format: u64,
    level: FormatLevel,
}

impl VersionFile {
    /// The contents for the first start of a new directory.
    pub(super) fn new(node: NodeId, directory: DirectoryId, start: StartId) -> Self {
        Self {
            format: FORMAT,
            // A new directory holds no data yet, so it starts at the lowest level that this release
            // supports.
            level: level::own().min,
            node,
            directory,
            incarnation: Incarnation::new(1),
            starts: StartHistory::first(start),
            cluster: ClusterId::from_bytes([0; 16]),
            founders: Vec::new(),
            replica: None,
            rebuild: None,
            recovering: None,
            address: None,
            removed: false,
        }
    }

    /// Records another start, after checking that the directory belongs to this node.
    pub(super) fn record_start(
        mut self,
        dir: &Path,
        node: Option<NodeId>,
        cluster: Option<ClusterId>,
        start: StartId,
    ) -> Result<Self, IdentityError> {
        let dir = dir.to_owned();
        let node = node.unwrap_or(self.node);
        if self.node == NodeId::UNASSIGNED && self.cluster == ClusterId::default() {
            self.node = node;
        }

        if self.node != node {
            return Err(IdentityError::OtherNode { dir, found: self.node, expected: node });
        }
        if self.recovering.is_some() {
            return Err(IdentityError::HalfRecovered { dir });
        }

        let is_member = self.cluster != ClusterId::default();
        if let Some(expected) = cluster
            && is_member
            && expected != self.cluster
        {
            return Err(IdentityError::OtherCluster { dir, found: self.cluster, expected });
        }
        Ok(self.with_start(start))
    }

    pub(super) fn with_start(mut self, start: StartId) -> Self {
        self.starts.push(start);
        Self { incarnation: self.incarnation.next(), ..self }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut text =
            serde_json::to_string_pretty(self).expect("a VersionFile always serializes to JSON");
        text.push('\n');
        let line = format!("{CHECKSUM_PREFIX}{:08x}\n", crc32c::crc32c(text.as_bytes()));
        text.push_str(&line);
        text.into_bytes()
    }

    pub(super) fn decode(path: &Path, bytes: &[u8]) -> Result<Self, IdentityError> {
        let damaged = |reason: String| IdentityError::Damaged { path: path.to_owned(), reason };
        let text = std::str::from_utf8(bytes).map_err(|error| damaged(error.to_string()))?;
        let (body, line) = text
            .trim_end_matches('\n')
            .rsplit_once('\n')
            .ok_or_else(|| damaged("it has no line with a checksum".to_owned()))?;

        let body = format!("{body}\n");
        let expected = format!("{CHECKSUM_PREFIX}{:08x}", crc32c::crc32c(body.as_bytes()));
        if line != expected {
            return Err(damaged(format!("its last line is {line:?}, not {expected:?}")));
        }

        let header: AnyFormat =
            serde_json::from_str(&body).map_err(|error| damaged(error.to_string()))?;
        if header.format > FORMAT {
            let path = path.to_owned();
            return Err(IdentityError::NewerFormat { path, found: header.format, known: FORMAT });
        }
        let levels = level::own();
        if !levels.contains(header.level) {
            let path = path.to_owned();
            return Err(IdentityError::OtherLevel { path, found: header.level, known: levels });
        }

        let file: Self = serde_json::from_str(&body).map_err(|error| damaged(error.to_string()))?;
        if file.incarnation == Incarnation::new(u64::MAX) {
            return Err(damaged("its incarnation cannot be incremented".to_owned()));
        }
        Ok(file)
    }
}

/// Reads the file. Returns `None` if it does not exist.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<VersionFile>, IdentityError> {
    let io_error = |error: io::Error| IdentityError::Io { path: path.to_owned(), error };
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(error)),
    };

    let length = file.len().map_err(io_error)?;
    if length > BYTES_MAX {
        let reason = format!("it has {length} bytes");
        return Err(IdentityError::Damaged { path: path.to_owned(), reason });
    }

    let mut bytes = vec![0; usize::try_from(length).expect("the length is at most BYTES_MAX")];
    file.read_exact_at(&mut bytes, 0).map_err(io_error)?;
    VersionFile::decode(path, &bytes).map(Some)
}
