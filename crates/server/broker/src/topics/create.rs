//! Creating a topic, and waiting until every partition of it is served.

use std::sync::Arc;

use quipu_access::Principal;
use quipu_metadata::names::NameRefusal;
use quipu_metadata::{
    InvalidConfig, MetadataError, NewTopic, Refusal, TopicRecord, parse_settings,
};
use quipu_runtime::Deadline;
use quipu_types::{InvalidTopicName, OperationError, TopicId, TopicName, limits};

use super::{ConfigTexts, TopicDescription};
use crate::Broker;
use crate::error::RETRY_LATER;
use crate::names::{NameError, check_name};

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
    /// With `is_validate_only`, the naming rule to use instead of the cluster's. Empty means none.
    pub assumed_name_rule: Option<String>,
}

/// Why a topic was not created, or is not served yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum CreateTopicError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// The topic name does not match the naming rule.
    #[error(transparent)]
    NameRule(#[from] NameError),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// The replication factor is above the limit.
    #[error("replication {given} is out of bounds: use 1 to {}", limits::REPLICATION_MAX)]
    #[op(InvalidReplication, effect = None, actual = given, limit = limits::REPLICATION_MAX)]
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
    #[op(
        DeadlineExceeded, effect = Unknown, retry = RETRY_LATER, topic = name, waiting, partitions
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

impl Broker {
    /// Creates a topic. Returns once every partition has a serving leader. `requester` is the creator,
    /// if it may not approve the topic.
    ///
    /// The topic may still be created if the future is dropped.
    ///
    /// # Errors
    /// [`CreateTopicError`]; after `NotServed` the topic exists.
    pub(crate) async fn create_topic(
        &self,
        request: &CreateTopic,
        requester: Option<Principal>,
        deadline: Deadline,
    ) -> Result<TopicDescription, CreateTopicError> {
        if request.is_validate_only {
            match request.assumed_name_rule.as_deref() {
                None => drop(self.check_new_name(&request.name, deadline).await?),
                Some("") => {}
                Some(rule) => check_name(&request.name, rule).await?,
            }
            let preview =
                self.node.metadata.preview_create_topic(self.new_topic(request, requester)?)?;
            return Ok(self.describe_record(&Arc::new(preview)));
        }
        let created = self.propose_topic(request, requester, deadline).await?;
        let waited = self.wait_served(created.placed().collect(), deadline).await;
        waited.map_err(|waiting| CreateTopicError::NotServed {
            name: created.name.clone(),
            waiting,
            partitions: created.partitions.len(),
        })?;
        Ok(self.describe_record(&Arc::new(created)))
    }

    /// Checks the name and proposes the topic. Repeats both if this node's naming rule was stale.
    async fn propose_topic(
        &self,
        request: &CreateTopic,
        requester: Option<Principal>,
        deadline: Deadline,
    ) -> Result<TopicRecord, CreateTopicError> {
        let stale = MetadataError::Refused(NameRefusal::RuleChanged.into());
        loop {
            let rule = self.check_new_name(&request.name, deadline).await?;
            let topic = self.new_topic(request, requester.clone())?;
            let created = self.node.metadata.create_topic(topic, rule, deadline).await;
            if created.as_ref().err() != Some(&stale) || !self.node.confirm_image(deadline).await {
                return Ok(created?);
            }
        }
    }

    /// Checks a name against the naming rule, and returns that rule.
    async fn check_new_name(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<Option<String>, CreateTopicError> {
        let Some(rule) = self.image().names.rule.clone() else { return Ok(None) };
        if check_name(name, &rule).await.is_ok() {
            return Ok(Some(rule));
        }
        // The rule may have just been changed through another node.
        self.node.confirm_for_reader(deadline).await;
        let image = self.image();
        // Programs that create their topics at startup must still see that an older topic exists.
        if let Some(topic) = TopicName::new(name).ok().and_then(|name| image.topic(&name)) {
            let name = topic.name.clone();
            return Err(MetadataError::from(Refusal::TopicExists { name }).into());
        }
        if let Some(rule) = &image.names.rule {
            check_name(name, rule).await?;
        }
        Ok(image.names.rule.clone())
    }

    fn new_topic(
        &self,
        request: &CreateTopic,
        requested_by: Option<Principal>,
    ) -> Result<NewTopic, CreateTopicError> {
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
            requested_by,
        })
    }
}
