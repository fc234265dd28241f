//! The state of a queue, and why its records wait. Field names are those of `-o json` and of `/v1`.

pub mod revise;
pub mod scan;

use std::collections::BTreeMap;

use quipu_client::queue::{
    Queue, QueueDescription, QueueEntry, QueueEntryState, QueuePartition, Queues, UnsettledRecord,
};
use quipu_client::{Client, Record, Result, Start, TimestampMs};
use quipu_types::named;
use quipu_types::queue::QueueSettings;
use quipu_worker::REDRIVE_GROUP;
use serde::Serialize;

use crate::content::Content;
use crate::doctor::groups::STUCK_AFTER_MS;
use crate::document;
use crate::groups::positions;
use crate::text::{counted, duration};

/// What a reset does to a queue, worded to follow "this" in a confirmation.
pub const RESET_EFFECT: &str =
    "delivers acked, dead-lettered and purged records again, but not cancelled or dropped ones";
/// Explains a reset that would replay nothing.
pub const NOTHING_TO_REPLAY: &str = "no record from this position on has been settled, and a reset \
    only replays: discard records with `quipu queue purge` or `quipu queue drop`";
/// Explains [`Figures::is_counting`].
pub const STILL_COUNTING: &str =
    "a leader is still counting the delayed records, so the figures may be too low";
/// The length of [`Status::oldest`].
const OLDEST_MAX: usize = 10;
/// The age at which an unsettled record is old, as in the alert `QueueRecordOld`.
pub(crate) const OLD_AFTER_MS: u64 = 3_600_000;

/// A queue with the figures that its leaders report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Status {
    pub queue: String,
    pub topic: String,
    /// In hexadecimal.
    pub queue_id: String,
    pub settings: BTreeMap<String, String>,
    pub state: State,
    /// The sum of the partitions that were reported.
    #[serde(flatten)]
    pub total: Figures,
    pub partitions: Vec<Partition>,
    /// The partitions that no leader reported.
    pub unavailable: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Partition {
    pub partition: u32,
    pub cursor: u64,
    pub floor: u64,
    #[serde(flatten)]
    pub figures: Figures,
    /// The oldest unsettled records. They are filled in only when a single queue is described.
    pub oldest: Vec<Entry>,
}

/// The figures of [`QueuePartition`], for one partition or several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Figures {
    /// The sum of `backlog`, `ready`, `locked`, `delayed`, `retrying` and `blocked`.
    pub unsettled: u64,
    pub backlog: u64,
    pub ready: u64,
    pub locked: u64,
    pub delayed: u64,
    pub retrying: u64,
    pub blocked: u64,
    pub parked_keys: u64,
    /// The ready or retrying records whose dead letter could not be stored.
    pub unstored: u64,
    pub lost: u64,
    pub is_loss_recent: bool,
    /// The bytes beyond `retention-time` that are kept for this queue.
    pub held_bytes: u64,
    pub hold_ends_in_ms: Option<u64>,
    pub is_hold_urgent: bool,
    pub is_full: bool,
    pub awaits_transaction: bool,
    pub is_counting: bool,
    pub oldest_ready_ms: u64,
    pub unsettled_age_ms: u64,
    pub idle_ms: Option<u64>,
}

/// Why the records in one state wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// One of [`Figures::COLUMNS`].
    pub state: &'static str,
    pub records: u64,
    pub why: String,
}

/// An unsettled record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    pub offset: u64,
    pub state: QueueEntryState,
    /// The end of its lock, delay or pause.
    pub until: Option<String>,
    pub deliveries: u32,
    pub is_exhausted: bool,
    pub holder: Option<String>,
}

/// An unsettled record in a listing.
#[derive(Serialize)]
pub struct Listed<'a> {
    partition: u32,
    offset: u64,
    state: QueueEntryState,
    key: Option<Content<'a>>,
    timestamp: String,
    deliveries: u32,
    until: Option<String>,
    is_exhausted: bool,
}

impl<'a> Listed<'a> {
    pub fn new(partition: u32, record: &'a UnsettledRecord) -> Self {
        let time = |ms| document::time(TimestampMs::new(ms));
        Self {
            partition,
            offset: record.offset,
            state: record.state(),
            key: record.key.as_deref().map(Content::plain),
            timestamp: time(record.timestamp_ms),
            deliveries: record.deliveries,
            until: record.until_ms.map(time),
            is_exhausted: record.is_exhausted,
        }
    }
}

/// What a reset would do in one partition.
#[derive(Debug, Serialize)]
pub struct Move {
    pub partition: u32,
    pub start: u64,
    /// At most this many records are delivered again.
    pub replayed: u64,
}

/// The state of a queue. The variants must be ordered from the most urgent to the least, because
/// [`State::urgency`] and the state of a flow compare them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Full,
    NoReceiver,
    /// A dead letter cannot be stored, or the topic cannot be read.
    Stuck,
    Behind,
    /// A record has been unsettled for an hour, although the receivers keep up.
    OldRecord,
    Unknown,
    /// Records wait behind an open transaction, which is normal for as long as a transaction takes.
    AwaitsTransaction,
    /// Records have piled up behind one of their key. Other keys continue.
    BusyKey,
    /// No problem is known, but the delays have not been counted yet.
    Counting,
    KeepingUp,
    #[default]
    Empty,
}

/// The queues of a topic, or all that the caller may see.
pub async fn list(queues: &Queues, topic: Option<&str>) -> Result<Vec<Status>> {
    let described = queues.describe(topic, None).await?;
    Ok(described.into_iter().map(Status::from).collect())
}

/// As [`list`], without figures and with only one request.
pub async fn declared(queues: &Queues, topic: Option<&str>) -> Result<Vec<Queue>> {
    queues.list(topic, None).await
}

/// One queue, with its oldest entries. An alias stands for the topic that it writes to.
pub async fn get(queues: &Queues, topic: &str, name: &str) -> Result<Status> {
    let described = queues.describe(Some(topic), Some(name)).await?.pop();
    Ok(described.expect("describing a missing queue is an error").into())
}

/// What a reset to `to` would do in each partition. `note` is passed to [`positions`].
pub async fn preview_reset(
    client: &Client,
    queue: &Queue,
    to: Start,
    note: impl FnMut(&str),
) -> Result<Vec<Move>> {
    // Refresh the client's cached metadata, which may lack recently added partitions.
    quipu_client::framework::current_topic(client, &queue.topic).await?;
    let starts = positions(client, &queue.topic, to, note).await?;
    let counts = client.queues().preview_reset(queue, &starts).await?;

    let moves = starts.into_iter().zip(counts);
    Ok(moves.map(|((partition, start), replayed)| Move { partition, start, replayed }).collect())
}

/// Whether a record of this type is meant for the queue.
pub fn delivers(queue: &Queue, record: &Record, event_type: Option<&str>) -> bool {
    *record.topic == *queue.topic
        && record.header(REDRIVE_GROUP).flatten().is_none_or(|it| it == queue.name.as_bytes())
        && QueueSettings::parse(&queue.settings)
            .is_ok_and(|settings| settings.delivers(event_type.map(str::as_bytes)))
}

/// Each setting with its value, for people.
pub fn shown_settings(settings: &BTreeMap<String, String>) -> impl Iterator<Item = [String; 2]> {
    let shown = |value: &str| if value.is_empty() { "(all)" } else { value }.to_owned();
    settings.iter().map(move |(key, value)| [key.clone(), shown(value)])
}

impl From<QueueDescription> for Status {
    fn from(QueueDescription { queue, partitions, unavailable }: QueueDescription) -> Self {
        let total = Figures::of(&partitions);
        Self {
            queue: queue.name,
            topic: queue.topic,
            queue_id: format!("{:016x}", queue.queue_id),
            settings: queue.settings,
            state: if unavailable.is_empty() { total.state() } else { State::Unknown },
            total,
            partitions: partitions.into_iter().map(Partition::from).collect(),
            unavailable,
        }
    }
}

impl From<QueuePartition> for Partition {
    fn from(partition: QueuePartition) -> Self {
        Self {
            partition: partition.partition,
            cursor: partition.cursor,
            floor: partition.floor,
            figures: Figures::of(std::slice::from_ref(&partition)),
            oldest: partition.oldest.into_iter().map(Entry::from).collect(),
        }
    }
}

impl From<QueueEntry> for Entry {
    fn from(entry: QueueEntry) -> Self {
        let state = entry.state();
        let QueueEntry { offset, visible_at_ms, deliveries, is_exhausted, holder, .. } = entry;
        let until = if matches!(state, QueueEntryState::Ready | QueueEntryState::Blocked) {
            None
        } else {
            Some(document::time(TimestampMs::new(visible_at_ms)))
        };
        Self { offset, state, until, deliveries, is_exhausted, holder }
    }
}

impl Entry {
    /// Its state, and whether it only awaits its dead letter.
    pub fn condition(&self) -> String {
        format!("{}{}", self.state, if self.is_exhausted { ", exhausted" } else { "" })
    }
}

impl Figures {
    /// The names of [`Self::counts`].
    pub const COLUMNS: [&str; 6] = ["backlog", "ready", "locked", "delayed", "retrying", "blocked"];

    fn of(partitions: &[QueuePartition]) -> Self {
        let sum = |of: fn(&QueuePartition) -> u64| partitions.iter().map(of).sum();
        let figures = Self {
            unsettled: 0,
            backlog: sum(|it| it.backlog),
            ready: sum(|it| it.ready),
            locked: sum(|it| it.locked),
            delayed: sum(|it| it.delayed),
            retrying: sum(|it| it.retrying),
            blocked: sum(|it| it.blocked),
            parked_keys: sum(|it| it.parked_keys),
            unstored: sum(|it| it.unstored),
            lost: sum(|it| it.lost),
            is_loss_recent: partitions.iter().any(|it| it.is_loss_recent),
            held_bytes: sum(|it| it.held_bytes),
            hold_ends_in_ms: partitions.iter().filter_map(|it| it.hold_ends_in_ms).min(),
            is_hold_urgent: partitions.iter().any(|it| it.is_hold_urgent),
            is_full: partitions.iter().any(|it| it.is_full),
            awaits_transaction: partitions.iter().any(|it| it.awaits_transaction),
            is_counting: partitions.iter().any(|it| it.is_counting),
            oldest_ready_ms: partitions.iter().map(|it| it.oldest_ready_ms).max().unwrap_or(0),
            unsettled_age_ms: partitions.iter().map(|it| it.unsettled_age_ms).max().unwrap_or(0),
            idle_ms: partitions.iter().filter_map(|it| it.idle_ms).min(),
        };
        Self { unsettled: figures.counts().iter().sum(), ..figures }
    }

    pub const fn counts(&self) -> [u64; 6] {
        [self.backlog, self.ready, self.locked, self.delayed, self.retrying, self.blocked]
    }

    /// Whether records are unsettled, or have not been counted yet.
    pub const fn may_have_records(&self) -> bool {
        self.unsettled > 0 || self.is_counting
    }

    /// A receiver whose handlers are all busy requests nothing, but it holds locks.
    fn has_receiver(&self) -> bool {
        self.locked > 0 || self.idle_ms.is_some_and(|ms| ms < STUCK_AFTER_MS)
    }

    fn state(&self) -> State {
        if self.is_full {
            State::Full
        } else if self.ready > 0 && !self.has_receiver() {
            State::NoReceiver
        } else if self.unstored > 0 {
            State::Stuck
        } else if self.ready > 0 && self.oldest_ready_ms >= STUCK_AFTER_MS {
            State::Behind
        } else if self.unsettled_age_ms >= OLD_AFTER_MS {
            State::OldRecord
        } else if self.awaits_transaction {
            State::AwaitsTransaction
        } else if (self.blocked > 0 || self.parked_keys > 0)
            && self.unsettled_age_ms >= STUCK_AFTER_MS
        {
            State::BusyKey
        } else if self.is_counting {
            State::Counting
        } else if self.unsettled > 0 {
            State::KeepingUp
        } else {
            State::Empty
        }
    }
}

impl State {
    /// A sort key that puts urgent states first. All healthy states get the same key, so that
    /// healthy queues do not change places with every refresh.
    pub fn urgency(self) -> Self {
        self.min(Self::AwaitsTransaction)
    }

    pub const fn label(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::NoReceiver => "no receiver",
            Self::Stuck => "stuck",
            Self::Behind => "behind",
            Self::OldRecord => "old record",
            Self::Unknown => "unknown",
            Self::AwaitsTransaction => "awaits a transaction",
            Self::BusyKey => "busy key",
            Self::Counting => "still counting",
            Self::KeepingUp => "keeping up",
            Self::Empty => "empty",
        }
    }
}

impl Status {
    /// A reason for each state that has records.
    pub fn reasons(&self) -> impl Iterator<Item = Reason> {
        let total = &self.total;
        let backlog = if total.is_full {
            "in the log, even if they are due, because the queue is full"
        } else if total.awaits_transaction {
            "in the log, behind an open transaction: see `quipu transaction list`"
        } else if total.ready == 0 && self.state == State::Stuck {
            "in the log"
        } else if total.ready == 0 {
            "in the log, just written or just due"
        } else {
            "in the log, behind the ready records"
        };

        let ready = if total.has_receiver() {
            "waiting for a free receiver".to_owned()
        } else if let Some(idle_ms) = total.idle_ms {
            format!("no receiver has requested records for {}", duration(idle_ms))
        } else {
            "no receiver has requested records".to_owned()
        };

        let retrying = match total.unstored {
            0 => "failed or deferred, and delivered again after a pause".to_owned(),
            count => format!(
                "failed or deferred; {} could not be stored: see the receiver's log",
                counted(count, "dead letter")
            ),
        };

        let blocked = match total.parked_keys {
            0 => "behind an earlier record with the same key".to_owned(),
            keys => format!(
                "behind an earlier record with the same key; those of {} wait in the log",
                counted(keys, "parked key")
            ),
        };

        // In the order of `Figures::COLUMNS`.
        let reasons = [
            backlog,
            &format!("{ready}; the oldest has waited {}", duration(total.oldest_ready_ms)),
            "held by a receiver, until it settles them or their lock ends",
            "not due yet",
            &retrying,
            &blocked,
        ];
        Figures::COLUMNS
            .into_iter()
            .zip(total.counts())
            .zip(reasons.map(str::to_owned))
            .map(|((state, records), why)| Reason { state, records, why })
            .filter(|reason| reason.records > 0)
    }

    /// A few of the oldest entries, each with its partition. Those with most deliveries are first.
    pub fn oldest(&self) -> Vec<(u32, &Entry)> {
        let mut entries = Vec::new();
        for partition in &self.partitions {
            for (rank, entry) in partition.oldest.iter().enumerate() {
                entries.push((rank, partition.partition, entry));
            }
        }

        entries.sort_by_key(|(rank, _, entry)| (std::cmp::Reverse(entry.deliveries), *rank));
        entries.truncate(OLDEST_MAX);
        entries.into_iter().map(|(_, partition, entry)| (partition, entry)).collect()
    }

    /// A sentence about the partitions that the figures lack.
    pub fn gap(&self) -> Option<String> {
        if self.unavailable.is_empty() {
            return None;
        }
        let partitions = named("partition", &self.unavailable);
        Some(format!("no leader has reported {partitions}, so the figures are incomplete"))
    }

    /// The number of unsettled records as text, such as `12 unsettled records`.
    pub fn unsettled(&self) -> String {
        let is_complete = self.unavailable.is_empty() && !self.total.is_counting;
        let bound = if is_complete { "" } else { "at least " };
        format!("{bound}{}", counted(self.total.unsettled, "unsettled record"))
    }
}
