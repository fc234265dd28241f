//! The tasks that run for the groups of each open shard.

use std::sync::Arc;

use quipu_node::ShardDuty;
use quipu_runtime::{OnExit, TaskGroup};
use quipu_shard::Shard;
use quipu_types::ShardId;
use tokio::sync::mpsc;

use crate::classic::ShardStorage;
use crate::{Coordinator, keeper, meter, refresher, transactions, worker};

impl ShardDuty for Coordinator {
    /// Starts the coordinator tasks of a shard. They stop with the shard's other tasks.
    fn start(self: Arc<Self>, shard: &Shard, tasks: &TaskGroup) {
        let (inbox, changes) = mpsc::channel(worker::CHANGES_MAX);
        self.inboxes().insert(shard.id(), inbox);
        let storage = ShardStorage { node: Arc::clone(&self.node), shard: shard.clone() };
        self.classic.open(shard.id(), Arc::new(storage), self.node.clock.clone());

        tasks.spawn(
            "group-changes",
            OnExit::StopNode,
            worker::run(Arc::clone(&self), shard.clone(), changes),
        );
        tasks.spawn(
            "group-keeper",
            OnExit::StopNode,
            keeper::run(Arc::clone(&self), shard.clone()),
        );
        tasks.spawn(
            "group-refresher",
            OnExit::StopNode,
            refresher::run(Arc::clone(&self), shard.clone()),
        );
        transactions::start(&self, shard, tasks);
        tasks.spawn("group-meter", OnExit::StopNode, meter::run(self, shard.clone()));
    }

    /// Removes the state of a shard that this node no longer hosts.
    fn stop(&self, shard: ShardId) {
        self.inboxes().remove(&shard);
        self.classic.close(shard);
        self.takeovers.remove(shard);
        self.handovers.remove(shard);
        self.endings.close(shard);
        self.measurements.lock().shards.remove(&shard);
    }
}
