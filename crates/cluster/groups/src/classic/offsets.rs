//! Offset commits of Kafka clients.

use std::collections::BTreeMap;

use quipu_group_state::classic::{Generation, Rejection};
use quipu_group_state::{Command, GroupName, NewOffset, Outcome, Refusal};
use quipu_node::Known;
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{LeaderEpoch, PartitionId, Progress};

use super::{Leadership, MemberIds, member_id};
use crate::command::{decode_outcome, encode_in_term};
use crate::error::HeartbeatError;
use crate::lag::reader_lags;
use crate::offsets::{CommitPosition, Committed};
use crate::transactions::Sender;
use crate::{Coordinator, GroupError};

/// Kafka's numbers for the end and the start of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Positions that a Kafka client stores.
#[derive(Clone, Debug)]
pub struct ClassicCommit {
    pub group: String,
    /// The committing member and its generation. `None` for a client that is not a member, which
    /// may commit only while the group is empty. So may a former member, with generation −1.
    pub member: Option<(MemberIds, Generation)>,
    /// The positions. If a partition is listed twice, the later position is stored.
    pub positions: Vec<ClassicPosition>,
}

/// One position.
#[derive(Clone, Debug)]
pub struct ClassicPosition {
    pub partition: PartitionId,
    /// The next record to read.
    ///
    /// Kafka stores a negative offset, and clients then read it as "no position". kafkajs relies on
    /// this to reset a position, with −2 for the start and −1 for the end. A commit cannot remove
    /// a stored position, so it is moved to the start or the end instead. In all other cases, a
    /// negative offset changes nothing.
    pub offset: i64,
    /// Free-form text, which is stored unchanged.
    pub metadata: String,
}

impl Coordinator {
    /// Stores all valid positions in one command. Returns one result per position, in order. A
    /// classic member may commit any partition, because the coordinator does not track owners. A
    /// native member can only advance the position of a partition that it does not own.
    ///
    /// The member is checked and the command is queued in one step. A commit of an earlier
    /// generation therefore never overwrites a commit of a later one.
    ///
    /// With a `transaction`, the positions are only staged. As in Kafka, that is also allowed while
    /// the group waits for its assignment, and for a client that names no member (KIP-447).
    ///
    /// Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// An error applies to the whole request. Nothing was stored, unless the error's `effect` is
    /// unknown.
    pub async fn commit_classic(
        &self,
        commit: ClassicCommit,
        transaction: Option<&Sender>,
        deadline: Deadline,
    ) -> Result<Committed<GroupError>, GroupError> {
        if let Some(sender) = transaction {
            self.transactional_id(&sender.id)?;
        }
        // Other nodes name a new coordinator before it is ready, and librdkafka retries only once.
        self.wait_for_election(&commit.group).await;
        let (name, shard) = self.coordinated_with_quorum(&commit.group)?;

        let member = match &commit.member {
            Some((ids, generation)) => {
                Some((member_id(&ids.member)?, ids.instance.as_deref(), *generation))
            }
            None => None,
        };

        let partitions = commit.positions.iter().map(|it| it.partition).collect::<Vec<_>>();
        let known = self.node.image_with_partitions(partitions.clone().into_iter(), deadline).await;
        let bounds = self.reset_bounds(&shard, &name, &commit.positions, &known, deadline).await;

        let mut offsets = BTreeMap::new();
        let mut results = Vec::with_capacity(commit.positions.len());
        for position in commit.positions {
            let partition = position.partition;
            match position.check(&known, &bounds) {
                Ok(Some(new_offset)) => {
                    offsets.insert(partition, new_offset);
                    results.push(Ok(()));
                }
                Ok(None) => results.push(Ok(())),
                Err(error) => results.push(Err(error)),
            }
        }

        let offsets: Vec<_> = offsets.into_iter().collect();
        let has_offsets = !offsets.is_empty();
        let leadership = Leadership::of(&shard);
        let committer = match &commit.member {
            Some((ids, generation)) => Self::kafka_committer(&shard, &name, ids, generation.get())?,
            None => None,
        };
        let (command, connection) = match transaction {
            Some(sender) => Self::classic_stage(sender, &name, &shard, committer.clone(), offsets),
            None => {
                (Command::Commit { group: name.clone(), member: committer.clone(), offsets }, None)
            }
        };
        let command = encode_in_term(leadership.term, command)?;

        let now = self.node.clock.monotonic();
        let proposal = self.classic.update((leadership, &name), |group| {
            match &member {
                // The state machine checks a native member.
                Some(_) if committer.is_some() => {}
                // The client was a member, and commits with generation −1. That is allowed while
                // the group is empty.
                Some((.., generation)) if generation.get() < 0 && group.member_count() == 0 => {}
                Some((member, instance, generation)) => {
                    match group.check_commit(now, (member, *instance), *generation) {
                        Err(Rejection::RebalanceInProgress) if transaction.is_some() => {}
                        checked => checked?,
                    }
                }
                None if transaction.is_some() => {}
                None if group.member_count() > 0 => return Err(Rejection::UnknownMember.into()),
                None => {}
            }

            self.connections.queue_if_accepted(
                connection,
                leadership.term,
                now,
                command,
                |command| {
                    if has_offsets { Some(shard.change_groups(command, deadline)) } else { None }
                },
            )
        })?;

        let Some(proposal) = proposal else {
            return Ok(Committed { results, changed: Some(BTreeMap::new()) });
        };
        let response = proposal.await?;
        self.record_write_time(now);
        match decode_outcome(&response) {
            Err(GroupError::Refused(Refusal::FutureEpoch { .. })) if transaction.is_none() => {
                Err(HeartbeatError::StaleEpoch.into())
            }
            // The group has native members, and this client is not one of them.
            Err(GroupError::Refused(Refusal::GroupNotEmpty { .. })) => {
                Err(Rejection::UnknownMember.into())
            }
            Ok(Outcome::Committed { refused, changed }) => {
                for (partition, result) in partitions.iter().zip(&mut results) {
                    if let Some(Refusal::NotOwner { member, epoch, .. }) = refused.get(partition) {
                        *result = Err(self.not_owner(&shard, &name, member, *epoch));
                    }
                }
                Ok(Committed { results, changed: committer.is_none().then_some(changed) })
            }
            outcome => outcome.map(|_| Committed { results, changed: None }),
        }
    }

    /// The bounds of the partitions whose stored position is reset by a negative offset.
    async fn reset_bounds(
        &self,
        shard: &Shard,
        name: &GroupName,
        positions: &[ClassicPosition],
        known: &Known,
        deadline: Deadline,
    ) -> Bounds {
        let mut bounds: Bounds = shard.groups().read(|groups| {
            let Some(group) = groups.group(name) else { return Bounds::new() };
            positions
                .iter()
                .filter(|position| matches!(position.offset, EARLIEST | LATEST))
                .filter(|position| group.offset(position.partition).is_some())
                .map(|position| (position.partition, None))
                .collect()
        });

        if !bounds.is_empty() {
            let request = bounds.keys().map(|partition| (*partition, None)).collect();
            for (partition, state) in reader_lags(&self.node, known, request, deadline).await {
                bounds.insert(partition, Some(state.progress));
            }
        }
        bounds
    }
}

/// The log start and the high watermark of partitions. `None` if the partition's node did not
/// respond.
type Bounds = BTreeMap<PartitionId, Option<Progress>>;

impl ClassicPosition {
    /// The position to store, or `None` if there is nothing to store.
    fn check(self, known: &Known, bounds: &Bounds) -> Result<Option<NewOffset>, GroupError> {
        let Self { partition, offset, metadata } = self;
        known.route(partition.topic, partition.index)?;

        let offset = if offset >= 0 {
            offset.unsigned_abs()
        } else {
            let Some(response) = bounds.get(&partition) else { return Ok(None) };
            let Some(progress) = response else { return Err(RouteError::NotReady.into()) };
            match offset {
                EARLIEST => progress.log_start().get(),
                LATEST => progress.high_watermark().get(),
                _ => return Ok(None),
            }
        };

        // The Kafka port reports no leader epochs, so an epoch from a client has no meaning here.
        let leader_epoch = LeaderEpoch::new(-1);
        CommitPosition { partition, offset, leader_epoch, metadata }.check().map(Some)
    }
}
