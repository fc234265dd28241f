//! FindCoordinator: the node to which a client sends the requests of a group or of a
//! transactional id.

use quipu_broker::OperationError;
use quipu_groups::GroupError;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use quipu_types::{ErrorCode, NodeId};

use crate::kafka::call::{Call, broker_id, in_order};

/// The key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// The first version with a list of keys (KIP-699).
const BATCHED: i16 = 4;

pub(in crate::kafka) async fn find_coordinator(
    call: &Call<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let find = |key| find(call, request.key_type, key);
    if call.version >= BATCHED {
        let coordinators = in_order(request.coordinator_keys.into_iter().map(find)).await;
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        find(request.key).await;
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

async fn find(call: &Call<'_>, key_type: i8, key: String) -> Coordinator {
    let found = match key_type {
        GROUP => at_node(call, call.caller.find_coordinator(&key).await)
            .map_err(|error| (call.fail(&error), error.to_string())),
        TRANSACTION => at_node(call, call.caller.find_transaction_coordinator(&key).await)
            .map_err(|error| (transaction_error(call, &error), error.to_string())),
        _ => Err((call.fail_with(ErrorCode::Malformed), format!("unknown key type {key_type}"))),
    };

    match found {
        Ok(found) => Coordinator { key, ..found },
        Err((error_code, message)) => {
            let host = String::new();
            let error_message = Some(message);
            Coordinator { key, node_id: -1, host, port: -1, error_code, error_message }
        }
    }
}

/// librdkafka, which uses the older versions, retries every error except a denial. The Java client
/// shows the message of every error except a denial.
fn transaction_error(call: &Call<'_>, error: &GroupError) -> KafkaError {
    let code = call.fail(error);
    let is_final = code == KafkaError::InvalidRequest && call.version < BATCHED;
    if is_final || error.code() == ErrorCode::Denied {
        return KafkaError::TransactionalIdAuthorizationFailed;
    }
    code
}

fn at_node(call: &Call<'_>, node: Result<NodeId, GroupError>) -> Result<Coordinator, GroupError> {
    let node = node?;
    let address = call.address_of(node).ok_or(GroupError::NotCoordinator { leader: Some(node) })?;
    Ok(Coordinator {
        node_id: broker_id(node),
        host: address.host.clone(),
        port: i32::from(address.port),
        error_code: KafkaError::None,
        ..Default::default()
    })
}
