//! Adds partitions to a topic.

use quipu_proto::v1;

use super::{Admin, Mode, TopicDescription, require_description};
use crate::Result;

/// A topic that has the requested number of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrownTopic {
    /// The topic after the change, or as it would be after a preview.
    pub topic: TopicDescription,
    /// The previous number of partitions.
    pub before: u32,
    /// False if the topic already had the requested number.
    pub is_changed: bool,
}

impl Admin {
    /// Raises the number of partitions of `topic` to `total`, and waits until each new one has a
    /// serving leader. A topic that already has `total` partitions is left unchanged.
    ///
    /// - Existing records stay where they are. Keys map to different partitions from now on, so a
    ///   key's records are ordered among those published before the change, and among those
    ///   published after it.
    /// - Producers use the new partitions once their metadata is refreshed. Groups read them from
    ///   the beginning.
    /// - The change cannot be undone: a topic's partition count never decreases.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// let grown = client.admin().add_partitions("fees", 12).await?;
    /// println!("{} -> {} partitions", grown.before, grown.topic.partitions.len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_PARTITIONS` if `total` is below the current count or above the
    /// limit.
    pub async fn add_partitions(&self, topic: &str, total: u32) -> Result<GrownTopic> {
        let action = format!("add partitions to topic {topic:?}");
        let (grown_topic, description) = self.grow(action, topic, total, Mode::Apply).await?;
        self.shared.view.merge_topic(&description);
        Ok(grown_topic)
    }

    /// What [`Self::add_partitions`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::add_partitions`].
    pub async fn preview_add_partitions(&self, topic: &str, total: u32) -> Result<GrownTopic> {
        let action = format!("preview more partitions of topic {topic:?}");
        let (grown_topic, _) = self.grow(action, topic, total, Mode::Preview).await?;
        Ok(grown_topic)
    }

    async fn grow(
        &self,
        action: String,
        topic: &str,
        total: u32,
        mode: Mode,
    ) -> Result<(GrownTopic, v1::TopicDescription)> {
        let name = topic.to_owned();
        let validate_only = mode == Mode::Preview;
        let request = v1::AddPartitionsRequest { name, total, validate_only, ..<_>::default() };
        let response = self.shared.call(action, request).await?;

        let topic = require_description(response.topic)?;
        let grown_topic = GrownTopic {
            topic: TopicDescription::from_proto(topic.clone()),
            before: response.partitions_before,
            is_changed: response.is_changed,
        };
        Ok((grown_topic, topic))
    }
}
