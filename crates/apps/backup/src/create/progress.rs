//! The progress files of one run.
//!
//! No file is overwritten. The first has the name of the run, and stays until the run ends, so that
//! no listing of a concurrent prune can miss the run. Each later file replaces the one before it.

use std::sync::atomic::{AtomicU32, Ordering};

use super::copy::Copier;
use crate::error::Result;
use crate::repository::{Folder, run_of};

#[derive(Default)]
pub(super) struct Progress {
    /// The number of saves that were started. One that was cancelled may have used its name.
    saves: AtomicU32,
}

impl Progress {
    pub(super) async fn save(&self, copier: &Copier<'_>) -> Result<()> {
        let Copier { repository, manifest, run, .. } = copier;
        let number = self.saves.fetch_add(1, Ordering::Relaxed);
        let name = file_name(run, number);
        // The await is a separate statement, so that it does not hold the lock.
        let saving = repository.save(Folder::Unfinished, &name, &*manifest.lock());
        saving.await?;

        if number > 1 {
            // If the storage refuses, a later prune deletes the file.
            let _ = repository.delete(Folder::Unfinished, &file_name(run, number - 1)).await;
        }
        Ok(())
    }

    /// Deletes the files of the run, and the first one last.
    pub(super) async fn delete(copier: &Copier<'_>) -> Result<()> {
        let Copier { repository, run, .. } = copier;
        let files = repository.list(Folder::Unfinished).await?;
        for name in files.keys().rev() {
            if run_of(name) == run.as_str() {
                repository.delete(Folder::Unfinished, name).await?;
            }
        }
        Ok(())
    }
}

/// The names of a run sort in the order in which they were written.
fn file_name(run: &str, number: u32) -> String {
    if number == 0 { run.to_owned() } else { format!("{run}.{number:06}") }
}
