//! Empty files that mark a damaged object, or the newest backup. Without the latter, the loss of the
//! newest manifest would look as if that backup had never been created.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_types::TimestampMs;

use crate::error::{Error, NOT_AUTHENTIC, Result};
use crate::manifest::new_run_id;
use crate::repository::{Folder, Repository, backup_name, time_in};

impl Repository {
    /// The name has a random part, so that no foreign file can occupy it.
    pub(crate) async fn put_mark(&self, folder: Folder, subject: &str) -> Result<()> {
        let name = format!("{subject}_{}", new_run_id());
        self.objects.put(&self.path(folder, &name), Bytes::new()).await
    }

    /// The names of the marks of each damaged object. It omits forged marks, with which a prune
    /// would take the last good backup for a damaged one.
    pub(crate) async fn damage_marks(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let mut marks = BTreeMap::<String, Vec<String>>::new();
        for name in self.list(Folder::Damaged).await?.into_keys() {
            if self.has_mark(Folder::Damaged, &name).await? {
                marks.entry(subject_of(&name).to_owned()).or_default().push(name);
            }
        }
        Ok(marks)
    }

    pub(crate) async fn delete_damage_marks(&self, names: &[String]) -> Result<()> {
        for name in names {
            self.delete(Folder::Damaged, name).await?;
        }
        Ok(())
    }

    /// Marks a backup whose manifest is written, and deletes the earlier marks.
    pub(crate) async fn mark_latest(&self, backup: TimestampMs) -> Result<()> {
        let name = backup_name(backup);
        self.put_mark(Folder::Latest, &name).await?;

        for other in self.list(Folder::Latest).await?.into_keys() {
            // An earlier mark has no effect, so it can stay if the storage refuses deletes.
            if other >= name || self.delete(Folder::Latest, &other).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Fails with `MissingManifest` if a mark is later than all manifests.
    pub(crate) async fn check_latest(&self) -> Result<()> {
        self.check_key().await?;
        // A mark is written after its manifest, so it must be listed before it.
        let Some((time, mark)) = self.latest_mark().await? else { return Ok(()) };
        if self.backups().await?.last().is_some_and(|newest| *newest >= time) {
            return Ok(());
        }
        Err(Error::MissingManifest {
            url: self.url(Folder::Backups, &backup_name(time)),
            mark: self.url(Folder::Latest, &mark),
        })
    }

    /// The newest backup that has a mark, and the name of that mark.
    pub(crate) async fn latest_mark(&self) -> Result<Option<(TimestampMs, String)>> {
        for name in self.list(Folder::Latest).await?.into_keys().rev() {
            let Some(time) = time_in(subject_of(&name)) else { continue };
            if self.has_mark(Folder::Latest, &name).await? {
                return Ok(Some((time, name)));
            }
        }
        Ok(None)
    }

    /// Whether a mark exists, and was written with the key.
    async fn has_mark(&self, folder: Folder, name: &str) -> Result<bool> {
        let Err(error) = self.objects.get(&self.path(folder, name), 0).await else {
            return Ok(true);
        };
        if matches!(error, Error::NotAuthentic { .. }) || error.is_too_large() {
            self.report_ignored(folder, name, NOT_AUTHENTIC);
        } else if !error.is_not_found() {
            return Err(error);
        }
        Ok(false)
    }
}

/// The name of the object or the backup in the name of a mark.
pub(crate) fn subject_of(mark: &str) -> &str {
    mark.split_once('_').map_or(mark, |(subject, _)| subject)
}
