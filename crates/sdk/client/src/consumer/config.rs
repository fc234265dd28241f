//! Consumer settings and their validation.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;

use super::pattern::Pattern;
use super::{ConsumerEvent, Rebalance};
use crate::position::Start;
use crate::{Error, Result, reader};

/// Maximum number of concurrent handlers on a queue. A worker keeps several records in memory for
/// each handler, so this bounds its memory.
const QUEUE_CONCURRENCY_MAX: usize = 65_536;

/// Where a group without a position starts, in each partition.
///
/// ```
/// use quipu_client::{Start, StartAt};
///
/// assert_eq!(StartAt::from(Start::Latest), StartAt::Position(Start::Latest));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartAt {
    /// Start at this position. `Latest` and times are resolved when the subscription starts.
    /// Partitions that appear later, or that were added since the group last read the topic, start
    /// at their beginning, because all of their events are new to the group. So does a topic that
    /// was created again, was appended to an alias or newly matches a pattern, even if no member
    /// was running at the time.
    Position(Start),
    /// No start position: a partition in which the group has no position causes
    /// `Error::NoPosition`. The exception is a partition that is new to the group, which starts at
    /// its beginning as with `Position`.
    None,
}

impl From<Start> for StartAt {
    fn from(start: Start) -> Self {
        Self::Position(start)
    }
}

/// How a group assigns partitions to its members.
///
/// ```
/// assert_eq!(quipu_client::Assignor::default(), quipu_client::Assignor::Uniform);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assignor {
    /// Balanced over all topics, moving as few partitions as possible.
    #[default]
    Uniform,
    /// Contiguous blocks of each topic.
    Range,
}

/// What a worker needs to know about a subscription to a queue.
#[derive(Debug)]
pub struct QueueSubscription {
    /// The name of the queue in each topic.
    pub name: Arc<str>,
    /// Where a new queue starts.
    pub start: Start,
    /// How many handlers run concurrently.
    pub concurrency: usize,
    /// How long a handler may run.
    pub processing_timeout: Duration,
}

type Listener<T> = Arc<dyn Fn(T) + Send + Sync>;

/// The settings of a consumer. See [`super::ConsumerBuilder`] for the meaning of each field.
#[derive(Clone)]
pub(super) struct Config {
    pub(super) group: Arc<str>,
    pub(super) queue: Option<Arc<str>>,
    /// The name of the last builder method that was called and applies only to groups. If it is
    /// set, a subscription to a queue is rejected.
    pub(super) group_option: Option<&'static str>,
    pub(super) topics: Vec<String>,
    pub(super) patterns: Vec<Pattern>,
    pub(super) instance: String,
    pub(super) assignor: Assignor,
    pub(super) start: StartAt,
    pub(super) session_timeout: Duration,
    pub(super) processing_timeout: Duration,
    pub(super) revoke_timeout: Duration,
    pub(super) commit_interval: Duration,
    pub(super) concurrency: usize,
    /// How many messages may be in progress whatever the concurrency, if they are small.
    pub(super) retry_window: usize,
    /// Whether the consumer belongs to a `quipu_worker::Worker`. A worker cancels slow handlers
    /// itself. It also stores crash notes with the group's positions; the notes identify the events
    /// that crash its process.
    pub(super) is_worker: bool,
    /// Whether the consumer belongs to a [`super::Pipe`], whose transactions store the positions.
    pub(super) is_transactional: bool,
    pub(super) transaction_timeout: Duration,
    pub(super) on_rebalance: Option<Listener<Rebalance>>,
    pub(super) on_event: Option<Listener<ConsumerEvent>>,
    pub(super) reading: reader::Config,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, topics, patterns, instance, .. } = self;
        f.debug_struct("Config")
            .field("group", group)
            .field("topics", topics)
            .field("patterns", patterns)
            .field("instance", instance)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// Validates the settings before anything is sent. The server validates names and regular
    /// expressions.
    pub(super) fn validate(&self) -> Result<()> {
        self.reading.validate()?;
        check_seconds("session_timeout", self.session_timeout, 6..=1_800)?;
        check_seconds("processing_timeout", self.processing_timeout, 1..=86_400)?;

        if self.group.is_empty() && self.queue.is_none() {
            return Err(Error::invalid("a subscription needs a group: call group()"));
        }
        if self.topics.is_empty() && self.patterns.is_empty() {
            return Err(Error::invalid("a subscription needs a topic or a pattern"));
        }
        if self.concurrency == 0 || self.commit_interval.is_zero() {
            return Err(Error::invalid("concurrency and commit_interval must not be 0"));
        }
        self.patterns.iter().try_for_each(Pattern::validate)
    }

    pub(super) fn queue_subscription(&self) -> Result<Option<QueueSubscription>> {
        let Some(name) = self.queue.clone() else { return Ok(None) };
        let only_for_groups = |option: &str| {
            Error::invalid(format!(
                "{option} applies only to groups, but the subscription is for queue {name:?}: \
                 remove it, or remove queue()"
            ))
        };
        if let Some(option) = self.group_option {
            return Err(only_for_groups(option));
        }
        let StartAt::Position(start) = self.start else {
            return Err(only_for_groups("StartAt::None"));
        };

        self.validate()?;
        let Self { concurrency, processing_timeout, .. } = *self;
        if concurrency > QUEUE_CONCURRENCY_MAX {
            return Err(Error::invalid(format!(
                "concurrency is {concurrency}; it must be 1 to {QUEUE_CONCURRENCY_MAX}"
            )));
        }

        Ok(Some(QueueSubscription { name, start, concurrency, processing_timeout }))
    }

    /// How long to wait for the delivered messages of a revoked partition to be acknowledged or
    /// dropped.
    pub(super) fn revoke_grace(&self) -> Duration {
        self.revoke_timeout.min(self.session_timeout / 2)
    }

    pub(super) fn subscription(&self, client: &str) -> v1::Subscription {
        let assignor = match self.assignor {
            Assignor::Uniform => v1::Assignor::Uniform,
            Assignor::Range => v1::Assignor::Range,
        };
        let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        v1::Subscription {
            topics: self.topics.clone(),
            patterns: self.patterns.iter().map(Pattern::to_regex).collect(),
            assignor: assignor.into(),
            client: client.to_owned(),
            instance_id: self.instance.clone(),
            session_timeout_ms: ms(self.session_timeout),
            processing_timeout_ms: ms(self.processing_timeout),
        }
    }

    pub(super) fn notify_rebalance(&self, change: Rebalance) {
        let (Rebalance::Assigned(names) | Rebalance::Revoked(names) | Rebalance::Lost(names)) =
            &change;
        if names.is_empty() {
            return;
        }

        tracing::info!(group = %self.group, ?change, "partitions changed");
        if let Some(listener) = &self.on_rebalance {
            listener(change);
        }
    }
}

fn check_seconds(name: &str, value: Duration, allowed_seconds: RangeInclusive<u64>) -> Result<()> {
    let (min, max) = allowed_seconds.into_inner();
    if (Duration::from_secs(min)..=Duration::from_secs(max)).contains(&value) {
        return Ok(());
    }
    let seconds = value.as_secs_f64();
    Err(Error::invalid(format!("{name} is {seconds} s; it must be {min} s to {max} s")))
}
