//! The identity of the cluster's archive, and the tokens that show which cluster owns it.

use std::sync::Arc;

use quipu_types::ArchiveId;
use serde::{Deserialize, Serialize};

/// Older tokens are forgotten, so the controller must delete them from the bucket first. A write
/// that arrives after its token is forgotten stops all sweeps until a claim. So this many check
/// intervals must outlast a paused controller and a stalled mount: 21 hours by default.
const TOKENS_MAX: usize = 256;

/// The cluster's archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveRecord {
    /// Names the archive's folder. Unlike the cluster id, it survives `quipu recover`.
    pub id: ArchiveId,
    /// The owner tokens that this cluster may have written, oldest first.
    pub tokens: Vec<u64>,
    /// Whether a token was ever written. If so, a location without any token is the wrong one.
    pub is_established: bool,
}

/// A change of the [`ArchiveRecord`]. Repeating one changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ArchiveChange {
    /// Creates the record, unless it exists. The other changes have no effect before this one.
    Create(ArchiveId),
    /// Stores a token before it is written to the bucket.
    AddToken(u64),
    /// Records that a token is in the bucket.
    Establish,
}

impl ArchiveChange {
    pub(crate) fn apply(self, archive: &mut Option<Arc<ArchiveRecord>>) {
        let Some(record) = archive else {
            if let Self::Create(id) = self {
                let record = ArchiveRecord { id, tokens: Vec::new(), is_established: false };
                *archive = Some(Arc::new(record));
            }
            return;
        };

        match self {
            Self::Create(_) => {}
            Self::AddToken(token) => Arc::make_mut(record).add_token(token),
            Self::Establish => Arc::make_mut(record).is_established = true,
        }
    }
}

impl ArchiveRecord {
    fn add_token(&mut self, token: u64) {
        if !self.tokens.contains(&token) {
            self.tokens.push(token);
        }
        if self.tokens.len() > TOKENS_MAX {
            self.tokens.remove(0);
        }
    }
}
