//! A process's interface to the network.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_consensus::{AddressBook, Config, Connector, PeerChannel};
use quipu_types::NodeId;

use super::{Net, call};
use crate::l1::life::Life;

/// The connector of one process.
#[derive(Clone)]
pub(in crate::l1) struct SimConnector {
    net: Net,
    life: Life,
}

impl SimConnector {
    pub(in crate::l1) const fn new(net: Net, life: Life) -> Self {
        Self { net, life }
    }

    async fn dial(self, address: String) -> Result<PeerChannel, String> {
        let node = address.parse().map(NodeId::new).map_err(|_| "no such address".to_owned())?;
        let own = self.life.node();
        self.trip(own, node).await;
        let listener = self.net.listener(node);
        self.trip(node, own).await;
        let Some((server, service)) = listener else { return Err("refused".to_owned()) };
        if self.life.is_over() || server.is_over() {
            return Err("reset".to_owned());
        }
        let connection = self.net.open(&self.life, &server);
        let net = self.net.clone();
        Ok(PeerChannel::Function(Arc::new(move |request| {
            call::start(net.clone(), connection.clone(), service.clone(), request).boxed()
        })))
    }

    async fn trip(&self, from: NodeId, to: NodeId) {
        let delay: Duration = self.net.delay();
        tokio::time::sleep(delay).await;
        self.net.passage(from, to).await;
    }
}

impl Connector for SimConnector {
    fn connect(
        &self,
        _: NodeId,
        address: String,
        config: &Config,
    ) -> BoxFuture<'static, Result<PeerChannel, String>> {
        let dialed = tokio::time::timeout(config.connect_timeout, self.clone().dial(address));
        async move { dialed.await.unwrap_or_else(|_| Err("timed out".to_owned())) }.boxed()
    }
}

impl AddressBook for SimConnector {
    fn addresses(&self, node: NodeId) -> Vec<String> {
        vec![node.to_string()]
    }
}
