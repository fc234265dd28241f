//! The mark of the newest backup. Without it, the loss of the newest manifest would look as if that
//! backup had never been created.

use bytes::Bytes;
use quipu_types::TimestampMs;

use crate::error::{Error, Result};
use crate::repository::{Folder, Repository, backup_name, time_in};

impl Repository {
    /// Marks a backup whose manifest is written, and deletes the earlier marks.
    pub(crate) async fn mark_latest(&self, backup: TimestampMs) -> Result<()> {
        let name = backup_name(backup);
        self.objects.put(&self.path(Folder::Latest, &name), Bytes::new()).await?;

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
        // A mark is written after its manifest, so it must be listed before it.
        let marks = self.list(Folder::Latest).await?;
        let newest = self.backups().await?.last().copied();

        for name in marks.into_keys().rev() {
            if time_in(&name) > newest && self.has_mark(Folder::Latest, &name).await? {
                return Err(Error::MissingManifest {
                    url: self.url(Folder::Backups, &name),
                    mark: self.url(Folder::Latest, &name),
                });
            }
        }
        Ok(())
    }
}
