//! Issuing a producer id.

use quipu_proto::v1;

use super::call::{Call, Handled};
use super::error_map;

/// Handles an `InitProducer` request.
pub(super) async fn handle(
    call: Call,
    _request: v1::InitProducerRequest,
) -> Handled<v1::InitProducerResponse> {
    let given = call.caller.init_producer().await;
    Ok(match given {
        Ok((id, epoch)) => v1::InitProducerResponse {
            producer_id: id.get(),
            producer_epoch: i32::from(epoch.get()),
            error: None,
        },
        Err(error) => v1::InitProducerResponse {
            producer_id: -1,
            producer_epoch: -1,
            error: Some(error_map::error(&error)),
        },
    })
}
