//! Operator settings and the openraft configuration derived from them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{SnapshotPolicy, StepDownPolicy};
use quipu_runtime::grid;
use quipu_tls::Encryption;
use quipu_types::{LogIndex, ShardId};

/// Consensus settings, which are the same on all nodes.
#[derive(Clone, Debug)]
pub struct Config {
    /// Interval between a leader's heartbeats. It should be well below `election_timeout_min`. The
    /// default of 300 ms is long so that idle nodes do little work. This does not delay failover,
    /// because a dead node is usually detected by its broken connections.
    pub heartbeat_interval: Duration,
    /// Minimum election timeout. The default is 1 s, which spans several heartbeats.
    pub election_timeout_min: Duration,
    /// Maximum election timeout. It is also how long a follower trusts a leader that sends nothing.
    /// Default 2 s.
    pub election_timeout_max: Duration,
    /// A node from which nothing is received for this long counts as dead, even if its connections
    /// are open. Default 2 s.
    pub silence_max: Duration,
    /// Whether voters campaign as soon as a leader's node is known to be dead, instead of waiting
    /// for their timers. Default true.
    pub is_failover_fast: bool,
    /// After a leader's node dies, the n-th live voter waits n times this delay before it
    /// campaigns, to avoid split votes. The measured round trip is added. Default 100 ms.
    pub rank_delay: Duration,
    /// How long a connected follower may respond to no append after one was written to its
    /// connection. The replication session then restarts, so that a stalled disk does not keep the
    /// leader from purging its journal. Default 30 s.
    pub append_timeout: Duration,
    /// How long to wait for a connection. Default 1 s.
    pub connect_timeout: Duration,
    /// Initial backoff between connection attempts. It doubles, with jitter. Default 50 ms.
    pub reconnect_min: Duration,
    /// Maximum backoff between connection attempts. Default 1 s.
    pub reconnect_max: Duration,
    /// Number of entries that a checkpoint retains in the journal for slightly lagging followers.
    /// A leader also retains the entries that a live follower lacks. Default 4,096.
    pub entries_kept: u64,
    /// Maximum number of bytes of entries that a checkpoint retains in the journal. It overrides
    /// `entries_kept`, but at least 256 entries are kept. Default 64 MiB.
    pub bytes_kept: u64,
    /// An entry is purged once this many bytes have been written to the journal after it, or once
    /// it exceeds the journal's age limit. This overrides `entries_kept` and `bytes_kept`. All
    /// shards share the journal's files, so the entries of a quiet shard would otherwise pin files
    /// that hold hours of a busy shard's writes. Default 512 MiB.
    pub journal_bytes_kept: u64,
    /// Combined rate limit, in bytes per second, for bulk transfers to other nodes: snapshots,
    /// partition moves and log replication to learners. Default 100 MiB.
    pub catch_up_rate: u64,
    /// Entries, by shard, that are skipped if they cannot be decoded. This lets an operator recover
    /// a shard that stopped at such an entry. The setting must be the same on all nodes with a
    /// replica of the shard. Empty by default.
    pub skipped_entries: BTreeSet<(ShardId, LogIndex)>,
    /// Whether the links between nodes use TLS. Off by default.
    pub encryption: Encryption,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(300),
            election_timeout_min: Duration::from_secs(1),
            election_timeout_max: Duration::from_secs(2),
            silence_max: Duration::from_secs(2),
            is_failover_fast: true,
            rank_delay: Duration::from_millis(100),
            append_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(1),
            reconnect_min: Duration::from_millis(50),
            reconnect_max: Duration::from_secs(1),
            entries_kept: 4_096,
            bytes_kept: 64 << 20,
            journal_bytes_kept: 512 << 20,
            catch_up_rate: 100 << 20,
            skipped_entries: BTreeSet::new(),
            encryption: Encryption::Off,
        }
    }
}

impl Config {
    /// How long a stream between nodes may deliver nothing, not even a heartbeat, before it is
    /// abandoned. Without this timeout, a length field that was corrupted in transit would make the
    /// reader wait for bytes that never arrive.
    pub(crate) fn stall_max(&self) -> Duration {
        self.silence_max * 4
    }

    /// How long a peer may send nothing before its connection is considered broken, even without an
    /// error. The timeout is ten heartbeat intervals, but at least 4 s and at most `stall_max`.
    pub(crate) fn quiet_max(&self) -> Duration {
        (self.heartbeat_interval * 10).max(Duration::from_secs(4)).min(self.stall_max())
    }

    /// Builds the configuration for openraft.
    pub(crate) fn raft(&self) -> Result<Arc<openraft::Config>, String> {
        let election_timeout_max = millis(self.election_timeout_max);
        let half_step = grid::step(self.heartbeat_interval) / 2;
        let config = openraft::Config {
            cluster_name: "quipu".to_owned(),
            // A heartbeat is due shortly before a line of the timer grid, and waits for that line.
            heartbeat_interval: millis(self.heartbeat_interval.saturating_sub(half_step)),
            election_timeout_min: millis(self.election_timeout_min),
            election_timeout_max,
            // This limits only the number of entries. The log reader limits the bytes.
            max_payload_entries: 256,
            // Quipu triggers checkpoints itself; see `RaftGroup::checkpoint`.
            snapshot_policy: SnapshotPolicy::Never,
            // Quipu also triggers purges itself, so openraft must never purge on its own.
            max_in_snapshot_log_to_keep: u64::MAX,
            purge_batch_size: 1,
            // These capacities are far above `BUNDLES_IN_FLIGHT_MAX`. They are only upper bounds,
            // because tokio allocates channel memory lazily.
            api_channel_size: Some(4_096),
            notification_channel_size: Some(4_096),
            state_machine_channel_size: Some(1_024),
            // Batching is done in the bundler, not in Raft.
            api_batch_linger_ms: Some(0),
            log_stage_capacity: Some(1),
            removed_leader_step_down: StepDownPolicy::Never,
            // A leader without a quorum sends no heartbeats, appends or snapshots for this long, and
            // then sends for as long again. The followers that it still reaches can then replace it.
            quorum_loss_probe_interval: Some(2 * election_timeout_max + 1),
            enable_pre_vote: Some(true),
            // If a follower's disk lost flushed entries, the leader resends them immediately. Until
            // they are resent, the entries are on fewer disks than their acknowledgement promised.
            // The network layer logs the loss as an error.
            allow_log_reversion: Some(true),
            // A restarted leader would campaign without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };

        config.validate().map(Arc::new).map_err(|error| error.to_string())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_replica_does_not_disturb_its_group() {
        let raft = Config::default().raft().expect("the defaults are valid");
        assert_eq!(raft.enable_leader_restore, Some(false));
        assert_eq!(raft.allow_log_reversion, Some(true), "one bad disk must not stop its leader");
        assert_eq!(raft.enable_pre_vote, Some(true));
        assert_eq!(raft.snapshot_policy, SnapshotPolicy::Never);
    }

    #[test]
    fn settings_that_contradict_each_other_are_refused() {
        let config = Config { heartbeat_interval: Duration::from_secs(5), ..Config::default() };
        assert!(config.raft().is_err());
    }
}
