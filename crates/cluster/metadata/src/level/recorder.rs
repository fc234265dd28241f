//! The task that writes the finalized format level to the `VERSION` file.

use quipu_runtime::{OnExit, TaskGroup};
use quipu_types::FormatLevel;
use tokio::task::JoinError;

use crate::handle::Metadata;
use crate::identity::{Identity, IdentityError};

/// Spawns a task that records the cluster's finalized level whenever it rises.
pub(crate) fn spawn(identity: Identity, metadata: &Metadata, tasks: &TaskGroup) {
    let mut images = metadata.watch();
    let fatal = tasks.fatal().clone();
    tasks.spawn("format-level", OnExit::StopNode, async move {
        loop {
            let level = images.borrow_and_update().level;
            if let Err(reason) = record_if_higher(&identity, level).await {
                return fatal.stop_node(reason);
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    });
}

async fn record_if_higher(identity: &Identity, level: FormatLevel) -> Result<(), String> {
    if level <= identity.level() {
        return Ok(());
    }

    let identity = identity.clone();
    let write = tokio::task::spawn_blocking(move || identity.record_level(level));
    report_write(level, write.await)
}

/// Logs a successful write of `level`. The error is the reason to stop the node.
fn report_write(
    level: FormatLevel,
    outcome: Result<Result<(), IdentityError>, JoinError>,
) -> Result<(), String> {
    match outcome {
        Ok(written) => written.map_err(|error| error.to_string())?,
        // The runtime cancels a blocking job only when it shuts down.
        Err(error) if error.is_cancelled() => return Ok(()),
        Err(panic) => return Err(format!("cannot record format level {level}: {panic}")),
    }
    tracing::info!(%level, "the cluster is finalized at a format level");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_panics_is_a_reason_to_stop_the_node() {
        let outcome = tokio::task::spawn_blocking(|| panic!("on purpose")).await;

        let reason = report_write(FormatLevel::new(2), outcome).unwrap_err();

        assert!(reason.contains("panicked"), "{reason}");
    }
}
