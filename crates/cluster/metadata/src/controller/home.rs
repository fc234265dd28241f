//! Moves leadership back to the preferred leader. After a node fails and returns, other nodes lead
//! its shards.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_consensus::encoding::Payload;
use quipu_types::{NodeId, ReplicaId, ShardId, StartId};

use super::Controller;
use super::liveness::Liveness;
use crate::calls;
use crate::image::Image;

/// How long a node must be reachable before it gets its leaderships back. The delay has two
/// reasons. A flapping node would cause two elections each time it returns. And a node that has
/// just started may not have opened the shard yet, so a transfer to it would block the shard's
/// writes until another replica is elected.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// Per-shard backoff after a leadership transfer, because each attempt briefly blocks the shard's
/// writes.
const BACKOFF: Duration = Duration::from_secs(5);
/// The backoff doubles up to this limit while a node keeps losing the leadership that it gets back.
/// A node can be reachable, but too slow to renew its lease.
const BACKOFF_MAX: Duration = Duration::from_secs(160);

/// Performs transfers one at a time, with a per-shard backoff.
#[derive(Debug, Default)]
pub(super) struct PreferredLeaderTransfers {
    not_before: BTreeMap<ShardId, Duration>,
    completed: BTreeMap<ShardId, Completed>,
}

/// The latest successful transfer of a shard.
#[derive(Debug)]
struct Completed {
    transfer: Transfer,
    at: Duration,
    /// The pause before another transfer to the same process.
    backoff: Duration,
}

/// A pending leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Transfer {
    shard: ShardId,
    source: NodeId,
    target: ReplicaId,
    /// The node of the preferred leader, `target`.
    home: NodeId,
    home_start: StartId,
}

impl PreferredLeaderTransfers {
    /// Transfers one leadership, if any shard is not led by its preferred leader.
    pub(super) async fn step(
        &mut self,
        controller: &Controller,
        image: &Image,
        liveness: &Liveness,
    ) {
        let now = controller.clock.monotonic();
        let leader_of = |shard| controller.consensus.leader_hint(shard).map(|hint| hint.node);
        let transfer = self
            .due_transfers(image, liveness, leader_of, now)
            .find(|transfer| !controller.consensus.is_unfit_to_lead(transfer.home));
        let Some(transfer) = transfer else { return };

        let payload = (transfer.shard, transfer.target).encode();
        let call = async {
            // A leader cannot serve streams or delays until it has indexed them.
            if image
                .partitions_of(transfer.shard)
                .any(|(_, topic)| topic.config.is_store || !topic.queues.is_empty())
            {
                let shard = transfer.shard.encode();
                controller.call(transfer.home, calls::CONFIRM_INDEXED, shard).await?;
            }
            controller.call(transfer.source, calls::TRANSFER_LEADER, payload).await
        };

        match call.await {
            Ok(_) => {
                self.record_success(transfer, controller.clock.monotonic());
                tracing::info!(shard = %transfer.shard, source = %transfer.source, home = %transfer.home, "leadership moved back to the preferred leader");
            }
            Err(error) => {
                tracing::info!(shard = %transfer.shard, home = %transfer.home, %error, "cannot move leadership back to the preferred leader yet");
            }
        }

        // Back off after a success too, because the leader hint may take a moment to update.
        self.not_before.insert(transfer.shard, controller.clock.monotonic() + BACKOFF);
    }

    fn record_success(&mut self, transfer: Transfer, now: Duration) {
        let recent = self.previous(transfer).filter(|it| now < it.at + BACKOFF_MAX * 2);
        let backoff = recent.map_or(BACKOFF, |it| BACKOFF_MAX.min(it.backoff * 2));
        self.completed.insert(transfer.shard, Completed { transfer, at: now, backoff });
    }

    /// The shard's latest successful transfer, if it went to the same process.
    fn previous(&self, transfer: Transfer) -> Option<&Completed> {
        let process = |it: Transfer| (it.home, it.home_start);
        self.completed.get(&transfer.shard).filter(|it| process(it.transfer) == process(transfer))
    }

    fn due_transfers<'a>(
        &'a self,
        image: &'a Image,
        liveness: &'a Liveness,
        leader_of: impl Fn(ShardId) -> Option<NodeId> + 'a,
        now: Duration,
    ) -> impl Iterator<Item = Transfer> + 'a {
        image.shards.iter().filter_map(move |(shard, record)| {
            let (target, home) = record.preferred()?;
            let source = leader_of(*shard).filter(|source| *source != home)?;
            let home_start = liveness.start_of(home)?;
            let transfer = Transfer { shard: *shard, source, target, home, home_start };

            let may_home_lead = image.nodes.get(&home).is_none_or(|node| node.state.may_lead());
            let is_due = may_home_lead
                && !record.is_moving()
                && self.not_before.get(shard).is_none_or(|retry_at| now >= *retry_at)
                && self.previous(transfer).is_none_or(|it| now >= it.at + it.backoff)
                && liveness.is_steady(home, STEADY_AFTER, now)
                && liveness.is_resolvable(home)
                && liveness.is_alive(source);
            is_due.then_some(transfer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::ShardRecord;

    fn image() -> Image {
        let mut image = Image::default();
        for (shard, nodes) in [(1, [1, 2, 3]), (2, [2, 1, 3])] {
            let replicas = (10 * shard..)
                .zip(nodes)
                .map(|(replica, node)| (ReplicaId::new(replica), NodeId::new(node)))
                .collect();
            let shard = ShardId::new(u32::try_from(shard).expect("small"));
            image.insert_shard(shard, ShardRecord::new(replicas, 3));
        }
        image
    }

    fn alive_since(second: u64, nodes: &[u64]) -> Liveness {
        let nodes = nodes.iter().map(|node| (NodeId::new(*node), StartId::default()));
        let mut liveness = Liveness::default();
        liveness.observe(nodes, |_| true, Duration::from_secs(second));
        liveness
    }

    #[test]
    fn leadership_moves_back_once_the_preferred_leader_is_steady() {
        let preferred_leaders = PreferredLeaderTransfers::default();
        let second = Duration::from_secs;
        let led_by_three = |_| Some(NodeId::new(3));
        let all = alive_since(0, &[1, 2, 3]);
        let due = preferred_leaders
            .due_transfers(&image(), &all, led_by_three, second(5))
            .next()
            .expect("due");
        assert_eq!(
            (due.shard, due.source, due.home),
            (ShardId::new(1), NodeId::new(3), NodeId::new(1))
        );
        assert_eq!(due.target, ReplicaId::new(10));
        assert_eq!(
            preferred_leaders.due_transfers(&image(), &all, led_by_three, second(4)).next(),
            None,
            "too soon"
        );
        let due = preferred_leaders
            .due_transfers(&image(), &alive_since(0, &[2, 3]), led_by_three, second(9))
            .next();
        assert_eq!(due.map(|due| due.shard), Some(ShardId::new(2)), "node 1 is unreachable");
        let gone = alive_since(0, &[1, 2]);
        assert_eq!(
            preferred_leaders.due_transfers(&image(), &gone, led_by_three, second(9)).next(),
            None
        );
        assert_eq!(
            preferred_leaders.due_transfers(&image(), &all, |_| None, second(9)).next(),
            None,
            "no leader at all"
        );
        let at_home = |shard: ShardId| Some(NodeId::new(u64::from(shard.get())));
        assert_eq!(
            preferred_leaders.due_transfers(&image(), &all, at_home, second(9)).next(),
            None
        );
    }

    #[test]
    fn a_process_that_keeps_losing_a_leadership_gets_it_back_less_often() {
        let image = image();
        let mut transfers = PreferredLeaderTransfers::default();
        let mut transfer_times = |liveness: &Liveness, seconds: std::ops::Range<u64>| {
            let mut times = Vec::new();
            for now in seconds.map(Duration::from_secs) {
                let led_by_two = |_| Some(NodeId::new(2));
                let due = transfers.due_transfers(&image, liveness, led_by_two, now).next();
                if let Some(transfer) = due {
                    transfers.record_success(transfer, now);
                    times.push(now.as_secs());
                }
            }
            times
        };

        let mut liveness = alive_since(0, &[1, 2]);
        assert_eq!(transfer_times(&liveness, 0..500), [5, 10, 20, 40, 80, 160, 320, 480]);
        assert_eq!(transfer_times(&liveness, 800..840), [800, 805, 815, 835], "after a long term");

        let restarted = [1, 2].map(|node| (NodeId::new(node), StartId::from_bytes([1; 16])));
        liveness.observe(restarted.into_iter(), |_| true, Duration::from_secs(840));
        assert_eq!(transfer_times(&liveness, 840..855), [845, 850], "after a restart");
    }

    #[test]
    fn a_shard_in_backoff_does_not_block_the_next_shard() {
        let second = Duration::from_secs;
        let not_before = BTreeMap::from([(ShardId::new(1), second(20))]);
        let preferred_leaders = PreferredLeaderTransfers { not_before, completed: BTreeMap::new() };
        let all = alive_since(0, &[1, 2, 3]);
        let led_by_three = |_| Some(NodeId::new(3));
        let due = preferred_leaders
            .due_transfers(&image(), &all, led_by_three, second(10))
            .next()
            .expect("due");
        assert_eq!(due.shard, ShardId::new(2));
        let due = preferred_leaders
            .due_transfers(&image(), &all, led_by_three, second(20))
            .next()
            .expect("due");
        assert_eq!(due.shard, ShardId::new(1));
    }
}
