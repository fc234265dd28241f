//! The delay of a published record, and the partition in which its ticket can cancel it.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::queue::{Due, Ticket};
use quipu_client::{NewRecord, RecordHeader, TimestampMs, framework};
use quipu_insight::document::timestamp;
use quipu_types::queue::{DUE_HEADER, TICKET_HEADER, parse_due};

use super::{Call, duration};
use crate::exchange::Exchange;
use crate::problem::{Problem, Result};

/// The request header with a ticket that the caller has drawn.
pub(super) const DELAY_TICKET: &str = "delay-ticket";
const DELAY_TICKET_IS_NEW: &str = "delay-ticket-is-new";

pub(super) fn due(exchange: &Exchange) -> Result<Option<Due>> {
    let query = &exchange.query;
    if exchange.header("quipu-due").is_some() {
        return Err(Problem::invalid("quipu-due", "use ?after=10m or ?at=2027-01-01T09:00Z"));
    }
    match (query.one::<String>("after")?, query.one::<String>("at")?) {
        (None, None) => Ok(None),
        (Some(after), None) => Ok(Some(duration("after", &after)?.into())),
        (None, Some(at)) => {
            let why = "use a time such as 2027-01-01T09:00Z, and write + as %2B";
            Ok(Some(timestamp(&at).ok_or_else(|| Problem::invalid("at", why))?.into()))
        }
        (Some(_), Some(_)) => Err(Problem::invalid("at", "`after` is also given: remove one")),
    }
}

pub(super) fn given_ticket(exchange: &Exchange, due: Option<Due>) -> Result<Option<Ticket>> {
    let Some(text) = exchange.header(DELAY_TICKET) else { return Ok(None) };
    if due.is_some() {
        return Err(Problem::invalid(DELAY_TICKET, "it has the due time: remove `after` or `at`"));
    }
    text.parse::<Ticket>().map(Some).map_err(|error| Problem::invalid(DELAY_TICKET, error))
}

fn is_ticket_new(exchange: &Exchange) -> Result<bool> {
    let Some(text) = exchange.header(DELAY_TICKET_IS_NEW) else { return Ok(false) };
    text.parse().map_err(|_| Problem::invalid(DELAY_TICKET_IS_NEW, "use `true` or `false`"))
}

/// The last due time of these records, if it is in the future. The leader rejects invalid ones.
pub(super) fn last_due(call: &Call, records: &[NewRecord]) -> Option<TimestampMs> {
    records.iter().filter_map(due_of).max().filter(|due| *due > call.session.client.now())
}

/// Sends a record with a ticket to the partition that the ticket names. The ticket was drawn for
/// `given_key`, which is the key before its schema encoded it.
pub(super) async fn place(
    call: &Call,
    mut record: NewRecord,
    given_key: Option<Bytes>,
) -> Result<NewRecord> {
    let (Some(due), Some(hash)) = (due_of(&record), header(&record, TICKET_HEADER)) else {
        return Ok(record);
    };
    let is_key_encoded = record.key != given_key;
    // Only the caller may know the secret. This ticket has another one, but the same place.
    let key = given_key.unwrap_or_else(|| hash.clone());
    let ticket = Ticket::new(&NewRecord::new(call.name.as_str(), "").key(key), due);

    let client = &call.session.client;
    if is_ticket_new(&call.exchange)? {
        let topic = framework::topic(client, &call.name).await?;
        record = ticket.spread(record, &topic, client.now());
    }
    if is_key_encoded && record.partition.is_none() {
        let topic = framework::topic(client, &call.name).await?;
        record.topic = Arc::clone(&topic.name);
        record.partition = Some(ticket.partition(topic.partitions_first));
    }
    Ok(record)
}

fn due_of(record: &NewRecord) -> Option<TimestampMs> {
    parse_due(header(record, DUE_HEADER)?)
}

fn header<'r>(record: &'r NewRecord, key: &str) -> Option<&'r Bytes> {
    record.headers.iter().find(|it| it.key() == key).and_then(RecordHeader::value)
}
