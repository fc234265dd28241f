//! Finds out with empty appends whether a follower needs the entries of a large request.
//!
//! openraft searches for the end of a follower's log with full requests, and starts again from the
//! last acknowledged entry after a session has failed. The follower either has most of those
//! entries or cannot append them, so sending them would waste a slow link.

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use crate::type_config::TypeConfig;

/// A request with fewer bytes costs less than the round trip of a probe.
pub(super) const PROBED_BYTES_MIN: usize = 16 << 10;

/// A request that is withheld, and what is being checked about it.
pub(super) enum Probe {
    /// Whether the follower already has the request's last entry.
    Last(AppendEntriesRequest<TypeConfig>),
    /// Whether the follower has the entry that precedes the request.
    Previous(AppendEntriesRequest<TypeConfig>),
}

/// What follows the response to a probe.
pub(super) enum Step {
    /// The withheld request would get the same response.
    Respond,
    Probe(Probe),
    /// The follower lacks entries of the request, and can append them.
    Send(AppendEntriesRequest<TypeConfig>),
}

impl Probe {
    /// The empty append to send.
    pub(super) fn request(&self) -> AppendEntriesRequest<TypeConfig> {
        let (withheld, prev_log_id) = match self {
            Self::Last(withheld) => (withheld, withheld.entries.last().map(|entry| entry.log_id)),
            Self::Previous(withheld) => (withheld, withheld.prev_log_id),
        };
        AppendEntriesRequest {
            vote: withheld.vote,
            prev_log_id,
            leader_commit: withheld.leader_commit,
            entries: Vec::new(),
        }
    }

    /// `acked` is the highest index that the follower has acknowledged to this leader.
    pub(super) fn next_step(self, response: &AppendResult<TypeConfig>, acked: u64) -> Step {
        let is_conflict = matches!(response, Err(AppendError::Conflict { .. }));
        match self {
            Self::Last(withheld) if is_conflict => {
                if withheld.prev_log_id.is_none_or(|previous| previous.index <= acked) {
                    return Step::Send(withheld);
                }
                Step::Probe(Self::Previous(withheld))
            }
            Self::Previous(withheld) if response.is_ok() => Step::Send(withheld),
            Self::Last(_) | Self::Previous(_) => Step::Respond,
        }
    }
}
