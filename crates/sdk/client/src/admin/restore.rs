//! The call of `quipu backup restore`.

use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;

use super::Admin;
use crate::Result;
use crate::call::Target;

/// Maximum bytes of batches in a step that is sent to an arbitrary node. A redirect sends the
/// batches again, so for a larger step it is cheaper to find the leader first.
const REDIRECTED_BYTES_MAX: usize = 64 << 10;

impl Admin {
    /// Performs a step of a restore on the node that is responsible for it.
    ///
    /// # Errors
    /// `RESTORE_CONFLICT`, `INVALID_RESTORE`, `TOPIC_EXISTS`. Every step is safe to repeat.
    #[doc(hidden)]
    pub async fn restore_step(&self, request: v1::RestoreRequest) -> Result<v1::RestoreResponse> {
        let mut target = Target::Any;
        if let Some(Step::Partition(step)) = &request.step
            && step.batches.len() > REDIRECTED_BYTES_MAX
        {
            // Find the leader by sending a copy of the step without its data, which is cheap to
            // redirect.
            let empty_step =
                v1::RestorePartition { batches: <_>::default(), checkpoint: None, ..step.clone() };
            let probe =
                v1::RestoreRequest { step: Some(Step::Partition(empty_step)), ..request.clone() };
            let (_, address) = Box::pin(self.shared.call_on(Target::Any, "restore", probe)).await?;
            target = self.shared.view.load().node_at(&address).map_or(Target::Any, Target::Node);
        }

        let (response, _) = Box::pin(self.shared.call_on(target, "restore", request)).await?;
        Ok(response)
    }
}
