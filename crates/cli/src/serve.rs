//! `quipu serve`: runs a node.

use crate::args::ServeCommand;
use crate::{canary, config, failpoints};

/// Runs until a signal or a fatal error stops the node.
pub(crate) fn run(args: &ServeCommand) -> anyhow::Result<()> {
    let mut config = config::parse(&args.settings)?;
    config.raft.skipped_entries.extend(args.skip_entry.iter().copied());
    failpoints::arm()?;
    let with_canary = config.clone();
    quipu_server::run(config, move |ready| {
        tracing::info!(seconds = ready.elapsed.as_secs_f64(), "ready");
        canary::start(&with_canary);
    })
}
