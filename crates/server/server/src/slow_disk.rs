//! Reports a disk on which every flush of the journal is slow. The other nodes of a quorum hide such
//! a disk until one of them fails.

use quipu_broker::NodeWarning;
use quipu_journal::JournalStats;
use quipu_types::health::WarningKind;

/// The number of consecutive slow flushes at which the disk is reported. Even a healthy disk has an
/// occasional slow flush.
const SLOW_FLUSHES_MIN: u64 = 8;

/// The warning for `quipu doctor`, given the number of the latest flushes that were all slow.
pub(crate) fn warning(slow_flushes: u64) -> Option<NodeWarning> {
    if slow_flushes < SLOW_FLUSHES_MIN {
        return None;
    }

    Some(NodeWarning {
        kind: WarningKind::Disk,
        problem: format!(
            "its disk is slow: each of the last {slow_flushes} flushes of the journal took more \
             than {} ms. If another node fails, all writes wait for this disk",
            JournalStats::SLOW_FLUSH.as_millis()
        ),
        advice: "check whether the disk is worn out, throttled or shared (iostat -x 5); see the \
                 runbook FlushSlow"
            .to_owned(),
        is_accepted: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_series_of_slow_flushes_is_reported() {
        assert_eq!(warning(SLOW_FLUSHES_MIN - 1), None);
        assert!(warning(9).is_some_and(|it| it.problem.contains("last 9 flushes")));
    }
}
