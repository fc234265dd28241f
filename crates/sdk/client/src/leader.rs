//! Unary calls to the leader of a partition.

use std::time::Duration;

use quipu_proto::Rpc;
use quipu_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::call::{Call, Target};
use crate::shared::Shared;
use crate::{Error, Result};

/// After this time without a response, the client checks whether the leader has changed.
pub(crate) const OVERDUE: Duration = Duration::from_millis(500);

impl Shared {
    /// Makes a repeatable call to the leader of a partition. It moves to a new leader without
    /// waiting for the old one to time out, during which locks could end.
    pub(crate) async fn call_leader<Q: Rpc>(
        &self,
        verb: &str,
        (topic, partition): (&str, u32),
        request: Q,
    ) -> Result<Q::Response> {
        let begun = Instant::now();
        let mut is_repeated = false;
        loop {
            let leader = self.view.leader(topic, partition);
            let target = leader.map_or(Target::Any, Target::Node);
            let action = format!("{verb} {topic}/{partition}");
            let call = Call::new(action, target, request.is_repeatable());
            let may_move = begun.elapsed() < self.settings.request_timeout;
            let moved = async {
                // A call that was sent to any node finds the leader by itself, unless it hangs.
                if leader.is_none() {
                    sleep(OVERDUE).await;
                    self.want_refresh();
                }
                self.leader_changed(topic, partition, leader).await;
                // The call may have reached that leader already. A repetition would then return the
                // result of a second attempt, such as "already settled", although nothing failed.
                while let Some(node) = call.node()
                    && self.view.leader(topic, partition) == Some(node)
                {
                    tokio::select! {
                        () = self.leader_changed(topic, partition, Some(node)) => {}
                        () = call.left(node) => {}
                    }
                }
            };
            tokio::select! {
                biased;
                result = Box::pin(self.retry(&call, request.clone())) => {
                    let unknown = |it: Error| if is_repeated { it.with_unknown_effect() } else { it };
                    let (response, address) = result.map_err(unknown)?;
                    if let Some(node) = self.view.load().node_at(&address) {
                        self.note_leader(topic, partition, node);
                    }
                    return Ok(response);
                }
                () = moved, if may_move => {
                    is_repeated = !request.is_read_only();
                }
            }
        }
    }

    /// Resolves when another node than `leader` leads the partition. Until then, it requests
    /// metadata at growing intervals.
    pub(crate) async fn leader_changed(&self, topic: &str, partition: u32, leader: Option<NodeId>) {
        let view = &self.view;
        let mut pause = OVERDUE;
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
