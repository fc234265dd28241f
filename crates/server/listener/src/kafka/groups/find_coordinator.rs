//! FindCoordinator: the node to which a client sends the requests of a group or of a
//! transactional id.

use quipu_broker::OperationError;
use quipu_groups::GroupError;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use quipu_types::{ErrorCode, NodeId};

use crate::kafka::call::{Call, Failure, NO_NODE, broker_id, run_concurrently};

/// The key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// The first version with a list of keys (KIP-699).
const BATCHED_VERSION: i16 = 4;
const NO_PORT: i32 = -1;

pub(in crate::kafka) async fn find_coordinator(
    call: &Call<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let find_key = |key| find(call, request.key_type, key);
    if call.version >= BATCHED_VERSION {
        let coordinators =
            run_concurrently(request.coordinator_keys.into_iter().map(find_key)).await;
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        find_key(request.key).await;
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

async fn find(call: &Call<'_>, key_type: i8, key: String) -> Coordinator {
    let result = match key_type {
        GROUP => {
            let node = call.caller.find_coordinator(&key).await;
            encode_coordinator(call, node).map_err(|error| Failure {
                code: call.record_error(&error),
                message: error.to_string(),
            })
        }
        TRANSACTION => {
            let node = call.caller.find_transaction_coordinator(&key).await;
            encode_coordinator(call, node).map_err(|error| Failure {
                code: transaction_error(call, &error),
                message: error.to_string(),
            })
        }
        _ => Err(call.reject(ErrorCode::Malformed, format!("unknown key type {key_type}"))),
    };

    match result {
        Ok(coordinator) => Coordinator { key, ..coordinator },
        Err(Failure { code, message }) => Coordinator {
            key,
            node_id: NO_NODE,
            host: String::new(),
            port: NO_PORT,
            error_code: code,
            error_message: Some(message),
        },
    }
}

/// The wire code of an error of a transactional id.
///
/// The older versions report an invalid request as a denial, because librdkafka uses them and would
/// retry any other error. The newer versions do not, because the Java client hides a denial's
/// message.
fn transaction_error(call: &Call<'_>, error: &GroupError) -> KafkaError {
    let code = call.record_error(error);
    let is_final = code == KafkaError::InvalidRequest && call.version < BATCHED_VERSION;
    if is_final || error.code() == ErrorCode::Denied {
        return KafkaError::TransactionalIdAuthorizationFailed;
    }
    code
}

fn encode_coordinator(
    call: &Call<'_>,
    node: Result<NodeId, GroupError>,
) -> Result<Coordinator, GroupError> {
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
