//! `quipu outbox`.

use std::time::Duration;

use quipu_client::framework::{cluster_replaced, wall};
use quipu_client::{Client, TimestampMs};
use quipu_events::ServiceState;
pub use quipu_outbox::describe_metrics;
use quipu_outbox::{Database, DatabaseError, SCHEMA, SERVICE};
use tokio::sync::watch;

use crate::args::{Global, OutboxVerb};
use crate::component::Component;
use crate::confirm::confirm;
use crate::exit::{self, Failure};
use crate::{connect, output, start_point};

const REPUBLISH_EFFECT: &str = "publishes the rows again, even if you have erased or cancelled \
                                their events, unless you first delete those rows from \
                                quipu_outbox_published";

/// Runs `quipu outbox`.
pub fn run(global: &Global, verb: OutboxVerb) -> anyhow::Result<()> {
    match verb {
        OutboxVerb::Schema => output::lines(SCHEMA.trim_end()),
        OutboxVerb::Run { postgres, timeout, keep, component } => {
            let database = parse_database(&postgres, &timeout)?;
            let keep = start_point::duration(&keep)?;
            let component = Component::new("outbox", SERVICE, &component)?;
            quipu_outbox::register_metrics();
            connect::start_log(connect::LogFormat::Timestamped);
            component.run(global, async |client: Client| {
                relay(&component, &client, &database, keep).await
            })
        }
        OutboxVerb::Republish { postgres, since, topics, timeout, yes } => {
            let database = parse_database(&postgres, &timeout)?;
            let since = start_point::since(&since, wall())?;
            confirm("republish", yes, REPUBLISH_EFFECT)?;
            connect::block_on(Box::pin(republish(&database, since, &topics)))
        }
    }
}

fn parse_database(url: &str, timeout: &str) -> anyhow::Result<Database> {
    let timeout_duration = start_point::duration(timeout)?;
    if !(3..=3600).contains(&timeout_duration.as_secs()) {
        return Err(Failure::usage(format!("--timeout is {timeout}; it must be 3s to 1h")));
    }
    Database::new(url, timeout_duration).map_err(with_exit_code)
}

/// Without `since`, it selects all rows that are kept.
async fn republish(
    database: &Database,
    since: Option<TimestampMs>,
    topics: &[String],
) -> anyhow::Result<()> {
    let start = since.unwrap_or_else(|| TimestampMs::new(0));
    let moved = quipu_outbox::republish(database, start, topics).await.map_err(with_exit_code)?;
    let rows = output::counted(moved.rows, "row");
    output::line(&format!("moved {rows} back to quipu_outbox, for the next relay to publish"))?;

    if let (Some(since), Some(pruned_until)) = (since, moved.pruned_until)
        && since <= pruned_until
    {
        return Err(Failure::incomplete(&format!(
            "the rows that were published until {} are no longer kept, so publish their events \
             from your own records",
            start_point::time(pruned_until)
        )));
    }
    Ok(())
}

async fn relay(
    component: &Component<'_>,
    client: &Client,
    database: &Database,
    keep: Duration,
) -> anyhow::Result<()> {
    let (state, observed) = watch::channel(ServiceState::Starting);
    component.observe(move || *observed.borrow());

    let stop = component.stop_requested();
    let relaying = Box::pin(quipu_outbox::run(client, database, keep, &state, stop));
    tokio::select! {
        outcome = relaying => outcome.map_err(with_exit_code),
        error = cluster_replaced(client) => Err(error.into()),
    }
}

fn with_exit_code(error: DatabaseError) -> anyhow::Error {
    let code = match error {
        DatabaseError::Url(_) | DatabaseError::File(_) | DatabaseError::StatementPooling => {
            exit::USAGE
        }
        DatabaseError::NoTable => exit::NOT_FOUND,
        DatabaseError::ClusterChanged { .. } | DatabaseError::RelayActive => exit::CONFLICT,
        DatabaseError::Denied(_) => exit::DENIED,
        DatabaseError::Connection(_) => exit::UNAVAILABLE,
        DatabaseError::Statement(_) | DatabaseError::LeaseLost => exit::FAILED,
    };
    Failure::with_code(code, error.to_string())
}
