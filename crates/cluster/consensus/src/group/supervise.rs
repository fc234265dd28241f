//! Supervises a Raft core: publishes its status to watchers, and stops the node if the core dies.

use std::sync::Arc;

use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal as RaftFatal;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use quipu_runtime::Fatal;

use super::RaftGroup;
use crate::peers::Peers;
use crate::status::{self, RaftGroupStatus, Role};
use crate::type_config::TypeConfig;

/// The message for a panic of the Raft core. openraft panics when a peer contradicts its earlier
/// promises.
const CORE_PANICKED: &str = "its core panicked (see the preceding log lines). If this happens at every start, another \
     node may have forgotten its votes because its disk was restored to an earlier state: keep \
     that node down and see docs/how-to/recover.md";

/// Runs until the Raft core stops. If the core stops unexpectedly, the node is stopped too, because
/// a live process with a dead Raft group is worse than a restart. The exception is an entry that
/// cannot be applied, because a restart would stop at the same entry.
pub(crate) async fn supervise(group: RaftGroup, peers: Arc<Peers>, fatal: Fatal) {
    let raft = group.raft();
    let mut channels =
        MetricsChannels::new(raft.server_metrics(), raft.data_metrics(), raft.metrics());
    loop {
        let metrics = channels.read_latest();
        if let Some(reason) = stop_reason(&metrics) {
            return handle_stop(&group, &fatal, &reason);
        }

        let role = publish(&group, &metrics, &peers);
        let is_unready_leader = role == Role::Leader { is_ready: false };
        let is_running = channels.changed(&metrics, is_unready_leader).await;
        if !is_running {
            let reason =
                stop_reason(&channels.read_latest()).unwrap_or_else(|| CORE_PANICKED.to_owned());
            return handle_stop(&group, &fatal, &reason);
        }
    }
}

/// The three metrics channels in which openraft reports on one Raft group.
///
/// `server` reports status changes, and `data` reports the values that change with every entry.
/// `full` has everything needed to build a status. openraft updates `full` last, so `full` may
/// still be stale when `server` or `data` wakes the reader. A reader that treated the stale value
/// as the update would miss the change, and the Raft group would appear leaderless until the next
/// change.
struct MetricsChannels {
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    full: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
}

impl MetricsChannels {
    const fn new(
        server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
        data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
        full: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    ) -> Self {
        Self { server, data, full }
    }

    /// Returns the latest full metrics, and marks all three channels as seen.
    fn read_latest(&mut self) -> RaftMetrics<TypeConfig> {
        self.server.borrow_and_update();
        self.data.borrow_and_update();
        self.full.borrow_and_update().clone()
    }

    /// Waits until the status differs from `last_read`. While this replica is a leader that is not
    /// yet ready, a change of the applied index also ends the wait. Returns false if the Raft core
    /// has stopped.
    async fn changed(
        &mut self,
        last_read: &RaftMetrics<TypeConfig>,
        is_unready_leader: bool,
    ) -> bool {
        let is_behind = self.is_behind(last_read, is_unready_leader);
        loop {
            tokio::select! {
                biased;
                changed = self.server.changed() => {
                    // On a follower, each message from the leader counts as a change.
                    if changed.is_err() || self.is_behind(last_read, is_unready_leader) {
                        return changed.is_ok();
                    }
                }
                changed = self.data.changed(), if is_unready_leader => return changed.is_ok(),
                changed = self.full.changed(), if is_behind => return changed.is_ok(),
            }
        }
    }

    /// Whether `server` or `data` has changes that `full` does not have yet.
    fn is_behind(&self, full: &RaftMetrics<TypeConfig>, is_unready_leader: bool) -> bool {
        let server = self.server.borrow_watched();
        let is_status_stale = server.state != full.state
            || server.vote != full.vote
            || server.current_leader != full.current_leader
            || server.membership_config != full.membership_config
            || server.committed_membership_config != full.committed_membership_config;
        is_status_stale
            || (is_unready_leader && self.data.borrow_watched().last_applied != full.last_applied)
    }
}

fn stop_reason(metrics: &RaftMetrics<TypeConfig>) -> Option<String> {
    match &metrics.running_state {
        Ok(()) => None,
        Err(RaftFatal::Stopped) => Some("stopped".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

fn handle_stop(group: &RaftGroup, fatal: &Fatal, reason: &str) {
    let was_shut_down = group.inner.status.borrow().role == Role::Stopped;
    group.inner.status.send_if_modified(|status| {
        let is_changed = status.role != Role::Stopped;
        status.role = Role::Stopped;
        status.leader = None;
        is_changed
    });
    if !was_shut_down && group.stopped_at().is_none() {
        fatal.stop_node(format!("raft of shard {} ended: {reason}", group.shard()));
    }
}

/// Publishes the status. Returns the replica's role.
fn publish(group: &RaftGroup, metrics: &RaftMetrics<TypeConfig>, peers: &Arc<Peers>) -> Role {
    let current = status::status(metrics);
    keep_connected(group, &current, peers);
    let role = current.role;

    let mut has_new_leader = false;
    group.inner.status.send_if_modified(|published| {
        if published.role == Role::Stopped {
            return false;
        }
        let is_changed = !published.is_same_ignoring_positions(&current);
        has_new_leader =
            is_changed && current.leader.is_some() && current.leader != published.leader;

        let is_leader = matches!(current.role, Role::Leader { .. });
        if has_new_leader || (is_leader && current.term != published.term) {
            tracing::info!(
                shard = %group.shard(),
                term = %current.term,
                leader = current.leader.map(|(replica, _)| replica.get()),
                node = current.leader.map(|(_, node)| node.get()),
                "shard has a leader"
            );
        }

        *published = current;
        is_changed
    });

    if has_new_leader {
        group.inner.metrics.leadership_changes.increment(1);
        peers.request_heartbeat();
    }
    role
}

/// Connects to all members, not only the leader, because failure detection needs every member's
/// report of the nodes that it cannot reach.
fn keep_connected(group: &RaftGroup, status: &RaftGroupStatus, peers: &Arc<Peers>) {
    if status.members_since != group.inner.status.borrow().members_since {
        let members = group.members();
        for member in &members {
            drop(peers.keep_connected(member.node));
        }
        let learners = members.iter().filter(|member| !member.is_voter);
        peers.set_learners(group.shard(), learners.map(|member| member.replica));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::ServerState;
    use openraft::async_runtime::watch::WatchSender;
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::type_config::{RaftVote, log_id};
    use quipu_types::{EntryId, LogIndex, Term};

    /// Sends metrics in the same order as the Raft core: data, server, whole.
    #[tokio::test]
    async fn a_change_is_not_missed_when_the_full_metrics_arrive_late() {
        let full = RaftMetrics::<TypeConfig>::new_initial(1);
        let first = RaftServerMetrics {
            id: full.id,
            vote: full.vote,
            state: full.state,
            current_leader: full.current_leader,
            membership_config: full.membership_config.clone(),
            committed_membership_config: full.committed_membership_config.clone(),
            last_leader_contact: None,
        };
        let (send_server, server) = TypeConfig::watch_channel(first.clone());
        let (send_data, data) = TypeConfig::watch_channel(RaftDataMetrics::default());
        let (send_whole, received) = TypeConfig::watch_channel(full.clone());
        let mut channels = MetricsChannels::new(server, data, received);
        let last_read = channels.read_latest();
        assert!(
            channels.changed(&last_read, false).now_or_never().is_none(),
            "nothing has changed"
        );

        let vote = RaftVote::new_committed(1, 1);
        let leads = (ServerState::Leader, Some(1));
        let server = RaftServerMetrics { vote, state: leads.0, current_leader: leads.1, ..first };
        send_server.send(server).unwrap();
        assert_eq!(channels.changed(&last_read, false).now_or_never(), Some(true));
        let last_read = channels.read_latest();
        assert_eq!(last_read.state, full.state, "the full metrics are still stale");
        assert!(channels.changed(&last_read, false).now_or_never().is_none());
        let led = RaftMetrics { vote, state: leads.0, current_leader: leads.1, ..full };
        send_whole.send(led.clone()).unwrap();
        assert_eq!(
            channels.changed(&last_read, false).now_or_never(),
            Some(true),
            "the new leader is noticed"
        );
        let last_read = channels.read_latest();
        assert_eq!(last_read.state, ServerState::Leader);
        assert!(channels.changed(&last_read, true).now_or_never().is_none());

        let applied = Some(log_id(EntryId::new(Term::new(1), LogIndex::new(1))));
        let data = RaftDataMetrics { last_applied: applied, ..RaftDataMetrics::default() };
        send_data.send(data).unwrap();
        assert_eq!(channels.changed(&last_read, true).now_or_never(), Some(true));
        let last_read = channels.read_latest();
        assert_eq!(last_read.last_applied, None, "the full metrics are still stale");
        assert!(channels.changed(&last_read, true).now_or_never().is_none());
        send_whole.send(RaftMetrics { last_applied: applied, ..led }).unwrap();
        assert_eq!(
            channels.changed(&last_read, true).now_or_never(),
            Some(true),
            "the leader has become ready"
        );
        assert_eq!(channels.read_latest().last_applied, applied);
        // Once the leader is ready, applying entries does not wake any watcher.
        let last_read = channels.read_latest();
        send_data.send(RaftDataMetrics::default()).unwrap();
        assert!(channels.changed(&last_read, false).now_or_never().is_none());
    }
}
