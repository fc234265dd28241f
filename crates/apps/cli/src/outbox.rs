//! `quipu outbox`.

use quipu_client::framework::cluster_replaced;
use quipu_outbox::{Database, DatabaseError, SCHEMA, SERVICE};

use crate::args::{Global, OutboxVerb};
use crate::exit::{self, Failure};
use crate::{connect, context, output, start_point};

/// Runs `quipu outbox`.
pub fn run(global: &Global, verb: OutboxVerb) -> anyhow::Result<()> {
    let OutboxVerb::Run { postgres, timeout } = verb else {
        return output::lines(SCHEMA.trim_end());
    };
    let timeout_duration = start_point::duration(&timeout)?;
    if !(3..=3600).contains(&timeout_duration.as_secs()) {
        return Err(Failure::usage(format!("--timeout is {timeout}; it must be 3s to 1h")));
    }

    let database = Database::new(&postgres, timeout_duration).map_err(with_exit_code)?;
    connect::block_on(Box::pin(async {
        let client = context::target(global)?.builder(SERVICE).connect().await?;
        let relaying = Box::pin(quipu_outbox::run(&client, &database, quipu_client::stop_signal()));
        tokio::select! {
            outcome = relaying => outcome.map_err(with_exit_code),
            error = cluster_replaced(&client) => Err(error.into()),
        }
    }))
}

fn with_exit_code(error: DatabaseError) -> anyhow::Error {
    let code = match error {
        DatabaseError::Url(_) | DatabaseError::File(_) => exit::USAGE,
        DatabaseError::NoTable => exit::NOT_FOUND,
        DatabaseError::Denied(_) => exit::DENIED,
        DatabaseError::Connection(_) => exit::UNAVAILABLE,
        DatabaseError::Statement(_) => exit::FAILED,
    };
    Failure::with_code(code, error.to_string())
}
