//! Two properties of every error: whether the operation may have taken effect, and whether to retry
//! it.

use std::fmt;
use std::time::Duration;

use crate::NodeId;

/// Whether an operation that failed may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The operation did not take effect.
    None,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Unknown => "unknown",
        })
    }
}

/// What a caller may do after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// Do not retry: the same call would fail again.
    Never,
    /// Retry after this delay, increased by the caller's own backoff.
    After(Duration),
    /// Retry on this node.
    At(NodeId),
}

impl From<Duration> for Retry {
    fn from(delay: Duration) -> Self {
        Self::After(delay)
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => f.write_str("never"),
            Self::After(pause) => write!(f, "after {} ms", pause.as_millis()),
            Self::At(node) => write!(f, "at node {node}"),
        }
    }
}
