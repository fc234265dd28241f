//! InitProducerId: ids for idempotent producers (KIP-98).

use quipu_kafka_wire::api::{InitProducerIdRequest, InitProducerIdResponse};
use quipu_types::ErrorCode;

use super::call::Call;

/// Issues a new id. A producer that names its previous id also gets a new one, as in Kafka.
/// Transactions are not supported.
pub(super) async fn handle(
    call: &Call<'_>,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let issued = match request.transactional_id {
        Some(_) => Err(call.fail_with(ErrorCode::Malformed)),
        None => call.caller.init_producer().await.map_err(|error| call.fail(&error)),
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
