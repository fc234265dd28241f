//! The fields of a heartbeat, and their validation.

use std::collections::BTreeMap;

use quipu_group_state::classic::Rejection;
use quipu_group_state::{Assignor, KafkaSubscription};
use quipu_types::{TopicId, TopicName, limits};

use crate::error::HeartbeatError;
use crate::transactions::ConnectionId;
use crate::{GroupError, TopicSelection};

/// The member epoch of a join. Lower epochs leave the group.
pub(super) const JOIN: i32 = 0;
/// The member epoch of a static member that will return.
pub(super) const LEAVE_TEMPORARILY: i32 = -2;

/// Kafka's `ConsumerGroupHeartbeat`. A field that is `None` has not changed.
#[derive(Clone, Debug, Default)]
pub struct KafkaHeartbeat {
    pub group: String,
    pub member: String,
    /// The last epoch that the member received, or 0 to join, −1 to leave and −2 to leave
    /// temporarily.
    pub epoch: i32,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The host on which the client runs.
    pub host: String,
    /// The connection on which the heartbeat arrived.
    pub connection: Option<ConnectionId>,
    /// How long the member may take to release partitions, or −1 if that has not changed.
    pub rebalance_timeout_ms: i32,
    pub topics: Option<Vec<String>>,
    /// A regular expression for whole topic names. An empty one removes the previous one.
    pub regex: Option<String>,
    pub assignor: Option<String>,
    /// The indexes of the partitions that the member holds, by topic.
    pub held: Option<BTreeMap<TopicId, Vec<u32>>>,
}

impl KafkaHeartbeat {
    /// Whether the member asks to join.
    #[must_use]
    pub const fn is_join(&self) -> bool {
        self.epoch == JOIN
    }

    pub(super) fn check(&self) -> Result<(), GroupError> {
        let require =
            |holds: bool, rule| if holds { Ok(()) } else { Err(HeartbeatError::Invalid(rule)) };
        require(self.epoch >= LEAVE_TEMPORARILY, "the member epoch must be at least -2")?;
        if self.is_join() {
            let has_subscription = self.topics.is_some() || self.regex.is_some();
            require(has_subscription, "a join needs topic names or a regular expression")?;
            require(self.rebalance_timeout_ms >= 0, "a join needs a rebalance timeout")?;
            let holds_nothing = self.held.iter().flatten().all(|(_, indexes)| indexes.is_empty());
            require(holds_nothing, "a member must release all partitions before it joins")?;
        }

        let limit = limits::MEMBER_ID_BYTES_MAX;
        if self.instance.as_ref().is_some_and(|instance| instance.len() > limit) {
            return Err(Rejection::InstanceTooLong { limit }.into());
        }
        self.assignor()?;
        Ok(())
    }

    pub(super) fn assignor(&self) -> Result<Assignor, HeartbeatError> {
        let Some(name) = self.assignor.as_deref() else { return Ok(Assignor::default()) };
        let known = [Assignor::Uniform, Assignor::Range].into_iter().find(|it| it.name() == name);
        known.ok_or_else(|| HeartbeatError::UnknownAssignor(format!("{name:.100}")))
    }

    /// Applies the fields that are present to the stored subscription.
    pub(super) fn subscription(
        &self,
        mut stored: KafkaSubscription,
    ) -> Result<KafkaSubscription, GroupError> {
        if let Some(topics) = &self.topics {
            stored.topics = valid_names(topics)?;
        }
        if let Some(regex) = &self.regex {
            TopicSelection::new(&[], std::slice::from_ref(regex))
                .map_err(|error| HeartbeatError::InvalidRegex(error.to_string()))?;
            stored.regex.clone_from(regex);
        }
        Ok(stored)
    }
}

/// As in Kafka, an invalid name is treated like a missing topic, which `Metadata` reports. An error
/// here would be fatal to the consumer.
fn valid_names(topics: &[String]) -> Result<Vec<TopicName>, GroupError> {
    let valid: Vec<String> =
        topics.iter().filter(|name| TopicName::readable(name).is_ok()).cloned().collect();
    // A client that matches a pattern itself may have found no topic yet.
    if valid.is_empty() {
        return Ok(Vec::new());
    }
    Ok(TopicSelection::new(&valid, &[])?.topics)
}

/// A subscription in the terms of native groups.
pub(super) fn selection(sent: &KafkaSubscription) -> TopicSelection {
    let patterns = if sent.regex.is_empty() { Vec::new() } else { vec![unquote(&sent.regex)] };
    TopicSelection { topics: sent.topics.clone(), patterns }
}

/// Replaces RE2's `\Q…\E`, which Java's `Pattern.quote` writes and the `regex` crate lacks.
fn unquote(mut rest: &str) -> String {
    let mut pattern = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        pattern.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, tail) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            pattern.push_str(&regex::escape(literal));
            rest = tail;
        } else {
            let mut characters = after.chars();
            pattern.push('\\');
            pattern.extend(characters.next());
            rest = characters.as_str();
        }
    }
    pattern.push_str(rest);
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_is_literal() {
        for (given, expected) in
            [(r"\Qa.b\E\..*", r"a\.b\..*"), (r"\Qa.", r"a\."), (r"\\Q.", r"\\Q."), (r"a\", r"a\")]
        {
            assert_eq!(unquote(given), expected);
        }
    }

    #[test]
    fn an_invalid_name_selects_no_topic() {
        let names = ["no#name".to_owned(), "fees".to_owned()];
        assert_eq!(valid_names(&names).unwrap(), [TopicName::new("fees").unwrap()]);
        assert!(valid_names(&names[..1]).unwrap().is_empty());
    }

    #[test]
    fn names_and_the_regex_change_independently() {
        let names = KafkaHeartbeat { topics: Some(vec!["fees".to_owned()]), ..Default::default() };
        let regex =
            |text: &str| KafkaHeartbeat { regex: Some(text.to_owned()), ..Default::default() };
        let no_names = KafkaHeartbeat { topics: Some(Vec::new()), ..Default::default() };

        let mut stored = KafkaSubscription::default();
        for (beat, counts) in
            [(names, (1, 0)), (regex("a.*"), (1, 1)), (no_names, (0, 1)), (regex(""), (0, 0))]
        {
            stored = beat.subscription(stored).unwrap();
            let wanted = selection(&stored);
            assert_eq!((wanted.topics.len(), wanted.patterns.len()), counts);
        }
    }
}
