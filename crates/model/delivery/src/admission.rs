//! Decides which records of the log get an entry, and when. The proposer runs this, not apply.

use quipu_types::dead_letters::REDRIVE_GROUP;
use quipu_types::limits::{
    PARTITION_QUEUE_ENTRIES_MAX, QUEUE_CALL_ITEMS_MAX, QUEUE_ENTRIES_RESERVED,
};
use quipu_types::queue::{DUE_HEADER, Order, QueueId, QueueSettings, TYPE_HEADER};
use quipu_types::record::Record;
use quipu_types::{Offset, TimestampMs};

use crate::command::{Admitted, Command, NO_KEY};
use crate::queue::Queue;
use crate::queues::Queues;

/// Number of blocked entries in a partition at which the queues that have them stop admitting.
/// Otherwise the backlog of one key would use the entries that other queues need for their delays.
const BLOCKED_MAX: usize = PARTITION_QUEUE_ENTRIES_MAX / 2;
/// The bytes that each header counts toward a record's size, in addition to its name and value.
/// Even an empty header takes space in a response.
const HEADER_OVERHEAD_BYTES: usize = 8;

/// Whether the queue `name` delivers a record: it has one of the queue's types, and was not redriven
/// for another name.
#[must_use]
pub fn delivers(record: &Record, name: &str, settings: &QueueSettings) -> bool {
    settings.delivers(header_text(record, TYPE_HEADER).map(str::as_bytes))
        && header_text(record, REDRIVE_GROUP).is_none_or(|target| target == name)
}

/// The due time of a record, rounded up. A header that is not a number is ignored.
#[must_use]
pub fn due(record: &Record) -> Option<TimestampMs> {
    quipu_types::queue::parse_due(record.header(DUE_HEADER)??)
}

fn header_text<'a>(record: &'a Record, header: &str) -> Option<&'a str> {
    str::from_utf8(record.header(header)??).ok()
}

/// Builds a [`Command::Admit`] from the records that follow a queue's cursor.
#[derive(Debug)]
pub struct Admission {
    queue: QueueId,
    now: TimestampMs,
    from: Offset,
    next: Offset,
    end: Offset,
    capacity: usize,
    entries: Vec<Admitted>,
}

impl Queues {
    /// Starts admitting records to the queue `id`. `shard_capacity` is the number of entries that
    /// the shard may still add.
    ///
    /// Returns `None` if there is nothing to do: the queue does not exist, has reached
    /// `high_watermark`, may add no entries, or already has enough ready records for the largest
    /// `Receive`.
    #[must_use]
    pub fn admission(
        &self,
        id: QueueId,
        now: TimestampMs,
        high_watermark: Offset,
        shard_capacity: usize,
    ) -> Option<Admission> {
        let queue = self.get(id).filter(|queue| queue.cursor() < high_watermark)?;
        let capacity = self.admissible_entries(queue, shard_capacity).min(QUEUE_CALL_ITEMS_MAX);
        if capacity == 0 || queue.ready(now, QUEUE_CALL_ITEMS_MAX) == QUEUE_CALL_ITEMS_MAX {
            return None;
        }

        Some(Admission {
            queue: id,
            now,
            from: queue.cursor(),
            next: queue.cursor(),
            end: high_watermark,
            capacity,
            entries: Vec::new(),
        })
    }

    /// How many entries an admission may add to a queue.
    pub(crate) fn admissible_entries(&self, queue: &Queue, shard_capacity: usize) -> usize {
        let blocked_count = |queue: &Queue| queue.entries.blocked_count();
        let is_stopped = blocked_count(queue) >= QUEUE_ENTRIES_RESERVED
            && self.by_id.values().map(blocked_count).sum::<usize>() >= BLOCKED_MAX;
        if is_stopped { 0 } else { self.capacity(queue, shard_capacity) }
    }
}

impl Admission {
    /// The record to push next.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// Whether further records are ignored.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.next >= self.end || self.entries.len() >= self.capacity
    }

    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Admits or skips a record for the queue `name`. Records below [`Self::next_offset`] are
    /// ignored, so the caller can push whole batches.
    pub fn push(&mut self, offset: Offset, record: &Record, name: &str, settings: &QueueSettings) {
        let has_advanced = self.skip(offset);
        if !has_advanced || !delivers(record, name, settings) {
            return;
        }

        let delayed_until = due(record).filter(|due| *due > self.now);
        let is_ordered = settings.order == Order::Key && delayed_until.is_none();
        let key = if is_ordered { record.key.as_ref() } else { None };
        self.entries.push(Admitted {
            offset,
            visible_at: delayed_until.unwrap_or(self.now),
            key_hash: key.map_or(NO_KEY, |key| crc32c::crc32c(key).max(NO_KEY + 1)),
            bytes: size(record),
        });
    }

    /// Admits a record whose type, key and due time are unknown.
    pub fn push_undecodable(&mut self, offset: Offset) {
        let has_advanced = self.skip(offset);
        if has_advanced {
            self.entries.push(Admitted {
                offset,
                visible_at: self.now,
                key_hash: NO_KEY,
                bytes: 0,
            });
        }
    }

    /// Moves past `offset` without admitting a record, as for a gap in the log. Returns false if the
    /// offset is ignored.
    pub fn skip(&mut self, offset: Offset) -> bool {
        let is_wanted = offset >= self.next && !self.is_complete();
        if is_wanted {
            self.next = offset.plus(1);
        }
        is_wanted
    }

    #[must_use]
    pub fn into_command(self) -> Command {
        Command::Admit { queue: self.queue, from: self.from, to: self.next, entries: self.entries }
    }
}

/// The size with which a record counts in a `Receive`.
#[must_use]
pub fn size(record: &Record) -> u32 {
    let key_bytes = record.key.as_ref().map_or(0, |key| key.len());
    let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
    let mut header_bytes = 0;
    for header in &record.headers {
        header_bytes += HEADER_OVERHEAD_BYTES + header.key().len();
        header_bytes += header.value().map_or(0, |value| value.len());
    }
    u32::try_from(key_bytes + value_bytes + header_bytes).unwrap_or(u32::MAX)
}
