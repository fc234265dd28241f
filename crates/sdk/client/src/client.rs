//! The entry point of the crate: connect once, then clone the handle.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_proto::v1;
use quipu_types::{Secret, TimestampMs};
use tokio::sync::watch;
use tonic::Status;

use crate::address::Bootstrap;
use crate::admin::Admin;
use crate::admin::access::{Token, browser_token};
use crate::channels::{self, Channels};
use crate::cluster_view::ConnectionState;
use crate::consumer::ConsumerBuilder;
use crate::producer::{Delivery, Producer, ProducerBuilder};
use crate::queue::Queues;
use crate::reader::ReaderBuilder;
use crate::record::{NewRecord, Receipt};
use crate::schemas::Schemas;
use crate::security::{Protection, Security};
use crate::shared::{Settings, Shared};
use crate::stream::Streams;
use crate::transport::{Tcp, Transport};
use crate::{Error, Result};

/// A connection to a cluster. Cheap to clone; all clones share connections and cluster metadata.
///
/// ```no_run
/// # async fn example() -> quipu_client::Result<()> {
/// use std::time::Duration;
///
/// use quipu_client::Client;
///
/// let client = Client::builder("quipu://n1:9192,n2:9192,n3:9192")
///     .service("permit-office")
///     .connect_timeout(Duration::from_secs(2))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// The producer that [`Self::publish`] uses. The first call creates it, and a later call
    /// replaces it if it has stopped.
    default_producer: Arc<Mutex<Option<Producer>>>,
}

/// Settings of a [`Client`].
#[derive(Clone, Debug)]
#[must_use = "call connect()"]
pub struct ClientBuilder {
    servers: String,
    service: String,
    rack: String,
    settings: Settings,
    /// The TLS files and the token. With `None`, [`Security::from_env`] is used.
    security: Option<Security>,
    cluster_id: Option<String>,
    /// How long [`Self::connect`] retries while no node responds.
    cluster_wait: Duration,
    /// A custom transport. `None` means TCP.
    transport: Option<Arc<dyn Transport>>,
    node_addresses: BTreeMap<String, String>,
}

impl Client {
    /// Creates a builder from bootstrap addresses: `quipu://host:port,host:port`, or `quipus://…`
    /// for TLS. The default port is 9192. It is enough that one address responds, because the client
    /// discovers the other nodes from it.
    pub fn builder(servers: &str) -> ClientBuilder {
        ClientBuilder {
            servers: servers.to_owned(),
            service: "unnamed".to_owned(),
            rack: std::env::var("QUIPU_RACK").unwrap_or_default(),
            security: None,
            cluster_id: None,
            cluster_wait: Duration::ZERO,
            transport: None,
            node_addresses: BTreeMap::new(),
            settings: Settings {
                request_timeout: Duration::from_secs(30),
                write_timeout: None,
                retries_archive: true,
                connect_timeout: Duration::from_secs(5),
                metadata_refresh: Duration::from_secs(30),
            },
        }
    }

    /// Connects with all defaults.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub async fn connect(servers: &str) -> Result<Self> {
        Self::builder(servers).connect().await
    }

    /// Creates another handle to the shared state.
    pub(crate) fn of(shared: Arc<Shared>) -> Self {
        Self { shared, default_producer: Arc::default() }
    }

    /// The name given to [`ClientBuilder::service`].
    #[must_use]
    pub fn service(&self) -> &str {
        &self.shared.service
    }

    /// The id of the cluster, once a node has reported it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.shared.channels.cluster.get().cloned()
    }

    /// Watches whether this client reaches its cluster, for health checks and logs. The client
    /// checks that whenever a request fails, and at the interval of
    /// [`ClientBuilder::metadata_refresh`]. It reconnects by itself.
    #[must_use]
    pub fn connection_state(&self) -> watch::Receiver<ConnectionState> {
        self.shared.keep_fresh();
        self.shared.view.connection.subscribe()
    }

    /// A producer with its own settings.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.shared.clone())
    }

    /// Publishes one event with the default settings and resolves once a quorum has it on disk.
    ///
    /// - Order: the events of one partition keep the order of the calls.
    /// - Dropping the future does not cancel the event once it is in the buffer. Publishing it again
    ///   after a timeout of the caller's own therefore stores it twice: the producer deduplicates
    ///   only its own retries. To wait for a limited time, use [`Self::enqueue`] and
    ///   [`Delivery::wait`].
    ///
    /// # Errors
    /// See [`Producer::publish`].
    pub async fn publish(&self, record: NewRecord) -> Result<Receipt> {
        // Use two statements, so that the lock is not held while publishing.
        let producer = self.default_producer()?;
        producer.publish(record).await
    }

    /// Like [`Self::publish`], but resolves once the event is in the buffer.
    ///
    /// # Errors
    /// See [`Producer::enqueue`].
    pub async fn enqueue(&self, record: NewRecord) -> Result<Delivery> {
        let producer = self.default_producer()?;
        producer.enqueue(record).await
    }

    /// Waits for the events that [`Self::publish`] and [`Self::enqueue`] have buffered, in any clone.
    /// Producers from [`Self::producer`] have their own [`Producer::flush`].
    ///
    /// # Errors
    /// The first failure among those events.
    pub async fn flush(&self) -> Result<()> {
        let producer = self.lock_default_producer().clone();
        match producer {
            Some(producer) => producer.flush().await,
            None => Ok(()),
        }
    }

    /// Creates a reader for a topic. By default it starts at the earliest event and does not stop.
    pub fn reader(&self, topic: &str) -> ReaderBuilder {
        ReaderBuilder::new(self.shared.clone(), topic)
    }

    /// Creates a reader that by default reads the topic's current contents and then stops. It does
    /// not affect any group.
    pub fn replay(&self, topic: &str) -> ReaderBuilder {
        self.reader(topic).until(crate::End::Latest)
    }

    /// Reads topics as a member of the group that [`ConsumerBuilder::group`] sets. The name of an
    /// alias selects all its topics, including those that are added later.
    pub fn subscribe<T: Into<String>>(
        &self,
        topics: impl IntoIterator<Item = T>,
    ) -> ConsumerBuilder {
        let topics = topics.into_iter().map(Into::into).collect();
        ConsumerBuilder::new(self.shared.clone(), topics)
    }

    /// Like [`Self::subscribe`], for the topics that match a [glob](ConsumerBuilder::glob).
    pub fn subscribe_glob(&self, glob: &str) -> ConsumerBuilder {
        ConsumerBuilder::new(self.shared.clone(), Vec::new()).glob(glob)
    }

    /// Like [`Self::subscribe`], for the topics that match a
    /// [regular expression](ConsumerBuilder::regex).
    pub fn subscribe_regex(&self, regex: &str) -> ConsumerBuilder {
        ConsumerBuilder::new(self.shared.clone(), Vec::new()).regex(regex)
    }

    /// Administration of topics and of the cluster.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(self.shared.clone())
    }

    /// Queues: their administration, their records, and delays.
    #[must_use]
    pub fn queues(&self) -> Queues {
        Queues::new(self.shared.clone())
    }

    /// The streams of stores: conditional appends, and reads of one key.
    #[must_use]
    pub fn streams(&self) -> Streams {
        Streams { shared: self.shared.clone() }
    }

    /// The current time, from which the due time of a delayed record is computed. It is that of the
    /// system clock, except that the clients of `quipu-test-broker` follow a test's paused time.
    #[must_use]
    pub fn now(&self) -> TimestampMs {
        self.shared.channels.now()
    }

    /// The schema registry.
    #[must_use]
    pub fn schemas(&self) -> Schemas {
        Schemas::new(self.shared.clone())
    }

    /// Delivers the events that [`Self::publish`] still has buffered within `deadline`, and
    /// abandons the rest. Any clone can still publish afterwards. Producers from
    /// [`Self::producer`] have their own [`Producer::close`].
    ///
    /// # Errors
    /// The error of the first delivery that failed or timed out.
    pub async fn close(&self, deadline: Duration) -> Result<()> {
        let producer = self.lock_default_producer().take();
        match producer {
            Some(producer) => producer.close(deadline).await,
            None => Ok(()),
        }
    }

    /// The producer that [`Self::publish`] uses. For `quipu-events`.
    #[doc(hidden)]
    pub fn default_producer(&self) -> Result<Producer> {
        let mut slot = self.lock_default_producer();
        if let Some(producer) = slot.as_ref().filter(|producer| !producer.is_over()) {
            return Ok(producer.clone());
        }
        let producer = self.producer().build()?;
        *slot = Some(producer.clone());
        Ok(producer)
    }

    fn lock_default_producer(&self) -> MutexGuard<'_, Option<Producer>> {
        self.default_producer.lock()
    }
}

impl ClientBuilder {
    /// Sets the service name, which labels its metrics and identifies it in the servers' logs.
    pub fn service(self, name: impl Into<String>) -> Self {
        Self { service: name.into(), ..self }
    }

    /// Sets the rack or zone in which this client runs, as the nodes name it in `node.rack`. Readers
    /// and consumers then fetch from a replica in that rack while it is in sync, and otherwise from
    /// the leader. The empty name is no rack. Default: `$QUIPU_RACK`.
    pub fn rack(self, rack: impl Into<String>) -> Self {
        Self { rack: rack.into(), ..self }
    }

    /// Timeout of each connection attempt. Default: 5 s.
    pub fn connect_timeout(self, timeout: Duration) -> Self {
        Self { settings: Settings { connect_timeout: timeout, ..self.settings }, ..self }
    }

    /// How long [`Self::connect`] retries while no node responds, for a service that starts at the
    /// same time as its cluster. `Duration::MAX` means forever. Rejected credentials and wrong TLS
    /// settings are not retried. Default: zero, so that each address is tried once.
    pub fn wait_for_cluster(self, wait: Duration) -> Self {
        Self { cluster_wait: wait, ..self }
    }

    /// Timeout of each administrative call, including all retries. Default: 30 s.
    pub fn request_timeout(self, timeout: Duration) -> Self {
        Self { settings: Settings { request_timeout: timeout, ..self.settings }, ..self }
    }

    /// A longer timeout for the calls that change something. Retries still end after
    /// [`Self::request_timeout`], so an outage is reported as early as without it.
    #[doc(hidden)]
    pub fn write_timeout(self, timeout: Duration) -> Self {
        Self { settings: Settings { write_timeout: Some(timeout), ..self.settings }, ..self }
    }

    /// Whether calls and readers retry after `ARCHIVE_UNAVAILABLE`, which is the default.
    #[doc(hidden)]
    pub fn retries_archive(self, retries_archive: bool) -> Self {
        Self { settings: Settings { retries_archive, ..self.settings }, ..self }
    }

    /// Interval of the periodic refresh of partition leaders. Default: 30 s.
    pub fn metadata_refresh(self, interval: Duration) -> Self {
        Self { settings: Settings { metadata_refresh: interval, ..self.settings }, ..self }
    }

    /// Sets the TLS files and the token. Default: [`Security::from_env`].
    pub fn security(self, security: Security) -> Self {
        Self { security: Some(security), ..self }
    }

    /// Connects only to nodes of the cluster with this id. Default: the cluster of the first node
    /// that responds.
    pub fn cluster_id(self, id: impl Into<String>) -> Self {
        Self { cluster_id: Some(id.into()), ..self }
    }

    /// Maps the `host:port` that a node advertises to the one at which this client reaches it.
    pub fn node_addresses(self, node_addresses: BTreeMap<String, String>) -> Self {
        Self { node_addresses, ..self }
    }

    /// Connects through `transport` instead of TCP. For simulators and `quipu-test-broker`.
    #[doc(hidden)]
    pub fn transport(self, transport: impl Transport + 'static) -> Self {
        Self { transport: Some(Arc::new(transport)), ..self }
    }

    /// Tries the addresses in order until one responds. If an address does not respond within 250
    /// ms, the next one is tried concurrently. See also [`Self::wait_for_cluster`].
    ///
    /// # Errors
    /// `Error::Invalid` if the list of addresses cannot be parsed, or a TLS file or the token cannot
    /// be read. `UNAUTHENTICATED` or `CREDENTIAL_EXPIRED` if a node rejects the credentials.
    /// [`Error::Connect`] lists every address that was tried and why it failed.
    pub async fn connect(self) -> Result<Client> {
        let (bootstrap, transport) = self.prepare().await?;
        let channels = Channels::new(self.settings.connect_timeout, transport, self.cluster_id);
        let shared = Shared::new(self.service, self.rack, self.settings, channels, &bootstrap);
        shared.view.node_addresses.get_or_init(|| self.node_addresses);
        shared.wait_for_contact(self.cluster_wait).await?;
        Ok(Client::of(shared))
    }

    /// Like [`Admin::login`], as a single call to the first address. Unlike [`Self::connect`], it works
    /// with an ID token for an issuer's console client, whose browser token lasts 8 hours.
    ///
    /// # Errors
    /// As [`Admin::login`]; `UNAUTHENTICATED` or `CREDENTIAL_EXPIRED` if the node rejects the
    /// credentials. The call is not retried.
    pub async fn log_in(self) -> Result<(Token, Secret)> {
        let (bootstrap, transport) = self.prepare().await?;
        let address = bootstrap.addresses().first().map_or("", String::as_str);
        let channels = Channels::new(self.settings.connect_timeout, transport, None);

        let call = channels::send(channels.dial(address).await?, v1::LoginRequest {});
        let mut response = tokio::time::timeout(self.settings.request_timeout, call)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no response received")))
            .map_err(|status| Error::from_status(&status, "call", address))?;

        match response.error.take() {
            Some(error) => Err(Error::from_proto(error, address)),
            None => browser_token(response),
        }
    }

    /// Like [`Self::connect`], for a server in this process whose `metadata` the caller already has.
    ///
    /// # Errors
    /// `Error::Invalid` if the address cannot be parsed, or [`Self::transport`] was not called.
    #[doc(hidden)]
    pub fn connect_with_metadata(self, metadata: &v1::MetadataResponse) -> Result<Client> {
        let bootstrap = Bootstrap::from_str(&self.servers)
            .map_err(|error| Error::invalid(error.to_string()))?;
        let transport = self.transport.ok_or_else(|| Error::invalid("no transport is set"))?;

        let channels = Channels::new(self.settings.connect_timeout, transport, self.cluster_id);
        let shared = Shared::new(self.service, self.rack, self.settings, channels, &bootstrap);
        shared.view.merge(metadata, &self.servers)?;
        shared.keep_fresh();
        Ok(Client::of(shared))
    }

    /// The addresses, and the transport that [`Self::connect`] would use. For calls of services that
    /// this crate does not wrap.
    #[doc(hidden)]
    pub async fn prepare(&self) -> Result<(Bootstrap, Arc<dyn Transport>)> {
        let bootstrap = Bootstrap::from_str(&self.servers)
            .map_err(|error| Error::invalid(error.to_string()))?;
        if let Some(transport) = &self.transport {
            return Ok((bootstrap, Arc::clone(transport)));
        }

        let security = self.security.clone().unwrap_or_else(Security::from_env);
        let protection =
            Box::pin(Protection::new(security, &bootstrap)).await.map_err(Error::invalid)?;
        let tcp = Tcp {
            connect_timeout: self.settings.connect_timeout,
            user_agent: format!("quipu-client/{} ({})", env!("CARGO_PKG_VERSION"), self.service),
            protection: Arc::new(protection),
        };
        Ok((bootstrap, Arc::new(tcp)))
    }
}
