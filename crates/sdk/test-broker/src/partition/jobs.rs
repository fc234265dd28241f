//! What the leader of a partition does for its queues, with an index in memory.

use std::collections::BTreeMap;

use quipu_delivery::{Job, Need, Reply, Slot, Subject, Summary, marker_rows, record_row};
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{PurgePreview, QueueRecord};
use quipu_types::record::Record;
use quipu_types::{Offset, OffsetGaps, Progress, QueueId, TimestampMs};

use super::Partition;

/// This broker has no limit on the entries of all partitions together.
const SHARD_CAPACITY: usize = usize::MAX;

pub(crate) fn subject<'a>(name: &'a str, queue: &'a QueueRecord) -> Subject<'a> {
    Subject { id: queue.id, name, settings: &queue.settings }
}

impl Partition {
    pub(crate) fn progress(&self) -> Progress {
        Progress::new(Offset::new(self.log_start), Offset::new(self.high_watermark))
    }

    /// Admits records until the queue wants no more.
    pub(crate) fn admit(&mut self, queue: Subject<'_>, now: TimestampMs) {
        while let Some(command) =
            self.queues.postponement(queue.id, now, self.progress(), SHARD_CAPACITY)
        {
            assert_eq!(self.apply(&command), Reply::Done, "the command is never stale");
        }
        while let Some(admission) =
            self.queues.admission(queue, now, self.progress(), SHARD_CAPACITY)
            && let Some(command) = self.finish(admission).into_command()
        {
            assert_eq!(self.apply(&command), Reply::Done, "the command is never stale");
        }
    }

    /// Counts the delays of the queues, and raises their floors.
    pub(crate) fn take_census(&mut self, queues: &[Subject<'_>], now: TimestampMs) {
        self.waiting.clear();
        let Some(census) = self.queues.census(queues, now, self.progress()) else { return };
        let census = self.finish(census);
        self.waiting = census.counts();
        if let Some(command) = census.command() {
            self.apply(&command);
        }
    }

    pub(crate) fn summary(&self, id: QueueId, now: TimestampMs) -> Option<Summary> {
        let end = Offset::new(self.high_watermark);
        let mut summary = self.queues.describe(id, now, end, SHARD_CAPACITY, &OffsetGaps::NONE)?;
        let waiting = self.waiting.get(&id).copied();
        summary.add_delays(self.queues.get(id)?, waiting, now, Offset::new(self.log_start));
        Some(summary)
    }

    pub(crate) fn preview_purge(
        &mut self,
        queue: Subject<'_>,
        now: TimestampMs,
    ) -> Option<PurgePreview> {
        let waiting = self.waiting.get(&queue.id).copied();
        let count =
            self.queues.purge_count(queue, now, self.progress(), waiting, &OffsetGaps::NONE)?;
        Some(self.finish(count).preview())
    }

    /// Runs a job to its end.
    pub(crate) fn finish<J: Job>(&mut self, mut job: J) -> J {
        self.update_index();
        let mut decoded = BTreeMap::new();
        loop {
            match job.run(&mut |offset| Some(self.slot(offset, &mut decoded)), Some(&self.index)) {
                Ok(()) => return job,
                Err(need) => assert_eq!(need, Need::Pause, "the log and the index are complete"),
            }
        }
    }

    /// `decoded` keeps the next records, so that a batch is not decoded for each of its records.
    fn slot(&self, offset: Offset, decoded: &mut BTreeMap<Offset, Record>) -> Slot {
        let is_inside =
            decoded.range(..=offset).next().is_some() && decoded.range(offset..).next().is_some();
        if !is_inside {
            *decoded = self.records(offset).take(QUEUE_CALL_ITEMS_MAX).collect();
        }
        match decoded.range(offset..).next() {
            Some((&next, record)) if next == offset => Slot::Record(record.clone()),
            Some((&next, _)) => Slot::Gap { end: next },
            None => Slot::Gap { end: Offset::new(self.high_watermark) },
        }
    }

    fn update_index(&mut self) {
        let start = self.index.covered.end;
        let mut rows: Vec<_> = self
            .records(start)
            .filter_map(|(offset, record)| record_row(offset, &record))
            .collect();
        for batch in &self.batches[self.batches_below(start.get())..] {
            if let Some(payload) = batch.queue_payload() {
                let offset = batch.header().base_offset;
                rows.extend(marker_rows(offset, &payload).expect("this broker has encoded it"));
            }
        }

        self.index.rows.extend(rows);
        self.index.covered.end = Offset::new(self.high_watermark);
        self.index.log_start = Offset::new(self.log_start);
    }
}
