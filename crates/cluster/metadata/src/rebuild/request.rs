//! The rebuild request and response. Nodes of different releases exchange them, and a release may
//! add fields.

use bytes::Bytes;
use quipu_types::{DirectoryId, Incarnation, ReplicaId};
use serde::{Deserialize, Serialize};

/// A node's request for new replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RebuildRequest {
    /// The node's data directory.
    pub(super) directory: DirectoryId,
    /// The node's incarnation.
    pub(super) incarnation: Incarnation,
    /// True to request the replicas; false for a dry run.
    #[serde(rename = "is_in_earnest")]
    pub(super) should_commit: bool,
}

/// The response to a rebuild request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RebuildResponse {
    /// The dry run succeeded.
    Possible,
    /// The new replicas were granted.
    Granted {
        /// The node's replica id in the metadata group. Its other replicas have higher ids.
        replica: ReplicaId,
    },
    /// The request was rejected, temporarily or permanently.
    Refused {
        /// The reason.
        why: String,
        /// Whether retrying is pointless.
        is_final: bool,
    },
}

impl RebuildRequest {
    pub(super) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

impl RebuildResponse {
    pub(super) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

fn encode(body: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(body).expect("strings and numbers always serialize to JSON"))
}
