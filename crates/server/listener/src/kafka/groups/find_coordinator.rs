//! FindCoordinator: the node to which a client sends the requests of a group.

use quipu_groups::GroupError;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use quipu_types::ErrorCode;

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
        GROUP => of_group(call, &key).await.map_err(|error| (call.fail(&error), error.to_string())),
        TRANSACTION => {
            let message = "Quipu does not support transactions: remove transactional.id";
            let code = call.fail_with(ErrorCode::Malformed);
            // librdkafka, which uses the older versions, retries every error except a denial. The
            // Java client shows the message of every error except a denial.
            let denied = KafkaError::TransactionalIdAuthorizationFailed;
            Err((if call.version < BATCHED { denied } else { code }, message.to_owned()))
        }
        _ => Err((call.fail_with(ErrorCode::Malformed), format!("unknown key type {key_type}"))),
    };
    match found {
        Ok(found) => Coordinator { key, ..found },
        Err((error_code, message)) => {
            let (host, error_message) = (String::new(), Some(message));
            Coordinator { key, node_id: -1, host, port: -1, error_code, error_message }
        }
    }
}

async fn of_group(call: &Call<'_>, group: &str) -> Result<Coordinator, GroupError> {
    let node = call.caller.find_coordinator(group).await?;
    let address = call.address_of(node).ok_or(GroupError::NotCoordinator { leader: Some(node) })?;
    Ok(Coordinator {
        node_id: broker_id(node),
        host: address.host.clone(),
        port: i32::from(address.port),
        error_code: KafkaError::None,
        ..Default::default()
    })
}
