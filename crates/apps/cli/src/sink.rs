//! `quipu sink`.

use std::fs::File;
use std::io::{Read as _, read_to_string};
use std::sync::Arc;

pub use quipu_sinks::describe_metrics;
use quipu_sinks::{CONFIG_BYTES_MAX, Cause, Config, Error, Sinks};

use crate::args::{Global, SinkVerb};
use crate::exit::Failure;
use crate::{connect, context, recorder};

/// Runs `quipu sink`.
pub fn run(global: &Global, SinkVerb::Run { file, metrics }: SinkVerb) -> anyhow::Result<()> {
    let text = File::open(&file)
        .and_then(|it| read_to_string(it.take(CONFIG_BYTES_MAX as u64 + 1)))
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    let config =
        Config::parse(&text).map_err(|why| Failure::usage(format!("{}: {why}", file.display())))?;

    let prometheus = recorder::install()?;
    connect::block_on(Box::pin(async {
        let listener = recorder::listen(metrics).await?;
        let client = context::target(global)?.builder("quipu-sink").connect().await?;
        let sinks = Arc::new(Sinks::new(&client, config)?);

        let probed_sinks = Arc::clone(&sinks);
        let scraped_metrics = prometheus.clone();
        let state = move || probed_sinks.state();
        let render = Arc::new(move || scraped_metrics.render());
        tokio::select! {
            result = sinks.run(quipu_client::stop_signal()) => result.map_err(with_exit_code),
            never = quipu_events::serve_health(listener, state, Some(render)) => match never {},
            never = recorder::upkeep(&prometheus) => match never {},
        }
    }))
}

/// Keeps the exit code of the cause.
fn with_exit_code(error: Error) -> anyhow::Error {
    let sink = error.to_string();
    let cause = match error.cause {
        cause @ Cause::Setting { .. } => Failure::usage(cause.to_string()),
        Cause::Cluster(cause) | Cause::TargetReplaced(cause) => cause.into(),
        Cause::Objects(cause) => cause.into(),
    };
    cause.context(sink)
}
