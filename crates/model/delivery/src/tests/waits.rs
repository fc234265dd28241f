//! The cases of waiting records that the random histories do not check.

use quipu_types::queue::Selection;

use super::partition::{Event, Partition, ticket};
use super::*;

/// Publishes a record that is due in `ms`, and lets queue `A` pass over it.
fn delay(partition: &mut Partition, ms: i64) -> TimestampMs {
    let due = partition.after(ms);
    partition.publish(Event { due: Some(due), ..Event::default() });
    partition.admit(A);
    due
}

fn summary(partition: &Partition) -> Summary {
    let mut summary =
        partition.queues.describe(A, partition.now, partition.end(), 9, &OffsetGaps::NONE).unwrap();
    summary.add_delays(partition.queue(A), None, partition.now, partition.index.log_start);

    let log = partition.index.log_start..partition.end();
    let Summary { backlog, ready, locked, delayed, retrying, blocked, .. } = summary;
    match partition.queue(A).totals(partition.now, log, &OffsetGaps::NONE) {
        Some(it) => {
            assert_eq!(it.unsettled, backlog + ready + locked + delayed + retrying + blocked)
        }
        None => assert!(summary.is_counting),
    }
    summary
}

#[test]
fn a_late_cancel_fails_even_without_queues_and_a_repeated_one_is_recognised() {
    let mut partition = Partition::new();
    let cancelled = delay(&mut partition, 10);
    let delivered = delay(&mut partition, 20);
    let commands = [cancelled, delivered].map(|due| partition.cancel(due));
    assert_eq!(partition.apply(&commands[0]), Reply::Done);

    partition.now = delivered;
    partition.admit(A);
    partition.apply(&Command::Sync { counter: 1, queues: Vec::new() });
    for (command, due) in commands.iter().zip([cancelled, delivered]) {
        assert_eq!(partition.apply(command), Reply::TooLate);
        let check = partition.queues.cancel_check(partition.log(), due, Target::Ticket(ticket()));
        assert_eq!(partition.finish(check).is_cancelled(), due == cancelled);
    }
}

#[test]
fn later_cancels_neither_invalidate_an_admission_nor_make_it_wait_for_the_index() {
    let mut partition = Partition::new();
    partition.now = delay(&mut partition, 10);
    let fence = partition.finish(partition.admission(A).unwrap()).into_command().unwrap();
    partition.apply(&fence);
    let old_index = partition.index.clone();

    let cancel = partition.cancel(partition.after(50));
    partition.apply(&cancel);
    let mut admission = partition.admission(A).unwrap();
    assert_eq!(partition.step(&mut admission, &old_index, 9), Ok(()));
    partition.apply(&cancel);
    partition.apply(&admission.into_command().unwrap());
    assert_eq!(partition.receive(A, 9).len(), 1);
}

#[test]
fn a_due_record_is_described_before_its_admission_and_without_a_census() {
    let is_refilling = |it: &Partition| {
        it.queues.describe(A, it.now, it.end(), usize::MAX, &OffsetGaps::NONE).unwrap().is_refilling
    };
    let mut partition = Partition::new();
    let due = delay(&mut partition, 10);
    assert!(!is_refilling(&partition));

    partition.now = due;
    assert!(is_refilling(&partition));
    partition.admit(A);
    assert!(!is_refilling(&partition));
}

#[test]
fn a_drop_stays_when_the_queue_is_renamed() {
    let mut partition = Partition::new();
    let offset = partition.publish(Event::default());
    let command = partition.revision(A, Verb::Drop, offset);
    partition.apply(&command);
    partition.queues.rename(|id| if id == A { B } else { A });

    for (id, expected) in [(A, Handling::Pending), (B, Handling::NotHandled)] {
        let subject = partition.subject(id);
        let inquiry = partition.queues.inquiry(subject, partition.log(), offset);
        assert_eq!(partition.finish(inquiry.unwrap()).handling(), expected);
    }
}

#[test]
fn trimmed_delays_are_counted_even_if_the_index_was_rebuilt() {
    // The first delay is settled, and the floor has not followed.
    for (log_start, lost) in [(1, 0), (3, 2), (4, 3)] {
        let mut partition = Partition::new();
        partition.now = [10, 20, 30, 40].map(|ms| delay(&mut partition, ms))[0];
        partition.admit(A);
        let first = partition.receive(A, 1).remove(0);
        partition.settle(A, first, None);

        partition.trim(Offset::new(log_start));
        partition.prune(Offset::new(log_start));
        partition.now = partition.after(50);
        partition.admit(A);
        assert!(summary(&partition).is_counting);
        partition.recount();
        let queue = partition.queue(A);
        assert_eq!((queue.lost(), queue.floor().get()), (lost, log_start));
    }
}

#[test]
fn the_row_of_an_erased_delay_does_not_hold_the_floor() {
    let mut partition = Partition::new();
    let cancelled = delay(&mut partition, 20);
    let erased = partition.publish(Event { due: Some(partition.after(10)), ..Event::default() });
    partition.erase(erased);
    partition.apply(&partition.cancel(cancelled));
    partition.admit(A);
    partition.recount();
    assert_eq!(partition.queue(A).floor(), partition.end());
}

#[test]
fn the_age_of_a_delayed_record_starts_at_its_due_time() {
    let mut partition = Partition::new();
    delay(&mut partition, 60_000);
    delay(&mut partition, 90_000);
    partition.now = partition.after(65_000);
    let unadmitted =
        partition.queues.describe(A, partition.now, partition.end(), 9, &OffsetGaps::NONE).unwrap();
    assert_eq!((unadmitted.ready, unadmitted.unsettled_age_ms), (0, 5_000));
    partition.admit(A);

    let summary = summary(&partition);
    assert_eq!((summary.ready, summary.delayed, summary.unsettled_age_ms), (1, 1, 5_000));
}

#[test]
fn postponing_keeps_the_deliveries_and_ends_with_the_credit() {
    let mut partition = Partition::new();
    partition.queues.bounds.crowded = 0;
    for _ in 0..100 {
        partition.publish(Event::default());
    }

    for round in 1..=12 {
        partition.admit(A);
        let records = partition.receive(A, 1_000);
        assert_eq!(records.len(), 100);
        for delivery in records {
            assert_eq!(delivery.deliveries, round);
            partition.settle(A, delivery, Some(3_600_000));
        }
        if let Some(command) = partition.postponement(A) {
            partition.apply(&command);
        }
        assert_eq!(summary(&partition).retrying, 100);
        partition.now = partition.after(3_600_000);
    }
    // The records pay for eight markers, and those markers pay for a smaller ninth.
    assert_eq!(partition.end().get(), 100 + 9);
}

#[test]
fn counts_follow_admissions_and_a_late_or_repeated_census_corrects_them() {
    let mut partition = Partition::new();
    let [first, cancelled, _] = [10, 20, 30].map(|ms| delay(&mut partition, ms));
    assert_eq!(summary(&partition).delayed, 3);

    partition.apply(&partition.cancel(cancelled));
    let census = partition.census().unwrap();
    delay(&mut partition, 15);
    partition.now = first;
    delay(&mut partition, 50);
    let command = partition.finish(census).command().unwrap();
    for _ in 0..2 {
        partition.apply(&command);
        assert_eq!(summary(&partition).delayed, 3);
    }

    partition.apply(&Command::Reset { queue: A, epoch: 0, now: first, to: Offset::new(3) });
    partition.admit(A);
    assert!(summary(&partition).is_counting && partition.census().unwrap().is_urgent());
    partition.recount();
    assert_eq!((summary(&partition).delayed, summary(&partition).is_counting), (3, false));
}

#[test]
fn a_census_ends_although_delays_arrive_faster_than_it_reads() {
    let mut partition = Partition::new();
    let due = Some(delay(&mut partition, 10));
    let mut census = partition.census().unwrap();
    for _ in 0..2_000 {
        partition.publish(Event { due, ..Event::default() });
    }
    assert_eq!(partition.step(&mut census, &partition.index, 0), Ok(()));
}

#[test]
fn an_ack_calls_for_a_census_only_if_it_releases_the_floor() {
    let mut partition = Partition::new();
    partition.now = [10, 10, 90].map(|ms| delay(&mut partition, ms))[0];
    partition.admit(A);
    let basis = partition.queues.census_basis(partition.log());
    let census = partition.finish(partition.census().unwrap());

    for delivery in partition.receive(A, 2).into_iter().rev() {
        assert!(!census.is_floor_released(&partition.queues));
        partition.settle(A, delivery, None);
    }
    assert!(census.is_floor_released(&partition.queues));
    assert_eq!(partition.queues.census_basis(partition.log()), basis);
}

#[test]
fn the_preview_of_a_purge_keeps_the_delays_of_the_backlog() {
    let mut partition = Partition::new();
    let later = delay(&mut partition, 10);
    for due in [None, Some(partition.now), Some(later)] {
        partition.publish(Event { due, ..Event::default() });
    }
    let subject = partition.subject(A);
    let count = partition
        .queues
        .purge_count(subject, partition.now, partition.log(), None, &OffsetGaps::NONE)
        .unwrap();
    assert!(count.preview().is_counting);
    let preview = partition.finish(count).preview();
    assert_eq!((preview.due, preview.delayed, preview.is_counting), (2, 2, false));
}

#[test]
fn a_parked_key_without_entries_has_an_age_and_loses_no_more_than_was_trimmed() {
    let mut partition = Partition::new();
    partition.queues.bounds.per_key = 1;
    let offsets = [Event { key: Some(1), ..Event::default() }; 4].map(|it| partition.publish(it));
    partition.admit(A);
    let first = partition.receive(A, 1).remove(0);
    partition.settle(A, first, None);
    partition.now = partition.after(5_000);
    assert_eq!(summary(&partition).unsettled_age_ms, 5_000);

    partition.trim(offsets[2]);
    partition.erase(offsets[2]);
    partition.admit(A);
    assert_eq!(partition.queue(A).lost(), 1);
}

#[test]
fn a_listing_reads_parked_records_only_if_it_can_select_them() {
    let mut partition = Partition::new();
    for _ in 0..200 {
        partition.publish(Event { key: Some(1), ..Event::default() });
    }
    delay(&mut partition, 10);
    let first = partition.receive(A, 1).remove(0);
    partition.settle(A, first, Some(10));

    for (state, count) in
        [(EntryState::Retrying, 1), (EntryState::Delayed, 1), (EntryState::Backlog, 0)]
    {
        let selection = Selection { offsets: Offset::ZERO..END, key: None, state: Some(state) };
        let subject = partition.subject(A);
        let mut listing =
            partition.queues.listing(subject, partition.now, partition.log(), &selection).unwrap();
        assert_eq!(partition.step(&mut listing, &partition.index, 50), Ok(()));
        assert_eq!(listing.into_page().records.len(), count, "{state:?}");
    }
}

#[test]
fn a_deletion_makes_the_counts_of_later_queues_incomplete_and_a_restore_those_of_all() {
    let ends = |it: &Partition| [A, B].map(|id| it.queues.get(id).unwrap().replayed_end());
    let mut partition = Partition::new();
    partition.publish(Event::default());
    let log = partition.log();
    assert_eq!(ends(&partition), [Offset::ZERO; 2]);

    for ids in [vec![A], vec![A, B]] {
        let queues = ids.into_iter().map(|id| (id, Offset::ZERO)).collect();
        let sync = Command::Sync { counter: partition.queues.counter(), queues };
        partition.queues.apply(&sync, log);
    }
    assert_eq!(ends(&partition), [Offset::ZERO, partition.end()]);

    partition.queues.mark_restored(log);
    assert_eq!(ends(&partition), [partition.end(); 2]);
}
