//! Reads the batches of a partition from a backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quipu_types::erasure::Erasure;
use quipu_types::record::{BatchBuilder, BatchHeader, Record, ValidatedBatch};
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::error::{Error, NOT_AUTHENTIC, Result};
use crate::manifest::{Object, Partition};
use crate::repository::{Folder, Repository};

pub(crate) const MISSING: &str = "it is missing";

/// Returns verified batches without erased records. It holds one object in memory.
#[derive(Debug)]
pub struct PartitionReader {
    repository: Repository,
    id: PartitionId,
    erasures: Arc<[Erasure]>,
    from: Offset,
    objects: std::vec::IntoIter<Object>,
    batches: std::vec::IntoIter<ValidatedBatch>,
    markers: Vec<Bytes>,
    skipped: BTreeSet<Offset>,
}

impl PartitionReader {
    /// Starts with the batch that contains `from`, or the log start if that is later. `id` is the
    /// partition's id in the backup, and `erasures` come from [`Repository::later_erasures`].
    pub fn new(
        repository: &Repository,
        id: PartitionId,
        partition: &Partition,
        erasures: &Arc<[Erasure]>,
        from: Offset,
    ) -> Self {
        let from = from.max(partition.log_start);
        let objects: Vec<_> =
            partition.objects.iter().filter(|it| it.end > from).cloned().collect();
        Self {
            repository: repository.clone(),
            id,
            erasures: Arc::clone(erasures),
            from,
            objects: objects.into_iter(),
            batches: Vec::new().into_iter(),
            markers: partition.markers.clone(),
            skipped: partition.skipped.clone(),
        }
    }

    /// The next batch. No batch is skipped if the call fails or its future is dropped.
    pub async fn next(&mut self) -> Result<Option<ValidatedBatch>> {
        loop {
            if let Some(batch) = self.batches.find(|it| it.header().end_offset() > self.from) {
                return Ok(Some(self.apply_erasures(batch)));
            }

            let batches = match self.objects.as_slice().first() {
                Some(object) if self.skipped.contains(&object.start) => {
                    empty_batches(object, self.from)
                }
                Some(object) => read_object(&self.repository, self.id, object).await?,
                None if self.markers.is_empty() => return Ok(None),
                // This process has encoded the markers, so all of them are valid.
                None => self.markers.drain(..).flat_map(ValidatedBatch::parse).collect(),
            };
            self.batches = batches.into_iter();
            self.objects.next();
        }
    }

    fn apply_erasures(&self, batch: ValidatedBatch) -> ValidatedBatch {
        if self.erasures.iter().all(|it| it.end(self.id) <= batch.header().base_offset) {
            return batch;
        }
        let erased = quipu_compression::erase(&batch, |offset, record| {
            self.erasures.iter().any(|it| it.erases(self.id, offset, record.key.as_deref()))
        });
        // The nodes also keep a batch that cannot be decoded, and the receipt reports it.
        erased.unwrap_or(batch)
    }
}

/// A valid batch, from whose header other headers are derived.
pub(crate) fn template_batch() -> ValidatedBatch {
    let mut builder = BatchBuilder::new(TimestampMs::default());
    builder.push(&Record::default()).expect("an empty record is within all limits");
    builder.finish_plain()
}

/// Batches without records for the offsets of an object, starting no earlier than `from`.
fn empty_batches(object: &Object, from: Offset) -> Vec<ValidatedBatch> {
    let template = *template_batch().header();
    let (leader_epoch, _) = object.last_batch;

    let mut batches = Vec::new();
    let mut base_offset = object.start.max(from);
    while base_offset < object.end {
        let record_count = i32::try_from(object.end.get() - base_offset.get()).unwrap_or(i32::MAX);
        let batch = ValidatedBatch::emptied(&BatchHeader {
            base_offset,
            leader_epoch,
            record_count,
            last_offset_delta: record_count - 1,
            max_timestamp: object.newest,
            ..template
        });
        base_offset = batch.header().end_offset();
        batches.push(batch);
    }
    batches
}

/// Reads an object, and checks its hash and its batches.
pub(crate) async fn read_object(
    repository: &Repository,
    id: PartitionId,
    object: &Object,
) -> Result<Vec<ValidatedBatch>> {
    let path = repository.path(Folder::Data, &object.name(id));
    let batches = match repository.objects.get(&path, object.bytes).await {
        Ok(content) if repository.objects.hash(&content).await == object.sha256 => {
            parse_batches(content, object)
        }
        Ok(_) => Err("its content does not match its SHA-256 hash".to_owned()),
        Err(Error::NotAuthentic { .. }) => Err(NOT_AUTHENTIC.to_owned()),
        Err(error) if error.is_not_found() => Err(MISSING.to_owned()),
        Err(error) if error.is_too_large() => {
            Err(format!("it has more than the expected {} bytes", object.bytes))
        }
        Err(error) => return Err(error),
    };
    batches.map_err(|why| Error::DamagedObject { url: repository.objects.url(&path), why })
}

fn parse_batches(mut content: Bytes, object: &Object) -> Result<Vec<ValidatedBatch>, String> {
    let mut batches = Vec::new();
    let mut next = object.start;
    while !content.is_empty() {
        let batch = ValidatedBatch::split_first(&mut content)
            .map_err(|error| format!("the batch at offset {next} is invalid: {error}"))?;
        if batch.header().base_offset != next {
            return Err(format!("it has no batch that starts at offset {next}"));
        }
        next = batch.header().end_offset();
        batches.push(batch);
    }

    if next != object.end {
        return Err(format!("it ends at offset {next} instead of {}", object.end));
    }
    Ok(batches)
}
