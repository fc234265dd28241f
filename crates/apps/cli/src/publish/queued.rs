//! The flags that need a queue: `--after`, `--at` and `--handled-by`.

use std::sync::Arc;

use quipu_client::queue::{Due, Ticket};
use quipu_client::{Client, NewRecord, TimestampMs, framework};
use quipu_types::queue::Handling;

use crate::args::PubArgs;
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::{output, start_point};

/// A delay that the topic's queues will obey.
pub(super) struct Delay {
    client: Client,
    /// The topic that was checked, which is never an alias.
    pub(super) topic: String,
    metadata: Arc<framework::Topic>,
    /// `--after` starts anew for each line, because the input may be open for a long time.
    due: Due,
}

impl Delay {
    pub(super) async fn of(client: &Client, args: &PubArgs) -> anyhow::Result<Option<Self>> {
        let after = args.after.as_deref().map(start_point::duration).transpose()?;
        let at = args.at.as_deref().map(parse_time).transpose()?;
        let Some(due) = after.map(Due::from).or_else(|| at.map(Due::from)) else { return Ok(None) };

        let metadata = framework::topic(client, &args.topic).await?;
        let topic = metadata.name().to_string();
        client.queues().due_time(&topic, due).await?;
        Ok(Some(Self { client: client.clone(), topic, metadata, due }))
    }

    pub(super) fn attach(&self, record: NewRecord) -> anyhow::Result<(NewRecord, Ticket)> {
        let now = self.client.now();
        let ticket = Ticket::new(&record, self.due.time(now));
        Ok((ticket.spread(ticket.attach(record)?, &self.metadata, now), ticket))
    }
}

/// Reports the ticket of an event whose outcome is unknown, so that it can still be cancelled.
pub(super) fn note_unconfirmed(ticket: &Ticket) {
    output::note(&format!("note: an event may be stored, with the ticket {ticket}"));
}

/// Parses `--at`. The `@` that positions need is optional.
fn parse_time(text: &str) -> anyhow::Result<TimestampMs> {
    let time: jiff::Timestamp = text.trim_start_matches('@').parse().map_err(|_| {
        Failure::usage(format!(
            "--at {text}: expected a time with a zone, such as 2027-01-01T09:00Z"
        ))
    })?;
    Ok(TimestampMs::new(time.as_millisecond()))
}

/// Fails unless the event was handled.
pub(super) fn check_handled(queue: &str, handling: Handling) -> anyhow::Result<()> {
    let (code, what) = match handling {
        Handling::Handled => return Ok(()),
        Handling::NotHandled => (FAILED, "did not handle it; see `quipu dlq list`"),
        Handling::Pending => (UNAVAILABLE, "has not handled it yet; see `quipu queue list`"),
        Handling::Unknown => (UNAVAILABLE, "no longer knows whether it was handled"),
    };
    Err(Failure::with_code(code, format!("the event is stored, but queue {queue} {what}")))
}
