//! The outcome of an ack for a record that no longer has its entry.

use super::partition::{Event, Partition};
use super::*;

const HOUR_MS: u32 = 3_600_000;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Continues with a new record that the cursor has not reached.
    Backlog,
    /// Continues with a new record that the cursor has passed over.
    Delayed,
    Receive,
    Ack,
    Postpone,
    /// Waits until the record's lock or pause has ended.
    Wait,
    Operate(Verb),
    Reset,
    Purge,
    Trim,
}

fn postpone(partition: &mut Partition, delivery: Delivery, pause_ms: u32) {
    partition.settle(A, delivery, Some(pause_ms.into()));
    let command = partition.postponement(A).unwrap();
    assert_eq!(partition.apply(&command), Reply::Done);
}

/// A locked record between two postponed ones.
fn locked() -> (Partition, Delivery) {
    let mut partition = Partition::new();
    partition.queues.bounds.crowded = 0;
    partition.queues.bounds.postponed_min = 1;
    for _ in 0..3 {
        partition.publish(Event::default());
    }
    partition.admit(A);

    let records = partition.receive(A, 3);
    postpone(&mut partition, records[0], 9 * HOUR_MS);
    postpone(&mut partition, records[2], 9 * HOUR_MS);
    (partition, records[1])
}

fn take(partition: &mut Partition, step: Step, delivery: &mut Delivery) {
    let now = partition.now;
    let later = partition.after(HOUR_MS.into());
    match step {
        Step::Backlog => delivery.offset = partition.publish(Event::default()),
        Step::Delayed => {
            delivery.offset = partition.publish(Event { due: Some(later), ..Event::default() });
            partition.admit(A);
        }
        Step::Receive => *delivery = partition.receive(A, 1)[0],
        Step::Ack => partition.settle(A, *delivery, None),
        Step::Postpone => postpone(partition, *delivery, HOUR_MS),
        Step::Wait => {
            partition.now = later;
            partition.admit(A);
        }
        Step::Operate(verb) => {
            let command = partition.revision(A, verb, delivery.offset);
            let Reply::Revised { locked, .. } = partition.apply(&command) else { panic!() };
            *delivery = locked.first().copied().unwrap_or(*delivery);
        }
        Step::Reset => {
            partition.apply(&Command::Reset { queue: A, epoch: 0, now, to: delivery.offset });
        }
        Step::Purge => {
            let end = partition.end();
            partition.apply(&Command::Purge { queue: A, epoch: 0, end, due_by: Some(now) });
        }
        Step::Trim => partition.trim(delivery.offset.plus(1)),
    }
}

#[test]
fn a_late_ack_has_lost_its_lock_only_if_the_record_is_still_in_the_queue() {
    use SettleOutcome::{AlreadySettled, LockLost};
    use Step::{Ack, Backlog, Delayed, Operate, Postpone, Purge, Receive, Reset, Trim, Wait};

    let cases: &[(&[Step], SettleOutcome)] = &[
        (&[Ack], AlreadySettled),
        (&[Delayed, Operate(Verb::Run), Receive, Ack], AlreadySettled),
        (&[Delayed, Operate(Verb::DeadLetter), Ack], AlreadySettled),
        (&[Backlog, Operate(Verb::DeadLetter), Ack], AlreadySettled),
        (&[Wait, Operate(Verb::Drop)], AlreadySettled),
        (&[Wait, Operate(Verb::Drop), Reset], AlreadySettled),
        (&[Purge], AlreadySettled),
        (&[Trim], AlreadySettled),
        (&[Wait, Reset], LockLost),
        (&[Ack, Reset], LockLost),
        (&[Postpone], LockLost),
        (&[Postpone, Reset], LockLost),
        (&[Postpone, Wait], LockLost),
        (&[Postpone, Wait, Receive, Ack], AlreadySettled),
        (&[Postpone, Operate(Verb::Run), Receive, Postpone], LockLost),
        (&[Postpone, Operate(Verb::Run), Receive, Ack], AlreadySettled),
        (&[Postpone, Operate(Verb::Drop)], AlreadySettled),
        (&[Postpone, Purge], AlreadySettled),
        (&[Postpone, Trim], AlreadySettled),
    ];
    for &(steps, expected) in cases {
        let (mut partition, mut delivery) = locked();
        for &step in steps {
            take(&mut partition, step, &mut delivery);
        }
        assert_eq!(partition.try_settle(A, delivery, None), expected, "{steps:?}");
    }
}
