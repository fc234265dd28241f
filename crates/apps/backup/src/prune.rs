//! Deletes old backups, and the objects that only they need.
//!
//! No lock is used. `docs/formats/backup.md` explains why the order of the steps makes this safe
//! while other commands create and prune.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_objects::Entry;
use quipu_types::TimestampMs;

use crate::error::{Error, Observer, Result};
use crate::manifest::Object;
use crate::repository::{Folder, Repository, backup_name, erasure_name};
use crate::verify::Inventory;

const DAY_MS: i64 = 86_400_000;
/// A run saves its progress every minute, so after this time it has stopped.
const STOPPED_AFTER: Duration = Duration::from_hours(1);
/// How long a stopped run can be continued, if no later run has finished.
const PROGRESS_KEPT: Duration = Duration::from_hours(7 * 24);
const CONCURRENT_DELETES: usize = 16;

/// What a prune keeps, in addition to the newest backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keep {
    /// Every backup that is younger than this.
    pub within: Duration,
    /// The last backup of each of this many days in UTC, of which the last is today.
    pub daily: u32,
    /// Every object that is younger than this, even if no backup needs it.
    pub grace: Duration,
}

/// What a prune deleted.
#[derive(Debug)]
pub struct Pruned {
    pub backups: Vec<TimestampMs>,
    pub backups_kept: usize,
    pub objects: usize,
    pub bytes: u64,
    /// The objects that only [`Keep::grace`] has kept.
    pub objects_in_grace: usize,
}

/// The files that can be deleted. Nothing is deleted before [`Self::run`].
pub struct Prune<'a> {
    repository: &'a Repository,
    keep: Keep,
    now: TimestampMs,
    backups: Vec<TimestampMs>,
    /// The manifests and progress files to delete.
    expired: Vec<(Folder, String)>,
    /// Those that were read, and whose objects and erasures were removed from the fields below.
    read: BTreeSet<(Folder, String)>,
    unused: Inventory,
    erasures: BTreeSet<String>,
}

impl Keep {
    /// The backups to delete, from a list that starts with the oldest.
    pub(crate) fn expired(&self, backups: &[TimestampMs], now: TimestampMs) -> Vec<TimestampMs> {
        let day = |time: TimestampMs| time.get().div_euclid(DAY_MS);
        let is_kept = |time, next| {
            let is_daily = day(time) != day(next) && day(now) - day(time) < i64::from(self.daily);
            is_daily || time > before(now, self.within)
        };
        backups.windows(2).filter(|pair| !is_kept(pair[0], pair[1])).map(|pair| pair[0]).collect()
    }
}

impl<'a> Prune<'a> {
    /// Fails if a manifest that is kept cannot be read, or if the newest backup is damaged.
    pub async fn plan(repository: &'a Repository, keep: Keep, now: TimestampMs) -> Result<Self> {
        let backups = repository.backups().await?;
        let unused = repository.inventory().await?;
        if let Some(newest) = backups.last() {
            match repository.manifest(*newest).await {
                Ok(manifest) => {
                    if let Some(damage) = repository.damage_in(&manifest, &unused).pop() {
                        return Err(Error::NewestDamaged { url: damage.url, why: damage.problem });
                    }
                }
                // Another prune has found a newer backup, and has checked that one.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }

        let old = keep.expired(&backups, now).into_iter();
        let mut expired: Vec<_> = old.map(|time| (Folder::Backups, backup_name(time))).collect();
        for (run, entry) in repository.list(Folder::Unfinished).await? {
            let is_superseded = backups.last().is_some_and(|newest| *newest > entry.modified);
            let kept = if is_superseded { STOPPED_AFTER } else { PROGRESS_KEPT };
            if entry.modified < before(now, kept) {
                expired.push((Folder::Unfinished, run));
            }
        }

        let erasures = repository.list(Folder::Erasures).await?.into_keys().collect();
        let read = expired.iter().cloned().collect();
        let mut prune = Self { repository, keep, now, backups, expired, read, unused, erasures };
        prune.spare_used().await?;
        Ok(prune)
    }

    /// What [`Self::run`] would delete.
    pub fn summary(&self) -> Pruned {
        let backups = self.keep.expired(&self.backups, self.now);
        let old = self.old_objects();
        Pruned {
            backups_kept: self.backups.len() - backups.len(),
            backups,
            objects: old.len(),
            bytes: old.values().map(|entry| entry.bytes).sum(),
            objects_in_grace: self.unused.data.len() - old.len(),
        }
    }

    /// Deletes the files. Progress is in files.
    pub async fn run(mut self, observer: &dyn Observer) -> Result<Pruned> {
        let repository = self.repository;
        for file in &self.expired {
            repository.delete(file.0, &file.1).await?;
            self.read.remove(file);
        }

        // Since the plan, a run may have started from one of those files.
        self.spare_used().await?;
        let objects = self.old_objects().into_keys().map(|name| (Folder::Data, name));
        let marks = self.unused.marks.keys().map(|name| (Folder::Damaged, name));
        let erasures = self.erasures.iter().map(|name| (Folder::Erasures, name));
        let files: Vec<_> = objects.chain(marks).chain(erasures).collect();

        let mut done = 0;
        let total = files.len() as u64;
        let mut deletions = stream::iter(files)
            .map(|(folder, name)| repository.delete(folder, name))
            .buffer_unordered(CONCURRENT_DELETES);
        while deletions.try_next().await?.is_some() {
            done += 1;
            observer.progress(done, total);
        }

        let folder = repository.cluster.to_string();
        repository.objects.delete_partial(&folder, before(self.now, STOPPED_AFTER)).await?;
        Ok(self.summary())
    }

    fn old_objects(&self) -> BTreeMap<&String, &Entry> {
        let limit = before(self.now, self.keep.grace);
        self.unused.data.iter().filter(|(_, entry)| entry.modified <= limit).collect()
    }

    /// Reads manifests and progress files until a listing shows no new one.
    async fn spare_used(&mut self) -> Result<()> {
        loop {
            let count = self.read.len();
            // A run writes its manifest before it deletes its progress file, hence this order.
            for folder in [Folder::Unfinished, Folder::Backups] {
                for name in self.repository.list(folder).await?.into_keys() {
                    if self.read.insert((folder, name.clone())) {
                        self.spare(folder, &name).await?;
                    }
                }
            }
            if self.read.len() == count {
                return Ok(());
            }
        }
    }

    async fn spare(&mut self, folder: Folder, name: &str) -> Result<()> {
        // This also spares files that no run has written.
        self.unused.data.retain(|object, _| Object::run_in(object).is_some_and(|run| run != name));

        let manifest = match self.repository.load(folder, name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            loaded => loaded?,
        };

        for (_, id, object) in manifest.objects() {
            let name = object.name(id);
            self.unused.data.remove(&name);
            self.unused.marks.remove(&name);
        }
        let erased: BTreeSet<_> = manifest.erased.into_iter().map(erasure_name).collect();
        self.erasures.retain(|name| erased.contains(name));
        Ok(())
    }
}

fn before(now: TimestampMs, age: Duration) -> TimestampMs {
    TimestampMs::new(now.get().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)))
}
