//! The transaction coordinator (KIP-98, docs/adr/2026-12-30-transactions.md).
//!
//! A transactional id is coordinated like a group of the same name, and its state is replicated
//! ([`quipu_group_state::transactions`]). The leader sends commands to the partitions and groups of a
//! transaction (`participants`), rejects requests that may be late (`connections`), sends results
//! (`ending`), and aborts the transactions that are too old (`timeouts`) or forgotten (`orphans`).
//!
//! Invariants: a participant is stored before it is enlisted; it gets a result only after that is
//! stored; the next transaction of an id opens only after every participant has the last result.

mod connections;
mod ending;
mod metrics;
pub(crate) mod orphans;
pub(crate) mod participants;
mod timeouts;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use quipu_group_state::transactions::{Producer, TransactionCommand};
use quipu_group_state::{Command, Committer, NewOffset, Outcome, Refusal};
use quipu_runtime::{Deadline, OnExit, TaskGroup};
use quipu_shard::{ControlError, Shard};
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey, TransactionResult};
use quipu_types::{NodeId, PartitionId, ProducerEpoch, ProducerId, ShardId, limits};

use crate::classic::Leadership;
use crate::command::{decode_outcome, encode_in_term};
use crate::offsets::check_positions;
use crate::{CommitCommand, Coordinator, GroupError};

pub use connections::ConnectionId;
pub(crate) use connections::Connections;
pub(crate) use ending::Endings;
pub(crate) use metrics::describe;
pub(crate) use participants::Participant;
pub use quipu_group_state::GroupName;
pub use quipu_group_state::transactions::{Transaction, TransactionState, TransactionalId};

/// How long a request waits for an unavailable participant, or for a transaction that is open.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);

/// A number that no transaction has.
const NO_TRANSACTION: u64 = 0;

/// Which transactional ids are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdFilter {
    All,
    /// The ids whose latest transaction has not ended.
    Unfinished,
}

/// A request for the producer id and epoch of a transactional id.
#[derive(Clone, Debug)]
pub struct Init {
    /// The transactional id.
    pub id: String,
    /// How long a transaction may stay open. Unit: milliseconds.
    pub timeout_ms: i64,
    /// The producer id and epoch that the producer has used so far. `None` for a producer that has
    /// just started, which fences every other producer of the transactional id.
    pub current: Option<(ProducerId, ProducerEpoch)>,
    /// As [`Sender::connection`].
    pub connection: Option<ConnectionId>,
}

/// The producer that sends a request in a transaction.
#[derive(Clone, Debug)]
pub struct Sender {
    /// The transactional id.
    pub id: String,
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// The connection of a Kafka client, whose requests do not name their transaction.
    pub connection: Option<ConnectionId>,
}

/// Starts the tasks of a shard.
pub(crate) fn start(coordinator: &Arc<Coordinator>, shard: &Shard, tasks: &TaskGroup) {
    coordinator.endings.open(shard.id(), tasks);
    let timeouts = timeouts::run(Arc::clone(coordinator), shard.clone());
    tasks.spawn("transaction-timeouts", OnExit::StopNode, timeouts);
    let orphans = orphans::run(Arc::clone(&coordinator.node), shard.clone());
    tasks.spawn("transaction-orphans", OnExit::StopNode, orphans);
}

/// The operations on transactions. Dropping the future of one does not cancel a command that it has
/// queued. After an error whose effect is unknown, it is safe to repeat the request.
impl Coordinator {
    /// The node that coordinates a transactional id. See [`Self::find_coordinator`].
    ///
    /// # Errors
    /// As that function, and if the id is invalid.
    pub async fn find_transaction_coordinator(&self, id: &str) -> Result<NodeId, GroupError> {
        self.find_coordinator(self.transactional_id(id)?.as_str()).await
    }

    /// Fences the earlier producers of a transactional id, and waits until their transaction has
    /// ended.
    ///
    /// `fresh` is an unused producer id. It is assigned if the transactional id is new, if its
    /// epochs are exhausted, or if `is_foreign` returns true for its stored producer id.
    ///
    /// # Errors
    /// An invalid id or timeout, `Fenced` if `current` was replaced, or `TransactionEnding`.
    pub async fn init_transactions(
        &self,
        init: Init,
        (fresh, is_foreign): (ProducerId, impl Fn(ProducerId) -> bool),
        deadline: Deadline,
    ) -> Result<Producer, GroupError> {
        let (id, shard) = self.coordinated_id(&init.id)?;

        let limit = limits::TRANSACTION_TIMEOUT_MS_MAX;
        let timeout_ms = u32::try_from(init.timeout_ms)
            .ok()
            .filter(|it| (1..=limit).contains(it))
            .ok_or(GroupError::TransactionTimeout { actual: init.timeout_ms, limit })?;

        let stored =
            shard.groups().read(|groups| groups.transactions().get(&id).map(|row| row.producer));
        let foreign = stored.filter(|stored| is_foreign(*stored));
        let command =
            TransactionCommand::Init { timeout_ms, current: init.current, fresh, foreign };
        let term = Leadership::of(&shard).term;
        let command = Command::Transaction { id: id.clone(), command };
        let Outcome::Producer(producer) = self.propose_group(&shard, &command, deadline).await?
        else {
            return Err(ControlError::Reply.into());
        };

        self.endings.wait_until_ended(&shard, &id, deadline).await?;
        if let Some(connection) = init.connection {
            self.connections.accept(
                connections::Key::TransactionalId(id),
                term,
                connection,
                self.node.clock.monotonic(),
            );
        }
        Ok(producer)
    }

    /// Adds partitions and a group to the open transaction, or to a new one, and enlists them.
    /// Returns the number of the transaction. The caller has checked that the partitions exist.
    ///
    /// # Errors
    /// `Fenced`, `EpochExpired`, `UnknownProducer`, `TooManyParticipants`, or one with the code
    /// `TRANSACTION_BUSY`.
    pub async fn add_to_transaction(
        &self,
        sender: &Sender,
        partitions: &[PartitionId],
        group: Option<&str>,
        deadline: Deadline,
    ) -> Result<u64, GroupError> {
        let (id, shard) = self.coordinated_id(&sender.id)?;
        let group = group.map(GroupName::new).transpose()?;

        let add = || {
            let partitions = partitions.iter().copied().collect();
            let group = group.clone();
            let by = (sender.producer, sender.epoch);
            let command = TransactionCommand::Add { by, partitions, group };
            self.propose_for(sender, &id, &shard, command, deadline)
        };
        let key = match add().await {
            Err(GroupError::Refused(Refusal::TransactionEnding { .. })) => {
                self.endings.wait_until_ended(&shard, &id, deadline).await?;
                add().await?
            }
            result => result?,
        };

        let enlist = Enlistment { key, epoch: sender.epoch, coordinator: shard.id() };
        let added = Participant::all(partitions.iter().copied(), group);
        self.enlist(&shard, &id, enlist, added, deadline).await?;
        Ok(key.number)
    }

    /// Enlists participants. It waits while they are only slow, because the client's retry would
    /// first have to store them again.
    async fn enlist(
        &self,
        shard: &Shard,
        id: &GroupName,
        enlistment: Enlistment,
        mut pending: Vec<Participant>,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let node = &self.node;
        let command = ParticipantCommand::Enlist(enlistment);
        loop {
            let next_check = deadline.earlier(Deadline::after(&node.clock, WAIT_MAX));
            pending = participants::send(node, command, pending, next_check).await;
            let Some(first) = pending.first() else { return Ok(()) };

            let is_open = shard.groups().read(|groups| {
                let latest = groups.transactions().get(id).and_then(|row| row.latest.as_ref());
                latest.is_some_and(|it| {
                    it.key == enlistment.key && it.state == TransactionState::Open
                })
            });
            let is_coordinator = shard.is_ready_leader() && node.can_commit(shard.id());
            let are_available = pending.iter().all(|it| it.is_available(node));
            let has_time = deadline.remaining(&node.clock) > 2 * WAIT_MAX;
            if !(is_open && is_coordinator && are_available && has_time) {
                return Err(GroupError::NotEnlisted { participant: first.describe(node) });
            }
        }
    }

    /// Stores the result of the sender's transaction, which is then final, and normally waits until
    /// the participants have it. Repeating the result succeeds.
    ///
    /// # Errors
    /// `Fenced`, `UnknownProducer`, `NoTransaction`, `OtherResult`, or `OtherConnection`.
    pub async fn end_transaction(
        &self,
        sender: &Sender,
        number: Option<u64>,
        result: TransactionResult,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        let (id, shard) = self.coordinated_id(&sender.id)?;
        let end = TransactionCommand::End { by: (sender.producer, sender.epoch), number, result };
        self.propose_for(sender, &id, &shard, end, deadline).await?;
        // The result is final even if the participants do not have it yet.
        self.endings.wait_until_sent(&shard, &id, deadline).await;
        Ok(())
    }

    /// Aborts the open transaction of an id, as its timeout would.
    ///
    /// # Errors
    /// `UnknownProducer` for an unknown id, or `NoTransaction`.
    pub async fn abort_transaction(&self, id: &str, deadline: Deadline) -> Result<(), GroupError> {
        let (id, shard) = self.coordinated_id(id)?;
        let command = TransactionCommand::Abort { key: None };
        self.propose_group(&shard, &Command::Transaction { id: id.clone(), command }, deadline)
            .await?;
        // The abort is final even if the participants do not have it yet.
        let _ = self.endings.wait_until_ended(&shard, &id, deadline).await;
        Ok(())
    }

    /// Stages all positions or none in transaction `number`, on the coordinator of their group.
    ///
    /// # Errors
    /// `NotInTransaction`, or the reason why a commit would reject one of the positions.
    pub async fn stage_offsets(
        &self,
        sender: &Sender,
        number: u64,
        command: CommitCommand,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        self.transactional_id(&sender.id)?;
        let (group, shard) = self.coordinated(&command.group)?;
        let member = command.committer()?;
        let key = TransactionKey { producer: sender.producer, number };
        let epoch = sender.epoch;
        let offsets = check_positions(&command.positions)?;

        if member.is_none() {
            self.check_topics(&offsets, deadline).await?;
        }

        let stage = Command::Stage { group, key, epoch, member, offsets };
        self.propose_group(&shard, &stage, deadline).await.map(drop)
    }

    /// The transactional ids that this node coordinates, and the shards that it leads.
    #[must_use]
    pub fn list_transactions(
        &self,
        filter: IdFilter,
    ) -> (Vec<(GroupName, TransactionalId)>, Vec<ShardId>) {
        let mut led_shards = self.node.shards.all();
        led_shards.retain(Shard::is_ready_leader);

        let mut ids = Vec::new();
        for shard in &led_shards {
            shard.groups().read(|groups| {
                for (id, row) in groups.transactions().all() {
                    if filter == IdFilter::All || row.unfinished().is_some() {
                        ids.push((id.clone(), row.clone()));
                    }
                }
            });
        }
        (ids, led_shards.iter().map(Shard::id).collect())
    }

    /// The state of a transactional id, or `None` if it is unknown.
    ///
    /// # Errors
    /// If the id is invalid, or this node does not coordinate it.
    pub fn describe_transaction(&self, id: &str) -> Result<Option<TransactionalId>, GroupError> {
        let (id, shard) = self.coordinated_id(id)?;
        Ok(shard.groups().read(|groups| groups.transactions().get(&id).cloned()))
    }

    /// The command that stages the positions of a Kafka client, and the key of its connection if its
    /// transaction is open in the group. The command can affect only that transaction.
    pub(crate) fn classic_stage(
        sender: &Sender,
        group: &GroupName,
        shard: &Shard,
        member: Option<Committer>,
        offsets: Vec<(PartitionId, NewOffset)>,
    ) -> (Command, Option<(connections::Key, ConnectionId)>) {
        let Sender { producer, epoch, .. } = *sender;
        let open = shard.groups().read(|groups| {
            let mut enlisted = groups.group(group)?.staged().map(|(enlisted, _)| enlisted);
            enlisted
                .find(|enlistment| enlistment.key.producer == producer && enlistment.epoch == epoch)
        });

        // Without an open transaction, the command is still proposed, and apply rejects it. This
        // node must not reject it itself, because it may be a deposed leader with an old state.
        let mut key = TransactionKey { producer, number: NO_TRANSACTION };
        let mut connection = None;
        if let Some(enlistment) = open {
            key = enlistment.key;
            let staging = connections::Key::Staging { group: group.clone(), producer };
            connection = sender.connection.map(|connection| (staging, connection));
        }
        (Command::Stage { group: group.clone(), key, epoch, member, offsets }, connection)
    }

    /// Checks an id, and that the cluster is formed.
    pub(crate) fn transactional_id(&self, id: &str) -> Result<GroupName, GroupError> {
        let image = self.node.image();
        if image.coordinator_shards.is_empty() {
            return Err(GroupError::NotFormed);
        }
        GroupName::new(id).map_err(GroupError::InvalidTransactionalId)
    }

    fn coordinated_id(&self, id: &str) -> Result<(GroupName, Shard), GroupError> {
        self.coordinated(self.transactional_id(id)?.as_str())
    }

    /// Proposes a producer's command, and returns the key of its transaction. Fails with
    /// `OtherConnection` if the request may have been delayed on an abandoned connection (see
    /// `connections.rs`).
    async fn propose_for(
        &self,
        sender: &Sender,
        id: &GroupName,
        shard: &Shard,
        command: TransactionCommand,
        deadline: Deadline,
    ) -> Result<TransactionKey, GroupError> {
        let term = Leadership::of(shard).term;
        let command = encode_in_term(term, Command::Transaction { id: id.clone(), command })?;

        // Only the current producer is subject to the connection rule. A fenced producer would
        // otherwise replace the connection on record. Its command cannot change a transaction.
        let current =
            shard.groups().read(|groups| groups.transactions().get(id).map(|row| row.current()));
        let is_current = current == Some((sender.producer, sender.epoch));
        let connection = if is_current && let Some(connection) = sender.connection {
            Some((connections::Key::TransactionalId(id.clone()), connection))
        } else {
            None
        };

        let propose = |command| shard.change_groups(command, deadline);
        let now = self.node.clock.monotonic();
        let proposal =
            self.connections.queue_if_accepted(connection, term, now, command, propose)?;
        let Outcome::Transaction(key) = decode_outcome(&proposal.await?)? else {
            return Err(ControlError::Reply.into());
        };
        Ok(key)
    }
}
