//! Refuses a changed `archive.url` that does not lead to the cluster's archive.
//!
//! The node would be ready, so a rolling restart would continue until no node could read the
//! released events. An unchanged location is not contacted, so that a node starts during an outage.

use std::sync::Arc;

use anyhow::{Context, bail};
use quipu_archive::ArchiverError;
use quipu_bucket::{Bucket, BucketClient};
use quipu_disk::write_atomic;
use quipu_metadata::Image;
use quipu_runtime::Clock;
use quipu_types::ArchiveId;

use crate::config::Config;

/// The file in the data directory that has the `archive.url` of the last start.
const FILE: &str = "archive-url";

/// Checks the location if it differs from that of the last start, and then saves it.
pub(super) async fn check_url(
    config: &Config,
    bucket: Option<Arc<dyn Bucket>>,
    image: Arc<Image>,
    clock: &Clock,
) -> anyhow::Result<()> {
    let path = config.node.data_dir.join(FILE);
    let former = tokio::fs::read_to_string(&path).await.unwrap_or_default();
    let url = config.archive.url.as_deref().unwrap_or_default();
    if url == former {
        return Ok(());
    }

    if !former.is_empty()
        && let Some(id) = needed_archive(&image)
    {
        Box::pin(find_archive(bucket, id, clock)).await.with_context(|| {
            format!(
                "archive.url has changed to {url:?}, where this node cannot read the archived \
                 events; set it to {former:?} again"
            )
        })?;
    }

    let url = url.to_owned();
    let save = move || write_atomic(&*quipu_disk::real(), &path, url.as_bytes());
    // A full disk must not prevent the start.
    if let Err(error) = tokio::task::spawn_blocking(save).await? {
        tracing::warn!(%error, file = FILE, "cannot save archive.url in the data directory");
    }
    Ok(())
}

/// The cluster's archive, if a topic may have events in it.
fn needed_archive(image: &Image) -> Option<ArchiveId> {
    let record = image.archive.as_ref().filter(|record| record.is_established)?;
    image.topics.values().any(|topic| topic.was_archived).then_some(record.id)
}

async fn find_archive(
    bucket: Option<Arc<dyn Bucket>>,
    id: ArchiveId,
    clock: &Clock,
) -> anyhow::Result<()> {
    let bucket = bucket.context("a node needs it until all archived topics are deleted")?;
    let found = quipu_archive::check_exists(BucketClient::new(bucket, clock.clone()), id).await;
    // The usual advice is a claim, which needs a running node.
    if let Err(ArchiverError::WrongLocation { url }) = &found {
        bail!(
            "{url} is empty; to move the archive, copy the folder {id} first; if it is \
             permanently lost, see docs/how-to/archive.md#change-the-location"
        );
    }
    Ok(found?)
}
