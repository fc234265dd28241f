//! Detects events that crash the whole process. The crashes are counted in notes that are stored
//! with the group's position. Without the notes, every restart would begin with the same events and
//! crash again.
//!
//! The notes count consecutive failed starts of the worker. A start has failed if the worker exited
//! before it had acknowledged the first events that it began to handle. After two failed starts,
//! the partition's events are handled in isolation, one at a time. Each event is added to the notes
//! before its handler is called, and removed afterwards. A crash is therefore attributed only to an
//! event that was running in isolation. From then on that event always runs in isolation, until the
//! position has passed it.
//!
//! A lost membership also counts as a crash. Otherwise a handler that blocks all threads until
//! the session expires would be called with the same event forever.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_types::PartitionId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{LossReason, Owned, Table, Waiter};
use crate::error::AckError;

/// Number of consecutive failed starts after which events are handled one at a time.
const ISOLATE_AFTER_STARTS: u32 = 2;
/// A start counts as successful when two conditions hold: this time has passed since its first
/// event, and all events whose handling began within this time are acknowledged.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// Replaces `STEADY_AFTER` for a start in which events are handled one at a time.
const STEADY_AFTER_ISOLATED: Duration = Duration::from_secs(60);
/// Maximum number of events in the notes, because the stored text has a size limit. Each entry
/// represents at least one crash.
const NOTED_MAX: usize = 100;

/// The crash notes that are stored with a position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::consumer) struct Crashes {
    /// Number of consecutive failed starts.
    failed_starts: u32,
    /// How often a process crashed while it handled an event in isolation, by offset.
    by_offset: BTreeMap<u64, u32>,
}

impl Crashes {
    /// Parses the metadata stored with a position. Metadata written by other clients yields empty
    /// notes.
    pub(in crate::consumer) fn parse(text: &str) -> Self {
        let value_of = |name: &str| {
            let mut words = text.split(' ').filter_map(|word| word.split_once('='));
            words.find(|(key, _)| *key == name).map_or("", |(_, value)| value)
        };
        let parse_entry = |text: &str| {
            let (offset, times) = text.split_once(':')?;
            Some((offset.parse().ok()?, times.parse().ok()?))
        };

        Self {
            failed_starts: value_of("starts").parse().unwrap_or(0),
            by_offset: value_of("ended").split(',').filter_map(parse_entry).collect(),
        }
    }

    /// The metadata to store. It is empty if there are no notes.
    pub(in crate::consumer) fn text(&self) -> String {
        if *self == Self::default() {
            return String::new();
        }
        let excess = self.by_offset.len().saturating_sub(NOTED_MAX);
        let entries: Vec<_> = self
            .by_offset
            .iter()
            .skip(excess)
            .map(|(offset, times)| format!("{offset}:{times}"))
            .collect();
        format!("starts={} ended={}", self.failed_starts, entries.join(","))
    }
}

/// The crash notes of one partition: what is stored, and the state from which the next notes are
/// computed.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The notes that the group has stored.
    pub(super) stored: Crashes,
    /// The notes that were stored when this member acquired the partition.
    inherited: Crashes,
    /// The earliest time at which this start can count as successful. `None` until the first event
    /// is started.
    steady_at: Option<Instant>,
    /// The offset of the last event whose handling began before `steady_at`.
    last_early_offset: u64,
    /// The event that is being handled in isolation.
    isolated_offset: Option<u64>,
    waiters: Vec<Waiter>,
}

impl Notes {
    /// The initial notes, given the stored ones. A consumer that is not a worker only clears the
    /// stored notes.
    pub(super) fn starting(stored: Crashes, is_worker: bool) -> Self {
        let inherited = if is_worker { stored.clone() } else { Crashes::default() };
        Self { stored, inherited, ..Self::default() }
    }

    /// Records a clean shutdown.
    pub(super) fn note_clean_shutdown(&mut self) {
        self.inherited.failed_starts = 0;
        self.steady_at = None;
        self.isolated_offset = None;
    }

    fn begin(&mut self, offset: u64, is_alone: bool, now: Instant) {
        let is_isolating = self.inherited.failed_starts >= ISOLATE_AFTER_STARTS;
        let wait = if is_isolating { STEADY_AFTER_ISOLATED } else { STEADY_AFTER };
        let steady_at = *self.steady_at.get_or_insert(now + wait);
        if now < steady_at {
            self.last_early_offset = self.last_early_offset.max(offset);
        }
        self.isolated_offset = is_alone.then_some(offset);
    }

    /// Whether this start counts as successful. Elapsed time is not enough: an event that is slow
    /// or waiting may still crash the process, and so may the events after it.
    fn is_steady(&self, now: Instant, position: u64) -> bool {
        self.steady_at.is_some_and(|at| now >= at) && position > self.last_early_offset
    }

    /// The notes to store with the position. If the partition is being released, this start is not
    /// counted.
    pub(super) fn to_store(&self, now: Instant, position: u64, is_being_released: bool) -> Crashes {
        let Crashes { mut failed_starts, mut by_offset } = self.inherited.clone();
        if self.is_steady(now, position) {
            failed_starts = 0;
        } else if self.steady_at.is_some() && !is_being_released {
            failed_starts = failed_starts.saturating_add(1);
        }
        if !is_being_released && let Some(offset) = self.isolated_offset {
            *by_offset.entry(offset).or_default() += 1;
        }
        Crashes { failed_starts, by_offset: by_offset.split_off(&position) }
    }

    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Completes the callers that wait for a note to be stored.
    pub(super) fn complete_waiters(&mut self, result: &Result<(), AckError>) {
        for waiter in self.waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = waiter.send(result.clone());
        }
    }
}

/// A receiver that resolves once a note is stored, or `None` if it is already stored.
type NoteResult = Result<Option<oneshot::Receiver<Result<(), AckError>>>, AckError>;

impl Table {
    /// Whether an event must be handled in isolation. That is the case if a process has already
    /// crashed while handling this event, or if several starts in a row have failed and the current
    /// start does not count as successful yet.
    pub(in crate::consumer) fn is_suspect(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
    ) -> bool {
        let mut state = self.lock();
        let Ok(Owned { notes, tracker, .. }) = state.still_owned(id, loss_reason) else {
            return false;
        };
        if notes.inherited.by_offset.contains_key(&offset) {
            return true;
        }
        notes.inherited.failed_starts >= ISOLATE_AFTER_STARTS
            && !notes.is_steady(Instant::now(), tracker.position())
    }

    /// How often a process crashed while it handled an event in isolation.
    pub(in crate::consumer) fn crash_count(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
    ) -> u32 {
        let mut state = self.lock();
        let Ok(owned) = state.still_owned(id, loss_reason) else { return 0 };
        owned.notes.inherited.by_offset.get(&offset).copied().unwrap_or(0)
    }

    /// Records that an event is about to be handled.
    ///
    /// # Errors
    /// If the event no longer belongs to this member.
    pub(in crate::consumer) fn begin(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
        is_alone: bool,
    ) -> NoteResult {
        self.update_notes(id, loss_reason, |notes, now| notes.begin(offset, is_alone, now))
    }

    /// Records that an event that was handled in isolation did not crash the process.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub(in crate::consumer) fn end(&self, id: PartitionId, loss_reason: &LossReason) -> NoteResult {
        self.update_notes(id, loss_reason, |notes, _| notes.isolated_offset = None)
    }

    fn update_notes(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        change: impl FnOnce(&mut Notes, Instant),
    ) -> NoteResult {
        let now = Instant::now();
        let mut state = self.lock();
        let owned = state.still_owned(id, loss_reason)?;
        change(&mut owned.notes, now);
        if owned.notes.stored == owned.crashes(now) {
            return Ok(None);
        }

        let (waiter, stored) = oneshot::channel();
        owned.notes.waiters.push(waiter);
        self.wake_member.notify_one();
        Ok(Some(stored))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;
    use crate::consumer::message::Handle;
    use crate::metrics::Consuming;

    /// Ten events of a partition whose position was stored with this note.
    fn events(note: &str) -> Vec<Handle> {
        let table = Arc::new(Table::new(4, true));
        let id = PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(0));
        let taken = table.acquire(id, "fees".into(), Consuming::new("test", "fees", "sms"));
        table.start(&taken, 0, Some(0), Crashes::parse(note), <_>::default());
        let generation = table.lock().owned[&id].generation;
        let event = |offset| {
            let (loss_reason, metrics) = table.hand_out(id, generation, offset).unwrap();
            Handle {
                table: table.clone(),
                id,
                offset,
                fetched_at: Instant::now(),
                loss_reason,
                metrics,
            }
        };
        (0..10).map(event).collect()
    }

    fn begin(event: &Handle, is_alone: bool) {
        // Nothing is committed here.
        let _ = event.table.begin(event.id, &event.loss_reason, event.offset, is_alone).unwrap();
    }

    fn end(event: &Handle) {
        let _ = event.table.end(event.id, &event.loss_reason).unwrap();
    }

    /// The note that would be stored.
    fn noted(events: &[Handle]) -> String {
        events[0].table.lock().owned[&events[0].id].crashes(Instant::now()).text()
    }

    #[test]
    fn notes_survive_a_round_trip_and_other_metadata_yields_no_notes() {
        let by_offset = BTreeMap::from([(17, 2), (40, 5)]);
        for crashes in [
            Crashes::default(),
            Crashes { failed_starts: 1, ..Crashes::default() },
            Crashes { failed_starts: 0, by_offset: by_offset.clone() },
            Crashes { failed_starts: 4, by_offset },
        ] {
            assert_eq!(Crashes::parse(&crashes.text()), crashes);
        }
        for other in ["", "checkpoint 17", "starts=many", "{\"starts\":3}", "ended=1:x,:,5"] {
            assert_eq!(Crashes::parse(other), Crashes::default(), "{other}");
        }
        let by_offset = (0..1_000).map(|offset| (u64::MAX - offset, u32::MAX)).collect();
        let text = Crashes { failed_starts: u32::MAX, by_offset }.text();
        assert!(text.len() <= quipu_types::limits::OFFSET_METADATA_BYTES_MAX, "{}", text.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_counts_until_the_events_that_it_began_with_are_settled() {
        let events = events("starts=1");
        assert_eq!(noted(&events), "starts=1 ended=", "no event has been started");
        begin(&events[0], false);
        begin(&events[1], false);
        events[0].ack_later();
        assert_eq!(noted(&events), "starts=2 ended=");
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert_eq!(noted(&events), "starts=2 ended=", "one event is not acknowledged yet");
        begin(&events[2], false);
        events[1].ack_later();
        assert_eq!(noted(&events), "");
    }

    #[tokio::test(start_paused = true)]
    async fn isolation_continues_while_an_isolated_event_is_unacknowledged() {
        let events = events("starts=2");
        assert!(events[0].is_suspect());
        begin(&events[0], true);
        end(&events[0]);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert!(
            events[9].is_suspect(),
            "the first event is still open, so this event may crash the process"
        );
        events[0].ack_later();
        assert!(!events[9].is_suspect());
    }

    #[tokio::test(start_paused = true)]
    async fn no_event_starts_while_another_is_handled_in_isolation() {
        let events = events("starts=2");
        let alone = events[0].turn(true).await;
        begin(&events[0], true);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert!(events[1].turn(false).now_or_never().is_none());
        drop(alone);
        let other = events[1].turn(false).await;
        assert!(
            events[0].turn(true).now_or_never().is_none(),
            "an isolated event does not start while others run"
        );
        drop(other);
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_is_attributed_only_to_the_event_that_runs_in_isolation() {
        let events = events("starts=2 ended=5:4");
        begin(&events[0], true);
        assert_eq!(noted(&events), "starts=3 ended=0:1,5:4");
        end(&events[0]);
        assert_eq!(
            noted(&events),
            "starts=3 ended=5:4",
            "the event waits, so other events may run"
        );
        begin(&events[5], true);
        assert_eq!(noted(&events), "starts=3 ended=5:5");
        // The crash counts for as long as this member holds the partition.
        let event = &events[5];
        event.table.revoke(event.id, Instant::now() + Duration::from_secs(30));
        assert_eq!(noted(&events), "starts=3 ended=5:5");
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(noted(&events), "starts=2 ended=5:4");
        assert!(events.iter().all(|event| event.crash_count() == u32::from(event.offset == 5) * 4));
    }
}
