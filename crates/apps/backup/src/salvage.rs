//! Makes a damaged or incomplete backup restorable, in memory only, and lists what it then lacks.

use std::ops::Range;
use std::sync::Arc;

use quipu_partition::PartitionCheckpoint;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, PartitionId, PartitionIndex};
use serde::Serialize;

use crate::error::{Error, Observer, Result};
use crate::manifest::{Manifest, Partition, Topic};
use crate::reader::template_batch;
use crate::repository::Repository;
use crate::transactions::CommittedReader;
use crate::verify::Damage;

/// Events that a restore omits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// The name in the backup.
    pub topic: String,
    pub partition: PartitionIndex,
    /// `None` for a whole partition whose offsets are unknown.
    pub offsets: Option<Range<Offset>>,
    pub cause: String,
    #[serde(skip)]
    pub(crate) may_split_transactions: bool,
}

impl Repository {
    /// Reads all objects, and changes the manifest so that readers skip the damaged ones.
    /// [`Self::end_transactions`] must have run on it.
    pub async fn skip_damaged(
        &self,
        manifest: &mut Manifest,
        observer: &dyn Observer,
    ) -> Result<Vec<Loss>> {
        let damages = self.verify_contents(manifest, observer).await?;
        self.salvage(manifest, &damages).await
    }

    /// Skips the damaged objects. [`Self::end_transactions`] must have run on the manifest.
    pub(crate) async fn salvage(
        &self,
        manifest: &mut Manifest,
        damages: &[Damage],
    ) -> Result<Vec<Loss>> {
        let has_transactions = manifest.objects().any(|(_, _, object)| object.has_transactions);
        let mut losses = Vec::new();
        for topic in &mut manifest.topics {
            for (id, partition) in topic.ids().zip(&mut topic.partitions) {
                if partition.is_missing {
                    losses.push(Loss {
                        topic: topic.name.clone(),
                        partition: id.index,
                        offsets: None,
                        cause: "it had no leader during the backup".to_owned(),
                        may_split_transactions: has_transactions,
                    });
                }

                let own: Vec<_> = damages
                    .iter()
                    .filter(|it| it.partition == id.index && it.topic == topic.name)
                    .collect();
                if !own.is_empty() {
                    losses.extend(self.skip_objects(id, partition, &own).await?);
                }
            }
        }
        Ok(losses)
    }

    async fn skip_objects(
        &self,
        id: PartitionId,
        partition: &mut Partition,
        damages: &[&Damage],
    ) -> Result<Vec<Loss>> {
        let mut losses = Vec::new();
        if let Some(damage) = self.find_lost_page(id, partition, damages).await? {
            // No reader could tell committed from aborted records below the page.
            let mut loss = Loss::up_to(damage, partition.log_start, partition);
            loss.cause.push_str("; it also listed the aborted transactions before it");
            losses.push(loss);
            trim(partition, damage.end);
        }

        let log_start = partition.log_start;
        for damage in damages.iter().filter(|it| it.end > log_start) {
            partition.skipped.insert(damage.start);
            losses.push(Loss::up_to(damage, damage.start.max(log_start), partition));
        }
        Ok(losses)
    }

    /// The last damaged object that has a page of aborted transactions.
    async fn find_lost_page<'a>(
        &self,
        id: PartitionId,
        partition: &Partition,
        damages: &[&'a Damage],
    ) -> Result<Option<&'a Damage>> {
        // The lookup of a transactional batch at the log start reads all pages, newest first.
        let mut batch = template_batch();
        batch.set_transactional();
        let probe = BatchHeader { base_offset: partition.log_start, ..*batch.header() };
        let mut reader = CommittedReader::new(self, id, partition, &Arc::default(), Offset::ZERO);
        let Err(error) = reader.is_aborted(&probe).await else { return Ok(None) };

        if let Error::DamagedObject { url, .. } = &error
            && let Some(damage) = damages.iter().find(|it| it.url == *url)
        {
            return Ok(Some(*damage));
        }
        Err(error)
    }
}

impl Loss {
    fn up_to(damage: &Damage, start: Offset, partition: &Partition) -> Self {
        let mut lost =
            partition.objects.iter().filter(|it| it.end > start && it.start < damage.end);
        Self {
            topic: damage.topic.clone(),
            partition: damage.partition,
            offsets: Some(start..damage.end),
            cause: format!("{} is damaged: {}", damage.url, damage.problem),
            may_split_transactions: lost.any(|object| object.has_transactions),
        }
    }
}

fn trim(partition: &mut Partition, to: Offset) {
    let mut state =
        PartitionCheckpoint::decode(&partition.checkpoint).expect("its transactions were decoded");
    state.follow_trim(to);
    partition.checkpoint = state.encode();
    partition.log_start = to;
    partition.objects.retain(|object| object.end > to);

    // A consumer below the log start might reset itself to the end, and skip the intact events.
    for position in &mut partition.positions {
        position.offset = position.offset.max(to);
    }
}

/// What a loss in a topic means for its other events.
pub(crate) fn consequences(topic: &Topic) -> Vec<&'static str> {
    let mut texts = Vec::new();
    if topic.tombstone_ms.is_some() {
        texts.push("a key whose last value or tombstone is missing can have an earlier value");
    }
    if topic.config.get(quipu_types::stream::SETTING).is_some_and(|it| it == "on") {
        texts.push("a stream cannot be read across missing events");
        texts.push("a stream or a saga whose last events are missing returns to an earlier state");
    }
    if !topic.queues.is_empty() {
        texts.push("queues deliver an event whose cancellation or postponement is missing");
    }
    texts
}
