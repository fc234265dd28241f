//! The requests on consumer groups. The group protocol itself is in [`quipu_groups::classic`].

mod delete;
mod describe;
mod find_coordinator;
mod membership;
mod offsets;

use quipu_groups::GroupError;
use quipu_groups::classic::{MemberIds, Rejection};
use quipu_kafka_wire::KafkaError;

use super::call::Call;

pub(super) use delete::{delete_groups, offset_delete};
pub(super) use describe::{describe_groups, list_groups};
pub(super) use find_coordinator::find_coordinator;
pub(super) use membership::{heartbeat, join_group, leave_group, sync_group};
pub(super) use offsets::{
    commit_with, existing_partition, look_up_topics, offset_commit, offset_fetch,
};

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
        _ => None,
    };

    // Most group responses have no field for the error's message, so it is logged.
    tracing::debug!(api = call.api.name(), client = call.client_id, %error, "rejected a request");
    let general_code = call.record_error(error);
    specific_code.unwrap_or(general_code)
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
