//! Finds queues that are full or stuck, have lost records, or whose records wait too long.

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
pub const KINDS: [&str; 7] = [FULL, WITHOUT_RECEIVER, STUCK, BEHIND, OLD, HELD, LOST];
const FULL: &str = "queue-full";
const WITHOUT_RECEIVER: &str = "queue-without-receiver";
const STUCK: &str = "queue-stuck";
const BEHIND: &str = "queue-behind";
const OLD: &str = "queue-record-old";
pub(super) const HELD: &str = "retention-held";
const LOST: &str = "queue-lost-records";

/// Returns `None` if the queues cannot be listed in time.
pub(super) async fn sample(admin: &Admin) -> Result<Option<Vec<Status>>> {
    match tokio::time::timeout(SAMPLE_TIMEOUT, crate::queues::list(&admin.queues(), None)).await {
        Ok(Err(error)) if error.is_unavailable() => Ok(None),
        Ok(result) => result.map(Some),
        Err(_elapsed) => Ok(None),
    }
}

pub fn findings(queue: &Status) -> Vec<Finding> {
    let total = &queue.total;
    let is_of_flow = flows::of_queue(&queue.topic, &queue.queue).is_some();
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
            "too many records of the topic's queues are locked or retrying: fix failing handlers, \
             or move records aside with `quipu queue dead-letter`",
        ),
        State::NoReceiver => add(
            wait_severity,
            WITHOUT_RECEIVER,
            format!("has no receiver: {waiting}"),
            if is_of_flow {
                "start a worker of the flow that offers this action; every worker runs timers and requests"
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
        State::OldRecord => add(
            Severity::Warning,
            OLD,
            format!("has not settled a record for {}", duration(total.unsettled_age_ms)),
            "find it with `quipu queue records`, and fix its handler or dead-letter it",
        ),
        State::Stuck
        | State::BusyKey
        | State::Unknown
        | State::AwaitsTransaction
        | State::Counting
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

    // Retention deletes only the tasks of finished instances, such as the timers of their deadlines.
    if total.is_loss_recent && !is_of_flow {
        // A warning would keep the cluster unhealthy for a day, whatever the operator does.
        add(
            Severity::Note,
            LOST,
            format!("has lost {} to retention or a trim", counted(total.lost, "unsettled record")),
            "raise the topic's retention-waits or retention-bytes, or add receivers",
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use quipu_client::queue::{QueueDescription, QueuePartition};

    use super::*;
    use crate::queues::OLD_AFTER_MS;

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
        assert_eq!(found(&[], |it| (it.locked, it.lost) = (1, 1)), [], "the loss is old");
        let lost = found(&[2], |it| (it.lost, it.is_loss_recent) = (1, true));
        assert_eq!(lost, [(Severity::Note, LOST)]);
        let old = found(&[], |it| (it.locked, it.unsettled_age_ms) = (1, OLD_AFTER_MS));
        assert_eq!(old, [(Severity::Warning, OLD)]);
        assert_eq!(found(&[], |it| it.is_full = true), [(Severity::Warning, FULL)]);
        let held = found(&[2], |it| (it.hold_ends_in_ms, it.is_hold_urgent) = (Some(1), true));
        assert_eq!(held, [(Severity::Warning, HELD)]);
        let stuck = found(&[], |it| (it.locked, it.unstored) = (1, 1));
        assert_eq!(stuck, [(Severity::Warning, STUCK)]);
        let slow = found(&[], |it| (it.locked, it.oldest_ready_ms) = (1, WAIT_MS_MAX));
        assert_eq!(slow, [(Severity::Warning, BEHIND)]);
    }

    #[test]
    fn a_queue_whose_blocked_key_has_waited_is_not_keeping_up() {
        for (unsettled_age_ms, parked_keys, state) in
            [(0, 1, State::KeepingUp), (60_000, 1, State::BusyKey), (60_000, 0, State::BusyKey)]
        {
            let blocked = QueuePartition { blocked: 99, parked_keys, ..<_>::default() };
            let partitions = vec![QueuePartition { unsettled_age_ms, ..blocked }];
            let unavailable = Vec::new();
            let queue = QueueDescription { queue: <_>::default(), partitions, unavailable };
            assert_eq!(Status::from(queue).state, state);
        }
    }

    #[test]
    fn a_loss_in_the_store_of_a_flow_is_a_finding_only_for_other_queues() {
        for (name, count) in [("flow.pay.timer", 0), ("audit", 1)] {
            let lost = QueuePartition { lost: 1, is_loss_recent: true, ..<_>::default() };
            let partitions = vec![lost];
            let queue = QueueDescription { queue: <_>::default(), partitions, unavailable: vec![] };
            let mut status = Status::from(queue);
            status.topic = "flow.pay.events".to_owned();
            status.queue = name.to_owned();
            assert_eq!(findings(&status).len(), count, "{name}");
        }
    }

    #[test]
    fn a_queue_that_is_being_counted_is_neither_empty_nor_a_finding() {
        let partitions = vec![QueuePartition { is_counting: true, ..<_>::default() }];
        let queue = QueueDescription { queue: <_>::default(), partitions, unavailable: Vec::new() };
        let status = Status::from(queue);

        assert_eq!(status.state, State::Counting);
        assert!(status.total.may_have_records());
        assert!(status.unsettled().starts_with("at least "));
        assert!(findings(&status).is_empty());
    }
}
