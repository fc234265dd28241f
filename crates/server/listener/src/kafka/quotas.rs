//! Quotas on the Kafka port (KIP-219). A response reports how long the client should wait, and the
//! connection is muted: its next request is not read beyond its first 64 KiB until the quota allows.

use std::time::Duration;

use quipu_broker::Caller;
use quipu_broker::caller::Usage;
use quipu_broker::quotas::Throttled;
use quipu_kafka_wire::api::FetchResponse;
use quipu_kafka_wire::{ApiKey, Response};

use super::frame::StartedFrame;

/// How long a Fetch may wait for a quota before it gets an empty response. Some clients send their
/// heartbeats over the same connection.
const FETCH_QUOTA_TIMEOUT: Duration = Duration::from_secs(1);
/// How long any other request may wait before its connection is closed. Clients abandon a request
/// after 30 s, and a request that they have abandoned must not use their quota.
const MUTE_MAX: Duration = Duration::from_secs(20);

/// What a request with a frame of `bytes` is charged to. `None` for logins, and for the requests that
/// a consumer needs to keep its place in its group or a producer to finish its transaction.
fn usage(api: ApiKey, bytes: usize) -> Option<Usage> {
    use ApiKey as A;
    match api {
        A::Produce => Some(Usage::Publish(bytes)),
        A::Fetch => Some(Usage::Fetch),
        A::ApiVersions
        | A::SaslHandshake
        | A::SaslAuthenticate
        | A::Metadata
        | A::FindCoordinator
        | A::JoinGroup
        | A::SyncGroup
        | A::Heartbeat
        | A::ConsumerGroupHeartbeat
        | A::LeaveGroup
        | A::OffsetCommit
        | A::OffsetFetch
        | A::TxnOffsetCommit
        | A::EndTxn => None,
        A::ListOffsets
        | A::OffsetForLeaderEpoch
        | A::InitProducerId
        | A::AddPartitionsToTxn
        | A::AddOffsetsToTxn
        | A::ListTransactions
        | A::DescribeTransactions
        | A::DescribeProducers
        | A::CreateTopics
        | A::DeleteTopics
        | A::CreatePartitions
        | A::DeleteRecords
        | A::DescribeConfigs
        | A::AlterConfigs
        | A::IncrementalAlterConfigs
        | A::DescribeLogDirs
        | A::DescribeCluster
        | A::DescribeAcls
        | A::ElectLeaders
        | A::UnregisterBroker
        | A::ListPartitionReassignments
        | A::ListGroups
        | A::DescribeGroups
        | A::ConsumerGroupDescribe
        | A::DeleteGroups
        | A::OffsetDelete => Some(Usage::Other),
    }
}

/// Waits until the caller's quotas admit a request. Returns the response to a Fetch that they do not
/// admit. Clients accept an empty response if it has a throttle time.
pub(super) async fn admit(
    caller: &Caller,
    frame: &StartedFrame,
) -> Result<Option<FetchResponse>, Throttled> {
    let Some(usage) = usage(frame.api(), frame.length()) else { return Ok(None) };
    if !caller.has_quotas() {
        return Ok(None);
    }

    if usage != Usage::Fetch {
        // A timeout would close the connection. With `acks=0`, the client does not resend the
        // batches that this drops, so those requests wait without a limit.
        let timeout = if frame.is_unacknowledged() { Duration::MAX } else { MUTE_MAX };
        caller.throttle(usage, timeout).await?;
        return Ok(None);
    }

    match caller.throttle(usage, FETCH_QUOTA_TIMEOUT).await {
        Ok(()) => Ok(None),
        Err(Throttled { pause, .. }) => {
            Ok(Some(FetchResponse { throttle_time_ms: millis(pause), ..Default::default() }))
        }
    }
}

/// Sets the throttle time of a response.
pub(super) fn with_throttle_time(caller: &Caller, api: ApiKey, mut response: Response) -> Response {
    // Nothing is charged here, so the size of the request does not matter.
    let Some(usage) = usage(api, 0) else { return response };
    let pause = caller.quota_pause(usage);

    macro_rules! set_throttle_time {
        ($($api:ident)+) => {
            $(if let Response::$api(body) = &mut response {
                body.throttle_time_ms = millis(pause);
            })+
        };
    }

    if !pause.is_zero() {
        set_throttle_time! {
            Produce Fetch ListOffsets InitProducerId CreateTopics DeleteTopics CreatePartitions
            DeleteRecords DescribeConfigs AlterConfigs IncrementalAlterConfigs DescribeLogDirs
            OffsetForLeaderEpoch AddPartitionsToTxn AddOffsetsToTxn ListTransactions
            DescribeProducers DescribeAcls ElectLeaders ListPartitionReassignments UnregisterBroker
            DescribeCluster ListGroups DescribeGroups DeleteGroups OffsetDelete DescribeTransactions
            ConsumerGroupDescribe
        }
    }
    response
}

fn millis(pause: Duration) -> i32 {
    i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
}
