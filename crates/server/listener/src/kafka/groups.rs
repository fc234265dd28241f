//! The requests on consumer groups. The two group protocols are in [`quipu_groups::classic`] and
//! [`quipu_groups::heartbeat`].

mod consumer;
mod delete;
mod describe;
mod find_coordinator;
mod membership;
mod offsets;

use quipu_groups::classic::{MemberIds, Rejection};
use quipu_groups::heartbeat::HeartbeatError;
use quipu_groups::{GroupError, Refusal};
use quipu_kafka_wire::KafkaError;

use super::call::Call;

pub(super) use consumer::{consumer_group_describe, consumer_group_heartbeat};
pub(super) use delete::{delete_groups, offset_delete};
pub(super) use describe::{describe_groups, list_groups};
pub(super) use find_coordinator::find_coordinator;
pub(super) use membership::{heartbeat, join_group, leave_group, sync_group};
pub(super) use offsets::{
    commit_with, existing_partition, look_up_topics, offset_commit, offset_fetch,
};

/// The first version of OffsetCommit and OffsetFetch whose clients know member epochs (KIP-848).
const OFFSETS_WITH_MEMBER_EPOCH: i16 = 9;

/// The wire code of an error. Kafka distinguishes some errors more finely than Quipu's codes do.
#[expect(clippy::wildcard_enum_match_arm, reason = "`error_map` covers all other errors")]
pub(super) fn error_code(call: &Call<'_>, error: &GroupError) -> KafkaError {
    let specific_code = match error {
        // `MemberIdRequired` and `RebalanceInProgress` are ordinary steps of a rebalance, and do
        // not count as failed requests.
        GroupError::Classic(Rejection::MemberIdRequired { .. }) => {
            return KafkaError::MemberIdRequired;
        }
        GroupError::Classic(Rejection::RebalanceInProgress) => {
            return KafkaError::RebalanceInProgress;
        }
        GroupError::Classic(Rejection::InvalidSessionTimeout { .. }) => {
            Some(KafkaError::InvalidSessionTimeout)
        }
        GroupError::Classic(Rejection::InconsistentProtocol { .. })
        | GroupError::OtherProtocol { .. } => Some(KafkaError::InconsistentGroupProtocol),
        GroupError::Subscribed { .. } => Some(KafkaError::GroupSubscribedToTopic),
        GroupError::WaitsForProtocol { .. } => Some(KafkaError::CoordinatorLoadInProgress),
        GroupError::Refused(Refusal::InstanceInUse { .. }) => {
            Some(KafkaError::UnreleasedInstanceId)
        }
        GroupError::Heartbeat(HeartbeatError::UnknownAssignor(_)) => {
            Some(KafkaError::UnsupportedAssignor)
        }
        GroupError::Heartbeat(HeartbeatError::InvalidRegex(_)) => {
            Some(KafkaError::InvalidRegularExpression)
        }
        GroupError::Heartbeat(HeartbeatError::StaleEpoch)
            if call.version >= OFFSETS_WITH_MEMBER_EPOCH =>
        {
            Some(KafkaError::StaleMemberEpoch)
        }
        _ => None,
    };

    // Most group responses have no field for the error's message, so it is logged.
    tracing::debug!(api = call.api.name(), client = call.client_id, %error, "rejected a request");
    let general_code = call.record_error(error);
    specific_code.filter(|code| call.api.errors().contains(code)).unwrap_or(general_code)
}

/// The wire code of a result.
fn result_code(call: &Call<'_>, result: Result<(), GroupError>) -> KafkaError {
    match result {
        Ok(()) => KafkaError::None,
        Err(error) => error_code(call, &error),
    }
}

/// The ids in a request. An empty instance id counts as none, or else all clients that write an
/// empty string for an unset option would fence each other.
fn member_ids(member: String, instance: Option<String>) -> MemberIds {
    MemberIds { member, instance: instance.filter(|instance| !instance.is_empty()) }
}
