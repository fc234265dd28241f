//! The handle of a flow, and the versions of its definition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::queue::{NewQueue, Queue};
use quipu_client::stream::{Expected, Label, Phase};
use quipu_client::{
    Client, Error, ErrorCode, NewRecord, NewTopic, Record, Result, Start, TimestampMs, framework,
};
use quipu_events::{Bus, add_envelope};
use quipu_types::stream::request;
use serde::Serialize;
use serde_json::json;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::time::Instant;

use crate::cache::Cache;
use crate::definition::{Definition, REQUEST, TIMER, check_name, invalid};
use crate::event::{ID_HEADER, decode, task_type};
use crate::metrics;
use crate::role::Role;

/// The pause before a call is repeated, after the client's own retries have failed.
pub(crate) const OUTAGE_PAUSE: Duration = Duration::from_secs(1);
/// The pause before a stream is read again, after an append has had a conflict.
pub(crate) const CONFLICT_PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of parsed definitions in the cache of a handle.
const CACHED_MAX: usize = 16;
/// The queues that every worker serves, and that have no action of a user.
pub(crate) const BUILT_IN: [&str; 2] = [TIMER, REQUEST];

/// A flow: its definition, its instances and its workers. Clones share their caches.
///
/// A method that takes the `id` of an instance accepts `NAME/KEY`, or the key alone.
#[derive(Clone, Debug)]
pub struct Flow(pub(crate) Arc<Shared>);

#[derive(Debug)]
pub(crate) struct Shared {
    client: Client,
    name: String,
    /// The start of the names of its stores and queues.
    prefix: String,
    events: String,
    pub(crate) definitions: String,
    /// The parsed definitions, by the id of the event that stores each. Version numbers cannot be
    /// the key, because they repeat if a flow is deleted and applied again.
    cache: Mutex<BTreeMap<String, Arc<Definition>>>,
    latest: AsyncMutex<Option<LatestRead>>,
    pub(crate) instances: Cache,
    /// The role of the client's login, once a command has needed it.
    pub(crate) role: Mutex<Option<Role>>,
    /// The error with which a worker of this handle has stopped.
    pub(crate) failure: watch::Sender<Option<Error>>,
}

/// The last read of the latest version.
#[derive(Debug)]
struct LatestRead {
    started_at: Instant,
    result: Result<(Record, TimestampMs)>,
}

/// The result of [`Flow::apply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Applied {
    /// The flow's name.
    pub flow: String,
    /// The version that new instances get, from 1.
    pub version: u64,
    /// Whether this call stored it.
    pub is_new: bool,
    /// What the change requires of the deployment.
    pub warnings: Vec<String>,
}

/// The versions of a flow.
pub(crate) struct Versions {
    /// The number of the latest version, or 0 if there is none.
    pub(crate) head: u64,
    /// The versions that this program can read, by number.
    pub(crate) readable: BTreeMap<u64, Definition>,
}

impl Flow {
    /// Creates a handle, with the topic prefix of the bus. It makes no call yet.
    #[must_use]
    pub fn new(bus: &Bus, name: &str) -> Self {
        let prefix = format!("{}{name}.", bus.prefixed("flow."));
        Self(Arc::new(Shared {
            client: bus.client().clone(),
            name: name.to_owned(),
            events: format!("{prefix}events"),
            definitions: format!("{prefix}definition"),
            prefix,
            cache: Mutex::default(),
            latest: AsyncMutex::default(),
            instances: Cache::new(),
            role: Mutex::default(),
            failure: watch::Sender::default(),
        }))
    }

    /// Checks the name of a flow, as every call does.
    ///
    /// # Errors
    /// `INVALID_FLOW`.
    pub fn check_name(name: &str) -> Result<()> {
        check_name("flow", name).map_err(invalid)
    }

    /// The flows that the caller may see.
    ///
    /// # Errors
    /// If the topics cannot be listed.
    pub async fn names(bus: &Bus) -> Result<Vec<String>> {
        let topics = bus.client().admin().list_topics().await?;
        let prefix = bus.prefixed("flow.");
        let names = topics
            .iter()
            .filter_map(|it| it.name.strip_prefix(&*prefix)?.strip_suffix(".definition"));
        Ok(names.filter(|it| Self::check_name(it).is_ok()).map(str::to_owned).collect())
    }

    /// The flow's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The topic with the events of its instances.
    #[must_use]
    pub fn store(&self) -> &str {
        &self.0.events
    }

    /// Makes a definition the one that new instances get, and creates the stores and queues that
    /// it needs. Running instances keep their version. It is safe to repeat.
    ///
    /// # Errors
    /// `INVALID_FLOW`, `DENIED`.
    pub async fn apply(&self, text: &str) -> Result<Applied> {
        self.apply_up_to(u64::MAX, text).await
    }

    /// As [`Self::apply`], but a flow that has a definition keeps it.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub async fn apply_if_missing(&self, text: &str) -> Result<Applied> {
        self.apply_up_to(1, text).await
    }

    async fn apply_up_to(&self, version_max: u64, text: &str) -> Result<Applied> {
        let definition = Definition::parse(text)?;
        let flow = self.name().to_owned();
        if definition.flow != flow {
            let other = definition.flow;
            return Err(invalid(format!("the definition is that of {other}, not of {flow:.64}")));
        }

        // With its own limit, neither a policy nor a retention time makes the store reject a timer.
        let delay_max = format!("{}ms", crate::definition::TIMER_MS_MAX);
        let store = NewTopic::store(self.store()).set("delay-max", delay_max);
        // Unfinished instances hold the store, so obsolete tasks need not.
        let store = store.set("retention-waits", "0ms");
        Box::pin(self.ensure_store(store)).await?;
        Box::pin(self.ensure_store(NewTopic::store(&self.0.definitions).partitions(1))).await?;

        loop {
            let versions = Box::pin(self.versions()).await?;
            let head = versions.head;
            let may_replace = head < version_max;
            if may_replace {
                Box::pin(self.declare_queues(&definition, &versions)).await?;
            }
            if !may_replace || versions.readable.get(&head) == Some(&definition) {
                return Ok(Applied { flow, version: head, is_new: false, warnings: Vec::new() });
            }

            let record = NewRecord::new(&self.0.definitions, json!(definition).to_string());
            let mut record = self.with_envelope(record, "FlowDefined")?;
            // An open stream is neither trimmed nor deleted. Without a text, it accepts no request.
            let label = Label { phase: Phase::Open, due: None, text: String::new() };
            record.headers.push(label.header());
            let events = vec![record];
            let streams = self.client().streams();
            match Box::pin(streams.append(&self.0.definitions, &flow, expected(head), events)).await
            {
                // Another program has applied a version meanwhile.
                Err(error) if error.actual_revision().is_some() => {
                    tokio::time::sleep(framework::with_jitter(CONFLICT_PAUSE)).await;
                    continue;
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }

            let warnings = versions.warnings(&definition);
            for warning in &warnings {
                tracing::warn!(flow, "{warning}");
            }
            return Ok(Applied { flow, version: head + 1, is_new: true, warnings });
        }
    }

    /// The version that new instances get.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`.
    pub async fn definition(&self) -> Result<(u64, Arc<Definition>)> {
        let (record, _) = self.latest().await?;
        Ok((record.revision().unwrap_or(0), self.parse_cached(&record)?))
    }

    /// The actions and compensations of all versions.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`.
    pub async fn actions(&self) -> Result<BTreeSet<String>> {
        let versions = self.versions().await?;
        let actions = versions.actions().into_iter().filter(|it| !BUILT_IN.contains(it));
        Ok(actions.map(str::to_owned).collect())
    }

    /// The topic and the name of each queue from which a worker with these actions receives. A
    /// queue that was deleted is created again.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`; `INVALID_FLOW` for an action that no version names.
    pub async fn queues(&self, actions: &[String]) -> Result<Vec<(String, String)>> {
        let actions = BTreeSet::from_iter(actions.iter().map(String::as_str).chain(BUILT_IN));
        for action in &actions {
            // Treat any failed lookup as a missing queue. That is safe, because declaring does not
            // change a queue that exists.
            if self.call(self.find_queue(action)).await.is_err() {
                self.check_actions(&self.versions().await?, &actions)?;
                self.call(self.client().queues().declare(self.new_queue(action))).await?;
            }
        }
        Ok(actions.into_iter().map(|it| (self.store().to_owned(), self.queue(it))).collect())
    }

    pub(crate) fn check_actions(
        &self,
        versions: &Versions,
        actions: &BTreeSet<&str>,
    ) -> Result<()> {
        let known_actions = versions.actions();
        let flow = self.name();
        match actions.difference(&known_actions).next() {
            None => Ok(()),
            Some(_) if versions.head == 0 => Err(self.unknown_flow_error()),
            Some(action) => Err(invalid(format!(
                "no version of flow {flow} has the action \"{action:.64}\": apply the definition \
                 first, or use one of {}",
                Vec::from_iter(known_actions.iter().copied().filter(|it| !BUILT_IN.contains(it)))
                    .join(", ")
            ))),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(crate) fn queue(&self, action: &str) -> String {
        format!("{}{action}", self.0.prefix)
    }

    fn new_queue(&self, action: &str) -> NewQueue {
        let queue = NewQueue::new(self.store(), self.queue(action)).may_recreate(true);
        queue.set("types", delivered_type(action)).set("max-deliveries", "unlimited")
    }

    /// Looks up the queue of an action. The client caches the result for a few seconds.
    pub(crate) async fn find_queue(&self, action: &str) -> Result<Queue> {
        self.client()
            .queues()
            .handler(self.store(), &self.queue(action), Some(&delivered_type(action)))
            .await
    }

    pub(crate) fn id(&self, key: &str) -> String {
        format!("{}/{key}", self.name())
    }

    pub(crate) fn key<'a>(&self, id: &'a str) -> &'a str {
        id.strip_prefix(self.name()).and_then(|it| it.strip_prefix('/')).unwrap_or(id)
    }

    pub(crate) fn with_envelope(&self, record: NewRecord, name: &str) -> Result<NewRecord> {
        add_envelope(record, self.client().service(), name).map_err(|it| invalid(it.to_string()))
    }

    /// Makes a call to one of the flow's stores.
    pub(crate) fn call<T>(
        &self,
        call: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        let call = Box::pin(call);
        async move {
            Self::check_name(self.name())?;
            call.await.map_err(
                |error| if error.is_not_found() { self.unknown_flow_error() } else { error },
            )
        }
    }

    /// Waits before a retry. Fails if the cluster was replaced, because no retry can then succeed.
    pub(crate) async fn pause_before_retry(&self, verb: &str, error: &Error) -> Result<()> {
        tracing::warn!(flow = self.name(), %error, "cannot {verb}; retrying");
        let replaced = framework::cluster_replaced(self.client());
        match tokio::time::timeout(framework::with_jitter(OUTAGE_PAUSE), replaced).await {
            Ok(replacement_error) => Err(replacement_error),
            Err(_pause_elapsed) => Ok(()),
        }
    }

    /// The event of the latest version, and the cluster's time. One read serves all calls that were
    /// made before it started, so none of them misses a version.
    pub(crate) async fn latest(&self) -> Result<(Record, TimestampMs)> {
        let called_at = Instant::now();
        let mut latest = self.0.latest.lock().await;
        if let Some(read) = latest.as_ref().filter(|it| it.started_at > called_at) {
            return read.result.clone();
        }

        let started_at = Instant::now();
        let result = self.read_latest().await;
        *latest = Some(LatestRead { started_at, result: result.clone() });
        result
    }

    async fn read_latest(&self) -> Result<(Record, TimestampMs)> {
        let streams = self.client().streams();
        let store = &self.0.definitions;
        let mut page = self.call(streams.last(store, self.name())).await?;
        if !page.events.iter().all(is_version) {
            page = self.call(streams.read_all(store, self.name(), 1)).await?;
            page.events.retain(is_version);
        }
        let record = page.events.pop().ok_or_else(|| self.unknown_flow_error())?;
        Ok((record, page.now))
    }

    /// The version with this number, whose event has this id.
    pub(crate) async fn version(&self, version: u64, id: &str) -> Result<Arc<Definition>> {
        if let Some(cached) = self.0.cache.lock().get(id) {
            return Ok(Arc::clone(cached));
        }

        let store = &self.0.definitions;
        let page = self.call(self.client().streams().read(store, self.name(), version, 1)).await?;
        if let Some(record) = page.events.first()
            && record.header_text(ID_HEADER) == Some(id)
        {
            return self.parse_cached(record);
        }

        let text = format!("the instance's version {version} was deleted from {store}");
        Err(Error::local(ErrorCode::HistoryTruncated, text))
    }

    pub(crate) fn parse_cached(&self, record: &Record) -> Result<Arc<Definition>> {
        let id = record.header_text(ID_HEADER).unwrap_or_default();
        let mut cache = self.0.cache.lock();
        if !cache.contains_key(id) {
            if cache.len() == CACHED_MAX {
                cache.pop_first();
            }
            cache.insert(id.to_owned(), decode(record)?);
            metrics::register(self.name());
        }
        Ok(Arc::clone(&cache[id]))
    }

    pub(crate) async fn versions(&self) -> Result<Versions> {
        let page = self
            .call(self.client().streams().read_all(&self.0.definitions, self.name(), 1))
            .await?;

        let mut readable = BTreeMap::new();
        for record in &page.events {
            // An unreadable version must not block the others. Its instances report the error.
            if let Some(version) = record.revision()
                && is_version(record)
                && let Ok(definition) = decode(record)
            {
                readable.insert(version, definition);
            }
        }
        Ok(Versions { head: page.head, readable })
    }

    fn unknown_flow_error(&self) -> Error {
        let text = format!("flow {} not found: apply its definition first", self.name());
        Error::local(ErrorCode::UnknownFlow, text)
    }

    /// Creates a store unless it exists. It looks the store up first, so that applying an unchanged
    /// flow needs no permission `create`.
    async fn ensure_store(&self, store: NewTopic) -> Result<()> {
        match framework::current_topic(self.client(), &store.name).await {
            Ok(topic) if topic.is_store => Ok(()),
            Ok(topic) => Err(invalid(format!(
                "the flow needs the topic {}, which exists without streams=on: delete that topic",
                topic.name
            ))),
            Err(error) if !error.is_not_found() => Err(error),
            Err(_) => match self.client().admin().create_topic(store).await {
                // The store exists, and the next calls wait for the partitions that are opening.
                Err(Error::Server(error)) if error.fields.contains_key("waiting") => Ok(()),
                Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error),
                Ok(_) | Err(_) => Ok(()),
            },
        }
    }

    async fn declare_queues(&self, definition: &Definition, versions: &Versions) -> Result<()> {
        let known_actions = versions.actions();
        let are_all_readable = versions.head > 0 && versions.readable.len() as u64 == versions.head;
        for action in definition.actions() {
            // An action that no earlier version names has no tasks yet, so its queue can start at
            // the end of the store. That is certain only if all earlier versions are readable.
            let is_added = are_all_readable && !known_actions.contains(action);
            let start = if is_added { Start::Latest } else { Start::Earliest };
            let queue = self.new_queue(action).start(start);
            self.client().queues().declare(queue).await?;
        }
        Ok(())
    }
}

impl Versions {
    pub(crate) fn actions(&self) -> BTreeSet<&str> {
        self.readable.values().flat_map(Definition::actions).collect()
    }

    fn warnings(&self, next: &Definition) -> Vec<String> {
        let flow = &next.flow;
        let version = self.head + 1;
        let mut warnings = Vec::new();
        let previous_actions =
            self.readable.get(&self.head).map(Definition::actions).unwrap_or_default();
        let removed = Vec::from_iter(&previous_actions - &next.actions()).join(", ");
        if !removed.is_empty() {
            warnings.push(format!(
                "version {version} no longer has {removed}, but running instances keep their \
                 version: keep each in a worker until `quipu flow list {flow} --unfinished` shows \
                 no earlier version"
            ));
        }
        if let Some((earlier, _)) = self.readable.iter().rfind(|(_, it)| *it == next) {
            warnings.push(format!(
                "version {version} restores version {earlier}: unless this is a rollback, an \
                 outdated program has applied it, so apply the current definition again"
            ));
        }
        warnings
    }
}

/// A rule such as `request:flow.*` also lets its holder start the stream before the first version.
fn is_version(event: &Record) -> bool {
    event.request_subject().is_none()
}

/// The type of the records that the queue of an action delivers.
pub(crate) fn delivered_type(action: &str) -> String {
    if action == REQUEST { request::TYPE.to_owned() } else { task_type(action) }
}

/// The condition of an append to a stream whose last revision is `head`.
pub(crate) const fn expected(head: u64) -> Expected {
    if head == 0 { Expected::NoStream } else { Expected::Revision(head) }
}
