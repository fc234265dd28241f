//! Looks up a topic by name.

use std::sync::Arc;

use quipu_access::AccessError;
use quipu_metadata::TopicRecord;
use quipu_metadata::names::NameRefusal;
use quipu_node::Route;
use quipu_runtime::Deadline;
use quipu_types::{InvalidTopicName, OperationError, PartitionId, PartitionIndex, TopicName};

use crate::Broker;
use crate::error::{RETRY_LATER, RouteError};

/// The reason why a topic name could not be resolved. The request had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum LookupError {
    /// The caller may not see the topic, which may or may not exist.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The topic name is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidTopicName),
    /// The name belongs to an alias.
    #[error(transparent)]
    Alias(#[from] NameRefusal),
    /// No topic has this name, as confirmed by the metadata group.
    #[error("topic \"{name}\" does not exist")]
    #[op(UnknownTopic, topic = name, auto_create?)]
    Unknown {
        /// The requested name.
        name: TopicName,
        /// The policies' `auto-create` for this name, from which a publisher learns to create it.
        auto_create: Option<bool>,
    },
    /// This node could not find out whether the topic exists.
    #[error("the topic is unknown to this node, and the metadata group is currently unavailable")]
    #[op(ControllerUnavailable, retry = RETRY_LATER)]
    MetadataUnavailable,
}

/// Rejects an invalid name, and the name of an internal topic. Call it before changing a topic: a
/// lookup alone accepts internal topics, because clients may read them.
pub(crate) fn check_changeable(name: &str) -> Result<(), LookupError> {
    TopicName::new(name)?;
    Ok(())
}

impl Broker {
    /// Routes a partition by topic name and index. If it is unknown to this node, the controller is
    /// queried before it is reported as unknown.
    pub(crate) async fn partition_named<E: From<LookupError> + From<RouteError>>(
        &self,
        name: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<Route, E> {
        let topic = self.topic_named(name, deadline).await?.id;
        let partitions = std::iter::once(PartitionId::new(topic, index));
        let known = self.node.image_with_partitions(partitions, deadline).await;
        Ok(known.route(topic, index)?)
    }

    /// Looks up a topic by name. If it is unknown to this node, the controller is queried before it
    /// is reported as unknown.
    pub(crate) async fn topic_named(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<Arc<TopicRecord>, LookupError> {
        self.topics_named([name], deadline).await.swap_remove(0)
    }

    /// Looks up topics by name, and returns one result per name, in order. If any of them is
    /// unknown to this node, the controller is queried once for all of them.
    pub(crate) async fn topics_named<'a>(
        &self,
        names: impl IntoIterator<Item = &'a str>,
        deadline: Deadline,
    ) -> Vec<Result<Arc<TopicRecord>, LookupError>> {
        let names: Vec<_> = names.into_iter().map(TopicName::readable).collect();
        let image = self.image();
        let knows_all = names.iter().flatten().all(|name| image.topic(name).is_some());
        let is_confirmed = knows_all || self.node.confirm_image(deadline).await;

        let image = self.image();
        let results = names.into_iter().map(|name| {
            let name = name?;
            image.names.check_not_alias(&name)?;
            match image.topic(&name) {
                Some(topic) => Ok(Arc::clone(topic)),
                None if is_confirmed => {
                    let auto_create = image.policies.creation(name.as_str()).auto_create;
                    Err(LookupError::Unknown { name, auto_create })
                }
                None => Err(LookupError::MetadataUnavailable),
            }
        });
        results.collect()
    }
}
