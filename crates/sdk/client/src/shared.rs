//! The state behind every handle of a client: settings, connections and the view of the cluster.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_proto::v1;
use quipu_types::{Effect, NodeId};
use tokio::time::Instant;

use crate::address::Bootstrap;
use crate::cache::Cache;
use crate::channels::{Channels, Class, Slot};
use crate::cluster_view::{ClusterView, Topic};
use crate::error::{ConnectError, TimeoutError};
use crate::stall::StallWarning;
use crate::tasks::{Task, spawn_owned};
use crate::transport::Channel;
use crate::{Error, Result, backoff, refresh};

/// The state that all handles of a client share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) service: String,
    /// Empty if the client has no rack.
    pub(crate) rack: String,
    pub(crate) settings: Settings,
    pub(crate) channels: Channels,
    pub(crate) view: ClusterView,
    /// Held while a missing topic is created, so that concurrent events cause only one request.
    pub(crate) creation_lock: tokio::sync::Mutex<()>,
    /// Lookups of queues, by topic and name.
    pub(crate) queues: Cache<QueueLookup, v1::ListQueuesResponse>,
    weak_self: Weak<Self>,
    /// The metadata refresh task. It ends with the runtime in which it was started.
    refresher: Mutex<Option<Task>>,
    /// The address and the error of the most recent failure to connect, until it is reached again.
    connect_failure: Mutex<Option<(String, Error)>>,
}

/// The arguments of a `ListQueues` request, by which its response is cached.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueLookup {
    pub(crate) topic: String,
    pub(crate) name: String,
}

/// Plain settings; see [`crate::ClientBuilder`] for their meaning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) request_timeout: Duration,
    pub(crate) write_timeout: Option<Duration>,
    pub(crate) retries_archive: bool,
    pub(crate) connect_timeout: Duration,
    pub(crate) metadata_refresh: Duration,
}

impl Settings {
    /// The timeout of a call that waits for a commit.
    pub(crate) fn commit_timeout(&self) -> Duration {
        self.write_timeout.unwrap_or(self.request_timeout)
    }
}

impl Shared {
    pub(crate) fn new(
        service: String,
        rack: String,
        settings: Settings,
        channels: Channels,
        bootstrap: &Bootstrap,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Self {
            service,
            rack,
            settings,
            channels,
            view: ClusterView::new(bootstrap.addresses().to_vec()),
            creation_lock: tokio::sync::Mutex::default(),
            queues: Cache::default(),
            weak_self: Weak::clone(weak_self),
            refresher: Mutex::default(),
            connect_failure: Mutex::default(),
        })
    }

    /// Repeats [`Self::first_contact`] while no node responds, until `wait` has passed.
    pub(crate) async fn wait_for_contact(&self, wait: Duration) -> Result<()> {
        let started_at = Instant::now();
        let mut stall = StallWarning::default();
        let mut attempts = 0_u32;
        loop {
            let error = match self.first_contact().await {
                Err(Error::Connect(error))
                    if !error.is_about_tls() && started_at.elapsed() < wait =>
                {
                    Error::Connect(error)
                }
                Err(error) if error.throttle_pause().is_some() && started_at.elapsed() < wait => {
                    error
                }
                result => return result,
            };

            if stall.claim_warning(started_at.elapsed()) {
                let seconds = started_at.elapsed().as_secs();
                tracing::warn!("could not connect for {seconds} s; still retrying: {error}");
            }
            attempts = attempts.saturating_add(1);
            let at_least = error.throttle_pause().unwrap_or_default();
            tokio::time::sleep(backoff::pause(attempts, at_least)).await;
        }
    }

    /// Loads the view from a bootstrap address, and starts the task that refreshes it.
    async fn first_contact(&self) -> Result<()> {
        let bootstrap = self.view.bootstrap();
        let result = refresh::HedgedMetadataRequest::new(self, Vec::new(), bootstrap.to_vec())
            .first_good()
            .await;
        let (address, response) = result.map_err(|mut attempts| {
            let is_rejection =
                |error: &Error| error.is_denied() || error.throttle_pause().is_some();
            if let Some((_, rejection)) = attempts.iter().find(|(_, error)| is_rejection(error)) {
                return rejection.clone();
            }
            // Report the addresses in the order in which they were configured. `attempts` is in
            // completion order, in which an address that hangs comes last.
            attempts
                .sort_by_key(|(address, _)| bootstrap.iter().position(|given| given == address));
            Error::Connect(Arc::new(ConnectError { attempts }))
        })?;

        self.view.merge(&response, &address)?;
        self.keep_fresh();
        Ok(())
    }

    /// Requests a metadata refresh. [`ClusterView::changes`] signals when it is done.
    pub(crate) fn want_refresh(&self) {
        self.keep_fresh();
        self.view.want_refresh();
    }

    /// Starts the task that refreshes the view. Restarts it if its runtime has shut down, as
    /// happens in tests, which each have their own runtime.
    pub(crate) fn keep_fresh(&self) {
        let mut refresher = self.refresher.lock();
        let is_running = refresher.as_ref().is_some_and(|task| !task.is_finished());
        if !is_running && tokio::runtime::Handle::try_current().is_ok() {
            let interval = self.settings.metadata_refresh;
            let task = refresh::keep_fresh(Weak::clone(&self.weak_self), interval);
            *refresher = Some(spawn_owned(task));
        }
    }

    /// Returns a topic, and looks it up if it is not known yet. Retries while no server responds.
    /// Fails for an alias.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<Topic>> {
        if let Some(topic) = self.view.topic(name) {
            return Ok(topic);
        }
        if let Some(topics) = self.view.alias(name) {
            return Err(refresh::alias_error(name, &topics));
        }

        let started_at = Instant::now();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match refresh::lookup(self, name).await {
                Err(error) if error.is_unavailable() => error,
                result => return result,
            };

            let waited = started_at.elapsed();
            let effect = Effect::None;
            if waited >= self.settings.request_timeout {
                let action = format!("look up topic {name:?}");
                let last = Some(error);
                return Err(Error::timeout(TimeoutError {
                    action,
                    waited,
                    attempts,
                    effect,
                    last,
                }));
            }
            tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
        }
    }

    /// Like [`Self::topic`], from a node instead of the cache if one responds.
    pub(crate) async fn current_topic(&self, name: &str) -> Result<Arc<Topic>> {
        match refresh::lookup(self, name).await {
            Err(error) if error.is_unavailable() => self.topic(name).await,
            result => result,
        }
    }

    /// The topics that a name stands for: those of the alias with this name, or the topic itself.
    pub(crate) async fn topics_of(&self, name: &str) -> Result<Arc<[Arc<str>]>> {
        match self.topic(name).await {
            Ok(topic) => Ok(Arc::from([topic.name.clone()])),
            Err(error) => self.view.alias(name).ok_or(error),
        }
    }

    /// The topic to which records for `name` go: the last of [`Self::topics_of`].
    pub(crate) async fn written_topic(&self, name: &str) -> Result<Arc<Topic>> {
        if let Some(topic) = self.view.written_topic(name) {
            return Ok(topic);
        }
        let topics = self.topics_of(name).await?;
        self.topic(topics.last().map_or(name, |last| &**last)).await
    }

    /// A connection with capacity for a stream or a long poll, which must keep the slot until it
    /// ends.
    pub(crate) async fn reserve(
        &self,
        node: NodeId,
        class: Class,
    ) -> Result<(Channel, String, Slot)> {
        let (index, slot) = self.channels.slot(node, class);
        // Without the lock, each call of a burst would open a connection and keep it while it waits.
        // The lock only saves connections, so a call that has waited too long continues without it.
        let guard = tokio::time::timeout(self.settings.connect_timeout, slot.lock()).await;
        let (channel, address) = self.connect(node, class, index).await?;
        drop(guard);
        Ok((channel, address, slot))
    }

    /// The connection to a node, by the address it advertises.
    pub(crate) async fn connect(
        &self,
        node: NodeId,
        class: Class,
        index: usize,
    ) -> Result<(Channel, String)> {
        let Some(address) = self.view.load().nodes.get(&node).cloned() else {
            self.want_refresh();
            return Err(Error::invalid(format!("the address of node {node} is not known yet")));
        };
        Ok((self.channel(&address, class, index).await?, address))
    }

    /// Returns the connection to an address. If connecting to a node's advertised address fails,
    /// the error includes a hint, because that address may be reachable only from other nodes.
    pub(crate) async fn channel(
        &self,
        address: &str,
        class: Class,
        index: usize,
    ) -> Result<Channel> {
        let result = self.channels.get(address, class, index).await;
        let Err(error) = result else {
            self.clear_connect_failure(address);
            return result;
        };
        self.view.mark_unresponsive(address);

        let view = self.view.load();
        let mapping = self.view.node_addresses.get();
        let is_mapped = mapping.is_some_and(|mapping| mapping.values().any(|it| it == address));
        let error = match view.node_at(address) {
            Some(node) if is_mapped => error.with_hint(|| {
                format!(
                    "this address replaces the one that node {node} advertises; check that the \
                     node is running, and the mapping (for the HTTP API, http.node-addresses)"
                )
            }),
            Some(node) => error.with_hint(|| {
                format!(
                    "node {node} advertises this address; check that the node is running, and \
                     that clients can reach its listeners.client-advertise"
                )
            }),
            None => error,
        };

        *self.connect_failure.lock() = Some((address.to_owned(), error.clone()));
        Err(error)
    }

    fn clear_connect_failure(&self, address: &str) {
        let mut failure = self.connect_failure.lock();
        if failure.as_ref().is_some_and(|(failed_address, _)| failed_address == address) {
            *failure = None;
        }
    }

    /// The most recent error from connecting to a node, unless that node has been reached since.
    pub(crate) fn last_connect_error(&self) -> Option<Error> {
        self.connect_failure.lock().as_ref().map(|(_, error)| error.clone())
    }
}
