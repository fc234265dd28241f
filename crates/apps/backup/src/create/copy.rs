//! Copies the offsets that a manifest lacks from the cluster into objects.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::{Offset, PartitionId};
use tokio::sync::Semaphore;

use super::source::View;
use crate::error::{Error, Observer, Result};
use crate::manifest::{Manifest, Object, Partition};
use crate::reader::read_object;
use crate::repository::{Folder, Repository};
use crate::vault::encrypted_bytes;

/// Number of small partitions that are copied concurrently. Each mostly waits for the storage.
const SLOTS: usize = 32;
/// A larger partition takes a slot for each of these amounts, up to [`PARTITION_SLOTS_MAX`].
const SLOT_BYTES: u64 = 128 << 10;
/// So four large partitions are copied concurrently. Each has two objects in memory: one is read
/// while the other is uploaded.
const PARTITION_SLOTS_MAX: u32 = 8;
const OBJECT_BYTES: usize = if cfg!(test) { 400 } else { 16 << 20 };
/// The size of all concurrent reads together. It covers a long round trip, and still arrives in time
/// on a slow link.
const READ_BYTES: u32 = 4 << 20;
/// A read returns at least one batch, so with this limit it returns as little as it can.
const ONE_BATCH_BYTES: u32 = 1;

pub(super) struct Copier<'a> {
    pub(super) repository: &'a Repository,
    pub(super) observer: &'a dyn Observer,
    pub(super) run: String,
    /// The manifest under construction. An object is added only after its upload, so the manifest
    /// can be saved as the progress file at any time.
    pub(super) manifest: Mutex<Manifest>,
    pub(super) uploaded: Mutex<Uploaded>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Uploaded {
    pub(super) objects: u64,
    pub(super) bytes: u64,
    /// An estimate of `bytes` at the end of the run.
    expected_bytes: u64,
}

impl Copier<'_> {
    /// Copies all holes of the manifest. A hole is a range of retained offsets that no object has.
    pub(super) async fn fill(&self, view: &impl View) -> Result<()> {
        let mut partitions = Vec::new();
        let mut bytes_to_copy = 0;
        for (index, topic) in self.manifest.lock().topics.iter().enumerate() {
            for (id, partition) in topic.ids().zip(&topic.partitions) {
                bytes_to_copy += missing_bytes(partition, view.bytes(id));
                let is_uncompacted = topic.tombstone_ms.is_none();
                partitions.push((is_uncompacted, index, id));
            }
        }
        self.update_progress(|it| it.expected_bytes = it.bytes + bytes_to_copy);

        // Copy compacted partitions first. If a run is interrupted while it copies one of them from
        // its start, the next run cannot continue that copy.
        partitions.sort_unstable();
        let open_holes = &AtomicU32::new(0);
        let slots = &Semaphore::new(SLOTS);
        stream::iter(partitions)
            .map(|(_, topic, id)| async move {
                // The semaphore is never closed, so this cannot fail.
                let _permit = slots.acquire_many(slots_for(view.bytes(id))).await.ok();
                self.fill_partition(view, topic, id, open_holes).await
            })
            .buffer_unordered(SLOTS)
            .try_collect()
            .await
    }

    async fn fill_partition(
        &self,
        view: &impl View,
        topic: usize,
        id: PartitionId,
        open_holes: &AtomicU32,
    ) -> Result<()> {
        let partition = || -> MappedMutexGuard<'_, Partition> {
            let index = id.index.get() as usize;
            MutexGuard::map(self.manifest.lock(), |it| &mut it.topics[topic].partitions[index])
        };

        let log_start = partition().log_start;
        let last = partition().objects.last().cloned();
        if let Some(last) = last
            && !has_last_batch(view, id, &last, log_start).await?
        {
            let discarded_bytes: u64 = partition().objects.iter().map(|it| it.bytes).sum();
            self.update_progress(|it| it.expected_bytes += discarded_bytes);
            partition().discard(|_| true);
        }

        let is_whole_copy = partition().objects.is_empty();
        if is_whole_copy {
            partition().copied_whole_at = None;
        }

        let holes = partition().holes();
        for range in holes {
            open_holes.fetch_add(1, Ordering::Relaxed);
            let mut hole =
                Hole { id, range, log_start, open_holes, buffered_batches: VecDeque::new() };
            let mut next = hole.next_object(view).await?;
            while let Some((object, content)) = next {
                let upload = async {
                    let object = self.upload(id, object, content).await?;
                    let objects = &mut partition().objects;
                    objects.insert(objects.partition_point(|it| it.end < object.end), object);
                    Ok::<_, Error>(())
                };
                let (upload_result, read_result) = tokio::join!(upload, hole.next_object(view));
                upload_result?;
                next = read_result?;
            }
            open_holes.fetch_sub(1, Ordering::Relaxed);
        }

        if is_whole_copy {
            let taken_at = self.manifest.lock().taken_at;
            partition().copied_whole_at = Some(taken_at);
        }
        Ok(())
    }

    async fn upload(&self, id: PartitionId, object: Object, content: Bytes) -> Result<Object> {
        let sha256 = self.repository.objects.hash(&content).await;
        let object = Object { run: self.run.clone(), sha256, ..object };
        let path = self.repository.path(Folder::Data, &object.name(id));
        if !self.repository.objects.put_if_absent(&path, content).await? {
            // An upload is repeated after a lost response or backup point. Each encryption has its
            // own salt, so the earlier file may differ, and only its content can be checked.
            read_object(self.repository, id, &object).await?;
        }
        self.update_progress(|uploaded| {
            uploaded.objects += 1;
            uploaded.bytes += object.bytes;
        });
        Ok(object)
    }

    fn update_progress(&self, change: impl FnOnce(&mut Uploaded)) {
        let mut uploaded = self.uploaded.lock();
        change(&mut uploaded);
        self.observer.progress(uploaded.bytes, uploaded.expected_bytes.max(uploaded.bytes));
    }
}

fn slots_for(partition_bytes: u64) -> u32 {
    let slots = u32::try_from(partition_bytes.div_ceil(SLOT_BYTES)).unwrap_or(u32::MAX);
    slots.clamp(1, PARTITION_SLOTS_MAX)
}

/// Estimates the size of a partition's holes from their share of its offsets.
fn missing_bytes(partition: &Partition, partition_bytes: u64) -> u64 {
    let all_offsets = u128::from(partition.end.get() - partition.log_start.get()).max(1);
    u64::try_from(u128::from(partition_bytes) * partition.missing_offsets() / all_offsets)
        .unwrap_or(partition_bytes)
}

/// Whether the cluster's log is still the one from which an object was copied.
async fn has_last_batch(
    view: &impl View,
    id: PartitionId,
    object: &Object,
    log_start: Offset,
) -> Result<bool> {
    let batches = view.read(id, Offset::new(object.end.get() - 1), ONE_BATCH_BYTES).await?;
    let Some(bytes) = batches.into_iter().next() else { return Ok(false) };
    // An invalid batch makes the run copy the partition again, and that copy reports the error.
    let Ok(batch) = ValidatedBatch::parse(bytes) else { return Ok(false) };

    let header = last_header(&without_trimmed(batch, log_start));
    Ok((header.leader_epoch, header.crc) == object.last_batch && header.end_offset() == object.end)
}

/// Erases the records below the log start, which the node may not have done yet.
fn without_trimmed(batch: ValidatedBatch, log_start: Offset) -> ValidatedBatch {
    if batch.header().base_offset >= log_start {
        return batch;
    }
    quipu_compression::erase(&batch, |offset, _| offset < log_start).unwrap_or(batch)
}

/// The header that a node returns for a read at the last offset of `batch`. It can differ from the
/// stored header, because a node cuts an empty batch to the requested offsets.
fn last_header(batch: &ValidatedBatch) -> BatchHeader {
    let end = batch.header().end_offset();
    *batch.cut_to(Offset::new(end.get() - 1), end).as_ref().unwrap_or(batch).header()
}

/// Offsets that remain to be read.
struct Hole<'a> {
    id: PartitionId,
    range: Range<Offset>,
    log_start: Offset,
    /// How many holes share [`READ_BYTES`], including this one.
    open_holes: &'a AtomicU32,
    /// The batches of the last read that are not in an object yet.
    buffered_batches: VecDeque<Bytes>,
}

impl Hole<'_> {
    /// The next object, without its run and hash.
    async fn next_object(&mut self, view: &impl View) -> Result<Option<(Object, Bytes)>> {
        let mut object = None;
        let mut content = Vec::new();
        while !self.range.is_empty() {
            if self.buffered_batches.is_empty() {
                let bytes_max = READ_BYTES / self.open_holes.load(Ordering::Relaxed);
                self.buffered_batches =
                    view.read(self.id, self.range.start, bytes_max).await?.into();
            }

            let bytes_with_next =
                content.len() + self.buffered_batches.front().map_or(0, Bytes::len);
            if object.is_some() && bytes_with_next > OBJECT_BYTES {
                break;
            }
            // Growing by doubling would copy the content, and could exceed the size of an object.
            if bytes_with_next > READ_BYTES as usize {
                content.reserve_exact(encrypted_bytes(OBJECT_BYTES).saturating_sub(content.len()));
            }

            let batch = self.next_batch()?;
            content.extend_from_slice(batch.bytes());

            let header = batch.header();
            let time = batch.header().max_timestamp;
            let start = header.base_offset;
            let object = object.get_or_insert_with(|| Object {
                start,
                oldest: time,
                newest: time,
                ..Object::default()
            });
            object.end = header.end_offset();
            object.bytes = content.len() as u64;
            object.oldest = object.oldest.min(time);
            object.newest = object.newest.max(time);
            object.has_transactions |= header.is_transactional();
            object.last_batch = (header.leader_epoch, last_header(&batch).crc);
        }
        Ok(object.map(|object| (object, content.into())))
    }

    fn next_batch(&mut self) -> Result<ValidatedBatch> {
        let id = self.id;
        let Range { start, end } = self.range.clone();
        let invalid = |why: String| Error::InvalidResponse {
            what: format!("an invalid batch for offset {start} of partition {id}: {why}"),
        };
        let batch = ValidatedBatch::parse(self.buffered_batches.pop_front().unwrap_or_default())
            .map_err(|error| invalid(error.to_string()))?;

        // Only the first batch of a log may begin before `start`. But compaction joins empty
        // batches, so an empty batch can overlap the neighbouring objects. Cut it to this hole.
        let base_min = if start == self.log_start { Offset::ZERO } else { start };
        let batch = batch.cut_to(base_min, end).unwrap_or(batch);
        let base = batch.header().base_offset;
        let next = batch.header().end_offset();
        if !(base_min..=start).contains(&base) || next <= start || next > end {
            return Err(invalid(format!("it has the offsets {base}..{next}")));
        }

        self.range.start = next;
        Ok(without_trimmed(batch, self.log_start))
    }
}
