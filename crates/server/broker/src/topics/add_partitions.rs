//! Adds partitions to a topic while it is in use.

use std::sync::Arc;

use quipu_runtime::Deadline;

use super::TopicDescription;
use crate::{AdminError, Broker};

/// A request to raise a topic's partition count.
#[derive(Clone, Debug, Default)]
pub struct AddPartitions {
    /// The topic's name.
    pub name: String,
    /// The new total, including the existing partitions.
    pub total: u32,
    /// Validates the request without changing anything.
    pub is_validate_only: bool,
}

/// A topic that has the requested number of partitions.
#[derive(Clone, Debug)]
pub struct GrownTopic {
    /// The topic after the change, or as it would be after a dry run.
    pub topic: TopicDescription,
    /// The previous number of partitions.
    pub before: u32,
}

impl GrownTopic {
    /// Whether partitions were added.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        usize::try_from(self.before).is_ok_and(|before| before < self.topic.partitions.len())
    }
}

impl Broker {
    /// Adds partitions to a topic. Returns once every new partition has a serving leader. A topic
    /// that already has the requested number is left unchanged.
    ///
    /// Existing records stay where they are, and keys map to different partitions from now on. If
    /// the request reaches the metadata group twice, the result reports that nothing changed.
    ///
    /// The partitions may still be added if the future is dropped.
    ///
    /// # Errors
    /// [`AdminError`]; after `AddedNotServed` the partitions exist.
    pub(crate) async fn add_partitions(
        &self,
        request: &AddPartitions,
        deadline: Deadline,
    ) -> Result<GrownTopic, AdminError> {
        super::check_changeable(&request.name)?;
        // Use the id, so that a topic that is recreated under the same name in the meantime is not
        // affected.
        let id = self.topic_named(&request.name, deadline).await?.id;

        let metadata = &self.node.metadata;
        let (record, before) = if request.is_validate_only {
            metadata.preview_add_partitions(id, request.total)?
        } else {
            let (record, before) = metadata.add_partitions(id, request.total, deadline).await?;
            let old_count = usize::try_from(before).expect("32 bits fit in a usize");
            let new_partitions = record.placed().skip(old_count).collect();
            if let Err(waiting) = self.wait_served(new_partitions, deadline).await {
                let partitions = record.partitions.len();
                return Err(AdminError::AddedNotServed { name: record.name, waiting, partitions });
            }
            (record, before)
        };
        Ok(GrownTopic { topic: self.describe_record(&Arc::new(record)), before })
    }
}
