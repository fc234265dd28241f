//! Compares the bucket with the logs.
//!
//! An object is verified when a section first names it. It stays valid, because no name is written
//! twice and each deletion is checked.

mod log;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_bucket::MemoryBucket;
use quipu_partition::archive::{Catalog, Entry, ObjectName, Section, verify_object};
use quipu_shard::{Command, Outcome, PartitionControl};
use quipu_types::{ArchiveId, Offset, PartitionId};

use self::log::Log;
use super::plan::{Topic, all_partitions};
use crate::l1::census::Event;
use crate::l1::run_context::RunContext;
use crate::model::Applied;

/// A sweep keeps eight replaced catalogs, and may then replace one more.
const OLD_CATALOGS_MAX: usize = 9;

/// Whether a path is an owner token, or their folder.
pub(super) fn is_token(path: &str) -> bool {
    path.split('/').nth(1) == Some("owner")
}

pub(super) struct Checker {
    bucket: MemoryBucket,
    context: RunContext,
    /// Known from the first write on.
    archive: Option<ArchiveId>,
    logs: BTreeMap<PartitionId, Log>,
    /// Every object that a node has tried to write, by its path.
    written: BTreeMap<String, Object>,
    /// Every object that a section has named.
    named: BTreeSet<ObjectName>,
}

#[derive(Clone, Copy)]
struct Object {
    partition: PartitionId,
    name: ObjectName,
}

impl Object {
    fn parse(archive: ArchiveId, path: &str) -> Option<Self> {
        let (_, file_name) = path.rsplit_once('/')?;
        let name = ObjectName::parse(file_name)?;
        let partition = all_partitions().into_iter().find(|id| name.path(archive, *id) == path)?;
        Some(Self { partition, name })
    }
}

impl Checker {
    pub(super) fn new(bucket: MemoryBucket, context: RunContext) -> Self {
        Self {
            bucket,
            context,
            archive: None,
            logs: all_partitions().into_iter().map(|id| (id, Log::default())).collect(),
            written: BTreeMap::new(),
            named: BTreeSet::new(),
        }
    }

    pub(super) fn log(&self, partition: PartitionId) -> &Log {
        &self.logs[&partition]
    }

    fn log_mut(&mut self, partition: PartitionId) -> &mut Log {
        self.logs.get_mut(&partition).expect("the set of partitions is fixed")
    }

    pub(super) fn allow_trim(&mut self, partition: PartitionId, to: Offset) {
        let log = self.log_mut(partition);
        log.requested_start = log.requested_start.max(to);
    }

    pub(super) fn allow_deletion(&mut self, topic: Topic) {
        for partition in topic.partitions() {
            self.log_mut(partition).may_be_deleted = true;
        }
    }

    /// Checks a command when the first replica applies it.
    pub(super) fn applied(&mut self, step: &Applied<'_>) -> Result<(), String> {
        let (partition, checked) = match (step.command, step.outcome) {
            (Command::Append { partition, .. }, Outcome::Appended(_)) => {
                let stored = step.after.last_batch(*partition).expect("a batch was appended");
                (*partition, self.log_mut(*partition).append(stored))
            }
            (Command::Control(control), outcome) => {
                (control.partition(), self.controlled(control, outcome))
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| format!("partition {partition}: {what}"))
    }

    fn controlled(&mut self, control: &PartitionControl, outcome: &Outcome) -> Result<(), String> {
        let partition = control.partition();
        let event = match (control, outcome) {
            (PartitionControl::Archive { archive, .. }, Outcome::Archived(Ok(_))) => {
                return self.archived(partition, archive);
            }
            (_, Outcome::Trimmed(progress)) => {
                let now_ms = self.context.wall_ms();
                let is_by_age = self.log_mut(partition).trim(progress.log_start(), now_ms)?;
                if is_by_age { Event::Retired } else { Event::Deleted }
            }
            (PartitionControl::ImportStart { .. }, Outcome::Imported(_)) => Event::MoveSkipped,
            (PartitionControl::Adopt { .. }, Outcome::Opened { is_new: true }) => Event::Adopted,
            (PartitionControl::Unseal { .. }, Outcome::Opened { .. }) => Event::Unsealed,
            _ => return Ok(()),
        };

        self.context.count(event, format_args!("{event:?}: {partition}, {outcome:?}"));
        Ok(())
    }

    fn archived(&mut self, partition: PartitionId, section: &Section) -> Result<(), String> {
        if self.log(partition).may_be_deleted {
            return Ok(());
        }

        let catalog = self.read_catalog(partition, section)?;
        let log = self.log_mut(partition);
        let entries = [catalog.entries(), section.entries()].concat();
        let previous = std::mem::replace(&mut log.entries, entries);
        log.catalog = section.catalog().copied();
        log.check_covered(section.end())?;

        let retained: Vec<Entry> = log.retained_entries().copied().collect();
        for entry in retained.iter().filter(|entry| !previous.contains(entry)) {
            let name = entry.name();
            self.check_object(partition, entry).map_err(|what| format!("{name}: {what}"))?;

            let is_rewritten = previous.iter().any(|old| old.end == entry.end);
            let event = if is_rewritten { Event::Rewritten } else { Event::Uploaded };
            self.count_named(event, partition, name);
        }
        Ok(())
    }

    fn read_catalog(
        &mut self,
        partition: PartitionId,
        section: &Section,
    ) -> Result<Catalog, String> {
        let Some(reference) = section.catalog() else { return Ok(Catalog::default()) };
        let name = reference.name();
        self.count_named(Event::CatalogNamed, partition, name);

        let content = self.content(partition, name)?;
        Catalog::decode(&content, reference).map_err(|error| format!("{name}: {error}"))
    }

    fn check_object(&self, partition: PartitionId, entry: &Entry) -> Result<(), String> {
        let content = self.content(partition, entry.name())?;
        let verified = verify_object(&entry.summary(), &content);
        let verified = verified.map_err(|error| error.to_string())?;
        let batches: Vec<Bytes> = verified.iter().map(|batch| batch.bytes().clone()).collect();

        let end = self.log(partition).check_batches(entry.start, &batches)?;
        if end == entry.end { Ok(()) } else { Err(format!("its batches end at {end}")) }
    }

    fn content(&self, partition: PartitionId, name: ObjectName) -> Result<Bytes, String> {
        let path = name.path(self.archive.unwrap_or_default(), partition);
        self.bucket.content(&path).ok_or_else(|| format!("{path} is named, but does not exist"))
    }

    fn count_named(&mut self, event: Event, partition: PartitionId, name: ObjectName) {
        if self.named.insert(name) {
            self.context.count(event, format_args!("partition {partition} names {name}"));
        }
    }

    /// Checks a write when it is sent.
    pub(super) fn writes(&mut self, path: &str) -> Result<(), String> {
        let misplaced = || format!("{path} is not in a folder of the archive");
        let top_folder = path.split('/').next().unwrap_or_default();
        let archive: ArchiveId = top_folder.parse().map_err(|_| misplaced())?;
        if *self.archive.get_or_insert(archive) != archive {
            return Err(misplaced());
        }
        if is_token(path) {
            return Ok(());
        }

        let object = Object::parse(archive, path).ok_or_else(misplaced)?;
        match self.written.insert(path.to_owned(), object) {
            Some(_) => Err(format!("{path} is written twice")),
            None => Ok(()),
        }
    }

    /// Checks a deletion when it takes effect.
    pub(super) fn deletes(&self, path: &str) -> Result<(), String> {
        if !self.is_garbage(path) {
            return Err(format!("{path} is deleted, but its partition needs it"));
        }

        let Object { partition, name } = self.written[path];
        let event = match name {
            _ if self.log(partition).may_be_deleted => Event::TopicSwept,
            ObjectName::Catalog { .. } => Event::CatalogSwept,
            ObjectName::Log { .. } if self.named.contains(&name) => Event::ObjectSwept,
            ObjectName::Log { .. } => Event::OrphanSwept,
        };
        self.context.count(event, format_args!("the bucket deletes {path}"));
        Ok(())
    }

    /// Whether an object was written, and the newest state does not need it.
    fn is_garbage(&self, path: &str) -> bool {
        let object = self.written.get(path);
        object.is_some_and(|object| !self.log(object.partition).needs(object.name))
    }

    /// Checks that the only garbage is a few catalogs of each existing partition.
    pub(super) fn check_swept(&self) -> Result<(), String> {
        let mut old_catalogs: BTreeMap<PartitionId, usize> = BTreeMap::new();
        for path in self.bucket.objects().keys().filter(|path| self.is_garbage(path)) {
            let Object { partition, name } = self.written[path];
            if matches!(name, ObjectName::Log { .. }) || self.log(partition).may_be_deleted {
                return Err(format!("{path} is not needed, but still exists"));
            }

            let count = old_catalogs.entry(partition).or_default();
            *count += 1;
            if *count > OLD_CATALOGS_MAX {
                return Err(format!("{partition} has more than {OLD_CATALOGS_MAX} old catalogs"));
            }
        }
        Ok(())
    }
}
