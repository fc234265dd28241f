//! Hands over segment files, so that a partition that moves to a shard on the same nodes is not
//! copied (ADR files-change-hands).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use quipu_consensus::{Leadership, MembersChange};
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::{HostedPartition, Outcome, PartitionControl};
use quipu_types::{
    Effect, LogIndex, MoveId, NodeId, Offset, OperationError, PartitionId, Progress, ShardId,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::copy::{IncomingMove, MoveError};

/// Minimum partition size for a handover. Copying a smaller partition is faster than taking a
/// checkpoint on every replica of both shards.
const HAND_OVER_BYTES_MIN: u64 = 1 << 20;
/// How long a replica may take to catch up with the leaders.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node may take to hand over its files. A hung disk delays a move by this time.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Poll interval while waiting for the replica to catch up.
const POLL_PAUSE: Duration = Duration::from_millis(5);

/// A request to a node to hand over a partition's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HandOverRequest {
    partition: PartitionId,
    from: ShardId,
    to: ShardId,
    by: MoveId,
    /// The index of the log entry that opened the partition in the target shard. It identifies the
    /// right copy, because a lagging replica may still have a copy that an earlier entry opened.
    opened: LogIndex,
    /// The offset at which the files end.
    until: Offset,
}

impl IncomingMove<'_> {
    /// Makes every replica of the target shard start from its node's existing files of the
    /// partition. Returns the offset at which those files end, or 0 if the partition must be
    /// copied.
    pub(super) async fn take_over(&self) -> Result<Offset, MoveError> {
        let group = self.shard.group();
        let leadership = group.leadership().ok_or(MoveError::Over)?;
        let members = group.members();
        let nodes: BTreeSet<NodeId> = members.iter().map(|member| member.node).collect();

        if !self.should_hand_over(&nodes) {
            return Ok(Offset::ZERO);
        }

        let partition = self.partition;
        let by = self.moving.id;
        let target = self
            .shard
            .hosted_partition(partition)
            .filter(|hosted| hosted.ownership.is_receiving(by))
            .ok_or(MoveError::Over)?;

        let outcome = self.control_source(PartitionControl::Cut { partition }).await?;
        let Outcome::Cut(cut) = outcome else { return Err(MoveError::Over) };
        let until = cut.high_watermark();

        let from = self.from;
        let to = self.shard.id();
        let request =
            HandOverRequest { partition, from, to, by, opened: target.opened, until }.encode();
        let responses = nodes.iter().map(|node| self.request_hand_over(*node, request.clone()));
        let log_start = match try_join_all(responses).await {
            // Use the highest log start, so that records deleted on one replica are deleted on all.
            Ok(log_starts) => log_starts.into_iter().fold(cut.log_start(), Offset::max).min(until),
            Err(why) => {
                tracing::info!(%partition, %why, "cannot hand over the partition's files: copying them instead");
                return Ok(Offset::ZERO);
            }
        };

        // Prevent new replicas from joining the shard during the takeover. A replica that joins
        // later starts from a snapshot that includes these files.
        let _joins_blocked = self.shard.joining().await;
        let is_group_unchanged = group.leadership() == Some(leadership)
            && group.change_of_members() == MembersChange::None
            && group.members() == members;
        if !is_group_unchanged {
            return Ok(Offset::ZERO);
        }

        quipu_failpoint::hold("broker.move.take-over.before");
        let progress = Progress::new(log_start, until);
        let command = PartitionControl::TakeOver { partition, by, progress };

        let outcome = self.control_until_known(command, leadership).await?;

        let Outcome::Imported(progress) = outcome else { return Err(MoveError::Over) };
        tracing::info!(%partition, %from, %to, %until, "handed over the files of a partition");
        Ok(progress.high_watermark())
    }

    /// Whether the partition is large enough for a handover, each of the target shard's `nodes` is
    /// alive and has its files, and this node has disk space.
    ///
    /// Of an archived partition, each replica may have other files, and only the tail is copied.
    fn should_hand_over(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let source_nodes = self.local.image().replica_nodes(self.from);
        let consensus = &self.local.consensus;
        let Some(handle) = self.local.own_partition(self.partition) else { return false };

        handle.size_bytes() >= HAND_OVER_BYTES_MIN
            && handle.archive().is_empty()
            && nodes.iter().all(|node| source_nodes.contains(node) && consensus.is_alive(*node))
            && consensus.disk().full().is_none()
    }

    /// Sends a command, and repeats it while an earlier attempt may still commit and `leadership`
    /// lasts. The caller must not let a replica join before the outcome is known.
    async fn control_until_known(
        &self,
        command: PartitionControl,
        leadership: Leadership,
    ) -> Result<Outcome, MoveError> {
        let mut may_still_commit = false;
        loop {
            let result = self.control(command.clone()).await;
            let Err(MoveError::Control(error)) = &result else { return result };

            may_still_commit |= error.effect() == Effect::Unknown;
            if !may_still_commit || self.shard.group().leadership() != Some(leadership) {
                return result;
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    async fn request_hand_over(&self, node: NodeId, request: Bytes) -> Result<Offset, String> {
        let consensus = &self.local.consensus;
        let deadline = Deadline::after(&self.local.clock, HAND_OVER_TIMEOUT);
        let response = consensus
            .call(node, calls::HAND_OVER, request, deadline)
            .await
            .map_err(|error| format!("node {node}: {error}"))?;
        Offset::decode(response.clone()).ok_or_else(|| {
            format!("node {node} returned an invalid response of {} bytes", response.len())
        })
    }
}

/// Hands this node's files of a partition over to its replica of the target shard. Returns the log
/// start.
pub(super) async fn serve_hand_over(
    local: Arc<Node>,
    hand_over_lock: Arc<Mutex<()>>,
    payload: Bytes,
) -> Result<Bytes, String> {
    let request = HandOverRequest::decode(payload).ok_or("payload is not a handover request")?;
    let HandOverRequest { partition, by, opened, until, .. } = request;
    let source_shard = own_shard(&local, request.from)?;
    let target_shard = own_shard(&local, request.to)?;

    let deadline = Deadline::after(&local.clock, CATCH_UP_TIMEOUT);
    let (source, target) = loop {
        let source =
            source_shard.hosted_partition(partition).filter(|hosted| is_cut(hosted, until));
        let target = target_shard
            .hosted_partition(partition)
            .filter(|hosted| hosted.ownership.is_receiving(by) && hosted.opened == opened);
        if let (Some(source), Some(target)) = (source, target) {
            break (source, target);
        }
        if deadline.is_past(&local.clock) {
            return Err("a replica on this node is lagging".to_owned());
        }
        tokio::time::sleep(POLL_PAUSE).await;
    };

    // Checkpoint both shards, so that a restart neither truncates the source's files nor recreates
    // the target's directory. Also purge the start of the target shard's Raft log. That log does
    // not contain the handed-over records, so a replica that joins later must start from a
    // snapshot.
    source_shard.group().checkpoint().await.map_err(|error| error.to_string())?;
    target_shard.group().purge_log_start().await.map_err(|error| error.to_string())?;
    if target_shard.hosted_partition(partition).is_none_or(|hosted| hosted.opened != opened) {
        return Err("the partition's move was restarted".to_owned());
    }

    // Two concurrent handovers would create the same directory. The lock is held until the I/O
    // completes, even if the caller stops waiting.
    let guard = hand_over_lock.lock_owned().await;
    let job = run_blocking(move || {
        let _guard = guard;
        source.handle.hand_over(&target.handle, until)
    });
    let log_start =
        job.await.map_err(|lost| lost.to_string())?.map_err(|error| error.to_string())?;
    Ok(log_start.encode())
}

fn own_shard(local: &Node, shard: ShardId) -> Result<quipu_shard::Shard, String> {
    local.shards.get(shard).ok_or_else(|| format!("this node has no replica of shard {shard}"))
}

/// Whether this replica has applied the `Cut` command that sealed the active segment at `until`.
/// Any record beyond `until` was appended after that command.
fn is_cut(hosted: &HostedPartition, until: Offset) -> bool {
    let end = hosted.handle.progress().high_watermark();
    end > until || (end == until && hosted.handle.is_cut_at(until))
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_request_round_trips_and_other_bytes_are_rejected() {
        let asked = HandOverRequest {
            partition: PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(2)),
            from: ShardId::new(3),
            to: ShardId::new(4),
            by: MoveId::new(9),
            opened: LogIndex::new(70),
            until: Offset::new(900),
        };
        assert_eq!(HandOverRequest::decode(asked.encode()), Some(asked));
        assert_eq!(HandOverRequest::decode(asked.encode().slice(1..)), None);
    }
}
