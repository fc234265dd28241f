//! Deletes the objects of a partition that are trimmed, replaced, or left by failed uploads.
//!
//! An object can only be added to the section whose version it has. If a later section does not
//! name it, none ever will. So a sweep needs no clock, and is safe on a deposed leader.
//!
//! An object whose version the section has not reached is *foreign*: it is from a copy of the
//! cluster, or from a history that `quipu recover` has lost. It is deleted too.
//!
//! A sweep first looks for named objects that are missing. It keeps every object that has some of
//! their retained offsets, because that may be the only copy.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use quipu_bucket::{ListedObject, Listing};
use quipu_partition::archive::{ArchiveError, CatalogRef, Entry, ObjectName, Section};
use quipu_shard::Shard;
use quipu_types::{Offset, PartitionId};
use serde::{Deserialize, Serialize};

use crate::archiver::Archiver;
use crate::error::{ArchiverError, Result};
use crate::folder::Folder;
use crate::owned::Owned;
use crate::verify::ObjectFault;

/// How many objects are deleted after one check of the owner tokens.
pub(crate) const DELETIONS_PER_CHECK: usize = 1_000;
/// `quipu recover` may continue from a lagging replica, which names a replaced catalog.
const OLD_CATALOGS_KEPT: usize = 8;
/// How many foreign objects one scan finds. It bounds the memory.
const FOREIGN_MAX: usize = 16_000;

/// The amount that a sweep deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    pub objects: u64,
    pub bytes: u64,
}

impl Garbage {
    pub(crate) const fn count(&mut self, object: &ListedObject) {
        self.objects += 1;
        self.bytes = self.bytes.saturating_add(object.bytes);
    }
}

/// What a sweep does with the trimmed objects that a backup is reading.
#[derive(Clone, Copy)]
pub(crate) enum HeldObjects {
    Keep,
    /// An erasure does not search trimmed objects, so none may remain. Nor may the copies of a
    /// missing object, so the sweep fails while one is missing.
    Delete,
}

/// A pass over a partition's folder that finds its garbage.
struct Scan {
    folder: Folder,
    /// `None` after its end.
    listing: Option<Listing>,
    /// Objects from this version on may still be named.
    version: u64,
    log_start: Offset,
    catalog: Option<ObjectName>,
    retained: BTreeMap<ObjectName, Entry>,
    /// The retained entries whose objects may be missing, oldest first.
    missing: Vec<Entry>,
    /// The newest replaced catalogs so far. Their names are ordered by version.
    old_catalogs: BTreeMap<ObjectName, ListedObject>,
    /// The objects with the highest versions above `version`. They are foreign, or new uploads.
    later: BTreeSet<(u64, ObjectName)>,
}

impl Scan {
    async fn new(
        folder: Folder,
        section: &Section,
        version: u64,
        log_start: Offset,
    ) -> Result<Self> {
        let catalog = folder.read_catalog(section).await?;
        let entries = catalog.entries().iter().chain(section.entries());
        let retained = entries.filter(|entry| entry.end > log_start);
        let retained = retained.map(|entry| (entry.name(), *entry)).collect();

        let listing = Some(folder.list());
        Ok(Self {
            folder,
            listing,
            version,
            log_start,
            catalog: section.catalog().map(CatalogRef::name),
            retained,
            missing: Vec::new(),
            old_catalogs: BTreeMap::new(),
            later: BTreeSet::new(),
        })
    }

    /// Finds the retained objects that are not listed with their sizes. This takes a listing of its
    /// own, because the result is needed before the first deletion.
    async fn list_missing(&mut self) -> Result<()> {
        let mut unlisted: BTreeSet<ObjectName> = self.retained.keys().copied().collect();
        let mut listing = self.folder.list();
        while let Some(object) = listing.try_next().await? {
            let Some(name) = self.folder.parse(&object.name) else { continue };
            if self.retained.get(&name).map(Entry::object_bytes) == Some(object.bytes) {
                unlisted.remove(&name);
            }
        }

        self.missing = unlisted.iter().map(|name| self.retained[name]).collect();
        Ok(())
    }

    /// Whether the object has retained offsets of a missing one.
    fn overlaps_missing(&self, name: ObjectName) -> bool {
        let ObjectName::Log { start, end, .. } = name else { return false };
        let first = self.missing.partition_point(|entry| entry.end <= start);
        end > self.log_start && self.missing.get(first).is_some_and(|entry| entry.start < end)
    }

    /// The next objects to delete, or `None` at the end.
    async fn next_page(&mut self) -> Result<Option<Vec<ListedObject>>> {
        let mut page = Vec::new();
        while page.len() < DELETIONS_PER_CHECK {
            let Some(listing) = &mut self.listing else { break };
            let next = listing.try_next().await?;
            match next {
                Some(object) => page.extend(self.visit(object)),
                None => self.listing = None,
            }
        }
        Ok((!page.is_empty()).then_some(page))
    }

    /// Returns the object if it is garbage, or the old catalog that it displaces.
    fn visit(&mut self, object: ListedObject) -> Option<ListedObject> {
        let name = self.folder.parse(&object.name)?;
        let is_named = self.catalog == Some(name) || self.retained.contains_key(&name);
        if is_named || self.overlaps_missing(name) {
            return None;
        }

        if name.version() > self.version {
            self.later.insert((name.version(), name));
            if self.later.len() > FOREIGN_MAX {
                self.later.pop_first();
            }
        }

        if name.version() >= self.version {
            return None;
        }
        if matches!(name, ObjectName::Log { .. }) {
            return Some(object);
        }

        self.old_catalogs.insert(name, object);
        if self.old_catalogs.len() <= OLD_CATALOGS_KEPT {
            return None;
        }
        self.old_catalogs.pop_first().map(|(_, oldest)| oldest)
    }

    /// The paths of the foreign objects, given the section's version after the listing.
    fn foreign_paths(&self, current_version: u64) -> Vec<String> {
        let foreign = self.later.iter().filter(|(version, _)| *version > current_version);
        foreign.map(|(_, name)| self.folder.path(*name)).collect()
    }
}

impl Owned<'_> {
    /// Raises the version, so that no earlier upload can succeed any more.
    async fn begin_sweep(&mut self, held: HeldObjects) -> Result<Scan> {
        // A wrong location would appear to have no garbage.
        self.archiver.check_location(&self.folder.root).await?;

        let start = match held {
            HeldObjects::Keep => self.handle.kept_start(),
            HeldObjects::Delete => self.handle.progress().log_start(),
        };
        let mut section = self.section.clone();
        section.drop_trimmed(start);
        self.commit(section).await?;

        let version = self.section.version();
        let scan = Scan::new(self.folder.clone(), &self.section, version, start).await;
        if let Err(ArchiverError::Load(ArchiveError::Damaged { url, .. })) = &scan
            && let Some(&catalog) = self.section.catalog()
        {
            self.report_missing(url.clone(), catalog.end).await?;
        }
        scan
    }

    /// Fails on a deposed leader, whose successor may have rightly deleted the object.
    async fn report_missing(&mut self, url: String, end: Offset) -> Result<()> {
        let unchanged = self.section.clone();
        self.commit(unchanged).await?;

        let log_start = self.handle.progress().log_start();
        self.archiver.state(self.handle.id()).report_missing(url, end, log_start);
        Ok(())
    }
}

impl Archiver {
    /// Sweeps a partition. Its uploads continue during the deletions.
    pub(crate) async fn sweep(&self, partition: PartitionId, held: HeldObjects) -> Result<()> {
        let _slot = self.sweep_slots.acquire().await.expect("the semaphore is never closed");
        let fault = loop {
            let mut owned = self.own(partition).await?;
            let mut scan = owned.begin_sweep(held).await?;
            let shard = owned.led.shard.clone();
            drop(owned);

            let fault = Box::pin(self.update_damage(&mut scan)).await?;
            self.delete_garbage(&shard, &mut scan).await?;
            let had_foreign = self.delete_foreign(scan).await?;
            if !had_foreign {
                break fault;
            }
        };

        if matches!(held, HeldObjects::Delete)
            && let Some(ObjectFault { url, reason, .. }) = fault
        {
            return Err(ArchiveError::Damaged { url, cause: reason }.into());
        }

        // The deletions come first, because a full bucket accepts no new catalog.
        self.shorten_catalog(partition).await
    }

    /// Reports and returns the newest missing object, or withdraws an earlier report.
    async fn update_damage(&self, scan: &mut Scan) -> Result<Option<ObjectFault>> {
        let partition = scan.folder.partition;
        let state = self.state(partition);
        let earlier = state.damage.lock().clone();

        let Some(fault) = self.find_missing(scan).await? else {
            // A verification may have found damage that is newer than the listing.
            state.damage.lock().take_if(|it| !it.was_thorough && earlier.as_ref() == Some(&*it));
            return Ok(None);
        };

        let mut owned = self.own(partition).await?;
        owned.report_missing(fault.url.clone(), fault.end).await?;
        Ok(Some(fault))
    }

    /// Confirms the newest missing object, because a listing is not atomic. Older ones count as
    /// missing without a request for each, which at worst delays a deletion.
    async fn find_missing(&self, scan: &mut Scan) -> Result<Option<ObjectFault>> {
        scan.list_missing().await?;

        let handle = self.led(scan.folder.partition)?.hosted.handle;
        while let Some(&entry) = scan.missing.last() {
            let fault = self.verify_object(&scan.folder, &handle, &entry, false).await?;
            if fault.is_some() {
                return Ok(fault);
            }
            scan.missing.pop();
        }
        Ok(None)
    }

    async fn delete_garbage(&self, shard: &Shard, scan: &mut Scan) -> Result<()> {
        while let Some(page) = scan.next_page().await? {
            // After a restart, this replica must not begin with a state that needs the objects.
            let checkpoint = shard.group().checkpoint().await;
            checkpoint.map_err(|error| ArchiverError::Replica { cause: error.to_string() })?;

            let paths: Vec<String> = page.into_iter().map(|object| object.name).collect();
            self.delete(&scan.folder.root, &paths).await?;

            let partition = scan.folder.partition;
            tracing::info!(%partition, objects = paths.len(), "swept the archive of a partition");
        }
        Ok(())
    }

    /// Deletes the foreign objects of a finished scan. Returns whether there were any.
    async fn delete_foreign(&self, scan: Scan) -> Result<bool> {
        let partition = scan.folder.partition;
        let mut owned = self.own(partition).await?;
        let paths = scan.foreign_paths(owned.section.version());
        if paths.is_empty() {
            return Ok(false);
        }

        // This fails on a deposed leader, to which its successor's objects appear foreign.
        let unchanged = owned.section.clone();
        owned.commit(unchanged).await?;
        drop(owned);

        for page in paths.chunks(DELETIONS_PER_CHECK) {
            self.delete(&scan.folder.root, page).await?;
        }
        tracing::info!(%partition, objects = paths.len(), "swept the objects of another cluster");
        Ok(true)
    }

    /// Removes the trimmed entries from the catalog, whose sums would otherwise include them.
    async fn shorten_catalog(&self, partition: PartitionId) -> Result<()> {
        let mut owned = self.own(partition).await?;
        let Some(&catalog) = owned.section.catalog() else { return Ok(()) };
        if owned.handle.kept_start() <= catalog.start {
            return Ok(());
        }

        let retained_start = owned.entries().await?.first().map(|entry| entry.start);
        if retained_start == Some(catalog.start) { Ok(()) } else { owned.spill().await }
    }

    /// Measures what sweeps would delete from a partition, including foreign objects.
    ///
    /// # Errors
    /// This node does not lead the partition, or the bucket is unavailable.
    pub async fn sweep_plan(&self, partition: PartitionId) -> Result<Garbage> {
        let _slot = self.sweep_slots.acquire().await.expect("the semaphore is never closed");
        let hosted = self.led(partition)?.hosted;
        let log_start = hosted.handle.progress().log_start();
        let folder = Folder::of(&self.node, partition)?;
        let mut scan = Scan::new(folder, &hosted.archive(), u64::MAX, log_start).await?;
        Box::pin(self.find_missing(&mut scan)).await?;

        let mut garbage = Garbage::default();
        while let Some(page) = scan.next_page().await? {
            for object in &page {
                garbage.count(object);
            }
        }
        Ok(garbage)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_bucket::MemoryBucket;

    use super::*;

    fn entry(start: u64) -> Entry {
        let end = Offset::new(start + 10);
        Entry {
            start: Offset::new(start),
            end,
            batch_bytes: 100,
            index_bytes: 100,
            ..<_>::default()
        }
    }

    /// Has the offsets below 20 in its catalog, and those below 30 in an entry.
    async fn stored_section(folder: &Folder) -> Section {
        let mut section = Section::default();
        section.append(entry(0), Offset::ZERO).unwrap();
        section.append(entry(10), Offset::ZERO).unwrap();
        let catalog = section.spill(&<_>::default(), Offset::ZERO, 0).unwrap().unwrap();
        folder.put(catalog.name, catalog.bytes).await.unwrap();

        section.append(entry(20), Offset::ZERO).unwrap();
        section
    }

    #[tokio::test]
    async fn only_trimmed_objects_and_those_that_can_never_be_named_are_garbage() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let section = stored_section(&folder).await;

        let log = |start, version| folder.path(Entry { version, ..entry(start) }.name());
        let catalog = |version| folder.path(ObjectName::Catalog { version, random: 20 - version });
        let garbage = BTreeSet::from([log(0, 0), log(20, 1), log(30, 19), catalog(3)]);
        let mut kept = vec![log(10, 0), log(20, 0), log(30, 20), catalog(20), log(0, 0) + ".copy"];
        kept.extend((4..12).map(catalog));
        for path in garbage.iter().chain(&kept) {
            bucket.insert(path, Bytes::new());
        }

        for log_start in [10, 19].map(Offset::new) {
            let mut scan = Scan::new(folder.clone(), &section, 20, log_start).await.unwrap();
            let page = scan.next_page().await.unwrap().unwrap();
            assert_eq!(BTreeSet::from_iter(page.into_iter().map(|object| object.name)), garbage);
            assert_eq!(scan.next_page().await.unwrap(), None);
        }
    }

    #[tokio::test]
    async fn an_object_is_foreign_if_the_section_has_not_reached_its_version() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let log = |version| folder.path(Entry { version, ..entry(0) }.name());
        for version in [1, 2, 3, 1 << 32] {
            bucket.insert(&log(version), Bytes::new());
        }

        let section = Section::default();
        let mut scan = Scan::new(folder.clone(), &section, 1, Offset::ZERO).await.unwrap();
        assert_eq!(scan.next_page().await.unwrap(), None);
        assert_eq!(scan.foreign_paths(2), [log(3), log(1 << 32)]);
    }

    #[tokio::test]
    async fn a_retained_object_is_missing_unless_it_is_listed_with_its_size() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let section = stored_section(&folder).await;

        for (bytes, missing) in [(199, vec![entry(10), entry(20)]), (200, vec![entry(10)])] {
            bucket.insert(&folder.path(entry(20).name()), vec![0_u8; bytes].into());

            let mut scan = Scan::new(folder.clone(), &section, 1, Offset::new(10)).await.unwrap();
            scan.list_missing().await.unwrap();
            assert_eq!(scan.missing, missing);
        }
    }

    #[tokio::test]
    async fn objects_with_retained_offsets_of_a_missing_one_are_kept() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let section = stored_section(&folder).await;
        bucket.insert(&folder.path(entry(20).name()), vec![0_u8; 200].into());

        let log = |start, version| folder.path(Entry { version, ..entry(start) }.name());
        for start in [0, 5, 6, 10, 19, 20] {
            bucket.insert(&log(start, 1), Bytes::new());
            bucket.insert(&log(start, 3), Bytes::new());
        }

        // The offsets from 15 to 19 are retained and missing.
        let mut scan = Scan::new(folder.clone(), &section, 2, Offset::new(15)).await.unwrap();
        scan.list_missing().await.unwrap();

        let page = scan.next_page().await.unwrap().unwrap();
        let garbage: BTreeSet<String> = page.into_iter().map(|object| object.name).collect();
        assert_eq!(garbage, BTreeSet::from([log(0, 1), log(5, 1), log(20, 1)]));
        assert_eq!(scan.foreign_paths(2), [log(0, 3), log(5, 3), log(20, 3)]);
    }

    #[tokio::test]
    async fn a_partition_whose_catalog_is_missing_is_not_swept() {
        let bucket = MemoryBucket::default();
        let folder = Folder::in_memory(&bucket);
        let section = stored_section(&folder).await;
        bucket.remove(&folder.path(section.catalog().unwrap().name()));

        let scan = Scan::new(folder, &section, 1, Offset::ZERO).await;
        assert!(matches!(scan, Err(ArchiverError::Load(_))));
    }
}
