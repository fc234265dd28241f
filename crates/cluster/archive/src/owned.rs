//! Changes a partition's archive: stores objects, and then names them by compare-and-set.
//!
//! After a failure nothing is deleted, because the change may still be applied. The next attempt
//! starts from the applied section, and a sweep deletes the objects that were never named.

use std::sync::Arc;

use bytes::Bytes;
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_partition::archive::{
    BuiltObject, Catalog, Entry, NewCatalog, ObjectBuilder, ObjectName, Section,
};
use quipu_runtime::run_blocking;
use quipu_types::PartitionId;
use tokio::sync::OwnedMutexGuard;

use crate::archiver::{Archiver, Led};
use crate::error::Result;
use crate::folder::Folder;
use crate::state::PartitionState;
use crate::verify::entries_from;

/// The exclusive right on this node to change a partition's archive.
pub(crate) struct Owned<'a> {
    pub(crate) archiver: &'a Archiver,
    pub(crate) led: Led,
    pub(crate) handle: PartitionHandle,
    /// The applied section. New objects have its version.
    pub(crate) section: Section,
    pub(crate) folder: Folder,
    state: Arc<PartitionState>,
    _writer: OwnedMutexGuard<()>,
}

impl Archiver {
    /// Waits for the partition's earlier writers. Call it before [`Self::object_slot`].
    pub(crate) async fn own(&self, partition: PartitionId) -> Result<Owned<'_>> {
        let state = self.state(partition);
        let writer = Arc::clone(&state.writer).lock_owned().await;

        let led = self.led(partition)?;
        Ok(Owned {
            archiver: self,
            handle: led.hosted.handle.clone(),
            section: led.hosted.archive(),
            folder: Folder::of(&self.node, partition)?,
            led,
            state,
            _writer: writer,
        })
    }
}

impl Owned<'_> {
    /// Reads the applied state again. Fails if this node no longer leads the same copy.
    pub(crate) fn refresh(&mut self) -> Result<()> {
        let led = self.archiver.led(self.handle.id())?;
        if led.hosted.ownership.arrived_by != self.led.hosted.ownership.arrived_by {
            return Err(RouteError::NotReady.into());
        }

        self.handle = led.hosted.handle.clone();
        self.section = led.hosted.archive();
        self.led = led;
        Ok(())
    }

    /// The entries that end above the log start, oldest first.
    pub(crate) async fn entries(&self) -> Result<Vec<Entry>> {
        entries_from(&self.archiver.node, &self.handle, self.section.start()).await
    }

    /// Stores at least one batch as a new object, which no section names yet.
    pub(crate) async fn write_object(&self, batches: Vec<Bytes>) -> Result<Entry> {
        let block_bytes = self.archiver.block_bytes;
        let object = run_blocking(move || build(batches, block_bytes)).await??;

        let summary = object.summary;
        let entry = Entry {
            start: summary.start,
            end: summary.end,
            version: self.section.version(),
            random: self.archiver.random(),
            batch_bytes: summary.batch_bytes,
            index_bytes: summary.index_bytes,
            digest: summary.index_digest,
            max_timestamp: summary.max_timestamp,
            retention_time: object.max_batch_timestamp,
            written_at: self.archiver.node.cluster_time(),
            erasure: 0,
        };
        self.put(entry.name(), object.bytes).await?;
        Ok(entry)
    }

    /// The section in which `entry` replaces the one with the same offsets.
    pub(crate) async fn replace(&self, entry: Entry) -> Result<Section> {
        let section = self.section.clone();
        let is_in_catalog = section.catalog().is_some_and(|catalog| entry.start < catalog.end);
        let catalog = if is_in_catalog {
            self.folder.read_catalog(&section).await?
        } else {
            Catalog::default()
        };

        let random = self.archiver.random();
        self.write_catalog(section, move |section| {
            Ok(section.replace(&[entry], &catalog, random)?)
        })
        .await
    }

    /// Moves the entries into a new catalog without trimmed ones, and commits it.
    pub(crate) async fn spill(&mut self) -> Result<()> {
        let section = self.retained_section();
        let catalog = self.folder.read_catalog(&section).await?;

        let start = self.handle.kept_start();
        let random = self.archiver.random();
        let writing =
            self.write_catalog(section, move |section| Ok(section.spill(&catalog, start, random)?));
        let spilled = writing.await?;
        self.commit(spilled).await
    }

    /// The section without its trimmed entries, apart from those that a backup is reading.
    pub(crate) fn retained_section(&self) -> Section {
        let mut section = self.section.clone();
        section.drop_trimmed(self.handle.kept_start());
        section
    }

    /// Replaces the section and raises its version, unless another change was applied first.
    pub(crate) async fn commit(&mut self, section: Section) -> Result<()> {
        quipu_failpoint::hold("archive.commit.before");
        let arrived_by = self.led.hosted.ownership.arrived_by;
        let deadline = self.archiver.node.commit_deadline();
        self.led.shard.archive(self.handle.id(), arrived_by, section, deadline).await??;

        quipu_failpoint::hit("archive.commit.after");
        self.refresh()
    }

    /// Changes a section on a blocking thread, and stores the catalog that the change returns.
    async fn write_catalog(
        &self,
        mut section: Section,
        change: impl FnOnce(&mut Section) -> Result<Option<NewCatalog>> + Send + 'static,
    ) -> Result<Section> {
        let job = move || change(&mut section).map(|catalog| (section, catalog));
        let (section, catalog) = run_blocking(job).await??;
        if let Some(catalog) = catalog {
            self.put(catalog.name, catalog.bytes).await?;
        }
        Ok(section)
    }

    async fn put(&self, name: ObjectName, content: Bytes) -> Result<()> {
        let archiver = self.archiver;
        archiver.check_location(&self.folder.root).await?;

        let result = self.folder.put(name, content).await;
        if result.is_err() {
            *self.state.unsettled_until.lock() = archiver.now() + archiver.late_write_grace();
            self.state.expect_garbage();
        }
        result
    }
}

fn build(batches: Vec<Bytes>, block_bytes: usize) -> Result<BuiltObject> {
    let mut builder = ObjectBuilder::new(block_bytes);
    for batch in batches {
        builder.push(batch)?;
    }
    Ok(builder.finish().expect("the caller has at least one batch"))
}
