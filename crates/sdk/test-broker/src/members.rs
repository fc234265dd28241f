//! The members of consumer groups: their sessions, and the commands that they cause in the state
//! machine of `quipu-group-state`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use quipu_group_state::{
    Answer, Assignment, Assignor, Command, GroupName, Groups, Join, Leave, LeaveReason, Member,
    MemberId, Outcome, Subscribed, TopicPartitions,
};
use quipu_proto::v1;
use quipu_types::{ErrorCode, MetadataVersion, TopicId, TopicName, limits};
use regex::bytes::{Regex, RegexBuilder};
use tokio::time::Instant;

use crate::refusal::{Refusal, Result};
use crate::state::Clock;
use crate::topics::Topics;

/// A member and its group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberKey {
    pub(crate) group: GroupName,
    pub(crate) member: MemberId,
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) groups: Groups,
    pub(crate) sessions: BTreeMap<MemberKey, Session>,
    /// The number of streams that were opened.
    opened_streams: u64,
    clock: Clock,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    pub(crate) last_heartbeat: Instant,
    pub(crate) timeout: Duration,
    /// The number of the member's stream, while it is open.
    pub(crate) stream: Option<u64>,
}

/// The changes to the members of one group.
#[derive(Default)]
struct Update {
    joins: Vec<Join>,
    leaves: Vec<Leave>,
    subscriptions: Vec<Subscribed>,
}

impl Members {
    pub(crate) fn apply(&mut self, command: Command) -> Result<Outcome> {
        let Answer(result) = self.groups.apply(self.clock.now(), command);
        Ok(result?)
    }

    pub(crate) fn assignment(&self, key: &MemberKey) -> Result<Assignment> {
        let assignment =
            self.groups.group(&key.group).and_then(|group| group.assignment(&key.member));
        assignment.ok_or_else(|| unknown_member(key))
    }

    /// Adds a member, or resumes one that lost its stream. Returns the member and its session.
    pub(crate) fn open(
        &mut self,
        topics: &Topics,
        request: &v1::JoinRequest,
    ) -> Result<(MemberKey, Session)> {
        let key = MemberKey {
            group: group_name(&request.group)?,
            member: member_id(&request.member_id)?,
        };
        let mut join =
            parse_join(topics, &key.member, request.subscription.clone().unwrap_or_default())?;
        let timeout = Duration::from_millis(join.session_timeout_ms.into());

        let group = self.groups.group(&key.group);
        if request.epoch == 0 {
            // A static member replaces the holder of its instance id, unless that is still connected.
            if let Some(group) = group
                && let Some(instance) = &join.instance
                && let Some(holder) = group.members().find(|it| it.instance() == Some(instance))
                && !self.is_connected(&key.group, holder.id())
            {
                join.replaces = Some(holder.id().clone());
            }
            self.update(topics, &key.group, Update { joins: vec![join], ..Update::default() })?;
        } else if group.and_then(|group| group.member(&key.member)).is_none_or(Member::is_away) {
            return Err(unknown_member(&key));
        }

        self.opened_streams += 1;
        let stream = Some(self.opened_streams);
        let session = Session { last_heartbeat: Instant::now(), timeout, stream };
        self.sessions.insert(key.clone(), session);
        Ok((key, session))
    }

    fn is_connected(&self, group: &GroupName, member: &MemberId) -> bool {
        let key = MemberKey { group: group.clone(), member: member.clone() };
        self.sessions.get(&key).is_some_and(|session| session.stream.is_some())
    }

    pub(crate) fn leave(&mut self, topics: &Topics, group: &GroupName, leave: Leave) -> Result<()> {
        self.update(topics, group, Update { leaves: vec![leave], ..Update::default() })
    }

    /// Removes the members that have sent no heartbeat within their session timeout.
    pub(crate) fn expire_sessions(&mut self, topics: &Topics) {
        let expired =
            self.sessions.extract_if(.., |_, it| it.last_heartbeat.elapsed() > it.timeout);
        for (MemberKey { group, member }, _) in expired.collect::<Vec<_>>() {
            let reason = LeaveReason::SessionExpired;
            let leave = Leave { member, reason, temporary: false, joined: None };
            // This fails only if the group was deleted after the member had left.
            let _ = self.leave(topics, &group, leave);
        }
    }

    /// Updates the groups after topics were created, grown or deleted.
    pub(crate) fn follow_topics(&mut self, topics: &Topics) {
        let mut deleted_topics = Vec::new();
        for name in self.groups.names().cloned().collect::<Vec<_>>() {
            let Some(group) = self.groups.group(&name) else { continue };
            let topics_with_positions = group.offsets().map(|(partition, _)| partition.topic);
            deleted_topics
                .extend(topics_with_positions.filter(|topic| topics.get(*topic).is_err()));

            let mut subscriptions = Vec::new();
            for member in group.members() {
                // The patterns are valid, because they were compiled when the member joined.
                if let Ok(resolved) = resolve(topics, member.topics(), member.patterns())
                    && resolved != member.resolved()
                {
                    subscriptions.push(Subscribed {
                        member: member.id().clone(),
                        topics: member.topics().to_vec(),
                        patterns: member.patterns().to_vec(),
                        resolved,
                        kafka: None,
                    });
                }
            }
            let update = Update { subscriptions, ..Update::default() };
            self.update(topics, &name, update).expect("the group and its members exist");
        }

        self.apply(Command::Sweep { retention_ms: u64::MAX, gone: deleted_topics })
            .expect("a sweep cannot fail");
    }

    fn update(&mut self, topics: &Topics, group: &GroupName, update: Update) -> Result<()> {
        let Update { joins, leaves, subscriptions } = update;

        // The topics of each member after the update.
        let mut resolved = BTreeMap::new();
        if let Some(group) = self.groups.group(group) {
            resolved.extend(group.members().map(|it| (it.id(), it.resolved())));
        }
        resolved.retain(|id, _| leaves.iter().all(|leave| leave.member != **id));
        resolved.extend(joins.iter().map(|it| (&it.member, it.resolved.as_slice())));
        resolved.extend(subscriptions.iter().map(|it| (&it.member, it.resolved.as_slice())));
        let subscribed_ids: BTreeSet<TopicId> = resolved.into_values().flatten().copied().collect();

        let image = MetadataVersion::new(topics.version());
        let topics =
            topics.iter().filter(|topic| subscribed_ids.contains(&topic.id)).map(|topic| {
                TopicPartitions {
                    topic: topic.id,
                    name: topic.name.clone(),
                    partitions: topic.partition_count(),
                }
            });

        let group = group.clone();
        let topics = topics.collect();
        self.apply(Command::Update { group, joins, leaves, subscriptions, topics, image }).map(drop)
    }
}

pub(crate) fn group_name(name: &str) -> Result<GroupName> {
    GroupName::new(name).map_err(|error| Refusal::new(ErrorCode::InvalidGroup, error))
}

pub(crate) fn member_id(id: &str) -> Result<MemberId> {
    MemberId::new(id).map_err(|error| Refusal::new(ErrorCode::InvalidGroup, error))
}

pub(crate) fn unknown_member(MemberKey { group, member }: &MemberKey) -> Refusal {
    let group = group.clone();
    let member = member.to_string();
    quipu_group_state::Refusal::UnknownMember { group, member }.into()
}

/// Validates a subscription against the limits in `groups.proto`.
fn parse_join(topics: &Topics, member: &MemberId, subscription: v1::Subscription) -> Result<Join> {
    let count = subscription.topics.len() + subscription.patterns.len();
    let count_max = limits::SUBSCRIPTION_TOPICS_MAX;
    if !(1..=count_max).contains(&count) {
        let message =
            format!("the subscription names {count} topics and patterns: name 1 to {count_max}");
        return Err(Refusal::new(ErrorCode::InvalidSubscription, message));
    }

    let names = subscription
        .topics
        .iter()
        .map(|name| {
            TopicName::new(name)
                .map_err(|error| Refusal::new(ErrorCode::InvalidSubscription, error))
        })
        .collect::<Result<Vec<_>>>()?;
    let instance = if subscription.instance_id.is_empty() {
        None
    } else {
        Some(String::from(member_id(&subscription.instance_id)?))
    };
    let is_range = subscription.assignor() == v1::Assignor::Range;
    let session_ms = subscription.session_timeout_ms;
    let processing_ms = subscription.processing_timeout_ms;

    Ok(Join {
        member: member.clone(),
        instance,
        replaces: None,
        client: subscription.client,
        host: "memory".to_owned(),
        resolved: resolve(topics, &names, &subscription.patterns)?,
        topics: names,
        patterns: subscription.patterns,
        assignor: if is_range { Assignor::Range } else { Assignor::Uniform },
        kafka: None,
        session_timeout_ms: timeout_ms("session", session_ms, 45_000, 6_000..=1_800_000)?,
        processing_timeout_ms: timeout_ms(
            "processing",
            processing_ms,
            300_000,
            1_000..=86_400_000,
        )?,
    })
}

fn timeout_ms(
    kind: &str,
    requested_ms: u32,
    default: u32,
    bounds: RangeInclusive<u32>,
) -> Result<u32> {
    let ms = if requested_ms == 0 { default } else { requested_ms };
    if bounds.contains(&ms) {
        return Ok(ms);
    }
    let (min, max) = bounds.into_inner();
    let message =
        format!("{kind}_timeout_ms is {ms}; it must be {min} to {max}, or 0 for the default");
    Err(Refusal::new(ErrorCode::Malformed, message))
}

/// The ids of the topics that have one of the names or match one of the patterns.
fn resolve(topics: &Topics, names: &[TopicName], patterns: &[String]) -> Result<Vec<TopicId>> {
    let patterns = patterns.iter().map(|it| compile(it)).collect::<Result<Vec<_>>>()?;
    let is_subscribed = |name: &TopicName| {
        names.contains(name)
            || patterns.iter().any(|pattern| pattern.is_match(name.as_str().as_bytes()))
    };
    Ok(topics.iter().filter(|topic| is_subscribed(&topic.name)).map(|topic| topic.id).collect())
}

/// Compiles a pattern that must match a whole name.
fn compile(pattern: &str) -> Result<Regex> {
    let build = |text: &str| {
        RegexBuilder::new(text)
            .unicode(false)
            .size_limit(limits::SUBSCRIPTION_COMPILED_BYTES_MAX)
            .build()
    };
    // Check the pattern alone first, so that a stray parenthesis cannot close the wrapping group.
    build(pattern).and_then(|_| build(&format!("^(?:{pattern})$"))).map_err(|error| {
        let error = error.to_string();
        let reason = error.lines().last().unwrap_or_default();
        Refusal::new(ErrorCode::InvalidSubscription, format!("pattern {pattern:?}: {reason}"))
    })
}
