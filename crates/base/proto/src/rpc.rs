//! What clients and nodes know about a method. `build.rs` implements it from `proto/`.

use std::fmt::{self, Debug};

use prost::Message;

use crate::Encoding;
use crate::v1::{CancelDelayedRequest, Error, Operation};

/// Omits the secret.
impl Debug for CancelDelayedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CancelDelayedRequest")
            .field("topic_id", &self.topic_id)
            .field("partition", &self.partition)
            .field("due_ms", &self.due_ms)
            .finish_non_exhaustive()
    }
}

/// The request of a method.
pub trait Rpc: Message + Encoding + Clone + Default + 'static {
    /// The response of the method.
    type Response: Message + Encoding + Debug + Default + 'static;
    /// The gRPC path, such as `/quipu.v1.Admin/ApproveTopic`.
    const PATH: &'static str;
    /// The name in metrics and spans, such as `approve_topic`.
    const NAME: &'static str;
    /// The method's option `op`.
    const OPERATION: Operation;

    /// The field `timeout_ms`, if the request has one.
    fn timeout_ms(&mut self) -> Option<&mut u32> {
        None
    }

    /// Whether the request has the field `validate_only`, and sets it.
    fn is_validate_only(&self) -> bool {
        false
    }

    /// The field `error`, if the response has one.
    fn error(_response: &mut Self::Response) -> Option<&mut Option<Error>> {
        None
    }

    /// The error of the whole request, or else the first error of an item.
    fn first_error(response: &Self::Response) -> Option<&Error>;

    /// Whether the request changes nothing.
    fn is_read_only(&self) -> bool {
        Self::OPERATION.read_only || self.is_validate_only()
    }

    /// Whether the request may be sent again after an unknown outcome.
    fn is_repeatable(&self) -> bool {
        Self::OPERATION.repeatable || self.is_read_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    #[test]
    fn a_change_that_describes_an_existing_topic_has_a_large_response() {
        let operations = [
            v1::DescribeTopicsRequest::OPERATION,
            v1::AlterTopicRequest::OPERATION,
            v1::ApproveTopicRequest::OPERATION,
            v1::MovePartitionsRequest::OPERATION,
        ];
        assert_eq!(operations.map(|it| it.large), [true; 4]);
    }

    #[test]
    fn a_change_is_repeatable_if_it_is_only_validated() {
        let create = |validate_only| v1::CreateTopicRequest { validate_only, ..<_>::default() };
        assert!(create(true).is_repeatable() && !create(false).is_repeatable());
    }

    #[test]
    fn the_names_in_metrics_are_those_of_the_requests() {
        let names = [v1::WhoAmIRequest::NAME, v1::DescribeClusterRequest::NAME];
        assert_eq!(names, ["who_am_i", "describe_cluster"]);
    }
}
