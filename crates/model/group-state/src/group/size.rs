//! Bounds the memory of members. Resolved topics do not count, so that a new topic always reaches
//! its subscribers.

use std::collections::BTreeMap;

use quipu_types::{TopicName, limits};

use super::{Group, Update};
use crate::MemberId;
use crate::command::KafkaSubscription;
use crate::member::Member;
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

fn bytes_of(member: &Member) -> usize {
    bytes(member.topics(), member.patterns(), member.kafka())
}

impl Group {
    pub(crate) fn member_bytes(&self) -> usize {
        self.members().map(bytes_of).sum()
    }

    /// Checks that an update fits into the group and into its shard, whose members have
    /// `shard_bytes`. An update that adds nothing always fits.
    pub(crate) fn check_size(&self, update: &Update, shard_bytes: usize) -> Result<(), Refusal> {
        let before = self.member_bytes();
        let after = self.member_bytes_after(update);
        if after <= before {
            return Ok(());
        }

        let limit = limits::GROUP_MEMBER_BYTES_MAX;
        if after > limit {
            return Err(Refusal::GroupTooLarge { limit });
        }
        let limit = limits::SHARD_MEMBER_BYTES_MAX;
        if shard_bytes + (after - before) > limit {
            return Err(Refusal::ShardTooLarge { limit });
        }
        Ok(())
    }

    fn member_bytes_after(&self, update: &Update) -> usize {
        let mut sizes: BTreeMap<&MemberId, usize> =
            self.members().map(|member| (member.id(), bytes_of(member))).collect();
        for leave in update.leaves.iter().filter(|leave| !self.keeps_membership(leave)) {
            sizes.remove(&leave.member);
        }

        for join in &update.joins {
            if let Some(holder) = join.instance.as_deref().and_then(|it| self.holder(it)) {
                sizes.remove(holder.id());
            }
            sizes.insert(&join.member, bytes(&join.topics, &join.patterns, join.kafka.as_ref()));
        }
        for change in &update.subscriptions {
            let kafka = change.kafka.as_ref().or_else(|| self.member(&change.member)?.kafka());
            sizes.insert(&change.member, bytes(&change.topics, &change.patterns, kafka));
        }
        sizes.values().sum()
    }
}
