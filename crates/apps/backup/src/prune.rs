//! Deletes old backups, and the objects that only they need.
//!
//! No lock is used. `docs/formats/backup.md` explains why the order of the steps makes this safe
//! while other commands create and prune.

mod keep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_objects::Entry;
use quipu_types::TimestampMs;

use crate::error::{Error, Observer, Result};
use crate::manifest::Object;
use crate::repository::{Folder, Repository, backup_name, erasure_name, time_in};
use crate::verify::Inventory;
use keep::Candidate;
pub use keep::Keep;

/// Age of a progress file at which its run counts as stopped. An active run saves the file every
/// minute.
const STOPPED_AFTER: Duration = Duration::from_hours(1);
/// How long a stopped run can be continued, if no later run has finished.
const PROGRESS_KEPT: Duration = Duration::from_hours(7 * 24);
const CONCURRENT_DELETES: usize = 16;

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
    expired_backups: Vec<TimestampMs>,
    backups_kept: usize,
    /// The manifests and progress files to delete.
    expired: Vec<(Folder, String)>,
    /// The manifests and progress files that need no further reading. They are expired, or the
    /// objects and erasures that they need were removed from the fields below.
    visited_files: BTreeSet<(Folder, String)>,
    unused: Inventory,
    erasures: BTreeSet<String>,
}

impl<'a> Prune<'a> {
    /// Fails if a manifest that is kept is unsupported, or if the newest backup is damaged or
    /// missing. `now` gives the age only of files that no backup needs.
    pub async fn plan(repository: &'a Repository, keep: Keep, now: TimestampMs) -> Result<Self> {
        // A lost manifest can be put back only while its objects exist.
        repository.check_latest().await?;
        let backups = repository.backups().await?;
        let unused = repository.inventory().await?;
        let expired_backups = keep.expired(&candidates(repository, &backups, &unused).await?);
        let backups_kept = backups.len() - expired_backups.len();

        let mut expired: Vec<_> =
            expired_backups.iter().map(|time| (Folder::Backups, backup_name(*time))).collect();
        for (run, entry) in repository.progress_files().await? {
            let is_superseded = backups.last().is_some_and(|newest| *newest > entry.modified);
            let age_max = if is_superseded { STOPPED_AFTER } else { PROGRESS_KEPT };
            if entry.modified < before(now, age_max) {
                expired.push((Folder::Unfinished, run));
            }
        }

        let erasures = repository.list(Folder::Erasures).await?.into_keys().collect();
        let visited_files = expired.iter().cloned().collect();
        let mut prune = Self {
            repository,
            keep,
            now,
            expired_backups,
            backups_kept,
            expired,
            visited_files,
            unused,
            erasures,
        };
        prune.spare_used().await?;
        Ok(prune)
    }

    /// What [`Self::run`] would delete.
    pub fn summary(&self) -> Pruned {
        let old_objects = self.old_objects();
        Pruned {
            backups_kept: self.backups_kept,
            backups: self.expired_backups.clone(),
            objects: old_objects.len(),
            bytes: old_objects.values().map(|entry| entry.bytes).sum(),
            objects_in_grace: self.unused.data.len() - old_objects.len(),
        }
    }

    /// Deletes the files. Progress is in files.
    pub async fn run(mut self, observer: &dyn Observer) -> Result<Pruned> {
        let repository = self.repository;
        for file in &self.expired {
            let (folder, name) = file;
            repository.delete(*folder, name).await?;
            self.visited_files.remove(file);
        }

        // Since the plan was made, a new run may have inherited objects from a file that was just
        // deleted. Read the new progress files, so that those objects are kept.
        self.spare_used().await?;
        let objects = self.old_objects().into_keys().map(|name| (Folder::Data, name));
        let marks = self.unused.marks.values().flatten().map(|name| (Folder::Damaged, name));
        let erasures = self.erasures.iter().map(|name| (Folder::Erasures, name));
        let files: Vec<_> = objects.chain(marks).chain(erasures).collect();

        let mut deleted_files = 0;
        let total = files.len() as u64;
        let mut deletions = stream::iter(files)
            .map(|(folder, name)| repository.delete(folder, name))
            .buffer_unordered(CONCURRENT_DELETES);
        while deletions.try_next().await?.is_some() {
            deleted_files += 1;
            observer.progress(deleted_files, total);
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
            let visited_before = self.visited_files.len();
            // A finishing run writes its manifest and then deletes its progress file. Listing the
            // progress files first therefore finds at least one of the two.
            for folder in [Folder::Unfinished, Folder::Backups] {
                for (name, entry) in self.repository.list(folder).await? {
                    let is_new = self.visited_files.insert((folder, name.clone()));
                    if is_new {
                        self.spare(folder, &name, entry.modified).await?;
                    }
                }
            }
            if self.visited_files.len() == visited_before {
                return Ok(());
            }
        }
    }

    /// Keeps the objects and erasures that one manifest or progress file needs.
    async fn spare(&mut self, folder: Folder, name: &str, written: TimestampMs) -> Result<()> {
        // A progress file has the name of its run, and may not list that run's latest uploads yet,
        // so spare all objects of the run.
        self.unused.data.retain(|object, _| Object::run_in(object) != Some(name));

        let manifest = match self.repository.load(folder, name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            Err(Error::DamagedManifest { why, .. }) => {
                return Box::pin(self.spare_unknown(folder, name, written, &why)).await;
            }
            Err(error) => return Err(error),
            Ok(manifest) => manifest,
        };

        for (_, id, object) in manifest.objects() {
            let name = object.name(id);
            self.unused.data.remove(&name);
            self.unused.marks.remove(&name);
        }

        // A restore needs every erasure that its backup does not include yet.
        let erased: BTreeSet<_> = manifest.erased.into_iter().map(erasure_name).collect();
        self.erasures.retain(|name| erased.contains(name));
        Ok(())
    }

    /// Keeps all that an unreadable file may need, because an intact copy may replace it.
    async fn spare_unknown(
        &mut self,
        folder: Folder,
        name: &str,
        written: TimestampMs,
        why: &str,
    ) -> Result<()> {
        if let Some(time) = time_in(name)
            && !self.repository.backups().await?.contains(&time)
        {
            // It is known to be foreign.
            return Ok(());
        }

        let why =
            format!("{why}; objects that it may need are kept until it expires or you delete it");
        self.repository.report_ignored(folder, name, &why);
        if folder == Folder::Backups {
            // In a copy of the location, a manifest can be older than its objects.
            self.unused.data.clear();
        } else {
            self.unused.data.retain(|_, object| object.modified > written);
        }
        self.unused.marks.clear();
        self.erasures.clear();
        Ok(())
    }
}

/// Reads the manifests one at a time, and describes the backups, newest first.
async fn candidates(
    repository: &Repository,
    backups: &[TimestampMs],
    inventory: &Inventory,
) -> Result<Vec<Candidate>> {
    let mut candidates = Vec::new();
    let mut wanted = BTreeSet::new();
    for &backup in backups.iter().rev() {
        let is_newest = backups.last() == Some(&backup);
        let manifest = match repository.manifest(backup).await {
            Ok(manifest) => manifest,
            // Another prune has deleted it, and has checked a newer backup.
            Err(error) if error.is_not_found() => continue,
            Err(Error::DamagedManifest { .. } | Error::Unsupported { .. }) if !is_newest => {
                candidates.push(Candidate::unreadable(backup));
                continue;
            }
            Err(error) => return Err(error),
        };

        if is_newest && let Some(damage) = repository.damage_in(&manifest, inventory).pop() {
            return Err(Error::NewestDamaged { url: damage.url, why: damage.problem });
        }
        if candidates.is_empty() {
            wanted = manifest.incomplete_topics();
        }
        candidates.push(Candidate::new(&manifest, inventory, &mut wanted));
    }
    Ok(candidates)
}

fn before(now: TimestampMs, age: Duration) -> TimestampMs {
    TimestampMs::new(now.get().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)))
}
