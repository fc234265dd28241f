//! The transactions in a backup. At the backup point, some are open, and a commit may have reached
//! only some of its partitions. A restore and an export first end them all.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quipu_partition::{AbortedBatches, InvalidPage, PartitionCheckpoint};
use quipu_types::erasure::Erasure;
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::transaction::TransactionResult;
use quipu_types::{Offset, PartitionId, abridged};

use crate::error::{Error, Result};
use crate::manifest::{Manifest, Partition};
use crate::reader::PartitionReader;
use crate::repository::{Folder, Repository, backup_name};

impl Manifest {
    /// A warning about the open transactions whose coordinator is missing, if there are any. Call it
    /// before [`Repository::end_transactions`], which aborts them.
    pub fn transactions_in_doubt(&self) -> Option<String> {
        if self.missing_coordinators.is_empty() {
            return None;
        }

        let mut places = Vec::new();
        for (topic, id, partition) in self.partitions() {
            // `end_transactions` reports an invalid checkpoint.
            let Ok(state) = PartitionCheckpoint::decode(&partition.checkpoint) else { continue };
            for open in state.open_transactions() {
                if let Some(offset) = open.first_offset
                    && self.missing_coordinators.contains(&open.enlistment.coordinator.get())
                {
                    places.push(format!("{}/{}@{offset}", topic.name, id.index));
                }
            }
        }
        if places.is_empty() {
            return None;
        }
        Some(format!(
            "the transactions that start at {} count as aborted, because their coordinator had no \
             leader; they may be committed in other partitions",
            abridged(places)
        ))
    }
}

impl Repository {
    /// Commits the transactions whose commit was decided at the backup point, and aborts the
    /// others. Their markers extend the partitions, in memory only. The result depends only on the
    /// manifest, so every run of a restore sends the same bytes.
    pub fn end_transactions(&self, manifest: &mut Manifest) -> Result<()> {
        let Manifest { taken_at, committed_transactions: committed, topics, .. } = manifest;
        let result_of = |key| {
            if committed.contains(&key) {
                TransactionResult::Commit
            } else {
                TransactionResult::Abort
            }
        };

        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        for partition in partitions.filter(|it| !it.checkpoint.is_empty()) {
            let mut state =
                PartitionCheckpoint::decode(&partition.checkpoint).map_err(|error| {
                    let url = self.url(Folder::Backups, &backup_name(*taken_at));
                    Error::Unsupported { url, why: error.to_string() }
                })?;

            if !state.open_transactions().is_empty() {
                partition.markers =
                    state.end_transactions(result_of, partition.leader_epoch, *taken_at);
                partition.end = partition.end.plus(partition.markers.len() as u64);
                partition.checkpoint = state.encode();
            }
            partition.transactions = state.aborted();
        }
        Ok(())
    }
}

/// A [`PartitionReader`] that omits markers and the batches of aborted transactions.
#[derive(Debug)]
pub struct CommittedReader<'a> {
    repository: &'a Repository,
    id: PartitionId,
    partition: &'a Partition,
    reader: PartitionReader,
    aborted: AbortedBatches,
    /// The pages of aborted transactions that were read, by the offsets of their markers.
    pages: BTreeMap<Offset, Bytes>,
}

impl<'a> CommittedReader<'a> {
    /// As [`PartitionReader::new`]. [`Repository::end_transactions`] must have run on the manifest.
    pub fn new(
        repository: &'a Repository,
        id: PartitionId,
        partition: &'a Partition,
        erasures: &Arc<[Erasure]>,
        from: Offset,
    ) -> Self {
        let reader = PartitionReader::new(repository, id, partition, erasures, from);
        let aborted = AbortedBatches::new(Arc::clone(&partition.transactions));
        Self { repository, id, partition, reader, aborted, pages: BTreeMap::new() }
    }

    /// The next batch. The reader must not be used after a call has failed or was dropped.
    pub async fn next(&mut self) -> Result<Option<ValidatedBatch>> {
        while let Some(batch) = self.reader.next().await? {
            if !batch.header().is_control() && !self.is_aborted(batch.header()).await? {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    /// Whether a batch belongs to an aborted transaction.
    ///
    /// The lookup needs pages of aborted transactions, which are stored in markers. It is
    /// synchronous, so it fails with the offset of a missing page; this function loads that page
    /// and retries.
    pub(crate) async fn is_aborted(&mut self, batch: &BatchHeader) -> Result<bool> {
        loop {
            let page = |marker_offset| {
                self.pages.get(&marker_offset).cloned().ok_or(InvalidPage(marker_offset))
            };
            let marker_offset = match self.aborted.contains(batch, page) {
                Ok(is_aborted) => return Ok(is_aborted),
                Err(InvalidPage(marker_offset)) if !self.pages.contains_key(&marker_offset) => {
                    marker_offset
                }
                Err(error @ InvalidPage(marker_offset)) => {
                    let object =
                        self.partition.objects.iter().find(|object| object.end > marker_offset);
                    let name = object.map(|it| it.name(self.id)).unwrap_or_default();
                    let url = self.repository.url(Folder::Data, &name);
                    return Err(Error::DamagedObject { url, why: error.to_string() });
                }
            };

            let mut reader = PartitionReader::new(
                self.repository,
                self.id,
                self.partition,
                &Arc::default(),
                marker_offset,
            );
            // A missing page becomes an empty page, which the next lookup reports as damage.
            let page = reader.next().await?.and_then(|marker| marker.page()).unwrap_or_default();
            // Copy the page, because a slice of `Bytes` would keep its whole data object in memory.
            self.pages.insert(marker_offset, Bytes::copy_from_slice(&page));
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_objects::Objects;
    use quipu_types::record::{BatchBuilder, Record};
    use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey};
    use quipu_types::{
        ClusterId, LeaderEpoch, ProducerEpoch, ProducerId, Sequence, ShardId, TimestampMs,
    };

    use super::*;
    use crate::manifest::{Object, Topic};
    use crate::vault::Vault;

    const OPEN: u64 = 1_100;

    /// A backup with so many open transactions that their aborts fill a page in a new marker.
    async fn open_backup() -> (tempfile::TempDir, Repository, Manifest) {
        let key =
            |at: u64| TransactionKey { producer: ProducerId::new(at.cast_signed()), number: 7 };
        let mut state = PartitionCheckpoint::default();
        let mut content = Vec::new();
        let epoch = ProducerEpoch::new(0);
        let coordinator = ShardId::new(1);
        for at in 0..OPEN {
            let key = key(at);
            state.follow_participant(ParticipantCommand::Enlist(Enlistment {
                key,
                epoch,
                coordinator,
            }));
            let mut builder = BatchBuilder::new(TimestampMs::default());
            builder.push(&Record::default()).unwrap();
            let mut batch = builder.finish_plain();
            batch.set_producer(key.producer, epoch, Sequence::new(0)).unwrap();
            batch.set_transactional();
            state.follow(&batch);
            content.extend(batch.stamped_prefix(Offset::new(at), LeaderEpoch::new(0)));
            content.extend(&batch.bytes()[16..]);
        }
        state.skip_offsets(0);
        let content = Bytes::from(content);
        let end = Offset::new(OPEN);
        let bytes = content.len() as u64;
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::open(dir.path().to_str().unwrap()).await.unwrap();
        let repository =
            Repository { objects: Vault::new(objects, None), cluster: ClusterId::default() };
        let sha256 = repository.objects.hash(&content).await;
        let objects =
            vec![Object { end, bytes, sha256, has_transactions: true, ..Object::default() }];
        let partition = Partition { end, checkpoint: state.encode(), objects, ..<_>::default() };
        let manifest = Manifest {
            committed_transactions: [key(3), key(1_050), TransactionKey { number: 6, ..key(4) }]
                .into(),
            topics: vec![Topic { partitions: vec![partition], ..Topic::default() }],
            ..Manifest::default()
        };

        let (_, id, saved) = manifest.partitions().next().unwrap();
        let path = repository.path(Folder::Data, &saved.objects[0].name(id));
        repository.objects.put(&path, content).await.unwrap();
        (dir, repository, manifest)
    }

    async fn ended_backup() -> (tempfile::TempDir, Repository, Manifest) {
        let (dir, repository, mut manifest) = open_backup().await;
        repository.end_transactions(&mut manifest).unwrap();
        (dir, repository, manifest)
    }

    #[tokio::test]
    async fn a_missing_coordinator_leaves_only_its_own_transactions_in_doubt() {
        let (_dir, _, mut manifest) = open_backup().await;
        for (shard, is_in_doubt) in [(1, true), (2, false)] {
            manifest.missing_coordinators = vec![shard];
            assert_eq!(manifest.transactions_in_doubt().is_some(), is_in_doubt);
            assert!(matches!(manifest.check_none_missing(), Err(Error::Incomplete { .. })));
        }
    }

    #[tokio::test]
    async fn a_damaged_object_costs_the_earlier_offsets_only_if_it_has_a_page() {
        for (has_page, lost_end, log_start) in [(false, OPEN, 0), (true, 2 * OPEN, 2 * OPEN)] {
            let (_dir, repository, mut manifest) = ended_backup().await;
            let saved = &mut manifest.topics[0].partitions[0];
            if has_page {
                saved.markers.clear();
                let markers =
                    Object { start: Offset::new(OPEN), end: saved.end, ..Object::default() };
                saved.objects.push(markers);
            } else {
                saved.objects[0].run = "lost".to_owned();
            }

            let damages = repository.verify(&manifest).await.unwrap();
            let losses = repository.salvage(&mut manifest, &damages).await.unwrap();
            assert!(losses[0].may_split_transactions);
            let offsets = Vec::from_iter(
                losses
                    .into_iter()
                    .filter_map(|it| it.offsets)
                    .map(|it| (it.start.get(), it.end.get())),
            );
            assert_eq!(offsets, [(0, lost_end)]);

            let (_, id, saved) = manifest.partitions().next().unwrap();
            let state = PartitionCheckpoint::decode(&saved.checkpoint).unwrap();
            assert_eq!(
                [state.progress().log_start(), saved.log_start],
                [Offset::new(log_start); 2]
            );
            let mut reader =
                CommittedReader::new(&repository, id, saved, &Arc::default(), Offset::ZERO);
            while let Some(batch) = reader.next().await.unwrap() {
                assert!(batch.header().is_empty());
            }
        }
    }

    #[tokio::test]
    async fn only_transactions_that_were_decided_as_commits_are_read() {
        let (_dir, repository, manifest) = ended_backup().await;
        let (_, id, saved) = manifest.partitions().next().unwrap();
        let ended = PartitionCheckpoint::decode(&saved.checkpoint).unwrap();
        assert_eq!([ended.last_stable(), saved.end], [Offset::new(2 * OPEN); 2]);
        let mut reader =
            CommittedReader::new(&repository, id, saved, &Arc::default(), Offset::ZERO);
        let mut read = Vec::new();
        while let Some(batch) = reader.next().await.unwrap() {
            read.push(batch.header().base_offset.get());
        }
        assert_eq!((read, reader.pages.len()), (vec![3, 1_050], 1));
    }
}
