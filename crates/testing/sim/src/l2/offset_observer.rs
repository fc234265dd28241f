//! A client that reads the committed offsets of groups from arbitrary nodes, including a deposed
//! coordinator that does not yet know that it was replaced.

use std::time::Duration;

use quipu_proto::v1::FetchOffsetsRequest;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_runtime::Rng;
use quipu_types::NodeId;
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::network::{Network, TIMEOUT};
use super::plan::GroupPlan;
use crate::commands::pick;

/// Maximum pause between two reads, in milliseconds.
const PAUSE_MS: u64 = 250;

/// The client that reads committed offsets.
pub(super) struct OffsetObserver {
    pub(super) env: ClientEnv,
    pub(super) rng: Rng,
    pub(super) stop: CancellationToken,
}

impl OffsetObserver {
    /// Reads committed offsets until cancelled.
    pub(super) async fn work(mut self) {
        loop {
            let pause = tokio::time::sleep(Duration::from_millis(self.rng.below(PAUSE_MS)));
            if self.stop.run_until_cancelled(pause).await.is_none() {
                return;
            }
            self.observe().await;
        }
    }

    async fn observe(&mut self) {
        let groups = &self.env.broker_env.plan.groups;
        let group = &groups
            [usize::try_from(self.rng.below(groups.len() as u64)).expect("the value is small")];
        let node = pick(&mut self.rng, &self.env.nodes());
        check(&Network::new(&self.env, &mut self.rng), node, group).await;
    }
}

/// Fetches a group's committed offsets from a node and reports a violation if any of them is wrong.
pub(super) async fn check(network: &Network, node: NodeId, group: &GroupPlan) {
    let request = FetchOffsetsRequest { group: group.name.to_owned(), ..Default::default() };
    // `tap` checks the response.
    let asking = async {
        let channel = network.clone().dial(node).await.ok()?;
        GroupsClient::new(channel).fetch_offsets(request).await.ok()
    };
    // A timeout or an error is acceptable. Only a wrong offset is a violation.
    let _ = tokio::time::timeout(TIMEOUT, asking).await;
}
