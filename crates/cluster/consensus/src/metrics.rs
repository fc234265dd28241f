//! Every metric of this crate.

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use quipu_types::{NodeId, ShardId};

const PLAIN_FALLBACKS: &str = "quipu_tls_plain_fallbacks_total";

/// Registers the metric descriptions. Called once per node.
pub fn describe() {
    metrics::describe_counter!(
        PLAIN_FALLBACKS,
        metrics::Unit::Count,
        "Connections to peers that were opened in plain text, because the peer does not use TLS and \
         tls.peer is accept."
    );
    metrics::counter!(PLAIN_FALLBACKS).increment(0);

    describe_counter!(
        "quipu_raft_leadership_changes_total",
        "New leaders that this replica has seen, by shard."
    );
    describe_histogram!(
        "quipu_raft_commit_seconds",
        metrics::Unit::Seconds,
        "Time from a proposal on the leader to its reply, by shard. It includes replication, the \
         quorum's flush and apply."
    );
    describe_gauge!(
        "quipu_raft_follower_lag_entries",
        "Largest number of entries that a peer has not yet flushed in any shard that this node \
         leads, by peer."
    );
    describe_counter!(
        "quipu_peer_bytes_total",
        metrics::Unit::Bytes,
        "Bytes of Raft messages between nodes, by direction."
    );
    describe_gauge!(
        "quipu_peer_connected",
        "1 while this node is connected to the peer, else 0, by peer."
    );
    describe_counter!(
        "quipu_snapshot_bytes_total",
        metrics::Unit::Bytes,
        "Bytes of snapshots between nodes, by direction."
    );
    describe_gauge!(
        "quipu_catch_up_rate_bytes",
        metrics::Unit::Bytes,
        "Current rate limit, in bytes per second, for bulk transfers from this node to others. It \
         is lowered while the transfers slow down appends."
    );
    describe_counter!(
        "quipu_raft_fast_elections_total",
        "Election campaigns started because a leader's node died."
    );

    fast_elections().increment(0);
    snapshot_bytes_received().increment(0);
    snapshot_bytes_sent().increment(0);
}

/// The metrics of one Raft group.
pub(crate) struct RaftGroupMetrics {
    pub(crate) leadership_changes: Counter,
    pub(crate) commit_seconds: Histogram,
}

impl RaftGroupMetrics {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            leadership_changes: counter!(
                "quipu_raft_leadership_changes_total", "shard" => shard.to_string()
            ),
            commit_seconds: histogram!("quipu_raft_commit_seconds", "shard" => shard.to_string()),
        }
    }
}

/// The metrics of one peer.
pub(crate) struct PeerMetrics {
    pub(crate) connected: Gauge,
    pub(crate) lag_entries: Gauge,
}

impl PeerMetrics {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            connected: gauge!("quipu_peer_connected", "peer" => node.to_string()),
            lag_entries: gauge!("quipu_raft_follower_lag_entries", "peer" => node.to_string()),
        }
    }

    /// Metrics that are not exported.
    pub(crate) fn none() -> Self {
        Self { connected: Gauge::noop(), lag_entries: Gauge::noop() }
    }
}

/// The node's traffic.
pub(crate) struct TrafficMetrics {
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
}

impl TrafficMetrics {
    pub(crate) fn new() -> Self {
        Self {
            sent: counter!("quipu_peer_bytes_total", "direction" => "out"),
            received: counter!("quipu_peer_bytes_total", "direction" => "in"),
        }
    }
}

/// Campaigns begun because a leader's node died.
pub(crate) fn fast_elections() -> Counter {
    counter!("quipu_raft_fast_elections_total")
}

pub(crate) fn snapshot_bytes_received() -> Counter {
    counter!("quipu_snapshot_bytes_total", "direction" => "in")
}

pub(crate) fn snapshot_bytes_sent() -> Counter {
    counter!("quipu_snapshot_bytes_total", "direction" => "out")
}

/// The current rate limit for bulk transfers to other nodes, in bytes per second.
pub(crate) fn catch_up_rate() -> Gauge {
    gauge!("quipu_catch_up_rate_bytes")
}

/// Counts a connection to a peer that fell back to plain text.
pub(crate) fn count_plain_fallback() {
    metrics::counter!(PLAIN_FALLBACKS).increment(1);
}
