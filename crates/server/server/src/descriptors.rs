//! How many files this process may have open.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// An open file limit below this triggers a warning, because a few thousand partitions need this
/// many descriptors.
const LIMIT_RECOMMENDED: usize = 8_192;
/// Maximum number of segment writers. More would gain nothing, because it is rare that this many
/// partitions are written between two checkpoints.
const WRITERS_MAX: usize = 16_384;
const DESCRIPTORS_PER_WRITER: usize = 2;

/// Returns the number of segment writers that may be open. The writers get a third of the file
/// descriptors, and each writer may use two. Connections get another third
/// ([`quipu_connections::Shares`]), and the rest is for readers, the journal and the key-value
/// store.
pub(crate) fn writers_max() -> usize {
    let limit = raise_limit();
    let writers = (limit / 3 / DESCRIPTORS_PER_WRITER).clamp(1, WRITERS_MAX);
    if limit < LIMIT_RECOMMENDED {
        tracing::warn!(
            limit,
            writers,
            "the open file limit is low: partitions beyond the number of writers are flushed on \
             every write, and few clients can connect; raise the hard limit (LimitNOFILE, ulimit \
             -Hn) to {LIMIT_RECOMMENDED} or more"
        );
    }
    writers
}

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit.
pub(crate) fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let limit = match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => maximum,
        // The node works with the lower limit too, and `writers_max` warns if it is too low.
        Err(_) => current,
    };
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
