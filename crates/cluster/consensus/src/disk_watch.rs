//! Logs a slow or hung disk, and moves the leaderships off a hung one.
//!
//! The node hands over by itself, because the controller may be waiting for the same disk.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_runtime::grid;
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::flushes::DISK_STUCK_AFTER;
use crate::group::RaftGroup;

/// A write that has waited this long for its flush is logged.
const SLOW_WRITE: Duration = Duration::from_secs(1);
/// Minimum time between two log lines about the disk.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn watch(consensus: Arc<Consensus>) {
    futures::future::join(report(&consensus), shed_leaderships(&consensus)).await;
}

/// Tells the operator about the disk, and the node about leaderships that have ended unnoticed.
async fn report(consensus: &Consensus) {
    let peers = consensus.peer_table();
    let mut next_report = Instant::now();
    loop {
        grid::sleep(peers.config().heartbeat_interval).await;
        let waited = peers.flushes().longest_wait();
        if waited < SLOW_WRITE {
            continue;
        }

        let is_stuck = waited >= DISK_STUCK_AFTER;
        if is_stuck {
            consensus.groups().iter().for_each(RaftGroup::publish_deposition);
        }
        if Instant::now() < next_report {
            continue;
        }
        next_report = Instant::now() + REPORT_INTERVAL;
        if is_stuck {
            tracing::error!(?waited, "the journal's disk hangs: see the runbook FlushSlow");
        } else {
            tracing::warn!(?waited, "the journal's disk is slow: see the runbook FlushSlow");
        }
    }
}

async fn shed_leaderships(consensus: &Consensus) {
    let peers = consensus.peer_table();
    loop {
        grid::sleep(peers.config().election_timeout_min).await;
        if !peers.flushes().is_stuck() {
            continue;
        }

        let mut groups = consensus.groups();
        groups.retain(|group| group.leadership().is_some() && can_others_elect(consensus, group));
        join_all(groups.into_iter().map(hand_over)).await;
    }
}

/// Whether a majority of the voters is alive and has a healthy disk.
fn can_others_elect(consensus: &Consensus, group: &RaftGroup) -> bool {
    let is_healthy = |node| consensus.is_alive(node) && !consensus.is_unfit_to_lead(node);
    group.voter_sets().iter().all(|voters| {
        voters.iter().filter(|voter| is_healthy(voter.node)).count() > voters.len() / 2
    })
}

async fn hand_over(group: RaftGroup) {
    // Even a successful transfer times out, because this replica cannot save the new leader's vote.
    let outcome = group.hand_over().await;
    if group.leadership().is_none() {
        tracing::warn!(shard = %group.shard(), "leadership handed over, because the disk hangs");
    } else {
        tracing::debug!(shard = %group.shard(), ?outcome, "no other voter has taken over");
    }
}
