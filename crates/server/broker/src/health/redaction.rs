//! Removes from health problems what a caller may not see.

use quipu_types::health::{Moving, Problem};

/// Replaces the reason of a stall, which may name any topic and the archive's location.
const HIDDEN_REASON: &str = "the reason is shown only with the permission describe:*";
const HIDDEN_URL: &str = "its folder";
const HIDDEN_OBJECT: &str = "`quipu doctor` shows its URL";

/// The problem as a caller may see it. It is never omitted, so that the cluster does not appear
/// healthy. A caller that sees a topic may see the URLs of its objects, as in a verification.
#[expect(clippy::wildcard_enum_match_arm, reason = "most kinds name no topic")]
pub(crate) fn redact(
    problem: Problem,
    sees_topic: impl Fn(&str) -> bool,
    sees_all_topics: bool,
) -> Problem {
    match &problem {
        Problem::MoveStalled { moving: Moving::Partitions(topic), .. }
        | Problem::PartitionDamaged { topic, .. }
        | Problem::QueueReadFailed { topic, .. }
        | Problem::StreamsUnavailable { topic, .. }
        | Problem::DelaysUnavailable { topic, .. }
        | Problem::ArchiveDamaged { topic, .. }
            if !sees_topic(topic.as_str()) =>
        {
            Problem::InHiddenTopic
        }
        Problem::ArchiveStalled { .. } if !sees_all_topics => {
            Problem::ArchiveStalled { reason: HIDDEN_REASON.to_owned() }
        }
        Problem::ArchiveConflict { .. } if !sees_all_topics => {
            Problem::ArchiveConflict { url: HIDDEN_URL.to_owned() }
        }
        _ => problem,
    }
}

/// The problem as the metrics port shows it without a login. The metrics name every topic, but not
/// the archive's location.
pub(super) fn redact_for_metrics_port(problem: Problem) -> Problem {
    if let Problem::ArchiveDamaged { topic, partition, .. } = problem {
        return Problem::ArchiveDamaged { topic, partition, url: HIDDEN_OBJECT.to_owned() };
    }
    redact(problem, |_| true, false)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quipu_types::{Offset, PartitionIndex, TopicName};

    use super::*;

    #[test]
    fn a_problem_names_a_topic_or_the_archive_only_to_a_caller_that_may_see_it() {
        let topic = || TopicName::new("secret").unwrap();
        let text = || "s3://secret".to_owned();
        let partition = PartitionIndex::new(0);
        let offset = Offset::ZERO;

        for problem in [
            Problem::MoveStalled { moving: Moving::Partitions(topic()), down: BTreeSet::new() },
            Problem::PartitionDamaged { topic: topic(), partition, offset, reason: text() },
            Problem::QueueReadFailed { topic: topic(), partition, reason: text() },
            Problem::StreamsUnavailable { topic: topic(), partition, reason: text() },
            Problem::DelaysUnavailable { topic: topic(), partition, reason: text() },
            Problem::ArchiveDamaged { topic: topic(), partition, url: text() },
            Problem::ArchiveStalled { reason: text() },
            Problem::ArchiveConflict { url: text() },
        ] {
            assert_eq!(redact(problem.clone(), |_| true, true), problem);

            let shown = redact(problem, |name| name != "secret", false).to_string();
            assert!(!shown.contains("secret"), "{shown}");
        }
    }

    #[test]
    fn the_metrics_port_names_topics_but_not_the_location_of_the_archive() {
        let topic = || TopicName::new("fees").unwrap();
        let url = || "s3://secret".to_owned();
        let partition = PartitionIndex::new(0);
        let reason = "timeout".to_owned();

        for (problem, expected) in [
            (Problem::ArchiveDamaged { topic: topic(), partition, url: url() }, "fees/0"),
            (Problem::ArchiveStalled { reason: url() }, "stalled"),
            (Problem::ArchiveConflict { url: url() }, "another cluster's token"),
            (Problem::QueueReadFailed { topic: topic(), partition, reason }, "fees/0"),
        ] {
            let shown = redact_for_metrics_port(problem).to_string();
            assert!(shown.contains(expected) && !shown.contains("secret"), "{shown}");
        }
    }
}
