//! DescribeAcls: reports that there are no ACLs, as a Kafka broker without an authorizer does.

use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::DescribeAclsResponse;

use super::call::{Call, Failure};

const NO_ACLS: &str = "Quipu controls access with roles, not with ACLs: use `quipu role list`";

/// Handles a request. Tools skip their ACL features after this error, whereas an empty list would
/// claim that no rules exist.
pub(super) async fn describe(call: &Call<'_>) -> DescribeAclsResponse {
    let Failure { code, message } = match call.caller.require_inspect().await {
        Ok(()) => Failure { code: KafkaError::SecurityDisabled, message: NO_ACLS.to_owned() },
        Err(error) => call.record_failure(&error),
    };
    DescribeAclsResponse { error_code: code, error_message: Some(message), ..Default::default() }
}
