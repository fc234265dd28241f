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
    let mut reports = Reports::new(raft.server_metrics(), raft.data_metrics(), raft.metrics());
    loop {
        let metrics = reports.take();
        if let Some(end) = ended(&metrics) {
            return report(&group, &fatal, &end);
        }

        let is_unready_leader = publish(&group, &metrics, &peers);
        if !reports.changed(&metrics, is_unready_leader).await {
            let end = ended(&reports.take()).unwrap_or_else(|| CORE_PANICKED.to_owned());
            return report(&group, &fatal, &end);
        }
    }
}

/// The three metrics channels in which openraft reports on one Raft group.
///
/// `server` reports status changes, and `data` reports the values that change with every entry.
/// `whole` has everything needed to build a status. openraft updates `whole` last, so `whole` may
/// still be stale when `server` or `data` wakes the reader. A reader that treated the stale value
/// as the update would miss the change, and the Raft group would appear leaderless until the next
/// change.
struct Reports {
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    whole: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
}

impl Reports {
    const fn new(
        server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
        data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
        whole: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    ) -> Self {
        Self { server, data, whole }
    }

    /// The latest full metrics.
    fn take(&mut self) -> RaftMetrics<TypeConfig> {
        self.server.borrow_and_update();
        self.data.borrow_and_update();
        self.whole.borrow_and_update().clone()
    }

    /// Waits until the status differs from `taken`. While this replica is a leader that is not yet
    /// ready, a change of the applied index also ends the wait. Returns false if the Raft core has
    /// stopped.
    async fn changed(&mut self, taken: &RaftMetrics<TypeConfig>, is_unready_leader: bool) -> bool {
        let is_behind = self.is_behind(taken, is_unready_leader);
        let changed = tokio::select! {
            biased;
            changed = self.server.changed() => changed,
            changed = self.data.changed(), if is_unready_leader => changed,
            changed = self.whole.changed(), if is_behind => changed,
        };
        changed.is_ok()
    }

    /// Whether `server` or `data` has changes that `whole` does not have yet.
    fn is_behind(&self, whole: &RaftMetrics<TypeConfig>, is_unready_leader: bool) -> bool {
        let server = self.server.borrow_watched();
        let is_standing_old = server.state != whole.state
            || server.vote != whole.vote
            || server.current_leader != whole.current_leader
            || server.membership_config != whole.membership_config;
        is_standing_old
            || is_unready_leader && self.data.borrow_watched().last_applied != whole.last_applied
    }
}

fn ended(metrics: &RaftMetrics<TypeConfig>) -> Option<String> {
    match &metrics.running_state {
        Ok(()) => None,
        Err(RaftFatal::Stopped) => Some("stopped".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

fn report(group: &RaftGroup, fatal: &Fatal, end: &str) {
    let was_asked = group.inner.status.borrow().role == Role::Stopped;
    group.inner.status.send_if_modified(|status| {
        let changes = status.role != Role::Stopped;
        status.role = Role::Stopped;
        status.leader = None;
        changes
    });
    if !was_asked && group.stopped_at().is_none() {
        fatal.stop_node(format!("raft of shard {} ended: {end}", group.shard()));
    }
}

/// Publishes the status. Returns whether this replica is a leader that is not yet ready.
fn publish(group: &RaftGroup, metrics: &RaftMetrics<TypeConfig>, peers: &Arc<Peers>) -> bool {
    let now = status::status(metrics);
    keep_connected(group, &now, peers);
    let is_unready_leader = now.role == Role::Leader { is_ready: false };

    let mut has_new_leader = false;
    group.inner.status.send_if_modified(|before| {
        if before.role == Role::Stopped {
            return false;
        }
        let changes = !before.is_same_ignoring_positions(&now);
        has_new_leader = changes && now.leader.is_some() && now.leader != before.leader;

        let leads = matches!(now.role, Role::Leader { .. });
        if has_new_leader || leads && now.term != before.term {
            tracing::info!(
                shard = %group.shard(),
                term = %now.term,
                leader = now.leader.map(|(replica, _)| replica.get()),
                node = now.leader.map(|(_, node)| node.get()),
                "shard has a leader"
            );
        }

        *before = now;
        changes
    });

    if has_new_leader {
        group.inner.metrics.leadership_changes.increment(1);
        peers.beat_now();
    }
    is_unready_leader
}

/// Connects to all members, not only the leader, because failure detection needs every member's
/// report of the nodes that it cannot reach.
fn keep_connected(group: &RaftGroup, now: &RaftGroupStatus, peers: &Arc<Peers>) {
    if now.members_since != group.inner.status.borrow().members_since {
        let members = group.members();
        for member in &members {
            drop(peers.keep(member.node));
        }
        let newcomers = members.iter().filter(|member| !member.is_voter);
        peers.set_learners(group.shard(), newcomers.map(|member| member.replica));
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
        let whole = RaftMetrics::<TypeConfig>::new_initial(1);
        let first = RaftServerMetrics {
            id: whole.id,
            vote: whole.vote,
            state: whole.state,
            current_leader: whole.current_leader,
            membership_config: whole.membership_config.clone(),
            committed_membership_config: whole.committed_membership_config.clone(),
        };
        let (send_server, server) = TypeConfig::watch_channel(first.clone());
        let (send_data, data) = TypeConfig::watch_channel(RaftDataMetrics::default());
        let (send_whole, received) = TypeConfig::watch_channel(whole.clone());
        let mut reports = Reports::new(server, data, received);
        let taken = reports.take();
        assert!(reports.changed(&taken, false).now_or_never().is_none(), "nothing has changed");

        let vote = RaftVote::new_committed(1, 1);
        let leads = (ServerState::Leader, Some(1));
        let server = RaftServerMetrics { vote, state: leads.0, current_leader: leads.1, ..first };
        send_server.send(server).unwrap();
        assert_eq!(reports.changed(&taken, false).now_or_never(), Some(true));
        let taken = reports.take();
        assert_eq!(taken.state, whole.state, "the full metrics are still stale");
        assert!(reports.changed(&taken, false).now_or_never().is_none());
        let led = RaftMetrics { vote, state: leads.0, current_leader: leads.1, ..whole };
        send_whole.send(led.clone()).unwrap();
        assert_eq!(
            reports.changed(&taken, false).now_or_never(),
            Some(true),
            "the new leader is noticed"
        );
        let taken = reports.take();
        assert_eq!(taken.state, ServerState::Leader);
        assert!(reports.changed(&taken, true).now_or_never().is_none());

        let applied = Some(log_id(EntryId::new(Term::new(1), LogIndex::new(1))));
        let data = RaftDataMetrics { last_applied: applied, ..RaftDataMetrics::default() };
        send_data.send(data).unwrap();
        assert_eq!(reports.changed(&taken, true).now_or_never(), Some(true));
        let taken = reports.take();
        assert_eq!(taken.last_applied, None, "the full metrics are still stale");
        assert!(reports.changed(&taken, true).now_or_never().is_none());
        send_whole.send(RaftMetrics { last_applied: applied, ..led }).unwrap();
        assert_eq!(
            reports.changed(&taken, true).now_or_never(),
            Some(true),
            "the leader has become ready"
        );
        assert_eq!(reports.take().last_applied, applied);
        // Once the leader is ready, applying entries does not wake any watcher.
        let taken = reports.take();
        send_data.send(RaftDataMetrics::default()).unwrap();
        assert!(reports.changed(&taken, false).now_or_never().is_none());
    }
}
