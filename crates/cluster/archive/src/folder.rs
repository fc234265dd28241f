//! The archive's folders in the bucket.

use std::fmt::Display;

use bytes::Bytes;
use futures::future::try_join_all;
use quipu_bucket::{BucketClient, BucketError, Listing};
use quipu_node::Node;
use quipu_partition::archive::{self, Catalog, Entry, ObjectName, Section, verify_object};
use quipu_runtime::run_blocking;
use quipu_types::{ArchiveId, PartitionId};

use crate::error::{ArchiverError, Result};

/// How many deletions or size checks of one job are in flight.
pub(crate) const REQUESTS_MAX: usize = 16;

/// The top folder of the cluster's archive.
#[derive(Clone)]
pub(crate) struct Root {
    pub(crate) bucket: BucketClient,
    pub(crate) id: ArchiveId,
}

impl Root {
    pub(crate) fn of(node: &Node) -> Result<Self> {
        let bucket = node.bucket.clone().ok_or_else(BucketError::no_location)?;
        let image = node.image();
        let record = image.archive.as_ref().filter(|record| record.is_established);
        let id = record.ok_or(ArchiverError::NotCreated)?.id;
        Ok(Self { bucket, id })
    }

    #[cfg(test)]
    pub(crate) fn in_memory(bucket: &quipu_bucket::MemoryBucket) -> Self {
        let clock = quipu_runtime::Clock::fixed(0);
        let bucket = BucketClient::new(std::sync::Arc::new(bucket.clone()), clock);
        Self { bucket, id: ArchiveId::default() }
    }

    pub(crate) async fn delete_all(&self, paths: &[String]) -> Result<()> {
        for part in paths.chunks(REQUESTS_MAX) {
            try_join_all(part.iter().map(|path| self.bucket.delete(path))).await?;
        }
        Ok(())
    }
}

/// The folder of a partition. Its reads bypass the cache.
#[derive(Clone)]
pub(crate) struct Folder {
    pub(crate) root: Root,
    pub(crate) partition: PartitionId,
}

impl Folder {
    pub(crate) fn of(node: &Node, partition: PartitionId) -> Result<Self> {
        Ok(Self { root: Root::of(node)?, partition })
    }

    #[cfg(test)]
    pub(crate) fn in_memory(bucket: &quipu_bucket::MemoryBucket) -> Self {
        let index = quipu_types::PartitionIndex::new(1);
        let partition = PartitionId::new(quipu_types::TopicId::default(), index);
        Self { root: Root::in_memory(bucket), partition }
    }

    pub(crate) fn path(&self, name: ObjectName) -> String {
        name.path(self.root.id, self.partition)
    }

    /// The inverse of [`Self::path`]. `None` for the files of other programs.
    pub(crate) fn parse(&self, path: &str) -> Option<ObjectName> {
        let (_, file_name) = path.rsplit_once('/')?;
        ObjectName::parse(file_name).filter(|name| self.path(*name) == path)
    }

    pub(crate) fn list(&self) -> Listing {
        self.root.bucket.list(&archive::partition_folder(self.root.id, self.partition))
    }

    pub(crate) async fn put(&self, name: ObjectName, content: Bytes) -> Result<()> {
        Ok(self.root.bucket.put(&self.path(name), content).await?)
    }

    pub(crate) async fn check_size(&self, name: ObjectName, expected: u64) -> Result<()> {
        match self.root.bucket.head(&self.path(name)).await? {
            Some(bytes) if bytes == expected => Ok(()),
            Some(bytes) => Err(self.damaged(name, format!("it has {bytes} bytes, not {expected}"))),
            None => Err(self.damaged(name, "it does not exist")),
        }
    }

    /// The section's catalog, which is empty if the section names none.
    pub(crate) async fn read_catalog(&self, section: &Section) -> Result<Catalog> {
        let Some(&reference) = section.catalog() else { return Ok(Catalog::default()) };
        let content = self.get(reference.name(), reference.object_bytes()).await?;

        let catalog = run_blocking(move || Catalog::decode(&content, &reference)).await?;
        catalog.map_err(|cause| self.damaged(reference.name(), cause))
    }

    /// Reads and verifies a whole object. Returns its batches.
    pub(crate) async fn read_object(&self, entry: &Entry) -> Result<Vec<Bytes>> {
        let content = self.get(entry.name(), entry.object_bytes()).await?;

        let summary = entry.summary();
        let batches = run_blocking(move || verify_object(&summary, &content)).await?;
        let batches = batches.map_err(|cause| self.damaged(entry.name(), cause))?;
        Ok(batches.iter().map(|batch| batch.bytes().clone()).collect())
    }

    async fn get(&self, name: ObjectName, bytes: u64) -> Result<Bytes> {
        match self.root.bucket.get(&self.path(name), 0..bytes).await {
            Err(error) if error.is_damage() => Err(self.damaged(name, "it is missing or short")),
            result => Ok(result?),
        }
    }

    fn damaged(&self, name: ObjectName, cause: impl Display) -> ArchiverError {
        let url = self.root.bucket.url(&self.path(name));
        archive::ArchiveError::Damaged { url, cause: cause.to_string() }.into()
    }
}
