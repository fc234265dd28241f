//! Nothing that comes between a cancellation and its record revives the record.

use quipu_types::queue::is_ticket_expired;

use super::partition::{Event, Partition, ticket};
use super::*;
use crate::renewal::RENEWED_MAX;

const DAY_MS: i64 = 24 * 3_600_000;

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish,
    /// Deletes the first offset.
    TrimOne,
    TrimAll,
    /// A restore, a recovery or a move keeps the log and the state, and builds a new index.
    Reopen,
    /// Erases the last offset, unless it is a marker.
    Erase,
    Reset,
    RecreateQueue,
    BecomeDue,
}

const STEPS: [Step; 8] = [
    Step::Publish,
    Step::TrimOne,
    Step::TrimAll,
    Step::Reopen,
    Step::Erase,
    Step::Reset,
    Step::RecreateQueue,
    Step::BecomeDue,
];

fn take(partition: &mut Partition, step: Step, due: TimestampMs) {
    let log = partition.log();
    match step {
        Step::Publish => {
            partition.publish(Event { due: Some(due), ..Event::default() });
        }
        Step::TrimOne => partition.trim(log.log_start().plus(1)),
        Step::TrimAll => partition.trim(log.high_watermark()),
        Step::Reopen => {
            partition.queues = Queues::decode(&partition.queues.encode(), log).unwrap();
            partition.prune(log.log_start());
        }
        Step::Erase => partition.erase(Offset::new(log.high_watermark().get() - 1)),
        Step::Reset => {
            let epoch = partition.queue(A).epoch();
            let now = partition.now;
            partition.apply(&Command::Reset { queue: A, epoch, now, to: log.log_start() });
        }
        Step::RecreateQueue => {
            for queues in [vec![], vec![(A, Offset::ZERO)]] {
                let counter = partition.queues.counter();
                partition.apply(&Command::Sync { counter, queues });
            }
        }
        Step::BecomeDue => partition.now = due,
    }
    partition.admit(A);
}

fn cancelled() -> (Partition, TimestampMs) {
    let mut partition = Partition::new();
    let due = partition.after(10);
    assert_eq!(partition.apply(&partition.cancel(due)), Reply::Done);
    (partition, due)
}

#[test]
fn no_three_steps_separate_a_record_from_its_cancellation() {
    let count = STEPS.len();
    for number in 0..count.pow(3) {
        let steps = [0, 1, 2].map(|digit| STEPS[number / count.pow(digit) % count]);
        let (mut partition, due) = cancelled();
        for step in steps.into_iter().chain([Step::Publish, Step::BecomeDue]) {
            take(&mut partition, step, due);
            assert!(partition.receive(A, 9).is_empty(), "{steps:?}");
        }
    }
}

#[test]
fn an_admission_from_before_a_renewal_is_stale_after_the_trim() {
    let (mut partition, due) = cancelled();
    partition.admit(A);
    partition.publish(Event { due: Some(due), ..Event::default() });
    let command = partition.finish(partition.admission(A).unwrap()).into_command().unwrap();
    partition.trim(Offset::new(1));
    assert_eq!(partition.apply(&command), Reply::Stale);
}

#[test]
fn cancellations_are_renewed_until_they_follow_every_copy() {
    let (mut partition, due) = cancelled();
    for _ in 0..1_000 {
        partition.apply(&partition.cancel(due));
    }

    for (days, is_expired, markers) in [(6, false, 2), (3, true, 2), (0, true, 0)] {
        partition.now = partition.after(days * DAY_MS);
        assert_eq!(is_ticket_expired(due, partition.now), is_expired);
        let end = partition.end();
        partition.trim(end);
        assert_eq!(partition.end(), end.plus(markers));
        assert_eq!(partition.queues.renewed_count, if markers > 0 { 1_001 } else { 0 });
    }
    assert!(partition.queues.may_have_cancelled());
}

#[test]
fn beyond_the_limit_a_cancellation_is_renewed_only_once() {
    let mut partition = Partition::new();
    let targets = vec![(partition.after(10), Target::Ticket(ticket())); 1_000];
    let command = Command::Cancel { now: partition.now, targets };
    for _ in 0..RENEWED_MAX / 1_000 + 2 {
        partition.apply(&command);
    }

    for count in [RENEWED_MAX + 2_000, RENEWED_MAX] {
        partition.trim(partition.end());
        assert_eq!(partition.queues.renewed_count, count);
        assert_eq!(partition.queues.renewed_bytes(), 3_900_000);
    }
}
