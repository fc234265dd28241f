//! `quipu serve`: runs a node.

use std::path::Path;

use quipu_cli::args::ServeCommand;
use quipu_cli::exit::{Failure, code_of};
use quipu_server::Ready;

use crate::{canary, config, gateway};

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
    let url_file = args.schema_registry_url_file.clone();
    if let Some(listener) = &mut config.listeners.schema_registry {
        listener.may_change_port = url_file.is_some();
    }
    let settings = config.clone();
    let log = config.log.clone();
    let ended =
        quipu_server::run(config, move |Ready { elapsed, kafka, schema_registry, listeners }| {
            let url = schema_registry.map(|port| gateway::start(&settings, port, &listeners));
            tracing::info!(seconds = elapsed.as_secs_f64(), "ready");
            // `quipu local` waits for the Kafka address, so that file is written last.
            write_address(url_file.as_deref(), url);
            write_address(address_file.as_deref(), kafka.first().map(ToString::to_string));
            canary::start(&settings);
        });
    ended.map_err(|error| {
        let is_logged = quipu_server::telemetry::log_fatal(&log, &error);
        if is_logged { Failure::with_code(code_of(&error), "") } else { error }
    })
}

/// Writes one line, which is empty if the port is closed.
fn write_address(path: Option<&Path>, address: Option<String>) {
    let Some(path) = path else { return };
    if let Err(error) = std::fs::write(path, format!("{}\n", address.unwrap_or_default())) {
        tracing::warn!(%error, path = %path.display(), "cannot write the address of a port");
    }
}
