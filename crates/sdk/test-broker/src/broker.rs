//! The handle of a broker, and the connection of clients to it.

use std::io;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{self, BoxFuture};
use quipu_client::transport::{Channel, Transport};
use quipu_client::{Client, ClientBuilder, TimestampMs};
use quipu_proto::v1;
use tokio::sync::watch;

use crate::service;
use crate::state::Shared;
use crate::topics::ADDRESS;

/// A broker in memory. Clones share it, and it lives as long as a clone or one of its clients.
#[derive(Clone, Debug, Default)]
pub struct MemoryBroker {
    shared: Arc<Shared>,
}

impl MemoryBroker {
    /// Creates a broker without topics.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A connected client with the default settings. `service` is as in
    /// [`ClientBuilder::service`].
    #[must_use]
    pub fn client(&self, service: &str) -> Client {
        let metadata =
            self.shared.read(|state| state.topics.metadata(v1::MetadataRequest::default()));
        self.client_builder()
            .service(service)
            .connect_with_metadata(&metadata)
            .expect("the builder has a transport and a valid address")
    }

    /// The number of produce requests received so far, for tests of batching.
    #[must_use]
    pub fn produce_requests(&self) -> u64 {
        self.shared.read(|state| state.produce_requests)
    }

    /// A builder for a client of this broker, for other settings than the defaults.
    pub fn client_builder(&self) -> ClientBuilder {
        Client::builder(ADDRESS).transport(InProcess(Arc::clone(&self.shared)))
    }
}

/// Passes each gRPC call to the broker as a function call.
#[derive(Debug)]
struct InProcess(Arc<Shared>);

impl Transport for InProcess {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let shared = Arc::clone(&self.0);
        let channel = Channel::new(move |request| {
            let response = service::call(Arc::clone(&shared), request);
            Box::pin(async move {
                // Yield as a network call would. Otherwise a caller that repeats a call in a loop
                // would starve the other tasks.
                tokio::task::yield_now().await;
                Ok(response.await)
            })
        });
        future::ready(Ok(channel)).boxed()
    }

    fn now(&self) -> TimestampMs {
        self.0.read(|state| state.clock.now())
    }

    fn topic_changes(&self) -> Option<watch::Receiver<()>> {
        let mut changes = self.0.topics_changed.subscribe();
        // Signal one change immediately, because the topics may have changed between the client's
        // first metadata and this subscription.
        changes.mark_changed();
        Some(changes)
    }
}
