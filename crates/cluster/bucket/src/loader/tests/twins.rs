//! Two partitions with the same batches, of which one is archived.

use std::sync::Arc;

use futures::FutureExt;
use quipu_disk::{Faults, FaultyDisk};
use quipu_partition::archive::{Catalog, Entry, ObjectBuilder, ObjectName, Section};
use quipu_partition::{Partition, PartitionEnv, PartitionHandle, ReadError, SegmentConfig};
use quipu_runtime::{Clock, Fatal, TaskGroup};
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::transaction::ParticipantCommand::{End, Enlist};
use quipu_types::transaction::TransactionResult::{Abort, Commit};
use quipu_types::transaction::{Enlistment, TransactionKey};
use quipu_types::{
    ArchiveId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, ShardId,
    TimestampMs,
};

use crate::{BucketClient, Loader, MemoryBucket, Reader};

const ARCHIVE: ArchiveId = ArchiveId::from_bytes([7; 16]);
const EPOCH: LeaderEpoch = LeaderEpoch::new(1);

pub(super) struct Twins {
    local: Partition,
    cold: Partition,
    pub(super) bucket: MemoryBucket,
    pub(super) loader: Loader,
}

impl Twins {
    pub(super) fn new(cache_bytes: u64) -> Self {
        Self::with_confirmation(cache_bytes, true)
    }

    pub(super) fn with_confirmation(cache_bytes: u64, is_confirmed: bool) -> Self {
        let bucket = MemoryBucket::default();
        let clock = Clock::fixed(0);
        let client = BucketClient::new(Arc::new(bucket.clone()), clock.clone());
        let tasks = TaskGroup::root("test", Fatal::new().0);
        let confirm = move |_| std::future::ready(is_confirmed).boxed();
        let loader =
            Loader::new(Some(client), || Some(ARCHIVE), confirm, cache_bytes, clock, &tasks);
        Self { local: open(), cold: open(), bucket, loader }
    }

    pub(super) fn local(&self) -> PartitionHandle {
        self.local.handle()
    }

    pub(super) fn cold(&self) -> PartitionHandle {
        self.cold.handle()
    }

    /// The results of a read on the local and on the archived twin.
    pub(super) async fn both<T: Send + 'static>(
        &self,
        read: impl Fn(&PartitionHandle) -> Result<T, ReadError> + Send + 'static,
    ) -> [T; 2] {
        let local = read(&self.local());
        let log = self.cold();
        let cold = self.loader.read(&Reader::sequential("a"), None, move || read(&log)).await;
        [local.unwrap(), cold.unwrap()]
    }

    pub(super) fn append(&mut self, times: &[i64]) {
        self.apply(|partition| {
            partition.apply_append(EPOCH, &batch(times)).unwrap().unwrap();
        });
    }

    /// Appends a batch of one record with a value of this size.
    pub(super) fn append_value(&mut self, value_bytes: usize) {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        let value = Some(vec![7_u8; value_bytes].into());
        builder.push(&Record { value, ..Record::default() }).unwrap();
        let batch = builder.finish_plain();
        self.apply(|partition| {
            partition.apply_append(EPOCH, &batch).unwrap().unwrap();
        });
    }

    /// Appends transactions with one record each. Every tenth is committed.
    pub(super) fn append_transactions(&mut self, count: u16) {
        let producer = ProducerId::new(1);
        let epoch = ProducerEpoch::new(0);
        let now = TimestampMs::new(0);
        self.apply(|partition| partition.reconfigure(&segments_of(10_000)));

        for number in 0..count {
            let key = TransactionKey { producer, number: u64::from(number) + 1 };
            let enlist = Enlist(Enlistment { key, epoch, coordinator: ShardId::new(1) });
            let end = End(key, if number % 10 == 0 { Commit } else { Abort });
            let mut batch = batch(&[0]);
            batch.set_producer(producer, epoch, Sequence::new(number.into())).unwrap();
            batch.set_transactional();

            self.apply(|partition| {
                partition.apply_to_transactions(EPOCH, now, enlist).unwrap();
                partition.apply_append(EPOCH, &batch).unwrap().unwrap();
                partition.apply_to_transactions(EPOCH, now, end).unwrap();
            });
        }
    }

    pub(super) fn trim(&mut self, to: u64) {
        self.apply(|partition| {
            partition.apply_trim(Offset::new(to)).unwrap();
        });
    }

    /// Uploads objects with these ends, and releases their segments. The first two are in a catalog.
    pub(super) fn archive(&mut self, ends: &[u64], block_bytes: usize) {
        let mut section = Section::default();
        for (index, end) in ends.iter().enumerate() {
            let entry = self.upload(section.end(), Offset::new(*end), block_bytes);
            section.append(entry, Offset::ZERO).unwrap();
            if index == 1 {
                let catalog = section.spill(&Catalog::default(), Offset::ZERO, 0).unwrap().unwrap();
                self.bucket.insert(&path(catalog.name), catalog.bytes);
            }
        }
        self.cold.apply_archive(None, &section).unwrap();
        self.cold.publish();

        self.cold().release(Offset::new(u64::MAX));
        self.cold.checkpoint().unwrap();
        self.cold.checkpoint_is_durable();
        assert!(self.cold().first_offset() > Offset::ZERO, "segments are deleted");
    }

    /// The name of an object that is not in the catalog.
    pub(super) fn object_at(&self, offset: u64) -> String {
        let entry = self.cold().archive_entry_at(Offset::new(offset)).unwrap();
        path(entry.unwrap().name())
    }

    fn upload(&self, start: Offset, end: Offset, block_bytes: usize) -> Entry {
        let mut builder = ObjectBuilder::new(block_bytes);
        for stored in self.local().copy_range(start, end, usize::MAX).unwrap() {
            builder.push(stored).unwrap();
        }
        let object = builder.finish().unwrap();

        let entry = Entry {
            start,
            end,
            batch_bytes: object.summary.batch_bytes,
            index_bytes: object.summary.index_bytes,
            digest: object.summary.index_digest,
            max_timestamp: object.summary.max_timestamp,
            retention_time: object.max_batch_timestamp,
            written_at: TimestampMs::new(1_000),
            ..Entry::default()
        };
        self.bucket.insert(&path(entry.name()), object.bytes);
        entry
    }

    fn apply(&mut self, change: impl Fn(&mut Partition)) {
        for partition in [&mut self.local, &mut self.cold] {
            change(partition);
            partition.publish();
        }
    }
}

fn open() -> Partition {
    let disk = Arc::new(FaultyDisk::new(0, Faults::default()));
    let env = PartitionEnv { disk, root_dir: "/partitions".into(), segment: segments_of(800) };
    Partition::open(&env, PartitionId::default(), <_>::default()).unwrap()
}

fn segments_of(segment_bytes: u64) -> SegmentConfig {
    SegmentConfig { segment_bytes, ..SegmentConfig::default() }
}

fn batch(times: &[i64]) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(TimestampMs::new(times[0]));
    for timestamp in times.iter().copied().map(TimestampMs::new) {
        builder.push(&Record { timestamp, ..Record::default() }).unwrap();
    }
    builder.finish_plain()
}

fn path(name: ObjectName) -> String {
    name.path(ARCHIVE, PartitionId::default())
}
