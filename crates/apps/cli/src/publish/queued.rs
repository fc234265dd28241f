//! The flags that need a queue: `--after`, `--at` and `--handled-by`.

use std::time::Duration;

use quipu_client::queue::{Due, Ticket};
use quipu_client::{Client, Receipt, RecordHeader, TimestampMs, framework};
use quipu_types::TopicId;
use quipu_types::queue::{DUE_HEADER, Handling};

use crate::args::PubArgs;
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::start_point;

/// A delay that the topic's queues will obey.
pub(super) struct Delay {
    client: Client,
    /// The topic that was checked, which is never an alias.
    pub(super) topic: String,
    topic_id: TopicId,
    /// `--after`. It starts anew for each line, because the input may be open for a long time.
    after: Option<Duration>,
    /// The header for `--at`.
    fixed_header: RecordHeader,
}

impl Delay {
    pub(super) async fn of(client: &Client, args: &PubArgs) -> anyhow::Result<Option<Self>> {
        let after = args.after.as_deref().map(start_point::duration).transpose()?;
        let at = args.at.as_deref().map(parse_time).transpose()?;
        let Some(due) = after.map(Due::from).or_else(|| at.map(Due::from)) else { return Ok(None) };

        let topic = framework::topic(client, &args.topic).await?;
        let topic_id = topic.id;
        let topic = topic.name().to_string();
        let fixed_header = client.queues().due_header(&topic, due).await?;
        Ok(Some(Self { client: client.clone(), topic, topic_id, after, fixed_header }))
    }

    pub(super) fn header(&self) -> RecordHeader {
        let Some(after) = self.after else { return self.fixed_header.clone() };
        // The time is rounded up, so that the event is never due early.
        let due_ms = u128::from(self.client.now().get().unsigned_abs()) + after.as_millis() + 1;
        RecordHeader::new(DUE_HEADER, Some(due_ms.to_string().into()))
    }

    pub(super) fn ticket(&self, receipt: &Receipt) -> Option<Ticket> {
        let topic = receipt.topic.clone();
        let partition = receipt.partition;
        Some(Ticket { topic, topic_id: self.topic_id, partition, offset: receipt.offset? })
    }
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
