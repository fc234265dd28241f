//! Finding offsets.

use bytes::Bytes;
use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{FoundOffset, ListOffsetsError, OffsetQuery, OffsetSpec};
use quipu_proto::v1;
use quipu_proto::v1::offset_query::At;
use quipu_types::{Offset, TimestampMs};

use super::call::{Call, Handled};
use super::refusal::Refusal;
use super::{error_map, validate};

/// Handles a `ListOffsets` request.
pub(super) async fn handle(
    call: Call,
    request: v1::ListOffsetsRequest,
) -> Handled<v1::ListOffsetsResponse> {
    let queries = parse_queries(&request.queries)?;
    let results = call.caller.list_offsets(&queries, call.deadline).await;
    let answers = queries.iter().zip(results).map(|(query, result)| encode_result(query, result));
    Ok(v1::ListOffsetsResponse { answers: answers.collect() })
}

pub(super) fn parse_queries(queries: &[v1::OffsetQuery]) -> Result<Vec<OffsetQuery>, Refusal> {
    validate::count(queries.len(), "queries")?;

    let mut parsed_queries = Vec::with_capacity(queries.len());
    for (index, query) in queries.iter().enumerate() {
        let topic = validate::topic_id(&query.topic_id, || format!("queries[{index}].topic_id"))?;
        let spec = match query.at {
            Some(At::Earliest(v1::Earliest {})) => OffsetSpec::Earliest,
            Some(At::Latest(_) | At::HighWatermark(_)) => OffsetSpec::Latest,
            Some(At::TimestampMs(ms)) => OffsetSpec::At(TimestampMs::new(ms)),
            None => {
                let reason = "set one of earliest, latest, timestamp_ms, high_watermark";
                return Err(Refusal::malformed(format!("queries[{index}].at"), reason));
            }
        };
        let isolation = match query.at {
            Some(At::HighWatermark(_)) => Isolation::Uncommitted,
            _ => Isolation::Committed,
        };

        let partition = validate::partition(query.partition);
        parsed_queries.push(OffsetQuery { topic, partition, at: spec, isolation });
    }
    Ok(parsed_queries)
}

fn encode_result(
    query: &OffsetQuery,
    result: Result<FoundOffset, ListOffsetsError>,
) -> v1::OffsetAnswer {
    let (found, error) = match result {
        Ok(found) => (found, None),
        Err(error) => (FoundOffset::default(), Some(error_map::error(&error))),
    };
    v1::OffsetAnswer {
        topic_id: Bytes::copy_from_slice(&query.topic.to_bytes()),
        partition: query.partition.get(),
        offset: found.offset.map(Offset::get),
        timestamp_ms: found.timestamp.map(TimestampMs::get),
        gaps: v1::OffsetGap::list(&found.gaps),
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_without_a_position_is_refused_with_its_path() {
        let at = Some(At::Latest(v1::Latest {}));
        let query = |at| v1::OffsetQuery { topic_id: Bytes::from(vec![7; 16]), partition: 0, at };
        assert!(parse_queries(&[query(at)]).is_ok());
        let refused =
            parse_queries(&[query(at), query(None)]).expect_err("the query specifies no position");
        assert_eq!(
            refused.to_string(),
            "queries[1].at: set one of earliest, latest, timestamp_ms, high_watermark"
        );
    }
}
