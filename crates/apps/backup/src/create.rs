//! Creates a backup: starts from the newest earlier run, copies what that lacks, and then writes
//! the manifest.

mod copy;
mod plan;
mod progress;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::Client;
use quipu_client::framework::with_jitter;
use quipu_types::{ErrorCode, TimestampMs};

use crate::error::{Error, Observer, Result};
use crate::manifest::{Manifest, Partition, VERSION, new_run_id};
use crate::repository::{Folder, Repository, backup_name, time_text};
use crate::vault::Vault;
use crate::verify::Summary;
use copy::{Copier, Uploaded};
use progress::Progress;
use source::{Point, Source, View};

/// How often a run renews its views, so that the nodes keep its backup point, and saves its
/// progress file.
const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of backup points that one run loses without progress. A point is lost when a node
/// restarts, so a rolling restart costs one point per node.
const POINTS_MAX: u32 = 10;
/// The pause before inheriting again, after a concurrent run has changed the base.
const INHERIT_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for saving or deleting the progress file at the end of a run. The storage may be the
/// reason why the run failed, so the wait must be bounded.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A backup that was written.
#[derive(Debug)]
pub struct Created {
    pub repository: Repository,
    pub taken_at: TimestampMs,
    pub summary: Summary,
    /// See [`Manifest::missing_parts`].
    pub missing: Vec<String>,
    pub uploaded_objects: u64,
    pub uploaded_bytes: u64,
    /// The longest time for which a shard paused its writes.
    pub pause: Duration,
}

/// Backs up a cluster. Progress is in bytes.
///
/// - A topic that matches `exclude`, in which `*` is any text, is saved without records or positions.
/// - After a failure, or when `stop` completes, the next call continues with the uploaded objects.
pub async fn create(
    client: &Client,
    objects: Vault,
    exclude: &[String],
    observer: &dyn Observer,
    stop: impl Future<Output = ()>,
) -> Result<Created> {
    let cluster = source::cluster_id(&client.cluster_id().unwrap_or_default())?;
    Run::new(&Repository { objects, cluster }, exclude, observer).run(client, stop).await
}

struct Run<'a> {
    copier: Copier<'a>,
    progress: Progress,
    exclude: &'a [String],
}

/// The manifest or progress file from which a run starts.
struct Base {
    folder: Folder,
    name: String,
    manifest: Manifest,
}

/// The result of taking over the objects of an earlier run.
enum Inheritance {
    Done {
        newest_backup: Option<TimestampMs>,
    },
    /// The file of that run changed or was deleted meanwhile, so a prune may delete its objects.
    BaseChanged,
}

/// The backup points that were lost since the run last came closer to its end.
#[derive(Default)]
struct LostPoints {
    count: u32,
    fewest_missing: Option<u128>,
}

impl LostPoints {
    /// Returns the new count. Uploads alone are no progress, because the next point may repeat them.
    fn record(&mut self, missing_offsets: u128) -> u32 {
        if self.fewest_missing.is_none_or(|fewest| missing_offsets < fewest) {
            *self = Self { count: 0, fewest_missing: Some(missing_offsets) };
        }
        self.count += 1;
        self.count
    }
}

impl<'a> Run<'a> {
    fn new(repository: &'a Repository, exclude: &'a [String], observer: &'a dyn Observer) -> Self {
        let run = new_run_id();
        let manifest = Mutex::default();
        let uploaded = Mutex::default();
        Self {
            copier: Copier { repository, observer, run, manifest, uploaded },
            progress: Progress::default(),
            exclude,
        }
    }

    async fn run(
        mut self,
        source: &impl Source,
        stop: impl Future<Output = ()>,
    ) -> Result<Created> {
        let mut view = None;
        let outcome = tokio::select! {
            outcome = Box::pin(self.back_up(source, &mut view)) => outcome,
            () = stop => Err(Error::Interrupted),
        };

        let Copier { observer, uploaded, .. } = &self.copier;
        if let Some(view) = view {
            // An incomplete backup must not silence the alert on the age of the last backup.
            let is_complete = outcome.as_ref().is_ok_and(|created| created.missing.is_empty());
            if !is_complete {
                view.abandon().await;
            } else if let Err(error) = view.finish().await {
                observer.warn(&format!("the cluster did not record the backup's time: {error}"));
            }
        }

        // Both errors can be ignored. If saving the progress file fails, the next run uploads some
        // objects again. If deleting it fails, a later prune deletes it.
        if outcome.is_err() && uploaded.lock().objects > 0 {
            let _ = tokio::time::timeout(LAST_SAVE_TIMEOUT, self.save_progress()).await;
        } else {
            let deletion = Progress::delete(&self.copier);
            let _ = tokio::time::timeout(LAST_SAVE_TIMEOUT, deletion).await;
        }
        outcome
    }

    /// Copies from a backup point, and from a new point whenever the last is lost.
    ///
    /// Leaves the current view in `slot`, so that it is also released after an interruption.
    async fn back_up<S: Source>(
        &mut self,
        source: &S,
        slot: &mut Option<S::View>,
    ) -> Result<Created> {
        let observer = self.copier.observer;
        // Inherit objects before taking the backup point. Otherwise they could come from a
        // concurrent run whose point is later than ours.
        let newest_backup = loop {
            if let Inheritance::Done { newest_backup } = self.inherit().await? {
                break newest_backup;
            }
            // The next attempt inherits other objects. A concurrent prune reads each progress file
            // only once, and would miss them in our current file, so continue under a new run id.
            // If the storage refuses to delete the old file, a later prune deletes it.
            let _ = Progress::delete(&self.copier).await;
            self.copier.run = new_run_id();
            self.progress = Progress::default();
            tokio::time::sleep(with_jitter(INHERIT_PAUSE)).await;
        };

        let mut lost_points = LostPoints::default();
        loop {
            let (point, view) = source.begin(self.exclude, observer).await?;
            let pause = point.pause;
            let view = &*slot.insert(view);

            let result = tokio::select! {
                result = Box::pin(self.copy(point, view)) => result,
                Err(error) = periodically(|| self.save_progress()) => Err(error),
                Err(error) = periodically(|| async { view.renew().await; Ok(()) }) => Err(error),
            };
            match result {
                Ok(()) => return self.publish(newest_backup, pause).await,
                Err(Error::Cluster(error)) if error.code() == Some(ErrorCode::BackupPointLost) => {
                    let missing_offsets = missing_offsets(&self.copier.manifest.lock());
                    if lost_points.record(missing_offsets) >= POINTS_MAX {
                        return Err(Error::Cluster(error));
                    }
                    observer.warn(&format!("continuing from a new backup point: {error}"));
                    view.abandon().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes over the intact objects of the newest run.
    async fn inherit(&self) -> Result<Inheritance> {
        let Copier { repository, manifest, .. } = &self.copier;
        let backups = repository.backups().await?;
        let bases = self.find_bases(&backups).await?;
        // The time comes from the content, because any writer can add a file with a later name.
        let newest_backup =
            bases.iter().find(|it| it.folder == Folder::Backups).map(|it| it.manifest.taken_at);

        let newest_base = bases.into_iter().max_by_key(|it| it.manifest.taken_at);
        let base_file = match newest_base {
            Some(base) => {
                *manifest.lock() = base.manifest;
                Some((base.folder, base.name))
            }
            None => {
                *manifest.lock() = Manifest {
                    version: VERSION,
                    cluster_id: repository.cluster,
                    ..Manifest::default()
                };
                None
            }
        };

        // A prune keeps every object that a progress file lists, so saving ours protects the
        // inherited objects.
        self.save_progress().await?;
        if let Some((folder, name)) = base_file {
            let is_intact = match repository.load(folder, &name).await {
                Ok(reloaded) => {
                    object_names(&reloaded).is_superset(&object_names(&manifest.lock()))
                }
                Err(error) if error.is_not_found() => false,
                Err(error) => return Err(error),
            };
            if !is_intact {
                return Ok(Inheritance::BaseChanged);
            }
        }

        let inventory = repository.inventory().await?;
        for topic in &mut manifest.lock().topics {
            for (id, partition) in topic.ids().zip(&mut topic.partitions) {
                partition.discard(|object| inventory.problem(id, object).is_some());
            }
        }
        Ok(Inheritance::Done { newest_backup })
    }

    /// The last readable progress file, and the newest readable manifest.
    async fn find_bases(&self, backups: &[TimestampMs]) -> Result<Vec<Base>> {
        let Copier { repository, observer, .. } = &self.copier;
        let mut runs = Vec::from_iter(repository.list(Folder::Unfinished).await?);
        runs.sort_by_key(|(_, entry)| entry.modified);
        let runs: Vec<_> = runs.into_iter().map(|(run, _)| run).collect();
        let backups = backups.iter().copied().map(backup_name).collect();

        let mut candidates = Vec::new();
        for (folder, names) in [(Folder::Unfinished, runs), (Folder::Backups, backups)] {
            for name in names.into_iter().rev() {
                match repository.load(folder, &name).await {
                    Ok(manifest) => {
                        candidates.push(Base { folder, name, manifest });
                        break;
                    }
                    Err(error) if error.is_not_found() => {}
                    Err(Error::DamagedManifest { url, why }) => {
                        observer.warn(&format!("ignoring {url}, which is damaged: {why}"));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(candidates)
    }

    async fn copy(&self, mut point: Point, view: &impl View) -> Result<()> {
        let Copier { repository, observer, manifest, .. } = &self.copier;
        if point.manifest.cluster_id != repository.cluster {
            return Err(Error::InvalidResponse { what: "the id of another cluster".to_owned() });
        }

        repository.save_missing_erasures(&point.erasures).await?;

        plan::exclude(&mut point.manifest, self.exclude, *observer);
        plan::advance(&mut manifest.lock(), point, *observer);
        self.copier.fill(view).await?;

        let inventory = repository.inventory().await?;
        if let Some(damage) = repository.damage_in(&manifest.lock(), &inventory).pop() {
            return Err(Error::Vanished { url: damage.url });
        }
        Ok(())
    }

    async fn publish(
        &self,
        newest_backup: Option<TimestampMs>,
        pause: Duration,
    ) -> Result<Created> {
        let Copier { repository, observer, manifest, run, uploaded } = &self.copier;
        let mut taken_at = manifest.lock().taken_at;
        // Restore and prune take the backup with the latest time for the newest one, so this backup
        // must be dated after all others, even if a clock was set back.
        if let Some(newest_backup) = newest_backup
            && newest_backup >= taken_at
        {
            observer.warn(&format!(
                "the cluster's time is {}, but the previous backup is of {}, so this backup is \
                 dated after that; check the clocks",
                time_text(taken_at),
                time_text(newest_backup)
            ));
            manifest.lock().clock = Some(taken_at);
            taken_at = TimestampMs::new(newest_backup.get() + 1);
            manifest.lock().taken_at = taken_at;
        }

        manifest.lock().check_complete().expect("every hole was filled");
        let taken_at = self.save_manifest().await?;

        // If this run was suspended for a long time, a prune may have deleted its progress file and
        // its objects. The manifest would then name missing objects, so withdraw it.
        if !repository.objects.exists(&repository.path(Folder::Unfinished, run)).await? {
            repository.delete(Folder::Backups, &backup_name(taken_at)).await?;
            return Err(Error::Vanished { url: repository.url(Folder::Unfinished, run) });
        }
        if let Err(error) = repository.mark_latest(taken_at).await {
            observer.warn(&format!("a loss of this backup's manifest may go unnoticed: {error}"));
        }

        let Uploaded { objects: uploaded_objects, bytes: uploaded_bytes, .. } = *uploaded.lock();
        let repository = (*repository).clone();
        let summary = Summary::from(&*manifest.lock());
        let missing = manifest.lock().missing_parts();
        Ok(Created {
            repository,
            taken_at,
            summary,
            missing,
            uploaded_objects,
            uploaded_bytes,
            pause,
        })
    }

    /// Writes the manifest, and returns its time, which is later if another run has the same one.
    async fn save_manifest(&self) -> Result<TimestampMs> {
        let Copier { repository, manifest, .. } = &self.copier;
        loop {
            let taken_at = manifest.lock().taken_at;
            let name = backup_name(taken_at);
            // The await is a separate statement, so that it does not hold the lock.
            let saving = repository.save(Folder::Backups, &name, &*manifest.lock());
            let result = saving.await;
            if !matches!(result, Err(Error::Exists { .. })) {
                return result.map(|()| taken_at);
            }
            manifest.lock().taken_at = TimestampMs::new(taken_at.get() + 1);
        }
    }

    async fn save_progress(&self) -> Result<()> {
        self.progress.save(&self.copier).await
    }
}

fn missing_offsets(manifest: &Manifest) -> u128 {
    let partitions = manifest.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(Partition::missing_offsets).sum()
}

fn object_names(manifest: &Manifest) -> BTreeSet<String> {
    manifest.objects().map(|(_, id, object)| object.name(id)).collect()
}

async fn periodically<F: Future<Output = Result<()>>>(step: impl Fn() -> F) -> Result<!> {
    loop {
        tokio::time::sleep(INTERVAL).await;
        step().await?;
    }
}
