//! How the suite's clients reach a cluster and log in.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quipu_client::{Client, Security};
use quipu_testkit::KafkaConnection;
use quipu_tls::{ClientTls, Connector};
use tonic::transport::{Channel, Endpoint};

use super::certificates::Bundle;
use crate::patience::{Patience, Seconds};

/// Timeout for a request of a client.
const REQUEST_WAIT: Seconds = Seconds { usual: 10, patient: 30 };
/// Timeout for a bare channel to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// The addresses of a cluster and, with TLS, the files of one user.
#[derive(Clone, Debug)]
pub(crate) struct Servers {
    pub(crate) url: String,
    /// The Kafka address of each node.
    pub(crate) kafka: Vec<SocketAddr>,
    pub(super) user: Option<Bundle>,
    pub(crate) patience: Patience,
}

impl Servers {
    /// Connects a client. Its timeouts are long enough for one request, but too short to outlast a
    /// fault.
    pub(crate) async fn connect(&self) -> Result<Client> {
        let client = Client::builder(&self.url)
            .service("chaos")
            .security(self.security())
            .connect_timeout(Duration::from_secs(2))
            .request_timeout(REQUEST_WAIT.with(self.patience))
            .metadata_refresh(Duration::from_secs(2));
        Ok(client.connect().await?)
    }

    /// Connects to a Kafka port. It reads the user's files each time, because faults replace them.
    pub(crate) async fn connect_kafka(&self, address: SocketAddr) -> Result<KafkaConnection> {
        let Some(user) = &self.user else { return KafkaConnection::connect(address).await };
        let tls = ClientTls::load(user.files())?;
        Box::pin(KafkaConnection::connect_tls(address, &tls)).await
    }

    pub(crate) fn security(&self) -> Security {
        self.user.as_ref().map(Bundle::security).unwrap_or_default()
    }

    /// The environment in which another process logs in as the same user.
    pub(crate) fn variables(&self) -> Vec<(&'static str, PathBuf)> {
        let Some(user) = &self.user else { return Vec::new() };
        vec![
            ("QUIPU_TLS_CA", user.ca()),
            ("QUIPU_TLS_CERT", user.certificate()),
            ("QUIPU_TLS_KEY", user.key()),
        ]
    }

    /// A gRPC channel to one node that bypasses the client library. It connects on first use.
    pub(crate) fn channel(&self, address: SocketAddr) -> Result<Channel> {
        // Use keepalives to abandon a connection that a network partition has cut, instead of
        // waiting on it.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(CONNECT_WAIT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true);
        let Some(user) = &self.user else { return Ok(endpoint.connect_lazy()) };
        let tls = Arc::new(ClientTls::load(user.files())?);
        Ok(endpoint.connect_with_connector_lazy(Connector::new(move || {
            let tls = Arc::clone(&tls);
            async move {
                let socket = quipu_tls::tcp(&address.to_string(), CONNECT_WAIT).await?;
                tls.reload();
                let host = address.ip().to_string();
                Box::pin(tls.connect(socket, &host)).await.map_err(std::io::Error::other)
            }
        })))
    }
}
