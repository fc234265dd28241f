//! Unary calls to the leader of a partition.

use std::time::Duration;

use quipu_proto::Rpc;
use quipu_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::Result;
use crate::call::{Call, Target};
use crate::shared::Shared;

/// After this time without a response, the client checks whether the leader has changed.
pub(crate) const OVERDUE_AFTER: Duration = Duration::from_millis(500);

impl Shared {
    /// Makes a repeatable call to the leader of a partition. It moves to a new leader without
    /// waiting for the old one to time out, because the locks of a queue could expire meanwhile.
    pub(crate) async fn call_leader<Q: Rpc>(
        &self,
        verb: &str,
        (topic, partition): (&str, u32),
        request: Q,
    ) -> Result<Q::Response> {
        let started_at = Instant::now();
        let mut may_have_effect = false;
        loop {
            let leader = self.view.leader(topic, partition);
            let target = leader.map_or(Target::Any, Target::Node);
            let action = format!("{verb} {topic}/{partition}");
            let call = Call::new(action, target, request.is_repeatable());
            let may_move = started_at.elapsed() < self.settings.request_timeout;

            tokio::select! {
                biased;
                result = Box::pin(self.retry(&call, request.clone())) => {
                    let (response, address) = match result {
                        Err(error) if may_have_effect => return Err(error.with_unknown_effect()),
                        result => result?,
                    };
                    if let Some(node) = self.view.load().node_at(&address) {
                        self.note_leader(topic, partition, node);
                    }
                    return Ok(response);
                }
                () = self.leader_moved_from(&call, topic, partition, leader), if may_move => {
                    may_have_effect = !request.is_read_only();
                }
            }
        }
    }

    /// Resolves when `call`, which was sent to `first_leader`, waits for a node that does not lead
    /// the partition.
    async fn leader_moved_from(
        &self,
        call: &Call,
        topic: &str,
        partition: u32,
        first_leader: Option<NodeId>,
    ) {
        // If no leader was known, the call went to an arbitrary node, which redirects it. Refresh
        // the metadata only once the call is overdue, because that node may hang.
        if first_leader.is_none() {
            sleep(OVERDUE_AFTER).await;
            self.want_refresh();
        }
        self.leader_changed(topic, partition, first_leader).await;

        // The call may have reached the new leader already. A repetition would then return the
        // result of a second attempt, such as "already settled", although nothing failed.
        while let Some(node) = call.node()
            && self.view.leader(topic, partition) == Some(node)
        {
            tokio::select! {
                () = self.leader_changed(topic, partition, Some(node)) => {}
                () = call.moved_from(node) => {}
            }
        }
    }

    /// Resolves when another node than `leader` leads the partition. Until then, it requests
    /// metadata at growing intervals.
    pub(crate) async fn leader_changed(&self, topic: &str, partition: u32, leader: Option<NodeId>) {
        let view = &self.view;
        let mut pause = OVERDUE_AFTER;
        let mut changes = view.changes();
        let is_changed =
            |_: &u64| view.leader(topic, partition).is_some_and(|it| Some(it) != leader);
        while timeout(pause, changes.wait_for(is_changed)).await.is_err() {
            self.want_refresh();
            pause += pause / 2;
        }
    }

    pub(crate) fn note_leader(&self, topic: &str, partition: u32, node: NodeId) {
        match self.view.topic(topic).filter(|it| partition < it.partitions()) {
            Some(known) if known.leader(partition) == Some(node) => {}
            Some(_) => self.view.set_leader(topic, partition, node),
            None => self.want_refresh(),
        }
    }
}
