//! Why a restore is refused or stops.

use crate::error::Error;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Failed(#[from] Error),
    #[error(
        "no backup up to {time} has events of topic {topic}; check the name, --at, and the \
         --exclude of `quipu backup create`"
    )]
    UnknownTopic { topic: String, time: String },
    #[error("every cluster has its own {0}; read the old one with `quipu export {0} --backup URL`")]
    OwnTopic(String),
    #[error("topic {0} already exists; choose a free name with --as, or delete the topic first")]
    TopicExists(String),
    #[error(
        "the backup has format level {backup}, but the cluster has level {cluster}; upgrade the \
         nodes, then run `quipu cluster upgrade finalize`"
    )]
    Level { backup: u32, cluster: u32 },
    #[error(
        "events keep their timestamps, so retention would immediately delete most of {0}; give \
         --retention with a longer duration or `unlimited`, or `unchanged` to accept that"
    )]
    Expired(String),
    #[error(
        "the cluster lacks schemas of the backup, or has others under their ids: {0}; events that \
         use them cannot be decoded; give --ignore-schemas to restore the topic anyway"
    )]
    Schemas(String),
    #[error(
        "an earlier run has completed partitions with a gap of {0} offsets, which cannot grow; \
         continue with --offset-gap {0}, or start again: delete the topic, or use a new cluster"
    )]
    GapIsFinal(u64),
    #[error(
        "the unfinished restore cannot continue, because it may have copied events that were erased \
         since; {remedy}"
    )]
    ErasedMeanwhile { remedy: String },
    #[error(
        "the unfinished restore cannot continue, because it has skipped other objects than are \
         damaged now; {remedy}"
    )]
    DamageChanged { remedy: String },
}

impl From<quipu_client::Error> for RestoreError {
    fn from(error: quipu_client::Error) -> Self {
        Self::Failed(error.into())
    }
}
