//! Which clients may fetch from a follower in their rack (KIP-392), and from which nodes.

use quipu_kafka_wire::api::{ApiVersionsRequest, FetchRequest};
use quipu_types::NodeId;

use super::call::Call;
use super::metadata::{JAVA, is_librdkafka};

/// The replica id with which `kafka-replica-verification.sh` reads from each replica.
const DEBUGGING_REPLICA: i32 = -2;

/// Whether a client is known to return to the leader when a follower rejects its fetch. Other
/// clients may retry at that follower for minutes.
pub(super) fn returns_to_leader(software: &ApiVersionsRequest) -> bool {
    let version = major_and_minor(&software.client_software_version);
    if software.client_software_name == JAVA {
        return version >= Some((3, 4));
    }
    is_librdkafka(software) && version >= Some((2, 1))
}

/// A library around librdkafka may report both versions, as in `1.7.0-rdkafka-2.0.2`.
fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let version = version.rsplit("rdkafka-").next()?;
    let mut numbers = version.trim_start_matches('v').split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

/// The nodes that may serve a request as followers. For a consumer, these are the nodes of its rack
/// that have an address on its listener.
pub(super) fn nodes(
    call: &Call<'_>,
    request: &FetchRequest,
    may_read_followers: bool,
) -> Vec<NodeId> {
    if [request.replica_id, request.replica_state.replica_id].contains(&DEBUGGING_REPLICA) {
        return vec![call.caller.node()];
    }
    if !may_read_followers {
        return Vec::new();
    }

    let mut nodes = call.caller.broker().nodes_in_rack(&request.rack_id);
    nodes.retain(|node| call.address_of(*node).is_some());
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_versions_of_known_clients_are_redirected() {
        for (name, version, expected) in [
            (JAVA, "3.3.1", false),
            (JAVA, "3.4.0", true),
            (JAVA, "4.0.0", true),
            (JAVA, "unknown", false),
            ("librdkafka", "2.0.2", false),
            ("librdkafka", "v2.10.0-RC1", true),
            ("confluent-kafka-python", "2.2.0-rdkafka-2.0.2", false),
            ("confluent-kafka-python", "1.7.0-rdkafka-2.1.0", true),
            ("kafka-python", "3.4.0", false),
            ("", "", false),
        ] {
            let software = ApiVersionsRequest {
                client_software_name: name.to_owned(),
                client_software_version: version.to_owned(),
            };
            assert_eq!(returns_to_leader(&software), expected, "{name} {version}");
        }
    }
}
