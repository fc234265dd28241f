//! Offset commits of Kafka clients.

use std::collections::BTreeMap;

use quipu_group_state::classic::{Generation, Rejection};
use quipu_group_state::{Command, GroupName, NewOffset, Refusal};
use quipu_node::Known;
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{LeaderEpoch, PartitionId};

use super::{Leadership, MemberIds, member_id};
use crate::command::{decode_outcome, encode_in_term};
use crate::lag::reader_lags;
use crate::offsets::CommitPosition;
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
    /// member may commit any partition, because the coordinator does not track owners.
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
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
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
        let known = self.node.image_with_partitions(partitions.into_iter(), deadline).await;
        let bounds = self.reset_bounds(&shard, &name, &commit.positions, &known, deadline).await;

        let mut offsets = BTreeMap::new();
        let check = |position: ClassicPosition| {
            let partition = position.partition;
            known.route(partition.topic, partition.index)?;
            if let Some(new) = position.check(&bounds)? {
                offsets.insert(partition, new);
            }
            Ok(())
        };
        let results = commit.positions.into_iter().map(check).collect();

        let offsets: Vec<_> = offsets.into_iter().collect();
        let is_needed = !offsets.is_empty();
        let leadership = Leadership::of(&shard);
        let (command, connection) = match transaction {
            Some(sender) => Self::classic_stage(sender, (&name, &shard), offsets),
            None => (Command::Commit { group: name.clone(), member: None, offsets }, None),
        };
        let command = encode_in_term(leadership.term, command)?;

        let now = self.node.clock.monotonic();
        let proposed = self.classic.update((leadership, &name), |group| {
            match &member {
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

            let propose = |command| is_needed.then(|| shard.change_groups(command, deadline));
            self.connections.if_same(connection, leadership.term, now, command, propose)
        })?;

        let Some(proposed) = proposed else { return Ok(results) };
        match decode_outcome(&proposed.await?) {
            // The group has native members, and this client is not one of them.
            Err(GroupError::Refused(Refusal::GroupNotEmpty { .. })) => {
                Err(Rejection::UnknownMember.into())
            }
            outcome => outcome.map(|_| results),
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
            let is_stored = |id| groups.group(name).is_some_and(|it| it.offset(id).is_some());
            let resets = positions.iter().filter(|it| matches!(it.offset, EARLIEST | LATEST));
            let resets = resets.filter(|it| is_stored(it.partition));
            resets.map(|it| (it.partition, None)).collect()
        });

        if !bounds.is_empty() {
            let asked = bounds.keys().map(|partition| (*partition, None)).collect();
            for (partition, found) in reader_lags(&self.node, known, asked, deadline).await {
                let start = found.progress.log_start();
                let end = found.progress.high_watermark();
                bounds.insert(partition, Some((start.get(), end.get())));
            }
        }
        bounds
    }
}

/// The log start and the high watermark of partitions. `None` if the partition's node did not
/// respond.
type Bounds = BTreeMap<PartitionId, Option<(u64, u64)>>;

impl ClassicPosition {
    /// The position to store, or `None` if there is nothing to store.
    fn check(self, bounds: &Bounds) -> Result<Option<NewOffset>, GroupError> {
        let Self { partition, offset, metadata } = self;
        let offset = match (offset, bounds.get(&partition)) {
            (0.., _) => offset.unsigned_abs(),
            (EARLIEST, Some(Some((start, _)))) => *start,
            (LATEST, Some(Some((_, end)))) => *end,
            (_, Some(None)) => return Err(RouteError::NotReady.into()),
            (_, None | Some(Some(_))) => return Ok(None),
        };

        // The Kafka port reports no leader epochs, so an epoch from a client has no meaning here.
        let leader_epoch = LeaderEpoch::new(-1);
        CommitPosition { partition, offset, leader_epoch, metadata }.check().map(Some)
    }
}
