//! InitProducerId: ids for idempotent and transactional producers (KIP-98).

use quipu_groups::transactions::{ConnectionId, Init};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{InitProducerIdRequest, InitProducerIdResponse};
use quipu_types::{ProducerEpoch, ProducerId};

use super::call::Call;
use super::transactions;

const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;

/// Handles InitProducerId. As in Kafka, a producer without a transactional id always gets a new
/// producer id, even if it names its previous one.
pub(super) async fn handle(
    call: &Call<'_>,
    request: InitProducerIdRequest,
    connection: ConnectionId,
) -> InitProducerIdResponse {
    let result = match &request.transactional_id {
        None => call.caller.init_producer().await.map_err(|error| call.record_error(&error)),
        Some(id) => {
            let current = match request.producer_id {
                NO_PRODUCER_ID => None,
                producer => {
                    Some((ProducerId::new(producer), ProducerEpoch::new(request.producer_epoch)))
                }
            };
            let init = Init {
                id: id.clone(),
                timeout_ms: request.transaction_timeout_ms.into(),
                current,
                connection: Some(connection),
            };
            call.caller.init_transactions(init, call.default_deadline()).await.map_err(|error| {
                let code = transactions::error_code(call, id, &error);
                // After `CoordinatorLoadInProgress` a client retries at the same node. That suits an
                // idempotent producer, but a transactional one must look up its coordinator again.
                let is_loading = code == KafkaError::CoordinatorLoadInProgress;
                if is_loading { KafkaError::NotCoordinator } else { code }
            })
        }
    };

    match result {
        Ok((id, epoch)) => InitProducerIdResponse {
            producer_id: id.get(),
            producer_epoch: epoch.get(),
            ..Default::default()
        },
        Err(error_code) => InitProducerIdResponse {
            error_code,
            producer_epoch: NO_PRODUCER_EPOCH,
            ..Default::default()
        },
    }
}
