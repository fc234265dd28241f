//! Finding events by their ids.

use quipu_proto::v1;
use quipu_proto::v1::search_request::Key;
use quipu_search::{FoundEvent, ID_BYTES_MAX, SearchCommand, SearchKey};
use quipu_types::{Offset, PartitionId, TimestampMs};

use super::call::{Call, Handled};
use super::refusal::Refusal;
use super::validate;

/// Handles a `Search` request.
pub(super) async fn handle(call: Call, request: v1::SearchRequest) -> Handled<v1::SearchResponse> {
    let page = call.caller.search(parse_command(request)?, call.deadline).await?;
    Ok(v1::SearchResponse {
        events: page.events.into_iter().map(encode_event).collect(),
        start_offset: page.start.get(),
        next_offset: page.next.get(),
        end_offset: page.end.get(),
        records_read: page.records_read,
        undecodable_batches: page.undecodable_batches,
        hidden_offsets: page.hidden_offsets,
        error: None,
    })
}

fn parse_command(request: v1::SearchRequest) -> Result<SearchCommand, Refusal> {
    let topic = validate::topic_id(&request.topic_id, || "topic_id".to_owned())?;
    let (field, key) = match request.key {
        Some(Key::EventId(id)) => ("event_id", SearchKey::EventId(id)),
        Some(Key::CorrelationId(id)) => ("correlation_id", SearchKey::CorrelationId(id)),
        None => return Err(Refusal::malformed("key", "set one of event_id, correlation_id")),
    };
    if key.text().is_empty() {
        return Err(Refusal::malformed(field, format!("an id has 1 to {ID_BYTES_MAX} bytes")));
    }
    validate::at_most(key.text().len(), ID_BYTES_MAX, field)?;

    Ok(SearchCommand {
        partition: PartitionId::new(topic, validate::partition(request.partition)),
        key,
        since: request.since_ms.map(TimestampMs::new),
        from: Offset::new(request.from_offset),
        end: request.end_offset.map(Offset::new),
    })
}

fn encode_event(event: FoundEvent) -> v1::FoundEvent {
    v1::FoundEvent {
        offset: event.offset.get(),
        timestamp_ms: event.timestamp.get(),
        id: event.id,
        correlation_id: event.correlation_id,
        causation_id: event.causation_id,
        source: event.source,
        event_type: event.event_type,
        headers: event.headers.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_needs_an_id_of_1_to_512_bytes() {
        let error = |key| {
            let request = v1::SearchRequest { topic_id: vec![7; 16].into(), key, ..<_>::default() };
            parse_command(request).err().map(|refusal| refusal.to_string()).unwrap_or_default()
        };
        assert_eq!(error(Some(Key::EventId("x".repeat(512)))), "");
        assert_eq!(error(None), "key: set one of event_id, correlation_id");
        assert_eq!(error(Some(Key::EventId(String::new()))), "event_id: an id has 1 to 512 bytes");
        assert_eq!(
            error(Some(Key::CorrelationId("x".repeat(513)))),
            "correlation_id: 513 is above the limit of 512"
        );
    }
}
