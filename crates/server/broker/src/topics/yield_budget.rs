//! Cooperative yielding, so that describing many partitions does not delay other requests.

/// Number of partitions described between yields. This takes a few tenths of a millisecond.
const PARTITIONS_MAX: usize = 1_000;

/// Yields to other requests while many partitions are described. A client may request all
/// partitions of the cluster.
#[derive(Debug, Default)]
pub struct YieldBudget {
    partitions: usize,
}

impl YieldBudget {
    /// Adds `partitions` to the number described since the last yield, and yields at the limit.
    pub async fn consume(&mut self, partitions: usize) {
        self.partitions += partitions;
        if self.partitions >= PARTITIONS_MAX {
            self.partitions = 0;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn others_run_between_every_thousand_partitions() {
        let mut budget = YieldBudget::default();
        let mut is_break = |partitions| budget.consume(partitions).now_or_never().is_none();
        assert!(!is_break(1) && !is_break(998));
        assert!(is_break(1), "a thousand partitions have been described");
        assert!(!is_break(999));
        assert!(is_break(10_000), "a topic with many partitions");
    }
}
