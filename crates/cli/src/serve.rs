//! `quipu serve`: runs a node.

use crate::args::ServeCommand;
use crate::{canary, config, failpoints};

/// Runs until a signal or a fatal error stops the node.
pub(crate) fn run(args: &ServeCommand) -> anyhow::Result<()> {
    let mut config = config::parse(&args.settings)?;
    config.raft.skipped_entries.extend(args.skip_entry.iter().copied());
    let address_file = args.kafka_address_file.clone();
    if address_file.is_some()
        && let Some(listener) = config.listeners.kafka.first_mut()
    {
        listener.may_change_port = listener.advertise.is_none();
    }
    failpoints::arm()?;
    let with_canary = config.clone();
    quipu_server::run(config, move |ready| {
        tracing::info!(seconds = ready.elapsed.as_secs_f64(), "ready");
        if let Some(path) = address_file {
            let address = ready.kafka.first().map(ToString::to_string).unwrap_or_default();
            if let Err(error) = std::fs::write(&path, format!("{address}\n")) {
                tracing::warn!(%error, path = %path.display(), "cannot write the Kafka address");
            }
        }
        canary::start(&with_canary);
    })
}
