//! Deletes the folders of topics that no longer exist.
//!
//! An object is deleted only if its topic is missing from an image that was confirmed after the
//! object was listed. An older image could lack a new topic.

use futures::TryStreamExt;
use quipu_partition::archive::topic_folder;
use quipu_types::TopicId;

use crate::archiver::Archiver;
use crate::error::Result;
use crate::folder::Root;
use crate::sweep::{DELETIONS_PER_CHECK, Garbage};

impl Archiver {
    /// Deletes the objects of all deleted topics. Any node may call it.
    ///
    /// # Errors
    /// Some of them may be left.
    pub async fn sweep_deleted_topics(&self) -> Result<()> {
        let root = Root::of(&self.node)?;
        self.check_location(&root).await?;

        // A folder that cannot be deleted does not keep the others.
        let mut result = Ok(());
        for topic in self.deleted_topics(&root).await? {
            let deleted = self.delete_folder(&root, topic).await;
            result = result.and(deleted);
        }
        result
    }

    pub(crate) async fn measure_deleted_topics(
        &self,
        root: &Root,
    ) -> Result<Vec<(TopicId, Garbage)>> {
        let mut topics = Vec::new();
        for topic in self.deleted_topics(root).await? {
            let mut garbage = Garbage::default();
            let mut listing = root.bucket.list(&topic_folder(root.id, topic));
            while let Some(object) = listing.try_next().await? {
                garbage.count(&object);
            }
            if garbage.objects > 0 {
                topics.push((topic, garbage));
            }
        }
        Ok(topics)
    }

    async fn deleted_topics(&self, root: &Root) -> Result<Vec<TopicId>> {
        let folders = root.bucket.folders(&root.id.to_string()).await?;
        self.confirm_image().await?;

        let image = self.node.image();
        let topics = folders.iter().filter_map(|name| name.parse::<TopicId>().ok());
        Ok(topics.filter(|topic| image.topic_by_id(topic).is_none()).collect())
    }

    async fn delete_folder(&self, root: &Root, topic: TopicId) -> Result<()> {
        let mut paths = Vec::new();
        let mut listing = root.bucket.list(&topic_folder(root.id, topic));
        while let Some(object) = listing.try_next().await? {
            paths.push(object.name);
            if paths.len() == DELETIONS_PER_CHECK {
                self.delete_unless_restored(root, topic, &paths).await?;
                paths.clear();
            }
        }
        self.delete_unless_restored(root, topic, &paths).await
    }

    async fn delete_unless_restored(
        &self,
        root: &Root,
        topic: TopicId,
        paths: &[String],
    ) -> Result<()> {
        if paths.is_empty() {
            return Ok(());
        }

        self.confirm_image().await?;
        if self.node.image().topic_by_id(&topic).is_none() {
            self.delete(root, paths).await?;
            tracing::info!(%topic, objects = paths.len(), "swept the archive of a deleted topic");
        }
        Ok(())
    }
}
