//! Issuing a producer id.

use quipu_proto::v1;

use super::call::{Call, Handled};
use super::error_map;

/// What a failed request gets in place of an id and an epoch, because 0 would be valid.
const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i32 = -1;

/// Handles an `InitProducer` request.
pub(super) async fn handle(
    call: Call,
    _request: v1::InitProducerRequest,
) -> Handled<v1::InitProducerResponse> {
    Ok(match call.caller.init_producer().await {
        Ok((id, epoch)) => v1::InitProducerResponse {
            producer_id: id.get(),
            producer_epoch: i32::from(epoch.get()),
            error: None,
        },
        Err(error) => v1::InitProducerResponse {
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            error: Some(error_map::error(&error)),
        },
    })
}
