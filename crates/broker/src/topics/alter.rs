//! Changing a topic's settings.

use std::sync::Arc;

use quipu_metadata::{InvalidConfig, MetadataError, Refusal, parse_keys, parse_settings};
use quipu_runtime::Deadline;
use quipu_types::{Effect, ErrorCode, InvalidTopicName, Retry, TopicName};

use super::{ConfigTexts, TopicDescription, name_code};
use crate::Broker;
use crate::error::OperationError;

/// A set of changes to a topic's settings, which is applied atomically.
#[derive(Clone, Debug, Default)]
pub struct AlterTopic {
    /// The topic's name.
    pub name: String,
    /// The settings to set.
    pub set: ConfigTexts,
    /// The keys to reset to their defaults.
    pub reset: Vec<String>,
    /// Validates the request without changing anything.
    pub is_validate_only: bool,
}

/// The reason why a change failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AlterTopicError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// The metadata group rejected the change or did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl OperationError for AlterTopicError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Name(error) => (name_code(error), Effect::None, Retry::Never),
            Self::Config(_) => (ErrorCode::InvalidConfig, Effect::None, Retry::Never),
            Self::Metadata(error) => error.classify(),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Name(_) => Vec::new(),
            Self::Config(error) => Refusal::InvalidConfig(error.clone()).fields(),
            Self::Metadata(error) => error.fields(),
        }
    }
}

impl Broker {
    /// Changes settings of a topic and returns the updated topic.
    ///
    /// The change may still take effect if the future is dropped.
    ///
    /// # Errors
    /// [`AlterTopicError`]. The call is always safe to retry.
    pub(crate) async fn alter_topic(
        &self,
        request: &AlterTopic,
        deadline: Deadline,
    ) -> Result<TopicDescription, AlterTopicError> {
        let name = TopicName::new(&request.name)?;
        let set = parse_settings(&request.set)?;
        let reset = parse_keys(&request.reset)?;
        let metadata = &self.node.metadata;
        let altered = if request.is_validate_only {
            metadata.preview_alter_topic(name, set, reset)?
        } else {
            metadata.alter_topic(name, set, reset, deadline).await?
        };
        Ok(self.describe_record(&Arc::new(altered)))
    }
}

#[cfg(test)]
mod tests {
    use quipu_metadata::ConfigKey;

    use super::*;

    #[test]
    fn keys_to_reset_are_known_or_refused_with_a_suggestion() {
        assert_eq!(parse_keys(["min-insync"]), Ok(vec![ConfigKey::MinInsync]));
        let refused = parse_keys(["min-insnc"]).expect_err("the key is misspelled");
        assert!(refused.to_string().contains("min-insync"), "{refused}");
    }
}
