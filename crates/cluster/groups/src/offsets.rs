//! Stores and reads the positions (committed offsets) of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use quipu_group_state::{
    Command, CommittedOffset, Committer, GroupEpoch, GroupName, NewOffset, Outcome,
    PositionChanges, Refusal,
};
use quipu_node::Known;
use quipu_node::error::{RETRY_SOON, RouteError};
use quipu_runtime::Deadline;
use quipu_types::{LeaderEpoch, Offset, PartitionId, limits};

use crate::classic::{Leadership, check_empty};
use crate::command::{decode_outcome, encode_command, encode_in_term};
use crate::lag::{END_TIMEOUT, confirmed_end, reader_lags};
use crate::membership::member_id;
use crate::transactions::{self, Participant};
use crate::{Coordinator, GroupError};

/// Positions to store.
#[derive(Clone, Debug)]
pub struct CommitCommand {
    pub group: String,
    /// The committing member and the last epoch that it received. `None` for a commit from outside
    /// the group.
    pub member: Option<(String, u64)>,
    /// The sequence number of this commit among the member's commits; each retry has a new number.
    /// The order of commits is not checked if it is 0 or if there is no member.
    pub sequence: u64,
    /// The positions to store.
    pub positions: Vec<CommitPosition>,
    /// If true, a stored position that is ahead of the given one is kept. It is ignored for the
    /// commit of a member.
    pub only_forward: bool,
}

/// One position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitPosition {
    pub partition: PartitionId,
    /// The next record to read.
    pub offset: u64,
    /// The leader epoch of the last record that was read, or −1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// Free-form text supplied by the committer.
    pub metadata: String,
}

/// The result of an offset commit.
#[derive(Debug)]
pub struct Committed<E> {
    /// One result per position, in order.
    pub results: Vec<Result<(), E>>,
    /// What has changed. `None` for a native member, whose partitions no other client can commit,
    /// and for positions that were only staged.
    pub changed: Option<PositionChanges>,
}

/// A stored position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOffset {
    pub partition: PartitionId,
    /// What was stored.
    pub committed: CommittedOffset,
}

/// The positions of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    pub stored: Vec<StoredOffset>,
    /// The partitions in which an open transaction has staged another position.
    pub staged: BTreeSet<PartitionId>,
}

/// A position that is above the end of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeyondEnd {
    pub partition: PartitionId,
    pub offset: Offset,
    pub end: Offset,
}

impl CommitCommand {
    pub(crate) fn committer(&self) -> Result<Option<Committer>, GroupError> {
        let Some((id, epoch)) = &self.member else { return Ok(None) };
        Ok(Some(Committer {
            member: member_id("member_id", id)?,
            epoch: GroupEpoch::new(*epoch),
            sequence: NonZeroU64::new(self.sequence),
        }))
    }
}

impl CommitPosition {
    pub(crate) fn check(&self) -> Result<NewOffset, GroupError> {
        let invalid =
            |reason: String| GroupError::InvalidCommit { partition: self.partition, reason };
        // Other wire protocols use signed offsets. No real offset comes near this limit.
        if i64::try_from(self.offset).is_err() {
            return Err(invalid(format!("offset {} is above {}", self.offset, i64::MAX)));
        }

        let bytes = self.metadata.len();
        let limit = limits::OFFSET_METADATA_BYTES_MAX;
        if bytes > limit {
            return Err(invalid(format!(
                "metadata has {bytes} bytes; at most {limit} are allowed"
            )));
        }

        Ok(NewOffset {
            offset: Offset::new(self.offset),
            leader_epoch: self.leader_epoch,
            metadata: self.metadata.clone(),
        })
    }
}

/// Validates positions and checks that no partition appears twice.
pub(crate) fn check_positions(
    positions: &[CommitPosition],
) -> Result<Vec<(PartitionId, NewOffset)>, GroupError> {
    let mut offsets = BTreeMap::new();
    for position in positions {
        let partition = position.partition;
        let earlier = offsets.insert(partition, position.check()?);
        if earlier.is_some() {
            let reason = "the partition is listed twice".to_owned();
            return Err(GroupError::InvalidCommit { partition, reason });
        }
    }
    Ok(offsets.into_iter().collect())
}

impl Coordinator {
    /// Stores all positions in one command. Returns one result per position, in order.
    ///
    /// Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// An error applies to the whole request. Nothing was stored, unless the error's `effect` is
    /// unknown.
    pub async fn commit_offsets(
        &self,
        command: CommitCommand,
        deadline: Deadline,
    ) -> Result<Committed<Refusal>, GroupError> {
        let (group, shard) = self.coordinated(&command.group)?;
        let member = command.committer()?;
        let offsets = check_positions(&command.positions)?;
        // Members commit only partitions that they own, and those always belong to existing topics.
        if member.is_none() {
            let known = self.check_topics(&offsets, deadline).await?;
            self.check_ends(&offsets, &known, deadline).await?;
        }

        if let Some(committer) = &member {
            self.sessions.record_commit(&group, &committer.member);
        }

        let is_member = member.is_some();
        let leadership = Leadership::of(&shard);
        let advances = command.only_forward && !is_member;
        let commit = if advances {
            Command::Advance { group: group.clone(), offsets }
        } else {
            Command::Commit { group: group.clone(), member, offsets }
        };
        let encoded = if is_member {
            encode_command(&commit)?
        } else {
            encode_in_term(leadership.term, commit)?
        };

        quipu_failpoint::hit("broker.commit.propose.before");
        let propose = || shard.change_groups(encoded, deadline);
        let proposal = if is_member {
            propose()
        } else {
            self.classic.update((leadership, &group), |classic| {
                check_empty(&group, classic)?;
                Ok(propose())
            })?
        };

        let outcome = if quipu_failpoint::is_planted("plant.commit.before-replication") {
            // The planted bug does not wait for the outcome of the proposal.
            drop(tokio::time::timeout(Duration::ZERO, proposal).await);
            Outcome::Committed { refused: BTreeMap::new(), changed: BTreeMap::new() }
        } else {
            decode_outcome(&proposal.await?)?
        };
        quipu_failpoint::hit("broker.commit.answer.before");

        let Outcome::Committed { mut refused, changed } = outcome else {
            return Err(GroupError::Control(quipu_shard::ControlError::Reply));
        };
        let mut results = Vec::with_capacity(command.positions.len());
        for position in &command.positions {
            match refused.remove(&position.partition) {
                Some(refusal) => results.push(Err(refusal)),
                None => results.push(Ok(())),
            }
        }
        Ok(Committed { results, changed: (!is_member).then_some(changed) })
    }

    /// Rejects positions in partitions that do not exist, because they could never be used. Returns
    /// the metadata that has the partitions.
    pub(crate) async fn check_topics(
        &self,
        offsets: &[(PartitionId, NewOffset)],
        deadline: Deadline,
    ) -> Result<Known, GroupError> {
        let known =
            self.node.image_with_partitions(offsets.iter().map(|(id, _)| *id), deadline).await;
        for (partition, _) in offsets {
            known.route(partition.topic, partition.index)?;
        }
        Ok(known)
    }

    /// Rejects positions above the end of their partition, because the group could not read from
    /// them.
    async fn check_ends(
        &self,
        offsets: &[(PartitionId, NewOffset)],
        known: &Known,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let offsets = offsets.iter().map(|(id, new)| (*id, new.offset));
        let found = self.first_beyond_end(offsets.collect(), known, deadline).await;
        let Some(BeyondEnd { partition, offset, end }) = found else { return Ok(()) };
        let reason = format!("offset {offset} is above the end of the partition, {end}");
        Err(GroupError::InvalidCommit { partition, reason })
    }

    /// The first of these positions that is above the end of its partition, and that end. A
    /// partition whose leader does not respond is not checked, so that it does not block the caller.
    pub async fn first_beyond_end(
        &self,
        mut offsets: Vec<(PartitionId, Offset)>,
        known: &Known,
        deadline: Deadline,
    ) -> Option<BeyondEnd> {
        offsets.retain(|(_, offset)| offset.get() > 0);
        // Only the bounds are needed. For a position beyond them, no record is read or loaded.
        let beyond_end = Some(Offset::new(u64::MAX));
        let request = offsets.iter().map(|(id, _)| (*id, beyond_end)).collect();
        let deadline = deadline.earlier(Deadline::after(&self.node.clock, END_TIMEOUT));
        let states = reader_lags(&self.node, known, request, deadline).await;

        for (partition, offset) in offsets {
            // This replica may be behind, so only a confirmed end causes a rejection.
            if states.get(&partition).is_some_and(|state| offset > state.progress.high_watermark())
                && let Some(end) = confirmed_end(&self.node, known, partition, deadline).await
                && offset > end
            {
                return Some(BeyondEnd { partition, offset, end });
            }
        }
        None
    }

    /// The positions that this node's replica has applied, each as `convert` returns it.
    pub fn applied_positions<T>(
        &self,
        group: &str,
        partitions: impl Iterator<Item = PartitionId>,
        convert: impl Fn(&CommittedOffset) -> T,
    ) -> BTreeMap<PartitionId, T> {
        let partitions: BTreeSet<_> = partitions.collect();
        let shard = self
            .node
            .image()
            .coordinator_shard(group)
            .and_then(|shard| self.node.shards.get(shard));
        let Some((shard, name)) = shard.zip(GroupName::new(group).ok()) else {
            return BTreeMap::new();
        };
        shard.groups().read(|groups| {
            let stored = |id| Some((id, convert(groups.group(&name)?.offset(id)?)));
            partitions.into_iter().filter_map(stored).collect()
        })
    }

    /// Like [`Self::fetch_positions`], but waits while a transaction has staged a position in one of
    /// the given partitions, because a consumer that starts there could repeat that transaction.
    ///
    /// # Errors
    /// As that function, and [`GroupError::Staged`] if the transaction does not end soon.
    pub async fn fetch_offsets(
        &self,
        group: &str,
        partitions: Option<&[PartitionId]>,
        deadline: Deadline,
    ) -> Result<Vec<StoredOffset>, GroupError> {
        let wait = deadline.earlier(Deadline::after(&self.node.clock, transactions::WAIT_MAX));
        loop {
            let Positions { stored, staged } =
                self.fetch_positions(group, partitions, deadline).await?;
            let requested = partitions.unwrap_or_default();
            let Some(&blocked) = requested.iter().find(|id| staged.contains(id)) else {
                return Ok(stored);
            };
            if wait.is_past(&self.node.clock) {
                let partition = Participant::Partition(blocked).describe(&self.node);
                return Err(GroupError::Staged { partition });
            }
            tokio::time::sleep(RETRY_SOON).await;
        }
    }

    /// Reads the stored positions of the given partitions, or of all partitions.
    ///
    /// Linearizable: the result includes every offset commit that was acknowledged before the call.
    ///
    /// # Errors
    /// [`GroupError`]. A group that does not exist has no positions, which is not an error.
    pub async fn fetch_positions(
        &self,
        group: &str,
        partitions: Option<&[PartitionId]>,
        deadline: Deadline,
    ) -> Result<Positions, GroupError> {
        let (group, shard) = self.coordinated(group)?;

        // A consumer that found no position before it is restored would skip events.
        let image = self.node.image();
        for partition in partitions.unwrap_or_default() {
            if let Some(topic) = image.topic_by_id(&partition.topic) {
                topic.check_not_restoring().map_err(RouteError::from)?;
            }
        }

        shard.group().ensure_linearizable(deadline).await.map_err(GroupError::Unconfirmed)?;
        Ok(shard.groups().read(|groups| {
            let Some(group) = groups.group(&group) else { return Positions::default() };
            let stored_in = |partition: PartitionId| {
                let committed = group.offset(partition)?.clone();
                Some(StoredOffset { partition, committed })
            };
            let stored = match partitions {
                Some(partitions) => partitions.iter().filter_map(|id| stored_in(*id)).collect(),
                None => group.offsets().filter_map(|(partition, _)| stored_in(partition)).collect(),
            };
            let staged = group.staged().flat_map(|(_, offsets)| offsets.keys().copied()).collect();
            Positions { stored, staged }
        }))
    }
}
