//! Tracks the outcome of each canary event.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An acknowledged event that has not been read after this long counts as lost.
pub(super) const UNREAD_MAX: Duration = Duration::from_secs(60);

/// How many of the most recently abandoned events are remembered.
const GIVEN_UP_MAX: usize = 10_000;

/// The events in flight, by number.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    last: u64,
    open: BTreeMap<u64, Open>,
    /// Abandoned events. The reader is not expected to receive them, and nothing is reported if it
    /// does.
    given_up: BTreeSet<u64>,
    /// The offset read last, by partition.
    read: BTreeMap<u32, u64>,
}

#[derive(Debug)]
struct Open {
    sent_at: Duration,
    /// When the event was acknowledged, and its partition and offset if the server reported them.
    acknowledged: Option<(Duration, Option<Place>)>,
    is_read: bool,
}

/// Partition and offset.
pub(super) type Place = (u32, u64);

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
    pub(super) fn send(&mut self, now: Duration) -> u64 {
        self.last += 1;
        self.open.insert(self.last, Open { sent_at: now, acknowledged: None, is_read: false });
        self.last
    }

    /// Records an acknowledgement, which may arrive long after the event was read.
    pub(super) fn acknowledge(
        &mut self,
        number: u64,
        now: Duration,
        place: Option<Place>,
    ) -> Option<Observation> {
        let open = self.open.get_mut(&number)?;
        let is_passed = place.is_some_and(|(partition, offset)| {
            self.read.get(&partition).is_some_and(|read| *read > offset)
        });
        if open.is_read || is_passed {
            let news = (!open.is_read).then_some(Observation::Skipped(1));
            self.open.remove(&number);
            return news;
        }

        open.acknowledged = Some((now, place));
        None
    }

    /// Abandons an event that was rejected or whose outcome is unknown, because nothing is
    /// guaranteed for it.
    pub(super) fn give_up(&mut self, number: u64) {
        if self.open.remove(&number).is_none_or(|open| open.is_read) {
            return;
        }
        self.given_up.insert(number);
        if self.given_up.len() > GIVEN_UP_MAX {
            self.given_up.pop_first();
        }
    }

    /// Registers a record that the reader received. `number` is the record's event number, if this
    /// canary run published it.
    pub(super) fn read(
        &mut self,
        place: Place,
        number: Option<u64>,
        now: Duration,
    ) -> Vec<Observation> {
        let (partition, offset) = place;
        self.read.insert(partition, offset);

        let mut news = Vec::new();
        if let Some(number) = number {
            match self.open.get_mut(&number) {
                Some(open) if !open.is_read => {
                    open.is_read = true;
                    news.push(Observation::Returned(now.saturating_sub(open.sent_at)));
                    if open.acknowledged.is_some() {
                        self.open.remove(&number);
                    }
                }
                _ if self.given_up.remove(&number) => {}
                _ => news.push(Observation::Duplicate),
            }
        }

        let passed = self.remove(|open| {
            let place = open.acknowledged.and_then(|(_, place)| place);
            place.is_some_and(|at| at.0 == partition && at.1 < offset)
        });
        if passed > 0 {
            news.push(Observation::Skipped(passed));
        }
        news
    }

    /// Abandons events that were acknowledged long ago and are still unread. Returns how many there
    /// were.
    pub(super) fn forget_unread(&mut self, now: Duration) -> u64 {
        let is_late = |at: Duration| now.saturating_sub(at) > UNREAD_MAX;
        let late =
            self.open.iter().filter(|(_, open)| open.acknowledged.is_some_and(|it| is_late(it.0)));
        let late: Vec<u64> = late.map(|(number, _)| *number).collect();
        for number in &late {
            self.give_up(*number);
        }
        u64::try_from(late.len()).unwrap_or(u64::MAX)
    }

    /// Closes the ledger once reading has stopped. Returns the number of acknowledged events that
    /// were not read.
    pub(super) fn close(self) -> u64 {
        let unread = self.open.values().filter(|open| open.acknowledged.is_some());
        u64::try_from(unread.count()).unwrap_or(u64::MAX)
    }

    fn remove(&mut self, is_over: impl Fn(&Open) -> bool) -> u64 {
        let before = self.open.len();
        self.open.retain(|_, open| !is_over(open));
        u64::try_from(before - self.open.len()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    #[test]
    fn an_event_may_be_read_before_or_after_its_acknowledgement() {
        let mut ledger = Ledger::default();
        let one = ledger.send(at(1));
        let other = ledger.send(at(2));
        assert_eq!(ledger.acknowledge(one, at(3), Some((0, 5))), None);
        assert_eq!(ledger.read((0, 5), Some(one), at(4)), [Observation::Returned(at(3))]);
        assert_eq!(ledger.read((1, 7), Some(other), at(4)), [Observation::Returned(at(2))]);
        assert_eq!(ledger.acknowledge(other, at(5), Some((1, 7))), None);
        assert_eq!(ledger.forget_unread(at(1000)), 0, "both events were read");
        assert!(ledger.open.is_empty());
    }

    #[test]
    fn an_event_that_the_reader_skips_is_lost() {
        let mut ledger = Ledger::default();
        let one = ledger.send(at(1));
        let other = ledger.send(at(1));
        let late = ledger.send(at(1));
        ledger.acknowledge(one, at(2), Some((0, 5)));
        ledger.acknowledge(other, at(2), Some((1, 5)));
        // The reader receives an event of another producer that is stored after event `one`, so it
        // has skipped `one`.
        assert_eq!(ledger.read((0, 6), None, at(3)), [Observation::Skipped(1)]);
        assert_eq!(ledger.acknowledge(late, at(4), Some((0, 4))), Some(Observation::Skipped(1)));
        assert_eq!(ledger.read((1, 5), Some(other), at(5)), [Observation::Returned(at(4))]);
        assert!(ledger.open.is_empty());
    }

    #[test]
    fn an_unread_event_is_lost_after_a_timeout_unless_it_was_rejected() {
        let mut ledger = Ledger::default();
        let placed = ledger.send(at(1));
        let nowhere = ledger.send(at(1));
        let refused = ledger.send(at(1));
        ledger.acknowledge(placed, at(2), Some((0, 5)));
        ledger.acknowledge(nowhere, at(2), None);
        ledger.give_up(refused);
        assert_eq!(ledger.forget_unread(at(2) + UNREAD_MAX), 0);
        assert_eq!(ledger.forget_unread(at(3) + UNREAD_MAX), 2);
        assert_eq!(ledger.forget_unread(at(1000)), 0, "once");
    }

    #[test]
    fn an_abandoned_event_that_is_read_later_is_not_reported() {
        let mut ledger = Ledger::default();
        let unanswered = ledger.send(at(1));
        let late = ledger.send(at(1));
        ledger.give_up(unanswered);
        ledger.acknowledge(late, at(1), None);
        assert_eq!(ledger.forget_unread(at(2) + UNREAD_MAX), 1);
        assert_eq!(ledger.read((0, 1), Some(unanswered), at(100)), []);
        assert_eq!(ledger.read((0, 2), Some(late), at(100)), []);
        assert_eq!(
            ledger.read((0, 3), Some(late), at(101)),
            [Observation::Duplicate],
            "only the first read of an abandoned event is ignored"
        );
        let returned = ledger.send(at(200));
        assert_eq!(ledger.read((0, 4), Some(returned), at(201)), [Observation::Returned(at(1))]);
        ledger.give_up(returned);
        assert_eq!(ledger.read((0, 5), Some(returned), at(202)), [Observation::Duplicate]);
    }

    #[test]
    fn closing_the_ledger_counts_the_unread_events() {
        let mut ledger = Ledger::default();
        let unread = ledger.send(at(1));
        let returned = ledger.send(at(1));
        ledger.send(at(1));
        ledger.acknowledge(unread, at(2), Some((0, 5)));
        ledger.acknowledge(returned, at(2), Some((1, 5)));
        ledger.read((1, 5), Some(returned), at(3));
        assert_eq!(ledger.close(), 1, "one is read, one was never acknowledged");
    }

    #[test]
    fn each_repeated_read_is_reported_as_one_duplicate() {
        let mut ledger = Ledger::default();
        let one = ledger.send(at(1));
        assert_eq!(ledger.read((0, 1), Some(one), at(2)), [Observation::Returned(at(1))]);
        assert_eq!(
            ledger.read((0, 2), Some(one), at(3)),
            [Observation::Duplicate],
            "a duplicate is reported even before the acknowledgement"
        );
        ledger.acknowledge(one, at(4), Some((0, 1)));
        assert_eq!(ledger.read((0, 3), Some(one), at(5)), [Observation::Duplicate]);
    }
}
