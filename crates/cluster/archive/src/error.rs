//! Why work on the archive failed.

use std::time::Duration;

use quipu_bucket::BucketError;
use quipu_metadata::MetadataError;
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_partition::ReadError;
use quipu_partition::archive::{self, ArchiveRefused, InvalidObject, SectionError};
use quipu_runtime::JobLost;
use quipu_shard::ControlError;
use quipu_types::OperationError;

pub(crate) type Result<T> = std::result::Result<T, ArchiverError>;

/// Why work on the archive failed. All of it is safe to repeat.
#[derive(Clone, Debug, thiserror::Error, OperationError)]
pub enum ArchiverError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// An object is damaged, or could not be loaded.
    #[error(transparent)]
    Load(#[from] archive::ArchiveError),
    #[error(transparent)]
    #[op(ArchiveUnavailable, effect = Unknown, retry = RETRY_LATER)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER)]
    Refused(#[from] ArchiveRefused),
    #[error(transparent)]
    #[op(Internal, effect = None)]
    Section(#[from] SectionError),
    #[error("cannot build an object: {0}")]
    #[op(Internal, effect = None)]
    Build(#[from] InvalidObject),
    #[error(transparent)]
    #[op(Internal, effect = None)]
    JobLost(#[from] JobLost),
    #[error("this node's replica cannot be used: {cause}")]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER)]
    Replica { cause: String },
    #[error("the metadata group is currently unavailable")]
    #[op(ControllerUnavailable, effect = None, retry = RETRY_LATER)]
    Unconfirmed,
    #[error("records have future timestamps, and this node's clock is not trusted; check it")]
    #[op(ArchiveUnavailable, effect = None, retry = RETRY_LATER)]
    UntrustedClock,
    #[error(
        "the cluster has no archive yet; the controller creates it when a topic has archive=on \
         and it can write to archive.url"
    )]
    #[op(ArchiveUnavailable, effect = None)]
    NotCreated,
    #[error(
        "{url} is empty, so this is not the cluster's archive; set the same archive.url on every \
         node, and check that a directory is shared and mounted; if the location is right and \
         was emptied, run quipu archive claim"
    )]
    #[op(ArchiveUnavailable, effect = None)]
    WrongLocation { url: String },
    #[error(
        "nothing is deleted from the archive, because {url} has another cluster's token; stop \
         any copy of this cluster, and run quipu archive claim"
    )]
    #[op(ArchiveUnavailable, effect = Unknown)]
    Conflict { url: String },
    #[error(
        "nothing is deleted from the archive for another {} s, while this node checks that no \
         other cluster uses it",
        .wait.as_secs() + 1
    )]
    #[op(ArchiveUnavailable, effect = None)]
    Observing { wait: Duration },
    #[error(
        "another cluster may still be using the archive; stop any copy of this cluster, and \
         retry in {} s",
        .wait.as_secs() + 1
    )]
    #[op(ArchiveUnavailable, effect = None)]
    StillRenewed { wait: Duration },
}

impl ArchiverError {
    /// Whether it also occurs in a healthy cluster: after an election, a move or the first use.
    pub(crate) const fn is_routine(&self) -> bool {
        matches!(self, Self::Route(_) | Self::Control(_) | Self::Refused(_) | Self::NotCreated)
    }
}

impl From<ReadError> for ArchiverError {
    fn from(error: ReadError) -> Self {
        if let ReadError::Archive(error) = error {
            return Self::Load(error);
        }
        Self::Replica { cause: error.to_string() }
    }
}
