//! All metrics of this crate. Labels: api and error code, both closed sets.

use std::collections::BTreeSet;
use std::time::Duration;

use metrics::{counter, gauge, histogram};
use quipu_access::Action;
use quipu_consensus::Role;
use quipu_groups::LiveGroups;
use quipu_metadata::Image;
use quipu_node::metrics::OTHER;
pub use quipu_shard::{Phase, PhaseMetric};
use quipu_types::{ErrorCode, NodeId};

const AUTH_FAILURES: &str = "quipu_auth_failures_total";
const DENIED: &str = "quipu_authz_denied_total";
const REQUESTS: &str = "quipu_requests_total";
const REQUEST_SECONDS: &str = "quipu_request_duration_seconds";
pub(crate) const LEADERLESS: &str = "quipu_cluster_leaderless_partitions";
pub(crate) const UNDER_REPLICATED: &str = "quipu_cluster_under_replicated_partitions";
pub(crate) const AT_RISK: &str = "quipu_cluster_at_risk_partitions";
pub(crate) const NODES_DOWN: &str = "quipu_cluster_nodes_down";
pub(crate) const TOPICS: &str = "quipu_cluster_topics";
pub(crate) const PARTITIONS: &str = "quipu_cluster_partitions";
pub(crate) const PARTITIONS_MOVING: &str = "quipu_cluster_partitions_moving";
pub(crate) const SHARDS_LED: &str = "quipu_node_shards_led";
pub(crate) const SHARDS_OPEN: &str = "quipu_node_shards_open";
const RAFT_GROUPS: &str = "quipu_raft_groups";
pub(crate) const STORAGE_FULL: &str = "quipu_node_storage_full";
const CONTROLLER: &str = "quipu_controller_node";
const CLOCK_OFFSET: &str = "quipu_clock_offset_seconds";
const PANICS: &str = "quipu_request_panics_total";
const FETCH_MEMORY: &str = "quipu_fetch_memory_bytes";

/// Error codes that are not the client's fault.
const FAULTS: [ErrorCode; 9] = [
    ErrorCode::LeadershipLost,
    ErrorCode::ControllerUnavailable,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::StorageFull,
    ErrorCode::Overloaded,
    ErrorCode::DeadlineExceeded,
    ErrorCode::DataCorrupt,
    ErrorCode::ArchiveUnavailable,
    ErrorCode::Internal,
];

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
    describe_counter!(
        AUTH_FAILURES,
        Unit::Count,
        "Requests that failed authentication, by mechanism (token, jwt, certificate, none) and reason: \
         missing, malformed, unknown, expired, revoked, disabled, plain-text (a token without TLS), \
         unconfirmed (the metadata group was unavailable), invalid (the signature or a claim of a JWT), \
         no-keys (the keys of a JWT's issuer cannot be fetched)."
    );
    describe_counter!(
        DENIED,
        Unit::Count,
        "Permissions that were denied, by operation, such as publish."
    );

    for (mechanism, reason) in
        [("none", "missing"), ("token", "unknown"), ("certificate", "unknown")]
    {
        metrics::counter!(AUTH_FAILURES, "mechanism" => mechanism, "reason" => reason).increment(0);
    }
    for action in Action::all() {
        metrics::counter!(DENIED, "operation" => action.name()).increment(0);
    }

    describe_counter!(
        REQUESTS,
        Unit::Count,
        "Requests completed, by api and error (OK on success)."
    );
    describe_histogram!(
        REQUEST_SECONDS,
        Unit::Seconds,
        "Time from receiving a request to its response, by api."
    );
    describe_gauge!(
        LEADERLESS,
        Unit::Count,
        "Partitions without a leader that has a majority, as this node sees it."
    );
    describe_gauge!(
        UNDER_REPLICATED,
        Unit::Count,
        "Partitions with a replica on a node that is down."
    );
    describe_gauge!(
        AT_RISK,
        Unit::Count,
        "Under-replicated partitions that lose their quorum if one more replica fails."
    );
    describe_gauge!(NODES_DOWN, Unit::Count, "Nodes that do not respond to this node.");
    describe_gauge!(TOPICS, Unit::Count, "Topics.");
    describe_gauge!(PARTITIONS, Unit::Count, "Partitions.");
    describe_gauge!(PARTITIONS_MOVING, Unit::Count, "Partitions that are moving to another shard.");
    describe_gauge!(SHARDS_LED, Unit::Count, "Shards this node leads.");
    describe_gauge!(SHARDS_OPEN, Unit::Count, "Shards this node has a replica of.");
    describe_gauge!(
        RAFT_GROUPS,
        Unit::Count,
        "Replicas of this node by state: leader, follower, learner, candidate, stopped."
    );
    describe_gauge!(
        STORAGE_FULL,
        Unit::Count,
        "1 while the node rejects writes because its disk is full."
    );
    describe_gauge!(
        FETCH_MEMORY,
        Unit::Bytes,
        "Bytes of fetch responses that are being read from the log or have not been sent to their \
         clients yet. The limit is 256 MiB, of which one address or principal may use a quarter, \
         plus one small response for each connection that cannot reserve any of that."
    );

    describe_counter!(
        PANICS,
        Unit::Count,
        "Requests that failed because of a bug in the server (a panic), by api."
    );

    describe_node();
    quipu_security::metrics::describe();
    begin_at_zero();
}

fn describe_node() {
    metrics::describe_gauge!(
        CONTROLLER,
        "Id of the node that leads the metadata group with a majority, as this node sees it; 0 if \
         there is none."
    );
    metrics::describe_gauge!(
        CLOCK_OFFSET,
        metrics::Unit::Seconds,
        "How far this node's clock is ahead of the median of all nodes' clocks; negative if it is \
         behind. Measured every 10 s."
    );
}

/// Initializes counters, so that the rate of an event that never happened is 0 instead of missing.
fn begin_at_zero() {
    for api in ["produce", "fetch"] {
        counter!(PANICS, "api" => api).increment(0);
        for fault in FAULTS {
            counter!(REQUESTS, "api" => api, "error" => fault.name()).increment(0);
        }
    }
}

/// Counts one completed request.
pub fn request(api: &'static str, error: Option<ErrorCode>, duration: Duration) {
    let error = error.map_or("OK", ErrorCode::name);
    counter!(REQUESTS, "api" => api, "error" => error).increment(1);
    histogram!(REQUEST_SECONDS, "api" => api).record(duration.as_secs_f64());
}

/// Sets the controller as this node sees it.
pub(crate) fn controller(node: Option<NodeId>) {
    gauge!(CONTROLLER).set(node.map_or(0, NodeId::get) as f64);
}

/// Sets how far this node's clock is ahead of the other nodes' clocks.
pub(crate) fn clock_offset(ms: i64) {
    gauge!(CLOCK_OFFSET).set(ms as f64 / 1_000.0);
}

/// Sets the number of this node's replicas in each state.
pub(crate) fn raft_groups(roles: &[Role]) {
    let state_of = |role: &Role| match role {
        Role::Leader { .. } => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::Candidate => "candidate",
        Role::Stopped => "stopped",
    };
    for state in ["leader", "follower", "learner", "candidate", "stopped"] {
        let count = roles.iter().filter(|role| state_of(role) == state).count();
        let count = f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        gauge!(RAFT_GROUPS, "state" => state).set(count);
    }
}

/// Sets the amount of memory that fetch responses hold.
pub(crate) fn fetch_memory(bytes: usize) {
    gauge!(FETCH_MEMORY).set(f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)));
}

/// Counts a request that panicked.
pub fn panicked(api: &'static str) {
    counter!(PANICS, "api" => api).increment(1);
}

/// Removes from a metrics page the series of topics, groups and nodes that no longer exist. The
/// recorder still holds them.
pub(crate) fn without_stale_series(page: &str, image: &Image, groups: &LiveGroups) -> String {
    let topics: BTreeSet<&str> = image.topics.iter().map(|(name, _)| name.as_str()).collect();

    let mut live_page = String::new();
    for line in page.lines() {
        let topic = label(line, "topic");
        let peer = label(line, "peer").and_then(|peer| peer.parse().ok()).map(NodeId::new);
        let is_stale = topic.is_some_and(|topic| topic != OTHER && !topics.contains(topic))
            || label(line, "group").is_some_and(|group| !groups.has(group, topic))
            || peer.is_some_and(|peer| image.removed.contains_key(&peer));
        if !is_stale {
            live_page.push_str(line);
            live_page.push('\n');
        }
    }
    live_page
}

/// The value of a label of a series. Topic and group names never need escaping.
fn label<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, labels) = line.split_once('{')?;
    let (_, after_quote) = labels
        .split(',')
        .filter_map(|pair| pair.split_once("=\""))
        .find(|(key, _)| *key == name)?;
    let (value, _) = after_quote.split_once('"')?;
    Some(value)
}

/// Sets the gauges.
pub(crate) fn set(gauges: &[(&'static str, usize)]) {
    for &(name, value) in gauges {
        gauge!(name).set(f64::from(u32::try_from(value).unwrap_or(u32::MAX)));
    }
}

/// Counts a request that failed authentication.
pub(crate) fn auth_failed(mechanism: &'static str, reason: &'static str) {
    metrics::counter!(AUTH_FAILURES, "mechanism" => mechanism, "reason" => reason).increment(1);
}

/// Counts a permission that was denied.
pub(crate) fn denied(action: Action) {
    metrics::counter!(DENIED, "operation" => action.name()).increment(1);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn series_of_deleted_topics_and_groups_are_omitted() {
        let groups = Arc::new(LiveGroups::default());
        let sms = groups.show("sms", None);
        let page = "# TYPE a counter\na{topic=\"gone\"} 1\na{group=\"sms\",topic=\"gone\"} 2\n\
                    a{group=\"sms\"} 3\na{group=\"old\"} 4\nb 5\n";
        let kept = |groups| without_stale_series(page, &Image::default(), groups);
        assert_eq!(kept(&groups), "# TYPE a counter\na{group=\"sms\"} 3\nb 5\n");
        let again = groups.show("sms", None);
        drop(sms);
        assert!(kept(&groups).contains("sms"), "another node measures it");
        drop(again);
        assert_eq!(kept(&groups), "# TYPE a counter\nb 5\n");
    }

    #[test]
    fn a_label_is_found_by_its_whole_name() {
        let line = "a_bucket{sub_topic=\"x\",topic=\"fees\",le=\"1\"} 7";
        assert_eq!((label(line, "topic"), label(line, "le")), (Some("fees"), Some("1")));
        assert_eq!((label(line, "group"), label("a 1", "topic")), (None, None));
    }
}
