//! The implied permissions for dead letters: a consumer of the topic `T` may create `T.dlq`, even
//! if no rule gives it `create`.

use quipu_access::Action;
use quipu_types::dead_letters::{TOPIC_SUFFIX, topic_settings};

use super::{Caller, Rights};
use crate::topics::{ConfigTexts, CreateTopic};

/// Whether a name has the word `dlq`, as `fees.dlq` and `court.dlq.fees` do. `publish` suffices to
/// register a topic with that word as holding dead letters. Other topics need more, or any
/// publisher could make an ordinary topic's events count as open dead letters.
pub(super) fn is_named_for_dead_letters(topic: &str) -> bool {
    topic.split(['.', '-', '_']).any(|word| word.eq_ignore_ascii_case("dlq"))
}

impl Rights<'_> {
    /// Whether the caller may create the topic `T.dlq` only because it reads the topic `T`.
    fn creates_as_reader(&self, name: &str, source: &str) -> bool {
        let topics = &self.known.image.topics;
        // If `T.dlq` exists, a worker must get `TopicExists` and not a denial, even after `T` was
        // deleted.
        (topics.contains_key(source) || topics.contains_key(name))
            && self.grants.as_ref().is_some_and(|grants| {
                !grants.judge(Action::Create, name).is_allowed()
                    && grants.judge_dead_letter_topic(name).is_allowed()
            })
    }
}

impl Caller {
    /// The request to execute in place of `request`, if the caller may create `T.dlq` only because
    /// it has `subscribe` on `T`. All consumers of `T` share `T.dlq`, so the cluster chooses its
    /// size and its settings. `None` means that the ordinary permission `create` decides.
    pub(super) async fn dead_letter_topic(&self, request: &CreateTopic) -> Option<CreateTopic> {
        let name = request.name.as_str();
        let source = name.strip_suffix(TOPIC_SUFFIX)?;
        let config =
            ConfigTexts::from(topic_settings().map(|(key, value)| (key.to_owned(), value)));
        // A worker may read `T.dlq` and create `T.dlq.dlq`, but the chain of topics ends there.
        let is_chain =
            source.strip_suffix(TOPIC_SUFFIX).is_some_and(|origin| origin.ends_with(TOPIC_SUFFIX));
        let has_other_settings =
            request.config.iter().any(|(key, value)| config.get(key) != Some(value));
        if is_chain || has_other_settings {
            return None;
        }

        let are_sufficient = |rights: &Rights<'_>| {
            rights.allows(Action::Create, name) || rights.creates_as_reader(name, source)
        };
        // If the credential has ended, the check of `create` reports that.
        let rights = self.rights_for(are_sufficient).await.ok()?;
        if !rights.creates_as_reader(name, source) {
            return None;
        }

        if !rights.is_enforced() {
            return Some(request.clone());
        }
        // The replication 0 selects the default.
        Some(CreateTopic { partitions: 1, replication: 0, config, ..request.clone() })
    }
}
