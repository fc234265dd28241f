//! Tracks the outcome of each canary event.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An acknowledged event that has not been read after this long counts as lost.
pub(super) const UNREAD_MAX: Duration = Duration::from_secs(60);

/// How many of the most recently abandoned events are remembered.
const ABANDONED_MAX: usize = 10_000;

/// The events in flight, by number.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    last_number: u64,
    open: BTreeMap<u64, OpenEvent>,
    /// Abandoned events. The reader is not expected to receive them, and nothing is reported if it
    /// does.
    abandoned: BTreeSet<u64>,
    /// The offset read last, by partition.
    last_read_offsets: BTreeMap<u32, u64>,
}

#[derive(Debug)]
struct OpenEvent {
    sent_at: Duration,
    acknowledged_at: Option<Duration>,
    /// Where the event is stored, if its acknowledgement has reported that.
    position: Option<Position>,
    is_read: bool,
}

/// Where a record is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) partition: u32,
    pub(super) offset: u64,
}

/// An observation about the canary's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Observation {
    /// An event was read this long after it was sent.
    Returned(Duration),
    /// An event was read more than once.
    Duplicate,
    /// The reader skipped this many acknowledged events.
    Skipped(u64),
}

impl Ledger {
    /// Registers an event that is sent now, and returns its number.
    pub(super) fn record_sent(&mut self, now: Duration) -> u64 {
        self.last_number += 1;
        self.open.insert(
            self.last_number,
            OpenEvent { sent_at: now, acknowledged_at: None, position: None, is_read: false },
        );
        self.last_number
    }

    /// Records an acknowledgement, which may arrive long after the event was read.
    pub(super) fn record_ack(
        &mut self,
        number: u64,
        now: Duration,
        position: Option<Position>,
    ) -> Option<Observation> {
        let event = self.open.get_mut(&number)?;
        if event.is_read {
            self.open.remove(&number);
            return None;
        }

        if let Some(position) = position
            && let Some(last_read) = self.last_read_offsets.get(&position.partition)
            && *last_read > position.offset
        {
            self.open.remove(&number);
            return Some(Observation::Skipped(1));
        }

        event.acknowledged_at = Some(now);
        event.position = position;
        None
    }

    /// Abandons an event that was rejected or whose outcome is unknown, because nothing is
    /// guaranteed for it.
    pub(super) fn abandon(&mut self, number: u64) {
        let Some(event) = self.open.remove(&number) else { return };
        if event.is_read {
            return;
        }
        self.abandoned.insert(number);
        if self.abandoned.len() > ABANDONED_MAX {
            self.abandoned.pop_first();
        }
    }

    /// Registers a record that the reader received. `number` is the record's event number, if this
    /// canary run published it.
    pub(super) fn record_read(
        &mut self,
        position: Position,
        number: Option<u64>,
        now: Duration,
    ) -> Vec<Observation> {
        self.last_read_offsets.insert(position.partition, position.offset);

        let mut observations = Vec::new();
        if let Some(number) = number {
            match self.open.get_mut(&number) {
                Some(event) if !event.is_read => {
                    event.is_read = true;
                    observations.push(Observation::Returned(now.saturating_sub(event.sent_at)));
                    if event.acknowledged_at.is_some() {
                        self.open.remove(&number);
                    }
                }
                _ => {
                    let was_abandoned = self.abandoned.remove(&number);
                    if !was_abandoned {
                        observations.push(Observation::Duplicate);
                    }
                }
            }
        }

        let skipped_events = self.remove_events_before(position);
        if skipped_events > 0 {
            observations.push(Observation::Skipped(skipped_events));
        }
        observations
    }

    /// Abandons events that were acknowledged long ago and are still unread. Returns how many there
    /// were.
    pub(super) fn forget_unread(&mut self, now: Duration) -> u64 {
        let is_late = |at: Duration| now.saturating_sub(at) > UNREAD_MAX;
        let late: Vec<u64> = self
            .open
            .iter()
            .filter(|(_, event)| event.acknowledged_at.is_some_and(is_late))
            .map(|(number, _)| *number)
            .collect();
        for number in &late {
            self.abandon(*number);
        }
        u64::try_from(late.len()).unwrap_or(u64::MAX)
    }

    /// Closes the ledger once reading has stopped. Returns the number of acknowledged events that
    /// were not read.
    pub(super) fn close(self) -> u64 {
        let unread = self.open.values().filter(|event| event.acknowledged_at.is_some());
        u64::try_from(unread.count()).unwrap_or(u64::MAX)
    }

    /// Removes the acknowledged events that precede `read` in its partition, and counts them.
    fn remove_events_before(&mut self, read: Position) -> u64 {
        let count_before = self.open.len();
        self.open.retain(|_, event| {
            event
                .position
                .is_none_or(|it| it.partition != read.partition || it.offset >= read.offset)
        });
        u64::try_from(count_before - self.open.len()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    const fn position(partition: u32, offset: u64) -> Position {
        Position { partition, offset }
    }

    #[test]
    fn an_event_may_be_read_before_or_after_its_acknowledgement() {
        let mut ledger = Ledger::default();
        let one = ledger.record_sent(at(1));
        let other = ledger.record_sent(at(2));
        assert_eq!(ledger.record_ack(one, at(3), Some(position(0, 5))), None);
        assert_eq!(
            ledger.record_read(position(0, 5), Some(one), at(4)),
            [Observation::Returned(at(3))]
        );
        assert_eq!(
            ledger.record_read(position(1, 7), Some(other), at(4)),
            [Observation::Returned(at(2))]
        );
        assert_eq!(ledger.record_ack(other, at(5), Some(position(1, 7))), None);
        assert_eq!(ledger.forget_unread(at(1000)), 0, "both events were read");
        assert!(ledger.open.is_empty());
    }

    #[test]
    fn an_event_that_the_reader_skips_is_lost() {
        let mut ledger = Ledger::default();
        let one = ledger.record_sent(at(1));
        let other = ledger.record_sent(at(1));
        let late = ledger.record_sent(at(1));
        ledger.record_ack(one, at(2), Some(position(0, 5)));
        ledger.record_ack(other, at(2), Some(position(1, 5)));
        // The reader receives an event of another producer that is stored after event `one`, so it
        // has skipped `one`.
        assert_eq!(ledger.record_read(position(0, 6), None, at(3)), [Observation::Skipped(1)]);
        assert_eq!(
            ledger.record_ack(late, at(4), Some(position(0, 4))),
            Some(Observation::Skipped(1))
        );
        assert_eq!(
            ledger.record_read(position(1, 5), Some(other), at(5)),
            [Observation::Returned(at(4))]
        );
        assert!(ledger.open.is_empty());
    }

    #[test]
    fn an_unread_event_is_lost_after_a_timeout_unless_it_was_rejected() {
        let mut ledger = Ledger::default();
        let placed = ledger.record_sent(at(1));
        let nowhere = ledger.record_sent(at(1));
        let refused = ledger.record_sent(at(1));
        ledger.record_ack(placed, at(2), Some(position(0, 5)));
        ledger.record_ack(nowhere, at(2), None);
        ledger.abandon(refused);
        assert_eq!(ledger.forget_unread(at(2) + UNREAD_MAX), 0);
        assert_eq!(ledger.forget_unread(at(3) + UNREAD_MAX), 2);
        assert_eq!(ledger.forget_unread(at(1000)), 0, "once");
    }

    #[test]
    fn an_abandoned_event_that_is_read_later_is_not_reported() {
        let mut ledger = Ledger::default();
        let unanswered = ledger.record_sent(at(1));
        let late = ledger.record_sent(at(1));
        ledger.abandon(unanswered);
        ledger.record_ack(late, at(1), None);
        assert_eq!(ledger.forget_unread(at(2) + UNREAD_MAX), 1);
        assert_eq!(ledger.record_read(position(0, 1), Some(unanswered), at(100)), []);
        assert_eq!(ledger.record_read(position(0, 2), Some(late), at(100)), []);
        assert_eq!(
            ledger.record_read(position(0, 3), Some(late), at(101)),
            [Observation::Duplicate],
            "only the first read of an abandoned event is ignored"
        );
        let returned = ledger.record_sent(at(200));
        assert_eq!(
            ledger.record_read(position(0, 4), Some(returned), at(201)),
            [Observation::Returned(at(1))]
        );
        ledger.abandon(returned);
        assert_eq!(
            ledger.record_read(position(0, 5), Some(returned), at(202)),
            [Observation::Duplicate]
        );
    }

    #[test]
    fn closing_the_ledger_counts_the_unread_events() {
        let mut ledger = Ledger::default();
        let unread = ledger.record_sent(at(1));
        let returned = ledger.record_sent(at(1));
        ledger.record_sent(at(1));
        ledger.record_ack(unread, at(2), Some(position(0, 5)));
        ledger.record_ack(returned, at(2), Some(position(1, 5)));
        ledger.record_read(position(1, 5), Some(returned), at(3));
        assert_eq!(ledger.close(), 1, "one is read, one was never acknowledged");
    }

    #[test]
    fn each_repeated_read_is_reported_as_one_duplicate() {
        let mut ledger = Ledger::default();
        let one = ledger.record_sent(at(1));
        assert_eq!(
            ledger.record_read(position(0, 1), Some(one), at(2)),
            [Observation::Returned(at(1))]
        );
        assert_eq!(
            ledger.record_read(position(0, 2), Some(one), at(3)),
            [Observation::Duplicate],
            "a duplicate is reported even before the acknowledgement"
        );
        ledger.record_ack(one, at(4), Some(position(0, 1)));
        assert_eq!(ledger.record_read(position(0, 3), Some(one), at(5)), [Observation::Duplicate]);
    }
}
