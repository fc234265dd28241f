//! Finds queues that are full or stuck, have lost records, or whose ready records wait.

use std::time::Duration;

use quipu_client::{Admin, Result};

use super::finding::{Finding, Place, Severity};
use crate::flows;
use crate::queues::{State, Status};
use crate::text::{counted, duration};

/// How long the queues may delay the diagnosis of a broken cluster.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Age of the oldest ready record at which a finding becomes a warning. A shorter wait is only a
/// note, because a burst or a deployment can cause it.
const WAIT_MS_MAX: u64 = 300_000;

/// The kinds of findings, of which there may be one for every queue.
pub const KINDS: [&str; 6] = [FULL, WITHOUT_RECEIVER, STUCK, BEHIND, HELD, LOST];
const FULL: &str = "queue-full";
const WITHOUT_RECEIVER: &str = "queue-without-receiver";
const STUCK: &str = "queue-stuck";
const BEHIND: &str = "queue-behind";
const HELD: &str = "retention-held";
const LOST: &str = "queue-lost-records";

/// Returns no queues if the cluster is unavailable, which other findings report.
pub(super) async fn sample(admin: &Admin) -> Result<Vec<Status>> {
    match tokio::time::timeout(SAMPLE_TIMEOUT, crate::queues::list(&admin.queues(), None)).await {
        Ok(Err(error)) if error.is_unavailable() => Ok(Vec::new()),
        Ok(result) => result,
        Err(_elapsed) => Ok(Vec::new()),
    }
}

pub fn findings(queue: &Status) -> Vec<Finding> {
    let total = &queue.total;
    let mut findings = Vec::new();
    let mut add = |severity, kind, what: String, advice: &str| {
        let place = Place::Queue { topic: queue.topic.clone(), queue: queue.queue.clone() };
        findings.push(Finding::predicate(severity, kind, place, what, advice));
    };

    let is_long = total.oldest_ready_ms >= WAIT_MS_MAX;
    let wait_severity = if is_long { Severity::Warning } else { Severity::Note };
    let waiting =
        format!("{}, and a wait of {}", queue.unsettled(), duration(total.oldest_ready_ms));
    match queue.state {
        State::Full => add(
            Severity::Warning,
            FULL,
            format!("is full, which blocks {} in the log", counted(total.backlog, "record")),
            "too many records of the topic's queues are delayed, retrying or blocked: fix failing \
             handlers, cancel delayed events, or add partitions for new events",
        ),
        State::NoReceiver => add(
            wait_severity,
            WITHOUT_RECEIVER,
            format!("has no receiver: {waiting}"),
            if flows::of_queue(&queue.topic, &queue.queue).is_some() {
                "start a worker of the flow that offers this action; every worker runs the timers"
            } else {
                "start its service, or delete the queue if it is no longer needed"
            },
        ),
        State::Behind => add(
            wait_severity,
            BEHIND,
            format!("is behind: {waiting}"),
            "add receivers, raise their concurrency, or speed up the handler",
        ),
        State::Stuck
        | State::Unknown
        | State::AwaitsTransaction
        | State::KeepingUp
        | State::Empty => {}
    }

    if total.unstored > 0 {
        add(
            Severity::Warning,
            STUCK,
            format!(
                "has {} whose dead letter could not be stored",
                counted(total.unstored, "record")
            ),
            "see the receiver's log, and check that it may create and publish to the dead-letter topic",
        );
    }

    if let Some(ends_in_ms) = total.hold_ends_in_ms {
        add(
            if total.is_hold_urgent { Severity::Warning } else { Severity::Note },
            HELD,
            format!(
                "keeps {} MiB beyond the retention time, and loses unsettled records in {}",
                total.held_bytes.div_ceil(1 << 20),
                duration(ends_in_ms)
            ),
            "settle its oldest records, delete the queue if it is unused, or raise retention-waits",
        );
    }

    if total.lost > 0 {
        // This is only a note. `lost` stays above 0 until the queue is reset, so a warning would
        // keep the cluster unhealthy long after the loss.
        add(
            Severity::Note,
            LOST,
            format!("has lost {} to retention or a trim", counted(total.lost, "unsettled record")),
            "raise the topic's retention, or add receivers",
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use quipu_client::queue::{QueueDescription, QueuePartition};

    use super::*;

    #[test]
    fn only_records_that_wait_in_vain_are_findings() {
        let found = |unavailable: &[u32], change: fn(&mut QueuePartition)| {
            let mut partitions = vec![QueuePartition { ready: 1, ..<_>::default() }; 2];
            change(&mut partitions[1]);
            let unavailable = unavailable.to_vec();
            let queue = QueueDescription { queue: <_>::default(), partitions, unavailable };
            Vec::from_iter(findings(&queue.into()).into_iter().map(|it| (it.severity, it.kind)))
        };
        assert_eq!(found(&[], |_| {}), [(Severity::Note, WITHOUT_RECEIVER)]);
        assert_eq!(found(&[2], |_| {}), [], "the receivers may be busy with partition 2");
        assert_eq!(found(&[], |it| it.idle_ms = Some(0)), []);
        assert_eq!(found(&[], |it| (it.locked, it.lost) = (1, 1)), [(Severity::Note, LOST)]);
        assert_eq!(found(&[], |it| it.is_full = true), [(Severity::Warning, FULL)]);
        let held = found(&[2], |it| (it.hold_ends_in_ms, it.is_hold_urgent) = (Some(1), true));
        assert_eq!(held, [(Severity::Warning, HELD)]);
        let stuck = found(&[], |it| (it.locked, it.unstored) = (1, 1));
        assert_eq!(stuck, [(Severity::Warning, STUCK)]);
        let slow = found(&[], |it| (it.locked, it.oldest_ready_ms) = (1, WAIT_MS_MAX));
        assert_eq!(slow, [(Severity::Warning, BEHIND)]);
    }
}
