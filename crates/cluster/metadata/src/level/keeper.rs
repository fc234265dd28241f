//! The task that writes the finalized format level to the `VERSION` file.

use quipu_runtime::{OnExit, TaskGroup};
use quipu_types::FormatLevel;

use crate::handle::Metadata;
use crate::identity::Identity;

/// Spawns a task that records the cluster's finalized level whenever it rises.
pub(crate) fn spawn_level_recorder(identity: Identity, metadata: &Metadata, tasks: &TaskGroup) {
    let mut images = metadata.watch();
    let fatal = tasks.fatal().clone();
    tasks.spawn("format-level", OnExit::StopNode, async move {
        loop {
            let level = images.borrow_and_update().level;
            if let Err(reason) = record_level(&identity, level).await {
                return fatal.stop_node(reason);
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    });
}

async fn record_level(identity: &Identity, level: FormatLevel) -> Result<(), String> {
    if level <= identity.level() {
        return Ok(());
    }

    let identity = identity.clone();
    let Ok(result) = tokio::task::spawn_blocking(move || identity.note_level(level)).await else {
        // The node is shutting down.
        return Ok(());
    };
    result.map_err(|error| error.to_string())?;
    tracing::info!(%level, "the cluster is finalized at a format level");
    Ok(())
}
