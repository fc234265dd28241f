//! `quipu outbox`.

use std::sync::Arc;

use quipu_client::framework::cluster_replaced;
use quipu_events::ServiceState;
pub use quipu_outbox::describe_metrics;
use quipu_outbox::{Database, DatabaseError, SCHEMA, SERVICE};
use tokio::sync::watch;

use crate::args::{Global, OutboxVerb};
use crate::exit::{self, Failure};
use crate::{connect, context, output, recorder, start_point};

/// Runs `quipu outbox`.
pub fn run(global: &Global, verb: OutboxVerb) -> anyhow::Result<()> {
    let OutboxVerb::Run { postgres, timeout, metrics } = verb else {
        return output::lines(SCHEMA.trim_end());
    };
    let timeout_duration = start_point::duration(&timeout)?;
    if !(3..=3600).contains(&timeout_duration.as_secs()) {
        return Err(Failure::usage(format!("--timeout is {timeout}; it must be 3s to 1h")));
    }

    let database = Database::new(&postgres, timeout_duration).map_err(with_exit_code)?;
    let prometheus = recorder::install()?;
    connect::start_log(connect::LogFormat::Timestamped);
    connect::block_on(Box::pin(async {
        let listener = recorder::listen(metrics).await?;
        let client = context::target(global)?.builder(SERVICE).connect().await?;
        let (state, probed_state) = watch::channel(ServiceState::Starting);
        let stop = quipu_client::stop_signal();
        let relaying = Box::pin(quipu_outbox::run(&client, &database, &state, stop));

        let scraped_metrics = prometheus.clone();
        let probe = move || *probed_state.borrow();
        let render = Arc::new(move || scraped_metrics.render());
        tokio::select! {
            outcome = relaying => outcome.map_err(with_exit_code),
            error = cluster_replaced(&client) => Err(error.into()),
            never = quipu_events::serve_health(listener, probe, Some(render)) => match never {},
            never = recorder::upkeep(&prometheus) => match never {},
        }
    }))
}

fn with_exit_code(error: DatabaseError) -> anyhow::Error {
    let code = match error {
        DatabaseError::Url(_) | DatabaseError::File(_) | DatabaseError::StatementPooling => {
            exit::USAGE
        }
        DatabaseError::NoTable => exit::NOT_FOUND,
        DatabaseError::Denied(_) => exit::DENIED,
        DatabaseError::Connection(_) => exit::UNAVAILABLE,
        DatabaseError::Statement(_) | DatabaseError::LeaseLost => exit::FAILED,
    };
    Failure::with_code(code, error.to_string())
}
