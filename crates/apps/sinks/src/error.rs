//! Why a sink cannot start or continue.

use std::fmt::Display;

/// A failure that a retry does not fix.
#[derive(Debug, thiserror::Error)]
#[error("sink {sink:?}")]
pub struct Error {
    pub sink: String,
    #[source]
    pub cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("{key}: {why}")]
    Setting { key: String, why: String },
    #[error(transparent)]
    Cluster(#[from] quipu_client::Error),
    /// Another cluster has replaced the one that receives the copies, and may lack earlier copies.
    #[error(transparent)]
    TargetReplaced(quipu_client::Error),
    #[error(transparent)]
    Objects(#[from] quipu_objects::Error),
}

impl Cause {
    pub(crate) fn setting(key: &str, why: impl Display) -> Self {
        Self::Setting { key: key.to_owned(), why: why.to_string() }
    }

    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Setting { .. } | Self::TargetReplaced(_) => false,
            Self::Cluster(error) => {
                error.is_unavailable()
                    || error.retry() != quipu_client::Retry::Never
                    || matches!(error, quipu_client::Error::ProcessingTimeout(_))
                    // A dead-letter topic was deleted or restored. A new start finds or creates it.
                    || error.code() == Some(quipu_client::ErrorCode::UnknownTopicId)
            }
            Self::Objects(error) => error.kind() == quipu_objects::ErrorKind::Unavailable,
        }
    }
}
