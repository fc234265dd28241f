//! Creating a topic, and waiting until every partition of it is served.

use std::sync::Arc;

use quipu_metadata::{InvalidConfig, MetadataError, NewTopic, Refusal, parse_settings};
use quipu_runtime::Deadline;
use quipu_types::{Effect, ErrorCode, InvalidTopicName, Retry, TopicId, TopicName, limits};

use super::{ConfigTexts, TopicDescription, name_code};
use crate::Broker;
use crate::error::{OperationError, RETRY_LATER};

/// A topic to create.
#[derive(Clone, Debug, Default)]
pub struct CreateTopic {
    /// Its name.
    pub name: String,
    /// The number of partitions. 0 means 1.
    pub partitions: u32,
    /// The replication factor. 0 means 3, or the number of nodes if there are fewer.
    pub replication: u32,
    /// Settings other than the defaults.
    pub config: ConfigTexts,
    /// Validates the request without creating anything.
    pub is_validate_only: bool,
}

/// Why a topic was not created, or is not served yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateTopicError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// The replication factor is above the limit.
    #[error("replication {given} is out of bounds: use 1 to {}", limits::REPLICATION_MAX)]
    Replication {
        /// The requested replication factor.
        given: u32,
    },
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The topic exists, but not all of it is served yet.
    #[error(
        "topic {name} was created, but {waiting} of its {partitions} partitions are not served yet"
    )]
    NotServed {
        /// Its name.
        name: TopicName,
        /// Number of partitions that have no serving leader.
        waiting: usize,
        /// Total number of partitions.
        partitions: usize,
    },
}

impl OperationError for CreateTopicError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Name(error) => (name_code(error), Effect::None, Retry::Never),
            Self::Config(_) => (ErrorCode::InvalidConfig, Effect::None, Retry::Never),
            Self::Replication { .. } => (ErrorCode::InvalidReplication, Effect::None, Retry::Never),
            Self::Metadata(error) => error.classify(),
            Self::NotServed { .. } => {
                (ErrorCode::DeadlineExceeded, Effect::Unknown, Retry::After(RETRY_LATER))
            }
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Name(_) => Vec::new(),
            Self::Config(error) => Refusal::InvalidConfig(error.clone()).fields(),
            Self::Replication { given } => {
                vec![("actual", given.to_string()), ("limit", limits::REPLICATION_MAX.to_string())]
            }
            Self::Metadata(error) => error.fields(),
            Self::NotServed { name, waiting, partitions } => vec![
                ("topic", name.to_string()),
                ("waiting", waiting.to_string()),
                ("partitions", partitions.to_string()),
            ],
        }
    }
}

impl Broker {
    /// Creates a topic. Returns once every partition has a serving leader.
    ///
    /// The topic may still be created if the future is dropped.
    ///
    /// # Errors
    /// [`CreateTopicError`]; after `NotServed` the topic exists.
    pub(crate) async fn create_topic(
        &self,
        request: &CreateTopic,
        deadline: Deadline,
    ) -> Result<TopicDescription, CreateTopicError> {
        let topic = self.new_topic(request)?;
        if request.is_validate_only {
            let preview = self.node.metadata.preview_create_topic(topic)?;
            return Ok(self.describe_record(&Arc::new(preview)));
        }
        let created = self.node.metadata.create_topic(topic, deadline).await?;
        let waited = self.wait_served(created.placed().collect(), deadline).await;
        waited.map_err(|waiting| CreateTopicError::NotServed {
            name: created.name.clone(),
            waiting,
            partitions: created.partitions.len(),
        })?;
        Ok(self.describe_record(&Arc::new(created)))
    }

    fn new_topic(&self, request: &CreateTopic) -> Result<NewTopic, CreateTopicError> {
        let given = request.replication;
        let replication =
            u8::try_from(given).ok().filter(|count| *count <= limits::REPLICATION_MAX);
        let replication = replication.ok_or(CreateTopicError::Replication { given })?;
        Ok(NewTopic {
            name: TopicName::new(&request.name)?,
            id: TopicId::new(uuid::Uuid::new_v4()),
            partitions: request.partitions.max(1),
            replication: (replication > 0).then_some(replication),
            config: parse_settings(&request.config)?,
        })
    }
}
