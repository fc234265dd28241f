//! InitProducerId: ids for idempotent and transactional producers (KIP-98).

use quipu_groups::transactions::{ConnectionId, Init};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{InitProducerIdRequest, InitProducerIdResponse};
use quipu_types::{ProducerEpoch, ProducerId};

use super::call::Call;
use super::transactions;

/// Without a transactional id, a producer that names its previous id also gets a new one, as in
/// Kafka.
pub(super) async fn handle(
    call: &Call<'_>,
    request: InitProducerIdRequest,
    connection: ConnectionId,
) -> InitProducerIdResponse {
    let issued = match &request.transactional_id {
        None => call.caller.init_producer().await.map_err(|error| call.fail(&error)),
        Some(id) => {
            let producer = request.producer_id;
            let epoch = request.producer_epoch;
            let init = Init {
                id: id.clone(),
                timeout_ms: request.transaction_timeout_ms.into(),
                current: (producer != -1)
                    .then(|| (ProducerId::new(producer), ProducerEpoch::new(epoch))),
                connection: Some(connection),
            };
            let issued = call.caller.init_transactions(init, call.deadline(0)).await;
            issued.map_err(|error| {
                let code = transactions::error_code(call, id, &error);
                // After the code for idempotent producers, a client would retry at the same node.
                let is_loading = code == KafkaError::CoordinatorLoadInProgress;
                if is_loading { KafkaError::NotCoordinator } else { code }
            })
        }
    };

    match issued {
        Ok((id, epoch)) => InitProducerIdResponse {
            producer_id: id.get(),
            producer_epoch: epoch.get(),
            ..Default::default()
        },
        Err(error_code) => {
            InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() }
        }
    }
}
