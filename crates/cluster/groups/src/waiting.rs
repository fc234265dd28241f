//! The Kafka consumers that cannot join a group while its members use Kafka's other protocol. Their
//! clients retry without an error, so the coordinator reports them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_group_state::GroupName;

/// A consumer is listed for this long after its last attempt. Clients retry sooner.
const LISTED_FOR: Duration = Duration::from_secs(15);
/// Maximum number of consumers that are listed for one group.
const LISTED_MAX: usize = 5;

/// A value of Kafka's `group.protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KafkaProtocol {
    Classic,
    Consumer,
}

impl KafkaProtocol {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
        }
    }

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Classic => Self::Consumer,
            Self::Consumer => Self::Classic,
        }
    }
}

/// The time of each consumer's last attempt, on the monotonic clock.
type Attempts = BTreeMap<(KafkaProtocol, String), Duration>;

/// The waiting consumers of each group.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Mutex<BTreeMap<GroupName, Attempts>>);

fn keep_recent(attempts: &mut Attempts, now: Duration) {
    attempts.retain(|_, at| now.saturating_sub(*at) <= LISTED_FOR);
}

impl Waiting {
    /// Records an attempt to join. Returns whether the consumer was added to the list.
    pub(crate) fn record(
        &self,
        group: &GroupName,
        protocol: KafkaProtocol,
        consumer: &str,
        now: Duration,
    ) -> bool {
        let mut groups = self.0.lock();
        let attempts = groups.entry(group.clone()).or_default();
        keep_recent(attempts, now);

        let key = (protocol, consumer.to_owned());
        let fits = attempts.len() < LISTED_MAX || attempts.contains_key(&key);
        fits && attempts.insert(key, now).is_none()
    }

    /// Records that the group accepts consumers with this protocol.
    pub(crate) fn end(&self, group: &GroupName, protocol: KafkaProtocol) {
        if let Some(attempts) = self.0.lock().get_mut(group) {
            attempts.retain(|(waiting, _), _| *waiting != protocol);
        }
    }

    /// Forgets the groups for which no consumer waits any more.
    pub(crate) fn prune(&self, now: Duration) {
        self.0.lock().retain(|_, attempts| {
            keep_recent(attempts, now);
            !attempts.is_empty()
        });
    }

    /// A sentence for operators, if any consumer waits.
    pub(crate) fn describe(&self, group: &GroupName, now: Duration) -> Option<String> {
        let mut attempts = self.0.lock().get(group)?.clone();
        keep_recent(&mut attempts, now);
        let (protocol, _) = attempts.keys().next()?;
        let consumers: Vec<&str> = attempts.keys().map(|(_, name)| name.as_str()).collect();
        Some(format!(
            "Kafka consumers with group.protocol={} wait until all members with \
             group.protocol={} have left. They include {}",
            protocol.name(),
            protocol.other().name(),
            consumers.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_consumers_are_listed_until_they_join_or_stop_retrying() {
        let waiting = Waiting::default();
        let group = GroupName::new("sms").unwrap();
        let now = Duration::ZERO;
        let added = ["a", "a", "b", "c", "d", "e", "f"]
            .map(|name| waiting.record(&group, KafkaProtocol::Consumer, name, now));
        assert_eq!(added, [true, false, true, true, true, true, false]);

        waiting.end(&group, KafkaProtocol::Classic);
        assert!(waiting.describe(&group, now).unwrap().ends_with("include a, b, c, d, e"));
        assert_eq!(waiting.describe(&group, LISTED_FOR * 2), None);
        waiting.end(&group, KafkaProtocol::Consumer);
        assert_eq!(waiting.describe(&group, now), None);
    }
}
