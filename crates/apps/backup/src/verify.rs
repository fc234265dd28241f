//! Checks and lists backups, without a cluster.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use quipu_objects::Entry;
use quipu_types::{Offset, PartitionId, PartitionIndex, TimestampMs, abridged};
use serde::Serialize;

use crate::error::{Error, Observer, Result};
use crate::manifest::{Manifest, Object, Topic};
use crate::reader::{MISSING, read_object};
use crate::repository::{Folder, Repository, time_text};

const CONCURRENT_READS: usize = 4;

/// An object that cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    pub topic: String,
    pub partition: PartitionIndex,
    pub start: Offset,
    pub end: Offset,
    pub url: String,
    pub problem: String,
}

impl From<Damage> for Error {
    fn from(damage: Damage) -> Self {
        Self::DamagedObject { url: damage.url, why: damage.problem }
    }
}

impl Manifest {
    /// Fails if a partition or a coordinator had no leader at the backup point.
    pub fn check_none_missing(&self) -> Result<()> {
        let missing = self.missing_parts();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::Incomplete { backup: time_text(self.taken_at), partitions: abridged(missing) })
    }
}

/// The size of a backup.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Summary {
    pub topics: usize,
    pub partitions: usize,
    pub objects: usize,
    pub bytes: u64,
}

impl From<&Manifest> for Summary {
    fn from(manifest: &Manifest) -> Self {
        Self {
            topics: manifest.topics.len(),
            partitions: manifest.partitions().count(),
            objects: manifest.objects().count(),
            bytes: manifest.bytes(),
        }
    }
}

/// A backup in a list.
#[derive(Debug)]
pub struct Listed {
    pub taken_at: TimestampMs,
    /// All zeros if the manifest cannot be read.
    pub summary: Summary,
    /// The first reason why the backup cannot be restored as a whole.
    pub problem: Option<Error>,
}

/// The data objects that exist, and those that are marked as damaged.
pub(crate) struct Inventory {
    pub(crate) data: BTreeMap<String, Entry>,
    pub(crate) marks: BTreeMap<String, Vec<String>>,
}

impl Inventory {
    pub(crate) fn problem(&self, id: PartitionId, object: &Object) -> Option<String> {
        let name = object.name(id);
        let Some(entry) = self.data.get(&name) else { return Some(MISSING.to_owned()) };
        if entry.bytes != object.bytes {
            return Some(format!("it has {} bytes instead of {}", entry.bytes, object.bytes));
        }
        if self.marks.contains_key(&name) {
            return Some("it failed the last `quipu backup verify --thorough`".to_owned());
        }
        None
    }
}

impl Repository {
    /// Checks by listing that the objects of a backup exist with their sizes, and have no mark.
    pub async fn verify(&self, manifest: &Manifest) -> Result<Vec<Damage>> {
        Ok(self.damage_in(manifest, &self.inventory().await?))
    }

    /// Reads every object of a backup. It marks the damaged ones, so that the next backup copies
    /// their offsets again, and removes the marks of intact ones. Progress is in bytes.
    pub async fn verify_contents(
        &self,
        manifest: &Manifest,
        observer: &dyn Observer,
    ) -> Result<Vec<Damage>> {
        let marks = self.damage_marks().await?;
        let mut reads = stream::iter(manifest.objects())
            .map(|(topic, id, object)| async move {
                let outcome = read_object(self, id, object).await.map(drop);
                ((topic, id, object), outcome)
            })
            .buffered(CONCURRENT_READS);

        let mut damages = Vec::new();
        let mut done_bytes = 0;
        let total_bytes = manifest.bytes();
        while let Some(((topic, id, object), outcome)) = reads.next().await {
            let name = object.name(id);
            let own_marks = marks.get(&name).map(Vec::as_slice).unwrap_or_default();
            let mark_result = match outcome {
                Ok(()) => self.delete_damage_marks(own_marks).await,
                Err(Error::DamagedObject { why, .. }) => {
                    damages.push(self.damage(topic, id, object, why));
                    if own_marks.is_empty() {
                        self.put_mark(Folder::Damaged, &name).await
                    } else {
                        Ok(())
                    }
                }
                Err(error) => return Err(error),
            };
            if let Err(error) = mark_result {
                observer.warn(&format!("the next backup will not know this result: {error}"));
            }

            done_bytes += object.bytes;
            observer.progress(done_bytes, total_bytes);
        }
        Ok(damages)
    }

    /// All backups, oldest first, each checked as by [`Self::verify`]. Progress is in backups.
    pub async fn listed(&self, observer: &dyn Observer) -> Result<Vec<Listed>> {
        let backups = self.backups().await?;
        let inventory = self.inventory().await?;

        let mut listed = Vec::new();
        for (done, &taken_at) in (0..).zip(&backups) {
            observer.progress(done, backups.len() as u64);
            let (summary, problem) = match self.manifest(taken_at).await {
                Ok(manifest) => {
                    let damage = self.damage_in(&manifest, &inventory).into_iter().next();
                    (
                        Summary::from(&manifest),
                        damage.map(Error::from).or_else(|| manifest.check_none_missing().err()),
                    )
                }
                Err(error) if error.is_not_found() => continue,
                Err(error @ Error::Storage(_)) => return Err(error),
                Err(error) => (Summary::default(), Some(error)),
            };
            listed.push(Listed { taken_at, summary, problem });
        }
        Ok(listed)
    }

    pub(crate) async fn inventory(&self) -> Result<Inventory> {
        let marks = self.damage_marks().await?;
        Ok(Inventory { data: self.list(Folder::Data).await?, marks })
    }

    pub(crate) fn damage_in(&self, manifest: &Manifest, inventory: &Inventory) -> Vec<Damage> {
        let mut damages = Vec::new();
        for (topic, id, object) in manifest.objects() {
            if let Some(problem) = inventory.problem(id, object) {
                damages.push(self.damage(topic, id, object, problem));
            }
        }
        damages
    }

    fn damage(&self, topic: &Topic, id: PartitionId, object: &Object, problem: String) -> Damage {
        Damage {
            topic: topic.name.clone(),
            partition: id.index,
            start: object.start,
            end: object.end,
            url: self.url(Folder::Data, &object.name(id)),
            problem,
        }
    }
}
