//! The connection of a service to a cluster, and the publishing of single events.

use std::borrow::Cow;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_client::framework::{self, with_jitter};
use quipu_client::{Client, ClientBuilder, ErrorCode, NewRecord, NewTopic, Producer, Receipt};
use quipu_worker::{Attempt, Failure, Nack};
use tokio::time::Instant;

use crate::envelope::EventId;
use crate::error::BusError;
use crate::event::{AsEvent, Event, EventType};
use crate::members::Members;
use crate::outgoing::Outgoing;
use crate::registry::Registry;

/// The environment variable with the bootstrap addresses, as for the command line.
const SERVERS_VARIABLE: &str = "QUIPU_SERVERS";
/// The address of `quipu dev`.
const DEFAULT_SERVERS: &str = "127.0.0.1:9192";
/// How long [`Bus::from_env`] waits for a cluster, which may be starting at the same time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between attempts to connect.
const CONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Publishes and reads typed events in the name of one service. Cheap to clone; clones share the
/// connections and the buffer.
///
/// It announces the types that it publishes or reads, for `quipu catalog build`: when it first uses
/// them, and then once a day. It does so in the background, and only logs a failure.
#[derive(Clone, Debug)]
pub struct Bus {
    client: Client,
    creates_topics: bool,
    /// Precedes the topic of each type. It is empty by default.
    pub(crate) prefix: Arc<str>,
    registry: Arc<Registry>,
    pub(crate) members: Arc<Members>,
    #[cfg(feature = "memory")]
    pub(crate) streams: Arc<crate::memory::Streams>,
}

/// An encoded event. Await it to publish the event and to wait until a quorum has it on disk.
///
/// - Order: events with the same key are stored in the order in which they entered the buffer. To
///   fix that order, await each event, or its [`Self::enqueue`], before the next.
/// - It waits while 32 MiB of events are unacknowledged. Retries never store a duplicate.
/// - Dropping the future does not cancel the event once it is in the buffer.
/// - In a store, the event is appended to the stream of its key, or else of its [id](Self::id).
///
/// # Errors
/// [`BusError::effect`] reports whether the event may be stored despite the error.
#[derive(Debug)]
#[must_use = "the event is published only when this is awaited"]
pub struct Publish {
    pub(crate) bus: Bus,
    pub(crate) event: Result<Outgoing, BusError>,
    /// Whether the caller has set the id, so that an earlier call may have used it.
    pub(crate) has_given_id: bool,
}

/// Resolves when an enqueued event is stored or has failed. Dropping it does not cancel the event.
#[derive(Debug)]
#[must_use = "await it to know whether the event is stored"]
pub struct Delivery {
    pub(crate) id: EventId,
    pub(crate) record: quipu_client::Delivery,
}

/// Confirmation that a quorum has an event on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Published {
    /// The event's id.
    pub id: EventId,
    /// The topic, partition, offset and timestamp of its record.
    pub receipt: Receipt,
}

impl Bus {
    /// Creates a bus on a configured client. The client's service name is the source of the events.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client,
            creates_topics: true,
            prefix: Arc::default(),
            registry: Arc::default(),
            members: Arc::default(),
            #[cfg(feature = "memory")]
            streams: Arc::default(),
        }
    }

    /// Connects as `service` to the addresses in `QUIPU_SERVERS` (default: `127.0.0.1:9192`), with
    /// the credentials of [`quipu_client::Security::from_env`]. While the cluster is unreachable, it
    /// logs the reason and retries for 60 s.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`]. Invalid addresses and rejected credentials are not retried.
    pub async fn from_env(service: &str) -> Result<Self, BusError> {
        let servers = std::env::var_os(SERVERS_VARIABLE).unwrap_or_else(|| DEFAULT_SERVERS.into());
        Self::connect(Client::builder(&servers.to_string_lossy()).service(service)).await
    }

    async fn connect(builder: ClientBuilder) -> Result<Self, BusError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            match Box::pin(builder.clone().connect()).await {
                Err(error) if error.is_unavailable() && Instant::now() < deadline => {
                    tracing::warn!(%error, "waiting for the cluster; {SERVERS_VARIABLE} sets its addresses");
                    tokio::time::sleep(with_jitter(CONNECT_PAUSE)).await;
                }
                Err(error) => return Err(error.into()),
                Ok(client) => return Ok(Self::new(client)),
            }
        }
    }

    /// Whether a missing topic is created when it is first used. Default: yes, unless a policy sets
    /// `auto-create=false` for it.
    #[must_use]
    pub fn create_topics(self, creates_topics: bool) -> Self {
        Self { creates_topics, ..self }
    }

    /// Returns a bus that puts `prefix` before the topic of every type, and before the default group
    /// of a [`crate::Service`]. With `"north."`, a type with the topic `cases` is published to and
    /// read from `north.cases`. Tenants can then use the same types in separate topics, which rules
    /// such as `subscribe:{tenant}.*` protect. A prefix that ends in a letter or a digit gets a `.`.
    ///
    /// It replaces an earlier prefix, and an empty one removes it. Names of topics, dead-letter topics,
    /// groups and queues that the application passes are used unchanged, as are subjects of schemas.
    /// An invalid topic name is reported when it is used. The new bus registers and announces its
    /// types itself, so keep it instead of creating one per event.
    #[must_use]
    pub fn topic_prefix(self, prefix: &str) -> Self {
        let separator = if prefix.ends_with(char::is_alphanumeric) { "." } else { "" };
        Self {
            creates_topics: self.creates_topics,
            prefix: format!("{prefix}{separator}").into(),
            ..Self::new(self.client)
        }
    }

    /// The topic that this bus uses for a type that declares `topic`.
    #[must_use]
    pub fn prefixed<'a>(&self, topic: &'a str) -> Cow<'a, str> {
        if self.prefix.is_empty() { topic.into() } else { format!("{}{topic}", self.prefix).into() }
    }

    /// The name of the service, which is the source of its events.
    #[must_use]
    pub fn service_name(&self) -> &str {
        self.client.service()
    }

    /// The client, for untyped records and administration.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Encodes an event, or a reference to one. Await the result to publish the event to the topic
    /// of its type.
    ///
    /// When called in a handler, the event gets the correlation id and the tenant of the event being
    /// handled, and names that event as its cause. This does not apply in a task that it spawns.
    pub fn publish<E: Event>(&self, event: impl AsEvent<E>) -> Publish {
        Publish {
            bus: self.clone(),
            event: Outgoing::encode(event.as_event()),
            has_given_id: false,
        }
    }

    /// Stores the dead letter of an event now, with `metadata` as headers `quipu-dlq-meta-KEY`. In a
    /// handler, the event is then settled whatever the handler returns. Without metadata, it is
    /// simpler to return [`Nack::dead_letter`].
    ///
    /// # Errors
    /// Without effect, if the metadata has an empty key or exceeds 32 pairs or 4 KiB. If the dead
    /// letter cannot be stored, or the future is dropped, the service stores it after the handler.
    pub async fn dead_letter(
        &self,
        attempt: &Attempt,
        error: impl Into<Nack>,
        metadata: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<(), BusError> {
        let failure = Failure::from(error.into()).metadata(metadata)?;
        Ok(Box::pin(attempt.dead_letter(&self.client, failure)).await?)
    }

    /// Publishes an event that is already encoded.
    pub(crate) fn send(&self, event: Outgoing) -> Publish {
        Publish { bus: self.clone(), event: Ok(event), has_given_id: false }
    }

    /// Creates a topic unless it exists. The cluster's policies decide its settings. Publishing
    /// and reading do this themselves; call it to find a missing permission at startup.
    ///
    /// # Errors
    /// [`BusError::MissingTopic`] if the service lacks the permission `create`, or
    /// [`Self::create_topics`] or a policy prevents the creation.
    pub async fn ensure_topic(&self, topic: &str) -> Result<(), BusError> {
        self.ensure_with(topic, || NewTopic::new(topic)).await
    }

    /// As [`Self::ensure_topic`], for a [`NewTopic::store`] with its settings. An existing topic is
    /// neither changed nor checked.
    ///
    /// # Errors
    /// As [`Self::ensure_topic`].
    pub async fn ensure_store(&self, store: NewTopic) -> Result<(), BusError> {
        Box::pin(self.ensure_with(&store.name, || store.clone())).await
    }

    /// Ensures the topic of an event type, which may declare that the topic is a store.
    pub(crate) async fn ensure(&self, topic: &str, is_store: bool) -> Result<(), BusError> {
        let new_topic = || if is_store { NewTopic::store(topic) } else { NewTopic::new(topic) };
        self.ensure_with(topic, new_topic).await
    }

    async fn ensure_with(
        &self,
        topic: &str,
        new_topic: impl Fn() -> NewTopic,
    ) -> Result<(), BusError> {
        let Err(error) = framework::topic(&self.client, topic).await else { return Ok(()) };

        if error.code() != Some(ErrorCode::UnknownTopic) {
            return Err(error.into());
        }

        let reason = if !self.creates_topics {
            "create_topics is off".to_owned()
        } else if framework::auto_create(&error) == Some(false) {
            "a policy sets auto-create=false for it".to_owned()
        } else {
            match Box::pin(framework::create_missing(&self.client, new_topic())).await {
                Err(error) if error.code() == Some(ErrorCode::Denied) => error.to_string(),
                Err(error) => return Err(error.into()),
                Ok(()) => return Ok(()),
            }
        };

        let options =
            new_topic().config.iter().map(|(key, value)| format!(" -c {key}={value}")).collect();
        Err(BusError::MissingTopic { topic: topic.to_owned(), reason, options })
    }

    /// Registers the schema of a type that this service publishes, and returns its URI.
    pub(crate) async fn register(&self, event_type: &EventType) -> Result<Option<Bytes>, BusError> {
        self.registry
            .add_published(&self.client, &self.prefixed(event_type.topic), event_type)
            .await
    }

    /// Announces that this service reads a type.
    pub(crate) fn announce_handler(&self, event_type: &EventType) {
        self.registry.add_handled(&self.client, &self.prefixed(event_type.topic), event_type);
    }

    /// Puts an event into the buffer of `producer`.
    pub(crate) async fn enqueue(
        &self,
        producer: &Producer,
        event: Outgoing,
    ) -> Result<Delivery, BusError> {
        let (id, record) = self.prepare_record(event).await?;
        if framework::topic(&self.client, &record.topic).await?.is_store {
            let text = format!(
                "topic {} is a store, which accepts no batches: await each `bus.publish(…)`",
                record.topic
            );
            return Err(quipu_client::Error::local(ErrorCode::StreamsOnly, text).into());
        }

        Ok(Delivery { id, record: producer.enqueue(record).await? })
    }

    /// Registers an event's schema, ensures its topic, and returns its id and its record.
    pub(crate) async fn prepare_record(
        &self,
        mut event: Outgoing,
    ) -> Result<(EventId, NewRecord), BusError> {
        let topic = self.prefixed(event.event_type.topic);
        let is_store = event.event_type.is_in_store;
        event.envelope.schema = self.register(&event.event_type).await?;
        let (id, record) = event.into_record(&topic, self.service_name())?;
        self.ensure(&topic, is_store).await?;
        Ok((id, record))
    }
}

impl Publish {
    /// Sets the event's id, 1 to 512 bytes. Default: a new UUID. A store drops an event whose stream
    /// has the id, and reports [`Receipt::is_duplicate`]. A plain topic stores it again.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self {
            event: self.event.map(|event| event.with_id(&id.into())),
            has_given_id: true,
            ..self
        }
    }

    /// Sets the tenant, 1 to 512 bytes. It is also the key, unless the event has one.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_tenant(tenant.into())), ..self }
    }

    /// Sets the user on whose behalf the event is published, 1 to 512 bytes.
    pub fn user(self, user: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_user(user.into())), ..self }
    }

    /// Sets the id that this event shares with all events that follow from it, 1 to 256 bytes.
    /// Default: the correlation id of the event being handled, or else this event's own id.
    pub fn correlation_id(self, id: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_correlation_id(id.into())), ..self }
    }

    /// Puts the event into the buffer without waiting for its acknowledgement. It waits only for
    /// buffer space and, on first use of a type, for what [`Bus::prepare`] does.
    ///
    /// If the future is dropped before it resolves, the event is not published.
    ///
    /// # Errors
    /// [`BusError`]; the event is then not published. `STREAMS_ONLY` if the topic is a store.
    pub async fn enqueue(self) -> Result<Delivery, BusError> {
        let producer = self.bus.client.default_producer()?;
        self.bus.enqueue(&producer, self.event?).await
    }

    /// As [`Self::enqueue`], but appends the event if its topic is a store.
    pub(crate) async fn submit(self) -> Result<Delivery, BusError> {
        let producer = self.bus.client.default_producer()?;
        let (id, record) = self.bus.prepare_record(self.event?).await?;
        Ok(Delivery { id, record: producer.submit(record).await? })
    }
}

impl IntoFuture for Publish {
    type Output = Result<Published, BusError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.submit().await?.await })
    }
}

impl Delivery {
    /// The event's id.
    #[must_use]
    pub const fn id(&self) -> &EventId {
        &self.id
    }
}

impl Future for Delivery {
    type Output = Result<Published, BusError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let receipt = ready!(self.record.poll_unpin(context))?;
        Poll::Ready(Ok(Published { id: self.id.clone(), receipt }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_cluster_is_retried_for_a_minute() {
        let start = Instant::now();
        // Port 1 is privileged, so no test listens on it.
        let error = Bus::connect(Client::builder("127.0.0.1:1")).await.unwrap_err();
        assert!(start.elapsed() >= CONNECT_TIMEOUT, "{:?}", start.elapsed());
        assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_invalid_address_is_not_retried() {
        let start = Instant::now();
        let error = Bus::connect(Client::builder("n1:port")).await.unwrap_err();
        assert!(matches!(error, BusError::Client(quipu_client::Error::Invalid(_))), "{error}");
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
