//! The task that flushes the applied state of shards to disk, so that the journal can be purged.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_runtime::{Clock, OnExit, TaskGroup, grid};
use quipu_types::ShardId;

use crate::{Shard, Shards};

/// How often the shards are checked. It is short enough that, even at full disk speed, a shard
/// exceeds its byte limit only slightly before the next check.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum delay of a shard's first checkpoint after a start, and of a checkpoint that releases
/// journal files. It is short, so that a node that is killed repeatedly still completes checkpoints
/// and the disk does not fill up.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);

/// When a shard is checkpointed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointConfig {
    /// Checkpoint once more than this many bytes were applied since the last one. This bounds the
    /// journal's size and the restart time. Unit: bytes. Default 64 MiB, one journal file.
    pub journal_bytes_max: u64,
    /// Checkpoint at the latest this long after something was applied. Default 60 s.
    pub interval: Duration,
}

impl Default for CheckpointConfig {
    fn default() -> Self {
        Self { journal_bytes_max: 64 << 20, interval: Duration::from_secs(60) }
    }
}

/// Starts the checkpointer of a node. It checkpoints one shard at a time, so that the disk can keep
/// serving the journal, and begins with the shard that has the most uncheckpointed bytes.
pub fn spawn_checkpointer(
    config: CheckpointConfig,
    shards: Shards,
    clock: Clock,
    tasks: &TaskGroup,
) {
    let checkpointer = Checkpointer { config, shards, clock, last: BTreeMap::new() };
    tasks.spawn("checkpointer", OnExit::StopNode, checkpointer.run());
}

struct Checkpointer {
    config: CheckpointConfig,
    shards: Shards,
    clock: Clock,
    /// When each shard was last checkpointed, or first seen.
    last: BTreeMap<ShardId, LastCheckpoint>,
}

#[derive(Clone, Copy)]
struct LastCheckpoint {
    at: Duration,
    /// Whether the shard has not been checkpointed since the node started.
    is_first: bool,
}

impl Checkpointer {
    async fn run(mut self) {
        loop {
            grid::sleep(POLL_INTERVAL).await;
            let mut due_shards = self.due_shards();
            due_shards.sort_by_key(|shard| std::cmp::Reverse(shard.debt_bytes()));
            for shard in due_shards {
                let last = LastCheckpoint { at: self.clock.monotonic(), is_first: false };
                self.last.insert(shard.id(), last);
                checkpoint(&shard, &self.clock).await;
            }
        }
    }

    fn due_shards(&mut self) -> Vec<Shard> {
        let now = self.clock.monotonic();
        let mut due_shards = self.shards.all();
        due_shards.retain(|shard| {
            let last =
                self.last.entry(shard.id()).or_insert(LastCheckpoint { at: now, is_first: true });
            let pins_journal_files = shard.group().pins_journal_files();
            let is_dirty = shard.is_dirty();
            let urgency = if pins_journal_files || (is_dirty && last.is_first) {
                Urgency::Soon
            } else if is_dirty {
                Urgency::Normal
            } else {
                Urgency::None
            };

            // Skip a shard that is installing a snapshot. Installing takes a long time, and the
            // checkpoints of the other shards must not wait for it.
            is_due(&self.config, shard.debt_bytes(), urgency, now.saturating_sub(last.at))
                && shard.group().can_checkpoint()
        });
        due_shards
    }
}

/// How urgently a shard needs a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Urgency {
    None,
    Normal,
    /// The checkpoint should not wait for the full interval.
    Soon,
}

fn is_due(config: &CheckpointConfig, debt_bytes: u64, urgency: Urgency, age: Duration) -> bool {
    let interval = match urgency {
        Urgency::None => return false,
        Urgency::Normal => config.interval,
        Urgency::Soon => config.interval.min(SHORT_INTERVAL),
    };
    debt_bytes > config.journal_bytes_max || age >= interval
}

async fn checkpoint(shard: &Shard, clock: &Clock) {
    let started_at = clock.monotonic();
    let debt = shard.debt_bytes();
    match shard.group().checkpoint().await {
        Ok(upto) => {
            let took = clock.monotonic().saturating_sub(started_at);
            shard.metrics().checkpoint_seconds.record(took.as_secs_f64());
            let upto = upto.map(|index| index.get());
            tracing::debug!(shard = %shard.id(), upto, debt, ?took, "checkpoint is durable");
        }
        // If a write had failed, the node would already have stopped. This error therefore means
        // that the Raft group is stopping.
        Err(error) => {
            tracing::warn!(shard = %shard.id(), %error, "checkpoint failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_due_by_bytes_or_by_age_but_never_when_clean() {
        let config = CheckpointConfig::default();
        let minute = Duration::from_secs(60);
        assert!(is_due(&config, (64 << 20) + 1, Urgency::Normal, Duration::ZERO));
        assert!(!is_due(&config, 64 << 20, Urgency::Normal, Duration::from_secs(59)));
        assert!(is_due(&config, 1, Urgency::Normal, minute));
        assert!(!is_due(&config, 0, Urgency::None, minute * 100));
    }

    #[test]
    fn a_node_that_runs_for_only_seconds_still_checkpoints() {
        let config = CheckpointConfig::default();
        assert!(!is_due(&config, 1, Urgency::Soon, Duration::from_secs(4)));
        assert!(is_due(&config, 1, Urgency::Soon, Duration::from_secs(5)));
        let often = CheckpointConfig { interval: Duration::from_secs(1), ..config };
        assert!(is_due(&often, 1, Urgency::Soon, Duration::from_secs(1)));
    }
}
