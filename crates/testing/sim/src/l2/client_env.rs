//! The environment that the clients of a run share.

use std::sync::Arc;

use quipu_runtime::Rng;
use quipu_types::NodeId;

use super::broker_env::BrokerSimEnv;
use crate::commands::pick;
use crate::l1::cluster_env::ClusterEnv;
use crate::l1::host::Host;

/// The environment of a client.
#[derive(Clone)]
pub(super) struct ClientEnv {
    pub(super) cluster_env: ClusterEnv,
    pub(super) broker_env: Arc<BrokerSimEnv>,
    pub(super) hosts: Arc<Vec<Host>>,
}

impl ClientEnv {
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.cluster_env.nodes().collect()
    }

    pub(super) fn any_node(&self, rng: &mut Rng) -> NodeId {
        pick(rng, &self.nodes())
    }

    pub(super) fn host(&self, node: NodeId) -> &Host {
        let found = self.hosts.iter().find(|host| host.id() == node);
        found.expect("the set of nodes is fixed")
    }
}
