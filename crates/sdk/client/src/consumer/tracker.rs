//! Tracks the processing progress of a partition. Acknowledgements arrive in any order, and the
//! position is the lowest unacknowledged offset.
//!
//! Offsets that were never delivered (removed records, control batches, offsets before the start)
//! do not block the position.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::letters::Letters;

/// A message that was delivered.
#[derive(Clone, Copy, Debug)]
struct HandedOut {
    state: AckState,
    /// When its processing started. `None` while it is queued for a handler.
    since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckState {
    /// The application holds it.
    Held,
    /// The application dropped it, so it will never be acknowledged.
    Dropped,
    Acked,
}

/// The progress of one partition since its position was set.
#[derive(Debug)]
pub(crate) struct Tracker {
    /// The delivered messages from the position on. All earlier messages are acknowledged.
    handed_out: BTreeMap<u64, HandedOut>,
    start: u64,
    /// Every offset below this one was delivered or does not exist.
    next: u64,
    /// Entries in state [`AckState::Held`].
    held: usize,
    /// Entries in state [`AckState::Acked`].
    acked: usize,
    /// Entries in state [`AckState::Dropped`].
    dropped: usize,
    pub(super) letters: Letters,
}

impl Tracker {
    pub(crate) fn new(start: u64) -> Self {
        Self {
            handed_out: BTreeMap::new(),
            start,
            next: start,
            held: 0,
            acked: 0,
            dropped: 0,
            letters: Letters::default(),
        }
    }

    /// The offset at which reading began.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// The offset to commit: nothing below it waits for an acknowledgement.
    pub(crate) fn position(&self) -> u64 {
        // A deliberate defect, which the simulator must detect.
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.commits-unhandled") {
            return self.next;
        }
        self.handed_out.first_key_value().map_or(self.next, |(offset, _)| *offset)
    }

    /// The next offset to deliver.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Records the delivery of a message.
    pub(crate) fn hand_out(&mut self, offset: u64, now: Instant) {
        let entry = HandedOut { state: AckState::Held, since: Some(now) };
        let previous = self.handed_out.insert(offset, entry);
        let state_before = previous.map(|entry| entry.state);
        if state_before == Some(AckState::Dropped) {
            self.dropped -= 1;
        }
        if state_before != Some(AckState::Held) {
            self.held += 1;
        }
        self.next = self.next.max(offset + 1);
    }

    /// Records that there are no messages below `to` other than those already delivered.
    pub(crate) fn skip_to(&mut self, to: u64) {
        self.next = self.next.max(to);
    }

    /// Records an acknowledgement. Returns whether it is new.
    pub(crate) fn ack(&mut self, offset: u64) -> bool {
        let Some(entry) = self.handed_out.get_mut(&offset) else { return false };
        let is_new = entry.state != AckState::Acked;
        match entry.state {
            AckState::Held => self.held -= 1,
            AckState::Dropped => self.dropped -= 1,
            AckState::Acked => {}
        }
        if is_new {
            self.acked += 1;
        }
        entry.state = AckState::Acked;

        while let Some(first) = self.handed_out.first_entry() {
            if first.get().state != AckState::Acked {
                break;
            }
            first.remove();
            self.acked -= 1;
        }
        is_new
    }

    /// Number of acknowledged messages after an unacknowledged one. The next owner of the partition
    /// would receive them again.
    pub(crate) fn acked_above(&self) -> usize {
        self.acked
    }

    /// Records that the application dropped a message. An unacknowledged message stays
    /// unacknowledged, and its processing timeout runs even if processing had not started.
    pub(crate) fn record_drop(&mut self, offset: u64, now: Instant) {
        if let Some(entry) = self.handed_out.get_mut(&offset)
            && entry.state == AckState::Held
        {
            entry.state = AckState::Dropped;
            entry.since.get_or_insert(now);
            self.held -= 1;
            self.dropped += 1;
        }
    }

    /// The first message below `offset` that was dropped without an acknowledgement.
    pub(crate) fn dropped_below(&self, offset: u64) -> Option<u64> {
        if self.dropped == 0 {
            return None;
        }
        self.handed_out
            .range(..offset)
            .find(|(_, entry)| entry.state == AckState::Dropped)
            .map(|(dropped, _)| *dropped)
    }

    /// Sets when processing of a message started. `None` means that it has not started.
    pub(crate) fn set_processing_start(&mut self, offset: u64, since: Option<Instant>) {
        if let Some(entry) = self.handed_out.get_mut(&offset) {
            entry.since = since;
        }
    }

    /// Number of unacknowledged messages that the application holds.
    pub(crate) fn held_messages(&self) -> usize {
        self.held
    }

    /// The message that has been unacknowledged for the longest time, and since when.
    pub(crate) fn oldest_unacked(&self) -> Option<(u64, Instant)> {
        self.handed_out
            .iter()
            .filter(|(_, entry)| entry.state != AckState::Acked)
            .filter_map(|(offset, entry)| Some((*offset, entry.since?)))
            .min_by_key(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_position_is_the_lowest_unacknowledged_whatever_the_order(
            offsets in proptest::collection::btree_set(10_u64..60, 1..40),
            order in any::<u64>(),
            acked in 0_usize..41,
        ) {
            let mut tracker = Tracker::new(10);
            for offset in &offsets {
                tracker.hand_out(*offset, Instant::now());
            }
            let end = offsets.last().unwrap() + 1;
            let mut shuffled: Vec<u64> = offsets.iter().copied().collect();
            // A deterministic permutation derived from the seed.
            let key = |offset: &u64| (offset ^ order).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17);
            shuffled.sort_by_key(key);
            let mut open: BTreeSet<u64> = offsets;
            let mut last = tracker.position();
            for offset in shuffled.into_iter().take(acked) {
                prop_assert!(tracker.ack(offset));
                prop_assert!(!tracker.ack(offset), "a second acknowledgement is not new");
                open.remove(&offset);
                let expected = open.first().copied().unwrap_or(end);
                prop_assert_eq!(tracker.position(), expected);
                prop_assert!(tracker.position() >= last, "the position never decreases");
                last = tracker.position();
            }
            prop_assert_eq!(tracker.held_messages(), open.len());
            let above = tracker.handed_out.values().filter(|it| it.state == AckState::Acked).count();
            prop_assert_eq!(tracker.acked_above(), above);
            prop_assert_eq!(tracker.next(), end);
        }
    }

    #[test]
    fn gaps_do_not_block_the_position_and_unknown_offsets_cannot_be_acknowledged() {
        let mut tracker = Tracker::new(5);
        assert_eq!(tracker.position(), 5);
        assert!(!tracker.ack(5));
        tracker.skip_to(9);
        assert_eq!(tracker.position(), 9);
        tracker.hand_out(12, Instant::now());
        assert_eq!((tracker.position(), tracker.next()), (12, 13));
        assert!(tracker.ack(12));
        assert_eq!(tracker.position(), 13);
    }

    #[test]
    fn a_dropped_message_holds_the_position_but_not_the_partition() {
        let mut tracker = Tracker::new(0);
        tracker.hand_out(0, Instant::now());
        tracker.hand_out(1, Instant::now());
        tracker.set_processing_start(0, None);
        assert_eq!(
            tracker.oldest_unacked().map(|(offset, _)| offset),
            Some(1),
            "processing of offset 0 has not started"
        );
        tracker.record_drop(0, Instant::now());
        tracker.ack(1);
        tracker.record_drop(1, Instant::now());
        assert_eq!((tracker.position(), tracker.held_messages()), (0, 0));
        assert_eq!((tracker.dropped_below(0), tracker.dropped_below(1)), (None, Some(0)));
        assert_eq!(tracker.oldest_unacked().map(|(offset, _)| offset), Some(0));
    }
}
