//! Reconciles the Raft membership of the shards that this node leads with the image, one safe step
//! at a time.
//!
//! A new replica joins as a learner until it has caught up, and then becomes a voter. If the
//! leader's own replica is to be removed, the leader then transfers leadership. Finally the
//! departing replicas lose their vote. Each step is derived from the current state, so a new leader
//! continues where the previous leader stopped.
//!
//! Each step requires a shard record that the metadata group has confirmed. With a stale image, a
//! new leader could add back a replica that was removed permanently and whose data is deleted. A
//! step is also taken only in the term in which its inputs were read, because the metadata group
//! may respond slowly and other leaders may have completed moves in the meantime.

mod step;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_consensus::{ChangeMembersError, FormerVoters, Leadership, ReadIndexError};
use quipu_metadata::{Command, ShardRecord};
use quipu_node::{Node, long_poll};
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{MetadataVersion, ReplicaId};

use step::{LeaderView, Step};

/// Poll interval for replication progress, which is not published through any watch channel.
const INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval while nothing is moving. It is long, because a new image announces the next move.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for confirming the image with the metadata group.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for reporting a completed move to the metadata group.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Watches the image and the shard's leadership until cancelled.
pub(crate) async fn run(local: Arc<Node>, shard: Shard) {
    let mut images = local.metadata.watch();
    let mut status_watch = [shard.group().status()];
    loop {
        status_watch[0].borrow_and_update();
        let image = Arc::clone(&images.borrow_and_update());

        let members = shard.group().members();
        let record = image.shards.get(&shard.id()).filter(|record| step::is_due(record, &members));
        let is_moving = record.is_some();
        if let Some(record) = record
            && shard.is_ready_leader()
        {
            advance(&local, &shard, record, image.version).await;
        }

        let clock = &local.clock;
        let wait = if is_moving { INTERVAL } else { IDLE_INTERVAL };
        let deadline = Deadline::after(clock, wait);
        long_poll::wait(std::iter::once(&mut images), &mut status_watch, clock, deadline).await;
    }
}

/// Takes the next step, if one can be taken. `as_of` is the version of the image that has `record`.
async fn advance(local: &Node, shard: &Shard, record: &ShardRecord, as_of: MetadataVersion) {
    let group = shard.group();
    // Capture the leadership before reading any state, so that a step based on state from an
    // earlier term is rejected.
    let Some(leadership) = group.leadership() else { return };
    let view = LeaderView {
        own_replica: group.replica(),
        change: group.change_of_members(),
        members: group.members(),
        last_index: group.positions().last.map_or(0, |last| last.index.get()),
        replication: group.replication(),
    };

    let is_alive = |node| local.consensus.is_alive(node);
    let step = if record.is_moving() {
        step::next(record, &view, is_alive)
    } else {
        step::tidy_up(record, &view)
    };
    let Some(step) = step else { return };

    // Without a majority, Raft rejects every new membership change and logs an error each time.
    let is_new_change = !view.is_joint() && !matches!(step, Step::Settle(_));
    if is_new_change && !local.consensus.has_majority(group) {
        return;
    }
    if !view.is_joint() && !is_confirmed(local, shard, record).await {
        return;
    }

    tracing::info!(shard = %shard.id(), ?step, "changing the members of a shard");
    quipu_failpoint::hit("broker.replicas.step.before");
    let result = match step {
        Step::AddLearner { replica, node } => {
            // Wait for any file handover in progress, because only the existing members have those
            // files.
            let _guard = shard.joining().await;
            group.add_learner(leadership, replica, node).await
        }
        Step::SetVoters(voters) => {
            group
                .change_voters(leadership, voters.into_iter().collect(), FormerVoters::Demote)
                .await
        }
        Step::RemoveLearners(replicas) => group.remove_learners(leadership, replicas).await,
        Step::HandOver(successors) => {
            return transfer_leadership(shard, successors).await;
        }
        Step::Settle(replicas) => {
            return report_completed_move(local, shard, leadership, replicas, as_of).await;
        }
    };
    quipu_failpoint::hit("broker.replicas.step.after");

    match result {
        Ok(()) | Err(ChangeMembersError::NotLeader { .. } | ChangeMembersError::Stopped) => {}
        Err(error @ (ChangeMembersError::Refused(_) | ChangeMembersError::LeadershipLost)) => {
            tracing::info!(shard = %shard.id(), %error, "cannot change the members of a shard yet");
        }
    }
}

/// Whether the metadata group currently has the same record, and this replica is still the leader.
async fn is_confirmed(local: &Node, shard: &Shard, record: &ShardRecord) -> bool {
    if quipu_failpoint::is_planted("plant.members.unconfirmed") {
        return true;
    }
    let deadline = Deadline::after(&local.clock, CONFIRM_TIMEOUT);
    local.confirm_image(deadline).await
        && local.image().shards.get(&shard.id()) == Some(record)
        && shard.is_ready_leader()
}

async fn transfer_leadership(shard: &Shard, successors: Vec<ReplicaId>) {
    for successor in successors {
        match shard.group().transfer_leadership(successor).await {
            Ok(()) => return,
            Err(error) => tracing::debug!(shard = %shard.id(), %error, "no successor yet"),
        }
    }
}

/// Reports a completed move to the metadata group. A deposed leader may see a stale membership, and
/// its report would make nodes delete voting replicas. A quorum must therefore confirm the
/// leadership first. That confirmation comes after the metadata group has confirmed the shard
/// record, which guarantees that every later leader acts on that record or a newer one.
async fn report_completed_move(
    local: &Node,
    shard: &Shard,
    leadership: Leadership,
    replicas: BTreeSet<ReplicaId>,
    as_of: MetadataVersion,
) {
    let deadline = Deadline::after(&local.clock, REPORT_TIMEOUT);
    if let Err(error) = confirm_leadership(shard, leadership, deadline).await {
        tracing::info!(shard = %shard.id(), %error, "cannot confirm yet that a replica move is complete");
        return;
    }

    let command = Command::SettleShard { shard: shard.id(), replicas, as_of };
    match local.metadata.propose(command, deadline).await {
        Ok(_) => tracing::info!(shard = %shard.id(), "the replicas of a shard have moved"),
        Err(error) => {
            tracing::warn!(shard = %shard.id(), %error, "cannot record a completed replica move yet")
        }
    }
}

async fn confirm_leadership(
    shard: &Shard,
    leadership: Leadership,
    deadline: Deadline,
) -> Result<(), ReadIndexError> {
    if quipu_failpoint::is_planted("plant.members.deposed-settles") {
        return Ok(());
    }
    shard.group().confirm_leadership(leadership, deadline).await
}
