//! Sends stored results to the participants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_group_state::transactions::TransactionCommand;
use quipu_group_state::{Command, GroupName, Groups, Refusal};
use quipu_metadata::wait_while;
use quipu_node::Node;
use quipu_runtime::{Deadline, LogLimiter, OnExit, TaskGroup};
use quipu_shard::Shard;
use quipu_types::ShardId;
use quipu_types::transaction::{ParticipantCommand, TransactionKey, TransactionResult};
use tokio::sync::watch;

use super::participants::{self, Participant};
use super::{Transaction, TransactionState, WAIT_MAX, metrics};
use crate::GroupError;

/// How long a step may take before it is logged, and the leadership is checked again.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The tasks that send results, one per transaction.
pub(crate) struct Endings {
    node: Arc<Node>,
    shards: Mutex<BTreeMap<ShardId, ShardEndings>>,
    log: Arc<LogLimiter>,
}

struct ShardEndings {
    tasks: TaskGroup,
    running: BTreeMap<TransactionKey, Task>,
}

/// Whether a task has sent the result to every participant, and has queued the command that stores
/// this. The channel closes when the task exits.
type Task = watch::Receiver<bool>;

impl Endings {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), shards: Mutex::default(), log: Arc::default() }
    }

    pub(super) fn open(&self, shard: ShardId, tasks: &TaskGroup) {
        let opened = ShardEndings { tasks: tasks.clone(), running: BTreeMap::new() };
        self.shards.lock().insert(shard, opened);
    }

    pub(crate) fn close(&self, shard: ShardId) {
        self.shards.lock().remove(&shard);
        metrics::set_oldest(shard, 0);
    }

    /// Sets the gauge of the oldest transaction's age, unless the shard is closed.
    pub(super) fn show_oldest(&self, shard: ShardId, age_ms: i64) {
        // The lock is held, so that this cannot overwrite the zero of `close`.
        let shards = self.shards.lock();
        if shards.contains_key(&shard) {
            metrics::set_oldest(shard, age_ms);
        }
    }

    pub(super) fn forget_exited(&self, shard: ShardId) {
        if let Some(shard) = self.shards.lock().get_mut(&shard) {
            shard.running.retain(|_, task| is_running(task));
        }
    }

    /// Waits until the id has no transaction that is ending.
    pub(super) async fn wait_until_ended(
        &self,
        shard: &Shard,
        id: &GroupName,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        self.wait_for_task(shard, id, deadline, exited).await;

        // The task also exits if this node stops leading.
        if shard.groups().read(|groups| ending(groups, id).is_some()) {
            return Err(Refusal::TransactionEnding { id: id.clone() }.into());
        }
        Ok(())
    }

    /// Waits until the participants have the id's result. The command that stores this may still be
    /// in flight, but it precedes the id's next command.
    pub(super) async fn wait_until_sent(&self, shard: &Shard, id: &GroupName, deadline: Deadline) {
        self.wait_for_task(shard, id, deadline, sent_or_exited).await;
    }

    /// Waits for an `event` of the id's task, but only briefly if a participant is unavailable.
    /// Half of the caller's time is left for its next step and its response.
    async fn wait_for_task<F: Future<Output = ()>>(
        &self,
        shard: &Shard,
        id: &GroupName,
        deadline: Deadline,
        event: impl FnOnce(Task) -> F,
    ) {
        let Some(task) = self.ensure_task(shard, id, None) else { return };
        let clock = &self.node.clock;
        let deadline = Deadline::after(clock, deadline.remaining(clock) / 2);
        let waiting = wait_while(WAIT_MAX, || self.can_end(shard, id), event(task));
        let _ = deadline.timeout(clock, waiting).await;
    }

    /// Whether the id's transaction is ending, and all shards that it needs can commit.
    fn can_end(&self, shard: &Shard, id: &GroupName) -> bool {
        let transaction =
            shard.groups().read(|groups| ending(groups, id).map(|(it, _)| it.clone()));
        let Some(Transaction { partitions, groups, .. }) = transaction else { return false };
        self.node.can_commit(shard.id())
            && Participant::all(partitions, groups).iter().all(|it| it.is_available(&self.node))
    }

    /// If the id's transaction is ending, returns the task that sends its result, and starts that
    /// task if necessary. A new task counts the transaction under `label`, or else under its
    /// result.
    pub(super) fn ensure_task(
        &self,
        shard: &Shard,
        id: &GroupName,
        label: Option<&'static str>,
    ) -> Option<Task> {
        let mut shards = self.shards.lock();
        let ShardEndings { tasks, running } = shards.get_mut(&shard.id())?;
        shard.groups().read(|groups| {
            let (ending, result) = ending(groups, id)?;
            if let Some(task) = running.get(&ending.key)
                && is_running(task)
            {
                return Some(task.clone());
            }

            let (is_sent, task) = watch::channel(false);
            running.insert(ending.key, task.clone());

            let node = Arc::clone(&self.node);
            let log = Arc::clone(&self.log);
            let shard = shard.clone();
            let id = id.clone();
            let ending = ending.clone();
            tasks.spawn("transaction-end", OnExit::Log, async move {
                let delivery = send_result(&node, &log, id, &shard, ending, result, &is_sent).await;
                if delivery == Delivery::Complete {
                    metrics::count_ended(label.unwrap_or_else(|| result.name()));
                }
            });
            Some(task)
        })
    }
}

/// A task holds the sender of its channel until it exits.
fn is_running(task: &Task) -> bool {
    task.has_changed().is_ok()
}

async fn exited(mut task: Task) {
    while task.changed().await.is_ok() {}
}

async fn sent_or_exited(mut task: Task) {
    let _ = task.wait_for(|is_sent| *is_sent).await;
}

/// The transaction of an id and its result, if it is ending.
fn ending<'a>(groups: &'a Groups, id: &GroupName) -> Option<(&'a Transaction, TransactionResult)> {
    let latest = groups.transactions().get(id)?.latest.as_ref()?;
    let TransactionState::Ending(result) = latest.state else { return None };
    Some((latest, result))
}

#[derive(PartialEq, Eq)]
enum Delivery {
    Complete,
    /// The transaction has not ended. The next leader, or the next tick of this leader, sends the
    /// result again.
    Interrupted,
}

/// Sends a result to all participants, and stores that they have it.
async fn send_result(
    node: &Node,
    log: &LogLimiter,
    id: GroupName,
    shard: &Shard,
    Transaction { key, partitions, groups, .. }: Transaction,
    result: TransactionResult,
    is_sent: &watch::Sender<bool>,
) -> Delivery {
    let mut pending = Participant::all(partitions, groups);
    while !pending.is_empty() {
        if !shard.is_ready_leader() {
            return Delivery::Interrupted;
        }
        let deadline = Deadline::after(&node.clock, STEP_TIMEOUT);
        pending =
            participants::send(node, ParticipantCommand::End(key, result), pending, deadline).await;
        if let Some(first) = pending.first()
            && let Some(suppressed) = log.admit(&node.clock)
        {
            let id = id.as_str();
            let participant = first.describe(node);
            tracing::warn!(id, participant, suppressed, "a transaction cannot end yet; retrying");
        }
    }

    if !shard.is_ready_leader() {
        return Delivery::Interrupted;
    }
    let ended = Command::Transaction { id, command: TransactionCommand::Ended { key } };
    let stored = shard.change_groups(ended.encode(), node.commit_deadline());
    is_sent.send_replace(true);
    match stored.await {
        Ok(_) => Delivery::Complete,
        Err(_) => Delivery::Interrupted,
    }
}
