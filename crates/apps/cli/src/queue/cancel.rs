//! `quipu queue cancel`: withdraws delayed events, by ticket or by position.

use quipu_client::queue::{Queues, Span, Ticket};

use crate::confirm::confirm;
use crate::exit::Failure;
use crate::{output, start_point};

pub(super) async fn run(queues: &Queues, text: &str, yes: bool) -> anyhow::Result<()> {
    // No ticket has a slash.
    let Some((topic, span)) = text.split_once('/') else {
        return cancel_ticket(queues, text).await;
    };
    let Span { partition, offsets } = span.parse::<Span>().map_err(|error| {
        Failure::usage(format!("expected a ticket, or a position such as fees/0@42: {error}"))
    })?;

    if offsets.end - offsets.start == 1 {
        queues.cancel_range(topic, partition, offsets).await?;
        output::note(&format!("{text} is cancelled"));
        return Ok(());
    }

    confirm(topic, yes, &format!("cancels every delayed event in {text}, in all queues"))?;
    let count = queues.cancel_range(topic, partition, offsets).await?;
    output::note(&format!("cancelled {} in {text}", output::counted(count, "delayed event")));
    Ok(())
}

async fn cancel_ticket(queues: &Queues, text: &str) -> anyhow::Result<()> {
    let ticket = text.parse::<Ticket>().map_err(|error| Failure::usage(error.to_string()))?;
    queues.cancel(&ticket).await?;

    let due = start_point::time(ticket.due());
    output::note(&format!("the event of {} that was due at {due} is cancelled", ticket.topic));
    Ok(())
}
