//! A member of a group.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use quipu_types::{TopicId, TopicName};
use serde::{Deserialize, Serialize};

use crate::command::{Assignor, Join, KafkaSubscription, Subscribed};
use crate::{GroupEpoch, MemberId};

/// A member: the settings that it joined with, and its current subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    id: MemberId,
    instance: Option<String>,
    client: String,
    host: String,
    topics: Vec<TopicName>,
    patterns: Vec<String>,
    resolved: Vec<TopicId>,
    pub(crate) assignor: Assignor,
    session_timeout_ms: u32,
    processing_timeout_ms: u32,
    joined: GroupEpoch,
    /// The member left temporarily, and its partitions are kept for it.
    pub(crate) is_away: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kafka: Option<KafkaSubscription>,
    /// The epoch and the sequence of its last numbered commit. A new join starts without one,
    /// because the commits of the earlier membership are too old for any partition that it gets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_commit: Option<(GroupEpoch, NonZeroU64)>,
}

/// The user in a member's `user@host`. It is empty without a login.
#[must_use]
pub fn user_of(host: &str) -> &str {
    host.rsplit_once('@').map_or("", |(user, _)| user)
}

impl Member {
    pub(crate) fn new(join: Join, joined: GroupEpoch) -> Self {
        Self {
            id: join.member,
            instance: join.instance,
            client: join.client,
            host: join.host,
            topics: join.topics,
            patterns: join.patterns,
            resolved: join.resolved,
            assignor: join.assignor,
            session_timeout_ms: join.session_timeout_ms,
            processing_timeout_ms: join.processing_timeout_ms,
            joined,
            is_away: false,
            kafka: join.kafka,
            last_commit: None,
        }
    }

    /// Changes the subscription. If the new topics were resolved in stale metadata, they are added
    /// to the current topics instead of replacing them, because a topic that is missing from that
    /// metadata may exist by now. A later update with current metadata corrects the list.
    pub(crate) fn subscribe(&mut self, subscription: Subscribed, is_metadata_stale: bool) {
        self.topics = subscription.topics;
        self.patterns = subscription.patterns;
        if self.kafka.is_some() && subscription.kafka.is_some() {
            self.kafka = subscription.kafka;
        }
        if is_metadata_stale {
            let union: BTreeSet<TopicId> =
                self.resolved.drain(..).chain(subscription.resolved).collect();
            self.resolved = union.into_iter().collect();
        } else {
            self.resolved = subscription.resolved;
        }
    }

    /// The sort key of a member. It is the instance id if there is one, so that a restart moves no
    /// partitions.
    pub(crate) fn sort_key(&self) -> &str {
        self.instance.as_deref().unwrap_or_else(|| self.id.as_str())
    }

    #[must_use]
    pub const fn id(&self) -> &MemberId {
        &self.id
    }

    /// Its instance id, which persists across restarts.
    #[must_use]
    pub const fn instance(&self) -> Option<&String> {
        self.instance.as_ref()
    }

    /// Name of the service.
    #[must_use]
    pub fn client(&self) -> &str {
        &self.client
    }

    /// The host that it runs on.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The user that it belongs to. It is empty without a login.
    #[must_use]
    pub fn user(&self) -> &str {
        user_of(&self.host)
    }

    /// The topics that it subscribed to by name.
    #[must_use]
    pub fn topics(&self) -> &[TopicName] {
        &self.topics
    }

    /// The patterns that it subscribed to.
    #[must_use]
    pub fn patterns(&self) -> &[String] {
        &self.patterns
    }

    /// The topics that the names and patterns currently resolve to.
    #[must_use]
    pub fn resolved(&self) -> &[TopicId] {
        &self.resolved
    }

    /// How long it may go without a heartbeat. Unit: milliseconds.
    #[must_use]
    pub const fn session_timeout_ms(&self) -> u32 {
        self.session_timeout_ms
    }

    /// How long its handler may take. Unit: milliseconds.
    #[must_use]
    pub const fn processing_timeout_ms(&self) -> u32 {
        self.processing_timeout_ms
    }

    /// The epoch that began when this member joined. It distinguishes successive memberships with
    /// the same id.
    #[must_use]
    pub const fn joined(&self) -> GroupEpoch {
        self.joined
    }

    /// Whether it has left temporarily.
    #[must_use]
    pub const fn is_away(&self) -> bool {
        self.is_away
    }

    /// Whether it is a Kafka client.
    #[must_use]
    pub const fn is_kafka(&self) -> bool {
        self.kafka.is_some()
    }

    /// The subscription that it sent, if it is a Kafka client.
    #[must_use]
    pub const fn kafka(&self) -> Option<&KafkaSubscription> {
        self.kafka.as_ref()
    }
}
