//! The connections to the node. All callers share them, and each call carries its caller's token.

use std::io;
use std::net::IpAddr;

use axum::http::HeaderValue;
use axum::http::header::AUTHORIZATION;
use futures::future::BoxFuture;
use quipu_client::transport::{CLAIMED_ADDRESS, Channel, Transport};
use quipu_client::{Client, ClientBuilder};
use tokio::sync::OnceCell;
use tonic::codegen::Service;

use crate::error_map::{ApiError, codes};
use crate::limits::CALL_TIMEOUT;

/// The node that handles the gateway's requests.
pub(crate) struct Node {
    builder: ClientBuilder,
    /// Once it has connected, a channel reconnects by itself.
    channel: OnceCell<Channel>,
    /// The node limits the concurrent calls of a connection. Readers need schemas by id even while
    /// other calls wait for the controller, so they have their own connection.
    by_id_channel: OnceCell<Channel>,
}

impl Node {
    pub(crate) fn new(builder: ClientBuilder) -> Self {
        Self {
            builder: builder.request_timeout(CALL_TIMEOUT),
            channel: OnceCell::new(),
            by_id_channel: OnceCell::new(),
        }
    }

    /// A client for a request to `path`, with the rights of `token`, which the node has just accepted.
    /// It opens no connection of its own.
    pub(crate) async fn log_in(
        &self,
        token: Option<HeaderValue>,
        from: IpAddr,
        path: &str,
    ) -> Result<Client, ApiError> {
        let channel =
            if path.starts_with("/schemas/") { &self.by_id_channel } else { &self.channel };
        let shared_channel = channel.get_or_try_init(|| Box::pin(self.connect())).await?.clone();

        let from = HeaderValue::try_from(from.to_string()).expect("an address is ASCII");
        let channel = Channel::new(move |mut request| {
            if let Some(token) = &token {
                request.headers_mut().insert(AUTHORIZATION, token.clone());
            }
            request.headers_mut().insert(CLAIMED_ADDRESS, from.clone());
            shared_channel.clone().call(request)
        });
        Ok(self.builder.clone().transport(OneNode(channel)).connect().await?)
    }

    async fn connect(&self) -> Result<Channel, ApiError> {
        let (bootstrap, transport) = self.builder.prepare().await?;
        let address = bootstrap.addresses().first().map_or("", String::as_str);
        transport.connect(address).await.map_err(|error| {
            ApiError::new(
                codes::STORE_ERROR,
                format!("cannot connect to the node at {address}: {error}"),
            )
        })
    }
}

/// Sends the calls for all addresses to one node. Any node serves the registry, and the addresses
/// that the nodes advertise to clients may not be reachable from a node's container.
#[derive(Debug)]
struct OneNode(Channel);

impl Transport for OneNode {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Channel>> {
        Box::pin(std::future::ready(Ok(self.0.clone())))
    }
}
