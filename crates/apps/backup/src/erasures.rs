//! Saves erasures next to the backups that still have their records, and detects a lost file.

use std::collections::BTreeSet;

use quipu_client::Client;
use quipu_types::erasure::Erasure;

use crate::error::{Error, Observer, Result};
use crate::manifest::{ErasureId, Manifest};
use crate::repository::{Folder, Repository, erasure_name};

impl Repository {
    /// Saves the erasure `id` and all earlier ones, without a backup. It need not be complete.
    /// In the backups of another cluster, they apply to the topics with the same names.
    pub async fn save_erasure(
        &self,
        client: &Client,
        id: u64,
        observer: &dyn Observer,
    ) -> Result<()> {
        // Only a backup point has the hashes of the keys.
        let on_retry = |error: &quipu_client::Error| observer.warn(&format!("retrying: {error}"));
        // Only the metadata is needed, so no topic must have a leader.
        let exclude = ["*".to_owned()];
        let point = client.admin().begin_backup(&exclude, on_retry).await?;
        point.abandon().await;

        let erasures = parse(&point.erasures)?;
        if erasures.iter().all(|it| it.id != id) {
            return Err(Error::InvalidResponse {
                what: format!("a backup point without erasure {id}"),
            });
        }
        self.save_missing_erasures(&erasures).await
    }

    /// Saves those of `erasures` that have no file, unless no backup needs them.
    pub(crate) async fn save_missing_erasures(&self, erasures: &[Erasure]) -> Result<()> {
        if erasures.is_empty() {
            return Ok(());
        }

        let saved = self.list(Folder::Erasures).await?;
        let unneeded = self.erased_in_oldest().await?;
        for erasure in erasures {
            let id = ErasureId::from(erasure);
            let name = erasure_name(id);
            if saved.contains_key(&name) || unneeded.contains(&id) {
                continue;
            }

            let document = Erasure { findings: Vec::new(), ..erasure.clone() };
            match self.save(Folder::Erasures, &name, &document).await {
                // A concurrent command may have saved it.
                Ok(()) | Err(Error::Exists { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn erased_in_oldest(&self) -> Result<BTreeSet<ErasureId>> {
        let Some(oldest) = self.backups().await?.first().copied() else {
            return Ok(BTreeSet::new());
        };
        // Without that manifest, every erasure counts as needed.
        Ok(self.manifest(oldest).await.map(|it| it.erased).unwrap_or_default())
    }

    /// The names of the erasures that a restore of a backup must apply, even if a file is lost.
    pub(crate) async fn later_erasure_names(
        &self,
        manifest: &Manifest,
    ) -> Result<BTreeSet<String>> {
        let mut names: BTreeSet<String> = self.list(Folder::Erasures).await?.into_keys().collect();
        names.extend(self.erased_in_newest(manifest).await?.into_iter().map(erasure_name));
        for id in &manifest.erased {
            names.remove(&erasure_name(*id));
        }
        Ok(names)
    }

    /// The erasures in the newest readable manifest that is later than `manifest`.
    async fn erased_in_newest(&self, manifest: &Manifest) -> Result<BTreeSet<ErasureId>> {
        let mut later_backups = self.backups().await?;
        later_backups.retain(|time| *time > manifest.taken_at);
        while let Some(time) = later_backups.pop() {
            match self.manifest(time).await {
                Ok(newest) => return Ok(newest.erased),
                // Such a manifest is a reason to restore an earlier backup.
                Err(Error::DamagedManifest { .. } | Error::Unsupported { .. }) => {}
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(BTreeSet::new())
    }
}

/// Parses the erasures of a backup point.
pub(crate) fn parse(documents: &[String]) -> Result<Vec<Erasure>> {
    let invalid = || Error::InvalidResponse { what: "an invalid erasure".to_owned() };
    documents.iter().map(|json| serde_json::from_str(json).map_err(|_| invalid())).collect()
}
