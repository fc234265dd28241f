//! A pool of shared connections to nodes.
//!
//! Each class of traffic has its own connection, so that a large fetch does not delay the
//! acknowledgement of a small produce.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_proto::v1::log_client::LogClient;
use quipu_proto::v1::streams_client::StreamsClient;
use quipu_proto::{BytesCodec, Encoding, Rpc, v1};
use quipu_types::limits::{GRPC_MESSAGE_BYTES_MAX, QUEUE_WAIT_MS_MAX};
use quipu_types::{NodeId, TimestampMs};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use crate::error::{Mismatch, TransportErrorKind};
use crate::transport::{Channel, Transport};
use crate::{Error, tasks};

/// Maximum number of streams or long polls on one connection. A node allows 256 concurrent calls
/// per connection, and makes any further call wait. The difference is left for short calls.
const LONG_CALLS_MAX: usize = 200;

/// The index of the connection that short calls use.
pub(crate) const SHORT_CALLS_INDEX: usize = 0;

/// Counts the long calls on one connection: each holds a clone of the slot. A call locks the slot
/// while it opens the connection.
pub(crate) type Slot = Arc<tokio::sync::Mutex<()>>;

/// The class of traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Class {
    Control,
    Produce,
    Fetch,
    /// Unary calls that the node keeps open until something happens or their wait ends.
    LongPoll,
}

/// The key of the connection pool. A connection is driven by the runtime that opened it, so the
/// background runtime needs its own connections to work while the application's threads block.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    address: String,
    class: Class,
    is_in_background: bool,
}

impl Key {
    fn new(address: &str, class: Class) -> Self {
        Self { address: address.to_owned(), class, is_in_background: tasks::is_in_background() }
    }
}

/// The open connections by address.
#[derive(Debug)]
pub(crate) struct Channels {
    connect_timeout: Duration,
    transport: Arc<dyn Transport>,
    /// The connections of each key by index.
    connections: Mutex<HashMap<Key, HashMap<usize, Channel>>>,
    slots: Mutex<HashMap<(NodeId, Class), Vec<Slot>>>,
    /// The cluster id of the first node that responded. The client connects to no other cluster.
    pub(crate) cluster: OnceLock<String>,
    /// The error that [`Self::check_not_replaced`] returns. It is set while no node of `cluster`
    /// responds, but a node of another cluster does.
    replacement_error: Mutex<Option<Error>>,
}

impl Channels {
    pub(crate) fn new(
        connect_timeout: Duration,
        transport: Arc<dyn Transport>,
        cluster: Option<String>,
    ) -> Self {
        let cluster = cluster.map(OnceLock::from).unwrap_or_default();
        Self {
            connect_timeout,
            transport,
            connections: Mutex::default(),
            slots: Mutex::default(),
            cluster,
            replacement_error: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> TimestampMs {
        self.transport.now()
    }

    pub(crate) fn topic_changes(&self) -> Option<watch::Receiver<()>> {
        self.transport.topic_changes()
    }

    /// The longest wait of one long poll on a queue, in milliseconds. With the in-memory test
    /// broker it is practically unlimited, so that a test can skip days of paused time without
    /// polling.
    pub(crate) fn long_poll_ms(&self) -> u32 {
        let is_in_process = self.topic_changes().is_some();
        if is_in_process { u32::MAX } else { QUEUE_WAIT_MS_MAX }
    }

    /// Chooses the index of a connection to `node` that has capacity for a long call.
    pub(crate) fn slot(&self, node: NodeId, class: Class) -> (usize, Slot) {
        let mut nodes = self.slots.lock();
        let slots = nodes.entry((node, class)).or_default();
        let index = slots.iter().take_while(|it| Arc::strong_count(it) > LONG_CALLS_MAX).count();
        if index == slots.len() {
            slots.push(Slot::default());
        }
        (index, Arc::clone(&slots[index]))
    }

    /// The runtime for calls that must not wait for the application's threads, if the transport
    /// allows one.
    pub(crate) fn background(&self) -> Option<&'static Runtime> {
        if self.transport.allows_threads() { tasks::background() } else { None }
    }

    /// Returns the connection to `address`, and opens it if necessary. The node must belong to this
    /// client's cluster, because the address may have been reassigned.
    pub(crate) async fn get(
        &self,
        address: &str,
        class: Class,
        index: usize,
    ) -> Result<Channel, Error> {
        let key = Key::new(address, class);
        if let Some(channel) = self.connections.lock().get(&key).and_then(|it| it.get(&index)) {
            return Ok(channel.clone());
        }

        let channel = self.dial(address).await?;
        self.check_cluster(address, channel.clone()).await?;
        self.connections.lock().entry(key).or_default().insert(index, channel.clone());
        Ok(channel)
    }

    /// Opens a connection outside the pool, and makes no call on it.
    pub(crate) async fn dial(&self, address: &str) -> Result<Channel, Error> {
        match tokio::time::timeout(self.connect_timeout, self.transport.connect(address)).await {
            Ok(result) => result.map_err(|error| Error::unreachable(address, &error)),
            Err(_) => {
                let seconds = self.connect_timeout.as_secs_f64();
                let cause = std::io::Error::other(format!("no response within {seconds:.1} s"));
                Err(Error::unreachable(address, &cause))
            }
        }
    }

    async fn check_cluster(&self, address: &str, channel: Channel) -> Result<(), Error> {
        let call = send(channel, v1::MetadataRequest::default());
        // Ignore a failure here. The call that needs the connection will hit the same failure and
        // report it in more detail.
        let Ok(result) = tokio::time::timeout(self.connect_timeout, call).await else {
            return Ok(());
        };
        let response = match result {
            Ok(response) => response,
            // A TLS mismatch is the only failure that is not ignored. A port that requires TLS
            // gives its reason only to the first call and closes the connection, so the next call
            // may see only that it is closed.
            Err(status) if status.code() == Code::PermissionDenied => {
                let error = Error::from_status(&status, "call", address);
                return if error.is_about_tls() { Err(error) } else { Ok(()) };
            }
            Err(_) => return Ok(()),
        };
        self.check_id(address, &response.cluster_id)
    }

    /// Fails if the node at `address` has reported the id of another cluster. The first id that any
    /// node reports becomes the client's.
    pub(crate) fn check_id(&self, address: &str, reported_id: &str) -> Result<(), Error> {
        if reported_id.is_empty() {
            return Ok(());
        }
        let cluster_id = self.cluster.get_or_init(|| reported_id.to_owned());
        if cluster_id == reported_id {
            return Ok(());
        }

        let mismatch =
            Mismatch::OtherCluster { found: reported_id.to_owned(), known: cluster_id.clone() };
        Err(Error::unreachable(address, &mismatch))
    }

    /// Records that a metadata request has failed at every address. If any of those addresses now
    /// belongs to another cluster, this client's cluster counts as replaced.
    pub(crate) fn detect_replacement(&self, failures: &[(String, Error)]) {
        *self.replacement_error.lock() = failures.iter().find_map(|(address, error)| {
            let Error::Transport(error) = error else { return None };
            if error.kind != TransportErrorKind::OtherCluster {
                return None;
            }
            let cause = error.causes.first()?;
            Some(Error::invalid(format!("connect to {address}: {cause}")))
        });
    }

    /// Records that a node of this client's cluster has responded, so the cluster is not replaced.
    pub(crate) fn clear_replacement(&self) {
        *self.replacement_error.lock() = None;
    }

    /// Fails if another cluster now responds at the addresses of this client's cluster. Callers
    /// that retry through outages check this, because they would otherwise wait forever.
    pub(crate) fn check_not_replaced(&self) -> Result<(), Error> {
        self.replacement_error.lock().clone().map_or(Ok(()), Err)
    }

    /// Drops the connections of a class after a failure. The next call reconnects and resolves the
    /// host name again.
    pub(crate) fn forget(&self, address: &str, class: Class) {
        self.connections.lock().remove(&Key::new(address, class));
    }
}

/// Sets the message limits of a gRPC client.
macro_rules! with_limits {
    ($client:expr) => {
        $client
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    };
}

pub(crate) fn log_service(channel: Channel) -> LogClient<Channel> {
    with_limits!(LogClient::new(channel))
}

pub(crate) fn groups_service(channel: Channel) -> GroupsClient<Channel> {
    with_limits!(GroupsClient::new(channel))
}

pub(crate) fn streams_service(channel: Channel) -> StreamsClient<Channel> {
    with_limits!(StreamsClient::new(channel))
}

/// Makes one unary call.
pub(crate) async fn send<Q: Rpc>(channel: Channel, request: Q) -> Result<Q::Response, Status> {
    Q::Response::from_bytes(send_bytes(channel, Q::PATH, request.to_bytes()).await?)
}

/// Makes one unary call with an encoded request, and returns the encoded response.
pub(crate) fn send_bytes(
    channel: Channel,
    path: &'static str,
    request: Bytes,
) -> BoxFuture<'static, Result<Bytes, Status>> {
    let mut grpc = with_limits!(Grpc::new(channel));
    let path = PathAndQuery::from_static(path);
    // There is no need to wait for readiness first, because a `Channel` is always ready.
    Box::pin(async move {
        let response = grpc.unary(Request::new(request), path, BytesCodec).await?;
        Ok(response.into_inner())
    })
}
