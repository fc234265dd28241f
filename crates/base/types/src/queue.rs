//! Queues: their definitions, the rules for changing them, and the values in their calls. The
//! cluster's metadata and the test broker both change queues with [`QueueChange::apply`].

mod cancel;
mod lifetime;
mod revision;
mod settings;
#[cfg(test)]
mod tests;
mod ticket;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::cancel::{cancel_offsets, check_cancel_due, check_cancel_topic};
pub use self::lifetime::{
    InvalidDelay, Lifetime, has_expired_ticket, is_ticket_expired, parse_due,
};
pub use self::revision::{
    Purge, PurgePreview, ReviseOutcome, Revision, Selection, Unsettled, UnsettledPage, Verb,
    listed_key,
};
pub use self::settings::{Order, QueueSettings};
pub use self::ticket::{TICKET_HEADER, TicketHash, TicketSecret};
pub use crate::ids::QueueId;
use crate::limits::{
    CLUSTER_QUEUES_MAX, GROUP_NAME_BYTES_MAX, QUEUE_CALL_ITEMS_MAX, QUEUE_DELAY_MAX,
    TOPIC_DELETED_QUEUES_MAX, TOPIC_QUEUE_STARTS_MAX, TOPIC_QUEUES_MAX,
};
use crate::{Offset, OperationError, PartitionIndex};

/// The header with the time before which no queue delivers the record, in milliseconds since 1970.
pub const DUE_HEADER: &str = "quipu-due";
/// The header that the setting `types` selects by.
pub const TYPE_HEADER: &str = "ce_type";

/// Checks the name of a queue. It counts as a group's name in access rules, and has the same form.
///
/// # Errors
/// [`QueueError::Name`].
pub fn check_name(name: &str) -> Result<(), QueueError> {
    let is_valid = name.len() <= GROUP_NAME_BYTES_MAX
        && !matches!(name, "" | "." | "..")
        && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(QueueError::Name { queue: format!("{name:.64}") }) }
}

/// What an unsettled record waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryState {
    /// The record can be delivered, and waits for a receiver.
    Ready,
    /// A receiver holds the record's lock, and has not sent a verdict yet.
    Locked,
    /// The record's due time has not arrived.
    Delayed,
    /// The record waits for the end of the pause that follows a nack or a defer.
    Retrying,
    /// The record waits until an earlier record with the same key is settled.
    Blocked,
    /// The record waits in the log, behind the ready records. No entry has this state.
    Backlog,
}

/// What the holder of a lock does with its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Removes the record from the queue.
    Ack,
    /// Ends the lock, and hides the record for a pause. At `max-deliveries` it acts as `Reject`.
    Nack,
    /// Ends the lock, hides the record for a pause, and does not count the delivery.
    Defer,
    /// Starts the lock time again.
    Renew,
    /// Marks the record as exhausted, and keeps the lock.
    Reject,
}

/// The result of a [`Verdict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettleOutcome {
    /// The verdict took effect.
    Done,
    /// The record had already left the queue, possibly by an earlier attempt of the same call.
    AlreadySettled,
    /// The lock has ended or another receiver has the record. Nothing changed.
    LockLost,
    /// The caller still holds the lock. It must store the dead letter and then ack.
    Exhausted,
}

/// What a queue has done with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handling {
    /// A handler acked it.
    Handled,
    /// It was dead-lettered or cancelled.
    NotHandled,
    /// It is still in the queue.
    Pending,
    /// The record is no longer in the queue, and it is too old for the queue to remember whether it
    /// was acked, dead-lettered or cancelled.
    Unknown,
}

/// The queues of a topic, by name.
pub type Queues = BTreeMap<String, Arc<QueueRecord>>;

/// The definition of a queue. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueRecord {
    pub id: QueueId,
    pub settings: QueueSettings,
    /// The first offset to deliver in each partition, as sorted pairs of partition index and
    /// offset. A partition that is not listed starts at 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    starts: Vec<(u32, u64)>,
}

impl QueueRecord {
    /// The first offset to deliver in a partition. It can be below the log start.
    #[must_use]
    pub fn start(&self, partition: PartitionIndex) -> Offset {
        let Ok(position) = self.starts.binary_search_by_key(&partition.get(), |(index, _)| *index)
        else {
            return Offset::ZERO;
        };
        let (_, offset) = self.starts[position];
        Offset::new(offset)
    }
}

/// A change to one queue. `starts` has pairs of partition and offset. Names are persisted; never
/// reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum QueueChange {
    /// Creates the queue, unless it exists. An existing queue keeps its id, so the caller has
    /// created the queue if it has this `id` afterwards.
    Declare {
        id: QueueId,
        settings: BTreeMap<String, String>,
        starts: Vec<(u32, u64)>,
        /// Whether to create the queue even if it was deleted.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_recreate: bool,
    },
    /// Changes the given settings.
    Alter { settings: BTreeMap<String, String> },
    /// Removes the queue, and keeps its name, so that a restarted service does not create it again.
    Delete,
}

/// What a [`QueueChange`] needs to know about the topic.
#[derive(Clone, Copy, Debug)]
pub struct QueueTopic<'a> {
    pub name: &'a str,
    pub partitions: u32,
    pub is_compacted: bool,
}

impl QueueChange {
    /// Applies the change to the queue `name` among the `queues` of `topic`. `deleted` has the
    /// names of its deleted queues, oldest first.
    ///
    /// # Errors
    /// The rule that the change violates. Nothing has then changed.
    pub fn apply(
        &self,
        topic: QueueTopic<'_>,
        queues: &mut Queues,
        deleted: &mut Vec<String>,
        name: &str,
    ) -> Result<(), QueueError> {
        check_name(name)?;

        let record = match (self, queues.get(name)) {
            (Self::Declare { settings, .. }, Some(old)) => {
                // Declaring an existing queue changes nothing. It still fails if a setting is
                // invalid, or differs from one that is fixed at creation.
                old.settings.altered(topic.name, name, settings)?;
                return Ok(());
            }
            (Self::Declare { id, settings, starts, may_recreate }, None) => {
                let settings = QueueSettings::parse(settings)?;
                settings.dead_letter_topic(topic.name)?;
                if topic.is_compacted {
                    return Err(QueueError::Compacted { topic: topic.name.to_owned() });
                }
                if queues.len() >= TOPIC_QUEUES_MAX {
                    return Err(QueueError::TooMany { topic: topic.name.to_owned() });
                }
                let starts = checked_starts(topic, queues, name, starts)?;
                if !may_recreate && deleted.iter().any(|it| it == name) {
                    let topic = topic.name.to_owned();
                    return Err(QueueError::Deleted { topic, queue: name.to_owned() });
                }

                deleted.retain(|it| it != name);
                QueueRecord { id: *id, settings, starts }
            }
            (_, None) => return Err(QueueError::unknown(topic.name, name)),
            (Self::Alter { settings }, Some(old)) => {
                let settings = old.settings.altered(topic.name, name, settings)?;
                QueueRecord { id: old.id, settings, starts: old.starts.clone() }
            }
            (Self::Delete, Some(_)) => {
                queues.remove(name);
                deleted.push(name.to_owned());
                if deleted.len() > TOPIC_DELETED_QUEUES_MAX {
                    deleted.remove(0);
                }
                return Ok(());
            }
        };

        queues.insert(name.to_owned(), Arc::new(record));
        Ok(())
    }
}

/// Checks the start offsets of the queue `name`. Returns them sorted, and without the offsets of 0,
/// which is the default.
fn checked_starts(
    topic: QueueTopic<'_>,
    queues: &Queues,
    name: &str,
    starts: &[(u32, u64)],
) -> Result<Vec<(u32, u64)>, QueueError> {
    let QueueTopic { name: topic, partitions, .. } = topic;
    if let Some(&(partition, _)) = starts.iter().find(|(index, _)| *index >= partitions) {
        return Err(QueueError::StartPartition { topic: topic.to_owned(), partition, partitions });
    }

    let starts: BTreeMap<_, _> = starts.iter().copied().filter(|(_, offset)| *offset > 0).collect();
    let other_queues_starts: usize = queues
        .iter()
        .filter(|(other_name, _)| *other_name != name)
        .map(|(_, queue)| queue.starts.len())
        .sum();
    if other_queues_starts + starts.len() > TOPIC_QUEUE_STARTS_MAX {
        return Err(QueueError::TooManyStarts { topic: topic.to_owned() });
    }
    Ok(starts.into_iter().collect())
}

/// The reason why a queue cannot be found, created or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum QueueError {
    #[error(
        "{queue:?} is not a queue name: use 1 to {GROUP_NAME_BYTES_MAX} bytes without control \
         characters, other than . and .."
    )]
    #[op(InvalidQueue, queue)]
    Name { queue: String },
    #[error("queue setting {key:?} cannot be {value:?}: {reason}")]
    #[op(InvalidQueue, key, value)]
    Setting { key: String, value: String, reason: String },
    #[error("topic {topic} has no queue {queue:?}; `quipu queue list` shows the queues")]
    #[op(UnknownQueue, topic, queue)]
    Unknown { topic: String, queue: String },
    #[error(
        "queue {queue:?} of topic {topic} was deleted: to create it again, run `quipu queue create \
         {queue} --topic {topic} --from end` with its settings; `--from start` repeats all records"
    )]
    #[op(QueueDeleted, topic, queue)]
    Deleted { topic: String, queue: String },
    #[error("queue {queue:?} of topic {topic} was recreated, which ended its locks")]
    #[op(UnknownQueue, topic, queue)]
    Replaced { topic: String, queue: String },
    #[error(
        "queue {queue:?} of topic {topic} has {key} {actual:?}, which cannot change to {wanted:?}: \
         omit the setting, or use another name"
    )]
    #[op(QueueConflict, topic, queue, key, actual, wanted)]
    Fixed { topic: String, queue: String, key: String, actual: String, wanted: String },
    #[error(
        "topic {topic} cannot have queues if it is or ever was compacted, because its replicas \
         remove records independently: use a separate topic for the queues"
    )]
    #[op(QueueConflict, topic)]
    Compacted { topic: String },
    #[error("topic {topic} is internal, and has no delayed records to cancel")]
    #[op(TopicProtected, topic)]
    CancelInternal { topic: String },
    #[error("the ticket is due in {delay_ms} ms, but no delay exceeds 365d: check the ticket")]
    #[op(InvalidDelay, actual = delay_ms, limit = QUEUE_DELAY_MAX.as_millis())]
    CancelDue { delay_ms: u64 },
    #[error("the range {start}..{end} has no record to cancel: give an end above the start")]
    #[op(Malformed, start, end)]
    CancelOffsets { start: u64, end: u64 },
    #[error("topic {topic} has {TOPIC_QUEUES_MAX} queues, which is the limit: delete one first")]
    #[op(InvalidQueue, topic, limit = TOPIC_QUEUES_MAX)]
    TooMany { topic: String },
    #[error("the cluster has {CLUSTER_QUEUES_MAX} queues, which is the limit: delete one first")]
    #[op(InvalidQueue, limit = CLUSTER_QUEUES_MAX)]
    TooManyInCluster,
    #[error(
        "the queues of topic {topic} would have more than {TOPIC_QUEUE_STARTS_MAX} start offsets: \
         start at the earliest record, or delete a queue"
    )]
    #[op(InvalidQueue, topic, limit = TOPIC_QUEUE_STARTS_MAX)]
    TooManyStarts { topic: String },
    #[error("a start offset names partition {partition}, but {topic} has {partitions} partitions")]
    #[op(UnknownPartition, topic, partition, partitions)]
    StartPartition { topic: String, partition: u32, partitions: u32 },
    #[error("a queue cannot start at offset {offset} of {topic}/{partition}, which ends at {end}")]
    #[op(OffsetOutOfRange, topic, partition, offset, end)]
    StartBeyondEnd { topic: String, partition: u32, offset: u64, end: u64 },
    #[error("the range {start}..{end} is reversed: give the lower offset first")]
    #[op(Malformed, start, end)]
    ReversedRange { start: u64, end: u64 },
    #[error(
        "these {count} offsets cannot be revised: give 1 to {QUEUE_CALL_ITEMS_MAX} different \
         offsets in ascending order"
    )]
    #[op(Malformed, actual = count, limit = QUEUE_CALL_ITEMS_MAX)]
    Offsets { count: usize },
    #[error(
        "queue {queue:?} of topic {topic} still needs the records from offset {floor}: delete only \
         earlier ones, or use `quipu topic trim --force`"
    )]
    #[op(RecordsHeld, topic, queue, floor)]
    Held { topic: String, queue: String, floor: u64 },
    #[error(
        "a pause of {pause_ms} ms is too long: the limit is {}, which follows from the topic's \
         delay-max",
        crate::print_duration(*.limit_ms)
    )]
    #[op(InvalidDelay, actual = pause_ms, limit = limit_ms)]
    Pause { pause_ms: u64, limit_ms: u64 },
}

impl QueueError {
    /// [`Self::Held`], or `None` if `holder` is not among the `queues`.
    #[must_use]
    pub fn held(topic: &str, queues: &Queues, holder: QueueId, floor: Offset) -> Option<Self> {
        let (name, _) = queues.iter().find(|(_, queue)| queue.id == holder)?;
        Some(Self::Held { topic: topic.to_owned(), queue: name.clone(), floor: floor.get() })
    }

    /// [`Self::Unknown`].
    #[must_use]
    pub fn unknown(topic: &str, queue: &str) -> Self {
        Self::Unknown { topic: topic.to_owned(), queue: queue.to_owned() }
    }
}

/// Finds the queue that a call names.
///
/// # Errors
/// The queue is missing, or has another id.
pub fn find<'a>(
    topic: &str,
    queues: &'a Queues,
    name: &str,
    id: QueueId,
) -> Result<&'a Arc<QueueRecord>, QueueError> {
    check_name(name)?;
    match queues.get(name) {
        Some(queue) if queue.id == id => Ok(queue),
        Some(_) => Err(QueueError::Replaced { topic: topic.to_owned(), queue: name.to_owned() }),
        None => Err(QueueError::unknown(topic, name)),
    }
}
