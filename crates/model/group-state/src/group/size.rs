//! Bounds the memory of members. Resolved topics do not count, so that a new topic always reaches
//! its subscribers.

use std::collections::BTreeMap;

use quipu_types::{TopicName, limits};

use super::{Group, Update};
use crate::MemberId;
use crate::command::KafkaSubscription;
use crate::member::{Member, user_of};
use crate::refusal::Refusal;

/// An estimate for a member's ids, client, host and settings.
const MEMBER_BYTES: usize = 1_024;
/// An estimate for a topic name, without its characters.
const NAME_BYTES: usize = 32;

fn bytes(topics: &[TopicName], patterns: &[String], kafka: Option<&KafkaSubscription>) -> usize {
    let names = topics.iter().chain(kafka.into_iter().flat_map(|sent| &sent.topics));
    let name_bytes: usize = names.map(|name| NAME_BYTES + name.as_str().len()).sum();
    let patterns = patterns.iter().chain(kafka.map(|sent| &sent.regex));
    let pattern_bytes: usize = patterns.map(String::len).sum();
    MEMBER_BYTES + name_bytes + pattern_bytes
}

/// The size of one member, and the user for whom it counts.
struct Size<'a> {
    user: &'a str,
    bytes: usize,
}

impl<'a> Size<'a> {
    fn of(member: &'a Member) -> Self {
        let bytes = bytes(member.topics(), member.patterns(), member.kafka());
        Self { user: member.user(), bytes }
    }
}

/// The size of members, by user. No entry is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberBytes(BTreeMap<String, usize>);

impl MemberBytes {
    pub(crate) fn of<'a>(groups: impl IntoIterator<Item = &'a Group>) -> Self {
        Self::sum(groups.into_iter().flat_map(Group::members).map(Size::of))
    }

    fn sum<'a>(sizes: impl Iterator<Item = Size<'a>>) -> Self {
        let mut users: BTreeMap<String, usize> = BTreeMap::new();
        for Size { user, bytes } in sizes {
            *users.entry(user.to_owned()).or_default() += bytes;
        }
        Self(users)
    }

    fn total(&self) -> usize {
        self.0.values().sum()
    }

    fn of_user(&self, user: &str) -> usize {
        self.0.get(user).copied().unwrap_or(0)
    }

    /// Replaces the part of one group.
    pub(crate) fn replace(&mut self, before: Self, after: Self) {
        for (user, bytes) in after.0 {
            *self.0.entry(user).or_default() += bytes;
        }
        for (user, bytes) in before.0 {
            *self.0.entry(user).or_default() -= bytes;
        }
        self.0.retain(|_, bytes| *bytes > 0);
    }
}

impl Group {
    /// Checks that an update fits into the group, its shard, and each user's share of the shard. An
    /// update that adds nothing always fits.
    pub(crate) fn check_size(&self, update: &Update, shard: &MemberBytes) -> Result<(), Refusal> {
        let before = MemberBytes::of([self]);
        let after = self.member_bytes_after(update);
        let added = after.total().saturating_sub(before.total());

        let limit = limits::GROUP_MEMBER_BYTES_MAX;
        if added > 0 && after.total() > limit {
            return Err(Refusal::GroupTooLarge { limit });
        }
        let limit = limits::SHARD_MEMBER_BYTES_MAX;
        if added > 0 && shard.total() + added > limit {
            return Err(Refusal::ShardTooLarge { limit });
        }

        // Clients without a login cannot be told apart, so they have no share.
        let limit = limits::USER_MEMBER_BYTES_MAX;
        for user in after.0.keys().filter(|user| !user.is_empty()) {
            let added = after.of_user(user).saturating_sub(before.of_user(user));
            if added > 0 && shard.of_user(user) + added > limit {
                return Err(Refusal::UserTooLarge { limit });
            }
        }
        Ok(())
    }

    fn member_bytes_after(&self, update: &Update) -> MemberBytes {
        let mut sizes: BTreeMap<&MemberId, Size<'_>> =
            self.members().map(|member| (member.id(), Size::of(member))).collect();
        for leave in update.leaves.iter().filter(|leave| !self.keeps_membership(leave)) {
            sizes.remove(&leave.member);
        }

        for join in &update.joins {
            if let Some(holder) = join.instance.as_deref().and_then(|it| self.holder(it)) {
                sizes.remove(holder.id());
            }
            let bytes = bytes(&join.topics, &join.patterns, join.kafka.as_ref());
            sizes.insert(&join.member, Size { user: user_of(&join.host), bytes });
        }
        for change in &update.subscriptions {
            let Some(size) = sizes.get_mut(&change.member) else { continue };
            let kafka = change.kafka.as_ref().or_else(|| self.member(&change.member)?.kafka());
            size.bytes = bytes(&change.topics, &change.patterns, kafka);
        }
        MemberBytes::sum(sizes.into_values())
    }
}
