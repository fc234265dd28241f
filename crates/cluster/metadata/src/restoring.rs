//! The mark of a topic that is being restored, and the refusals of a restore.

use std::time::Duration;

use quipu_types::{OperationError, TopicId, TopicName};
use serde::{Deserialize, Serialize};

/// The mark of a topic that is being restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restoring {
    pub backup: String,
    /// The id of the topic in the backup.
    pub source: TopicId,
    pub is_whole_cluster: bool,
    /// A checksum of the damaged data that the restore skips, if there is any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<u64>,
}

/// Identifies the restore that requests a step. The fields are those of [`Restoring`].
#[derive(Clone, Copy, Debug)]
pub struct RestoreId<'a> {
    pub backup: &'a str,
    pub losses: Option<u64>,
}

impl Restoring {
    #[must_use]
    pub fn id(&self) -> RestoreId<'_> {
        RestoreId { backup: &self.backup, losses: self.losses }
    }

    /// Whether the restore `next` may continue this one. One that skips damaged data may continue a
    /// plain one, but not the reverse, because the plain one would not report what is missing.
    #[must_use]
    pub fn admits(&self, next: RestoreId<'_>) -> bool {
        self.backup == next.backup && (self.losses.is_none() || self.losses == next.losses)
    }
}

/// Why a step of a restore, or a request for a topic that is being restored, is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum RestoreRefusal {
    #[error(
        "topic {0} is being restored: wait for `quipu backup restore`, or run it again if it was \
         interrupted"
    )]
    #[op(TopicRestoring, retry = Duration::from_millis(500), topic = _0)]
    InProgress(TopicName),
    #[error(
        "the cluster is not empty, it has {0}: restore into a new cluster before services connect \
         to it, or restore single topics with --topic"
    )]
    #[op(RestoreConflict)]
    NotEmpty(String),
    #[error(
        "topic {topic} belongs to another restore, from backup {backup}: repeat that command, or \
         abandon it with `quipu topic delete {topic}`"
    )]
    #[op(RestoreConflict, topic, backup)]
    OtherRestore { topic: TopicName, backup: String },
    #[error("topic {0} is in use: another run of the command may have finished its restore")]
    #[op(RestoreConflict, topic = _0)]
    Finished(TopicName),
    #[error(
        "{0}: check the backup with `quipu backup verify --thorough`, or restore an earlier one"
    )]
    #[op(InvalidRestore)]
    Invalid(String),
}
