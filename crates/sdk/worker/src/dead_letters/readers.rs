//! Checks whether the events of dead letters have a group or a queue that will handle them when
//! they are redriven.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_client::framework::type_filter;
use quipu_client::{GroupDescription, Result};
use quipu_types::queue::{QueueSettings, TYPE_HEADER};
use quipu_types::{Enforcement, ErrorCode};

use super::originals::Originals;
use super::{Audience, DeadLetter, DeadLetters};

/// Checks whether redriven events would be handled. Each group is looked up only once. Created by
/// [`DeadLetters::readers`].
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_worker::{Audience, DeadLetters};
///
/// let dead_letters = DeadLetters::new(&client);
/// let mut readers = dead_letters.readers(Audience::OwnGroup);
/// let mut open = dead_letters.open("fees.dlq").await?;
/// while let Some(letter) = open.next().await {
///     if let Some(why) = readers.why_unread(&letter?).await? {
///         println!("{why}");
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Readers<'a> {
    dead_letters: DeadLetters,
    audience: Audience<'a>,
    /// The groups that were looked up, by name. `None` means that the group does not exist.
    groups: BTreeMap<String, Option<GroupDescription>>,
    /// The type filters of the queues that were looked up, by queue name and then by topic.
    queues: BTreeMap<String, BTreeMap<String, QueueSettings>>,
    /// Whether the cluster enforces access rules, once that is known.
    is_enforced: Option<bool>,
}

/// The reason why an event would not be handled if it were redriven now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unread {
    /// The dead letter names a source that is not [accepted](DeadLetters::sources), so it is not sent.
    #[error("any writer of {stored_in} could have forged the source {topic:?}")]
    OtherSource {
        /// The dead-letter topic.
        stored_in: Arc<str>,
        /// The source that the dead letter names.
        topic: Arc<str>,
    },
    /// The source is not [accepted](DeadLetters::sources), and does not have the dead letter's event
    /// at the location that it names. The event was deleted, or the dead letter is forged.
    #[error(
        "topic {topic:?} does not have the original event, so any consumer of it could have forged \
         the dead letter"
    )]
    NotInSource {
        /// The source that the dead letter names.
        topic: Arc<str>,
    },
    /// No group with this name reads the topic, and no such queue delivers the event.
    #[error("no group or queue {group:?} reads topic {topic:?} any more")]
    NoGroup {
        /// The group's name.
        group: String,
        /// Where the event would be sent.
        topic: Arc<str>,
    },
    /// The group that dead-lettered the event has no members, and may be abandoned.
    #[error("group {group:?} currently has no members")]
    NoMembers {
        /// The group's name.
        group: String,
    },
}

impl<'a> Readers<'a> {
    pub(super) fn new(dead_letters: DeadLetters, audience: Audience<'a>) -> Self {
        Self {
            dead_letters,
            audience,
            groups: BTreeMap::new(),
            queues: BTreeMap::new(),
            is_enforced: None,
        }
    }

    /// The reason why the event of this dead letter would not be handled. Returns `None` if it
    /// would be handled, or if it is meant for all groups that read the topic.
    ///
    /// # Errors
    /// Fails if the group's coordinator does not respond, or the source cannot be read.
    pub async fn why_unread(&mut self, letter: &DeadLetter) -> Result<Option<Unread>> {
        Ok(self.why_each_unread(std::slice::from_ref(letter)).await?.pop().flatten())
    }

    /// [`Self::why_unread`] for each of these dead letters, in their order. It is much faster than
    /// single calls, because it reads their original events in one pass.
    ///
    /// # Errors
    /// As [`Self::why_unread`].
    pub async fn why_each_unread(&mut self, letters: &[DeadLetter]) -> Result<Vec<Option<Unread>>> {
        let mut in_source_order: Vec<_> = letters.iter().enumerate().collect();
        in_source_order.sort_by_key(|(_, it)| (it.topic.clone(), it.partition, it.offset));

        let mut originals = Originals::default();
        let mut reasons = vec![None; letters.len()];
        for (index, letter) in in_source_order {
            reasons[index] = Box::pin(self.check(letter, &mut originals)).await?;
        }
        Ok(reasons)
    }

    async fn check(
        &mut self,
        letter: &DeadLetter,
        originals: &mut Originals,
    ) -> Result<Option<Unread>> {
        let Some(topic) = &letter.topic else { return Ok(None) };
        // The source topic must be trusted if the redrive writes to it or reads from it. It reads
        // from it if the event was too large for its dead letter.
        let uses_source = !matches!(self.audience, Audience::Topic(_)) || !letter.has_event();
        if uses_source && !self.dead_letters.trusts_source(letter) {
            let stored_in = Arc::clone(&letter.record.topic);
            let topic = Arc::clone(topic);
            return Ok(Some(Unread::OtherSource { stored_in, topic }));
        }
        if uses_source
            && letter.has_event()
            && !self.dead_letters.sources.contains(&**topic)
            && Box::pin(self.may_be_forged(letter, originals)).await?
        {
            return Ok(Some(Unread::NotInSource { topic: Arc::clone(topic) }));
        }

        let Some(group) = letter.reader(self.audience) else { return Ok(None) };
        if Box::pin(self.is_queued(group, topic, letter)).await? {
            return Ok(None);
        }

        if !self.groups.contains_key(group) {
            let description = match self.dead_letters.client.admin().describe_group(group).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => None,
                Err(error) => return Err(error),
                Ok(description) => Some(description),
            };
            self.groups.insert(group.to_owned(), description);
        }

        let reading_group = self.groups[group].as_ref().filter(|description| {
            description.partitions.iter().any(|partition| partition.topic == **topic)
        });
        let group = group.to_owned();
        let Some(description) = reading_group else {
            return Ok(Some(Unread::NoGroup { group, topic: Arc::clone(topic) }));
        };

        // Only the event's own group must have members. A group that the caller names explicitly
        // may be started later.
        if description.members.is_empty() && self.audience == Audience::OwnGroup {
            return Ok(Some(Unread::NoMembers { group }));
        }
        Ok(None)
    }

    /// Whether a queue would deliver the event. It needs no receiver now, because it keeps the event.
    async fn is_queued(&mut self, name: &str, topic: &str, letter: &DeadLetter) -> Result<bool> {
        if !self.queues.contains_key(name) {
            let found = match self.dead_letters.client.queues().list(None, Some(name)).await {
                Err(error) if error.code() == Some(ErrorCode::InvalidQueue) => Vec::new(),
                found => found?,
            };
            let mut settings_by_topic = BTreeMap::new();
            for queue in found.into_iter().filter(|queue| queue.name == name) {
                let settings = type_filter(&queue)?;
                settings_by_topic.insert(queue.topic, settings);
            }
            self.queues.insert(name.to_owned(), settings_by_topic);
        }

        let event_type = letter.record.header(TYPE_HEADER).flatten().map(|it| &it[..]);
        // If the dead letter does not contain its event, the type is unknown. Assume that the queue
        // delivers it.
        let settings = self.queues[name].get(topic);
        Ok(settings.is_some_and(|it| !letter.has_event() || it.delivers(event_type)))
    }

    /// Whether the dead letter may be forged: the cluster enforces access rules, and the source
    /// topic has no identical event. Every consumer of a topic can write its dead letters, so
    /// redriving a forged one would publish an event for a user that may only read.
    async fn may_be_forged(
        &mut self,
        letter: &DeadLetter,
        originals: &mut Originals,
    ) -> Result<bool> {
        if self.is_enforced.is_none() {
            self.is_enforced = Some(match self.dead_letters.client.admin().who_am_i().await {
                // The server has no access control.
                Err(error) if error.code() == Some(ErrorCode::LevelUnsupported) => false,
                identity => identity?.enforcement == Enforcement::Require,
            });
        }

        if self.is_enforced == Some(false) {
            return Ok(false);
        }
        let original = originals.read(&self.dead_letters.client, letter).await?;
        Ok(original.is_none_or(|event| !letter.is_copy_of(&event)))
    }
}
