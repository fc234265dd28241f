//! `quipu serve`: runs a node.

use std::path::Path;

use quipu_cli::args::ServeCommand;
use quipu_cli::exit::{Failure, code_of};
use quipu_server::Ready;

use crate::{bucket, canary, config, gateway};

/// Runs until a signal or a fatal error stops the node.
pub(crate) fn run(args: &ServeCommand) -> anyhow::Result<()> {
    let mut config = config::parse(&args.settings)?;
    config.raft.skipped_entries.extend(args.skip_entry.iter().copied());

    let dir = args.address_dir.clone();
    let listeners = &mut config.listeners;
    if let Some(listener) = listeners.kafka.first_mut() {
        listener.may_change_port = dir.is_some() && listener.advertise.is_none();
    }
    for listener in listeners.schema_registry.iter_mut().chain(&mut listeners.http) {
        listener.may_change_port = dir.is_some();
    }

    let settings = config.clone();
    let log = config.log.clone();
    let bucket = bucket::of(&config)?;
    let outcome = quipu_server::run(config, bucket, move |ready| {
        let Ready { elapsed, cluster, node, kafka, schema_registry, http, listeners, .. } = ready;
        let schemas =
            schema_registry.map(|port| gateway::start_registry(&settings, port, &listeners));
        let console = http.map(|port| {
            gateway::start_http(&settings, gateway::Mode::Serve, cluster, port, &listeners)
        });
        tracing::info!(seconds = elapsed.as_secs_f64(), console, "ready");
        if let Some(dir) = dir {
            write_address(&dir.join("schema-registry"), schemas);
            write_address(&dir.join("http"), console);
            // `quipu local` waits for the Kafka address, so that file is written last.
            write_address(&dir.join("kafka"), kafka.first().map(ToString::to_string));
        }

        canary::start(&settings, node);
    });

    outcome.map_err(|error| {
        let is_logged = quipu_server::telemetry::log_fatal(&log, &error);
        if is_logged { Failure::silent(code_of(&error)) } else { error }
    })
}

/// Writes one line, which is empty if the port is closed.
fn write_address(path: &Path, address: Option<String>) {
    if let Err(error) = std::fs::write(path, format!("{}\n", address.unwrap_or_default())) {
        tracing::warn!(%error, path = %path.display(), "cannot write the address of a port");
    }
}
