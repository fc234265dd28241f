//! Checks that the bucket has the objects that a partition names.

use std::ops::Range;

use futures::future::join_all;
use quipu_node::{ColdReader, Node};
use quipu_partition::PartitionHandle;
use quipu_partition::archive::{self, Entry};
use quipu_types::{Offset, PartitionId};
use serde::{Deserialize, Serialize};

use crate::archiver::Archiver;
use crate::error::{ArchiverError, Result};
use crate::folder::{Folder, REQUESTS_MAX};
use crate::state::Damage;

/// How many sizes one call checks. These objects have more bytes than the largest segment.
const SIZES_PER_CALL_MAX: usize = 256;

/// The result of one step of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    pub objects: u64,
    pub bytes: u64,
    pub faults: Vec<ObjectFault>,
    /// Where the next step starts, if there is one.
    pub next: Option<Offset>,
}

/// A missing or damaged object, and the offsets that cannot be read without it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectFault {
    pub url: String,
    pub start: Offset,
    pub end: Offset,
    pub reason: String,
}

impl Archiver {
    /// Verifies the next objects of a partition. The first step starts at offset 0. A thorough step
    /// reads one object, and any other compares the sizes of many.
    ///
    /// # Errors
    /// This node does not lead the partition, or the bucket is unavailable.
    pub async fn verify(
        &self,
        partition: PartitionId,
        from: Offset,
        is_thorough: bool,
    ) -> Result<Verified> {
        let verified = Box::pin(self.verify_step(partition, from, is_thorough)).await?;

        let state = self.state(partition);
        let mut damage = state.damage.lock();
        damage.take_if(|known| {
            let is_covered = from < known.end && verified.next.is_none_or(|next| known.end <= next);
            is_covered && (is_thorough || !known.was_thorough)
        });
        if let Some(ObjectFault { url, end, .. }) = verified.faults.last().cloned() {
            *damage = Some(Damage { url, end, was_thorough: is_thorough });
        }
        Ok(verified)
    }

    async fn verify_step(
        &self,
        partition: PartitionId,
        from: Offset,
        is_thorough: bool,
    ) -> Result<Verified> {
        let handle = self.led(partition)?.hosted.handle;
        if handle.archive().is_empty() {
            return Ok(Verified::default());
        }
        let folder = Folder::of(&self.node, partition)?;
        self.check_location(&folder.root).await?;

        if from == Offset::ZERO
            && let Some(fault) = self.verify_catalog(&folder, &handle).await?
        {
            return Ok(Verified { next: Some(fault.end), faults: vec![fault], ..<_>::default() });
        }

        let mut entries = entries_from(&self.node, &handle, from).await?;
        let count = if is_thorough { 1 } else { SIZES_PER_CALL_MAX };
        let next = entries.get(count).map(|entry| entry.start);
        entries.truncate(count);

        let mut faults = Vec::new();
        for part in entries.chunks(REQUESTS_MAX) {
            let checks =
                part.iter().map(|it| self.verify_object(&folder, &handle, it, is_thorough));
            let results = join_all(checks).await;
            for result in results {
                faults.extend(result?);
            }
        }

        let bytes = entries.iter().map(Entry::object_bytes).sum();
        Ok(Verified { objects: entries.len() as u64, bytes, faults, next })
    }

    async fn verify_catalog(
        &self,
        folder: &Folder,
        handle: &PartitionHandle,
    ) -> Result<Option<ObjectFault>> {
        if handle.archive().catalog().is_none() {
            return Ok(None);
        }
        let _slot = self.object_slot().await;
        let section = handle.archive();
        let Some(catalog) = section.catalog() else { return Ok(None) };

        let result = folder.read_catalog(&section).await;
        let fault = fault_of(result.map(drop), catalog.start..catalog.end)?;
        Ok(fault.filter(|fault| fault.end > handle.progress().log_start()))
    }

    pub(crate) async fn verify_object(
        &self,
        folder: &Folder,
        handle: &PartitionHandle,
        entry: &Entry,
        is_thorough: bool,
    ) -> Result<Option<ObjectFault>> {
        let mut result = folder.check_size(entry.name(), entry.object_bytes()).await;
        if is_thorough && result.is_ok() {
            let _slot = self.object_slot().await;
            result = folder.read_object(entry).await.map(drop);
        }
        let Some(fault) = fault_of(result, entry.start..entry.end)? else { return Ok(None) };

        // The object may have been trimmed or replaced, and then swept.
        let current = entries_from(&self.node, handle, entry.start).await?;
        Ok((current.first() == Some(entry)).then_some(fault))
    }
}

/// Separates damage from the errors that say nothing about an object.
fn fault_of(result: Result<()>, range: Range<Offset>) -> Result<Option<ObjectFault>> {
    match result {
        Err(ArchiverError::Load(archive::ArchiveError::Damaged { url, cause })) => {
            Ok(Some(ObjectFault { url, start: range.start, end: range.end, reason: cause }))
        }
        result => result.map(|()| None),
    }
}

/// Checks with this node's credentials that the objects for `range` exist with their sizes. Returns
/// the offset up to which they do, or up to which one call checks them.
///
/// # Errors
/// Not even the first object is confirmed.
pub async fn confirm_stored(
    node: &Node,
    handle: &PartitionHandle,
    range: Range<Offset>,
) -> Result<Offset> {
    let folder = Folder::of(node, handle.id())?;
    let start = range.start.max(handle.progress().log_start());
    let catalog = handle.archive().catalog().copied();
    if let Some(catalog) = catalog.filter(|catalog| start < catalog.end) {
        folder.check_size(catalog.name(), catalog.object_bytes()).await?;
    }

    let mut entries = entries_from(node, handle, start).await?;
    entries.truncate(SIZES_PER_CALL_MAX);
    entries.retain(|entry| entry.start < range.end);

    let end = stored_end(&folder, &entries).await?;
    Ok(end.unwrap_or(start).min(range.end))
}

/// The end of the first entries whose objects all exist. `None` if there are no entries.
async fn stored_end(folder: &Folder, entries: &[Entry]) -> Result<Option<Offset>> {
    let mut end = None;
    for part in entries.chunks(REQUESTS_MAX) {
        let checks = part.iter().map(|entry| folder.check_size(entry.name(), entry.object_bytes()));
        let results = join_all(checks).await;

        for (entry, result) in part.iter().zip(results) {
            match result {
                Ok(()) => end = Some(entry.end),
                Err(_) if end.is_some() => return Ok(end),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(end)
}

/// The entries that end above `from` and the log start. The catalog is loaded only if it has some.
pub(crate) async fn entries_from(
    node: &Node,
    handle: &PartitionHandle,
    from: Offset,
) -> Result<Vec<Entry>> {
    let from = from.max(handle.progress().log_start());
    let section = handle.archive();

    let mut entries = if section.catalog().is_some_and(|catalog| from < catalog.end) {
        let handle = handle.clone();
        node.read(&ColdReader::random("archiver"), None, move || handle.archive_entries()).await?
    } else {
        section.entries().to_vec()
    };
    entries.retain(|entry| entry.end > from);
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use quipu_bucket::{BucketErrorKind, MemoryBucket};

    use super::*;

    fn entry(start: u64) -> Entry {
        let end = Offset::new(start + 1);
        Entry { start: Offset::new(start), end, batch_bytes: 2, index_bytes: 1, ..<_>::default() }
    }

    #[tokio::test]
    async fn objects_are_confirmed_up_to_the_first_that_is_missing_or_has_another_size() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let entries: Vec<Entry> = (0..20).map(entry).collect();
        for entry in &entries {
            bucket.insert(&folder.path(entry.name()), "abc".into());
        }
        assert_eq!(stored_end(&folder, &entries).await.unwrap(), Some(Offset::new(20)));

        let path = folder.path(entries[17].name());
        for content in [None, Some("ab"), Some("abcd")] {
            match content {
                Some(content) => bucket.insert(&path, content.into()),
                None => bucket.remove(&path),
            }
            assert_eq!(stored_end(&folder, &entries).await.unwrap(), Some(Offset::new(17)));
            assert!(stored_end(&folder, &entries[17..]).await.is_err());
        }
    }

    #[tokio::test]
    async fn a_missing_object_is_a_fault_but_an_outage_is_not() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let entry = entry(0);

        let missing = folder.read_object(&entry).await.map(drop);
        assert!(fault_of(missing, entry.start..entry.end).unwrap().is_some());

        bucket.set_failure(Some(BucketErrorKind::Unavailable));
        let unknown = folder.read_object(&entry).await.map(drop);
        assert!(fault_of(unknown, entry.start..entry.end).is_err());
    }
}
