//! Aborts *orphans*: transactions that are open in a partition or group, but not at their coordinator.
//!
//! An `enlist` that arrives after its `end` leaves one, and so does a coordinator that has lost its
//! latest state in a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quipu_node::{Node, Payload, calls};
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::ShardId;
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey, TransactionResult};

use super::participants::{self, Participant};

/// Interval between checks for orphans, and the timeout of a check's calls. The coordinator is
/// queried only about transactions that are open at two consecutive checks.
const INTERVAL: Duration = Duration::from_secs(5);

/// The participants of a shard, by coordinator and transaction.
type Open = BTreeMap<ShardId, BTreeMap<TransactionKey, Vec<Participant>>>;

/// Checks a shard's partitions and groups while this node is the leader, until cancelled.
pub(super) async fn run(node: Arc<Node>, shard: Shard) {
    let mut open_at_last_check = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let open = if shard.is_ready_leader() { open_in(&shard) } else { Open::new() };
        let keys = open.values().flat_map(BTreeMap::keys).copied().collect();
        let checks = open.into_iter().map(|(coordinator, mut transactions)| {
            transactions.retain(|key, _| open_at_last_check.contains(key));
            abort_unknown(&node, coordinator, transactions)
        });
        join_all(checks).await;
        open_at_last_check = keys;
    }
}

fn open_in(shard: &Shard) -> Open {
    let mut open = Open::new();
    let mut add = |enlistment: Enlistment, participant| {
        let transactions = open.entry(enlistment.coordinator).or_default();
        transactions.entry(enlistment.key).or_default().push(participant);
    };

    for handle in shard.partitions().into_iter().filter_map(|it| shard.partition(it)) {
        for transaction in handle.open_transactions() {
            add(transaction.enlistment, Participant::Partition(handle.id()));
        }
    }

    shard.groups().read(|groups| {
        for name in groups.names() {
            let Some(group) = groups.group(name) else { continue };
            for (enlisted, _) in group.staged() {
                add(enlisted, Participant::Group(name.clone()));
            }
        }
    });
    open
}

/// `open` must have been read before this call. A coordinator stores a transaction before it enlists
/// any participant, so one that is missing from a later linearizable read has ended.
async fn abort_unknown(
    node: &Node,
    coordinator: ShardId,
    open: BTreeMap<TransactionKey, Vec<Participant>>,
) {
    if open.is_empty() {
        return;
    }

    let deadline = Deadline::after(&node.clock, INTERVAL);
    let Some(unfinished) = query_unfinished(node, coordinator, deadline).await else { return };

    let orphans = open.into_iter().filter(|(key, _)| !unfinished.contains(key));
    let aborts = orphans.map(|(key, participants)| {
        tracing::info!(?key, %coordinator, "ending a transaction that its coordinator has ended");
        let abort = ParticipantCommand::End(key, TransactionResult::Abort);
        participants::send(node, abort, participants, deadline)
    });
    // The next check finds the participants that have not accepted the abort.
    join_all(aborts).await;
}

/// `None` if the coordinator sends no valid response. Nothing is aborted then, until a later check.
async fn query_unfinished(
    node: &Node,
    coordinator: ShardId,
    deadline: Deadline,
) -> Option<BTreeSet<TransactionKey>> {
    let leader = node.known_leader_of(coordinator)?;
    let kind = calls::UNFINISHED_TRANSACTIONS;
    let response = node.consensus.call(leader, kind, coordinator.encode(), deadline).await;
    let keys = Vec::<TransactionKey>::decode(response.ok()?)?;
    if !keys.iter().all(|key| key.is_valid()) {
        return None;
    }
    Some(keys.into_iter().collect())
}

/// Returns the unfinished transactions of a shard that this node leads.
pub(crate) async fn serve(node: Arc<Node>, request: Bytes) -> Result<Bytes, String> {
    let shard_id = ShardId::decode(request).ok_or("payload is not a shard")?;
    let shard = node.led_shard(shard_id).map_err(|error| error.to_string())?;
    let deadline = Deadline::after(&node.clock, INTERVAL);
    shard.group().ensure_linearizable(deadline).await.map_err(|error| error.to_string())?;

    let keys: Vec<TransactionKey> = shard.groups().read(|groups| {
        groups.transactions().unfinished().map(|(.., transaction)| transaction.key).collect()
    });
    Ok(keys.encode())
}
