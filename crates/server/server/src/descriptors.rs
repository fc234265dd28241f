//! How many files this process may have open.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// An open file limit below this triggers a warning, because a few thousand partitions need this
/// many descriptors.
const ENOUGH: usize = 8_192;
/// Maximum number of segment writers. More would gain nothing, because it is rare that this many
/// partitions are written between two checkpoints.
const WRITERS_MAX: usize = 16_384;

/// Returns the number of segment writers that may be open. The writers get a third of the file
/// descriptors, and each writer may use two. Connections get another third
/// ([`quipu_connections::Shares`]), and the rest is for readers, the journal and the key-value
/// store.
pub(crate) fn writers_max() -> usize {
    let limit = raise();
    let writers = (limit / 6).clamp(1, WRITERS_MAX);
    if limit < ENOUGH {
        tracing::warn!(
            limit,
            writers,
            "the open file limit is low: partitions beyond the number of writers are flushed on \
             every write, and few clients can connect; raise the hard limit (LimitNOFILE, ulimit \
             -Hn) to {ENOUGH} or more"
        );
    }
    writers
}

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit.
pub(crate) fn raise() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let limit = if raised.is_ok() { maximum } else { current };
    // `None` means unlimited.
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_becomes_the_hard_one() {
        let writers = writers_max();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
        assert!((1..=WRITERS_MAX).contains(&writers));
    }
}
