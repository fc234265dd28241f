//! One client of the cluster per credential. A session is only a cache: the nodes check every call,
//! and any node can create it again.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use futures::future::{BoxFuture, LocalBoxFuture};
use parking_lot::Mutex;
use quipu_client::transport::{CLAIMED_ADDRESS, Channel, Transport};
use quipu_client::{
    Client, ClientBuilder, Effect, Enforcement, ErrorCode, Identity, NewRecord, Producer, Receipt,
    RecordHeader, Secret,
};
use quipu_events::Bus;
use quipu_insight::decode::Decoder;
use quipu_insight::encode::Encoder;
use quipu_worker::DeadLetterWriter;
use quipu_workflow::Flow;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::codegen::Service;

use crate::limits::{
    ADDRESSES_MAX, CACHED_FLOWS_MAX, CACHED_PERMISSIONS_MAX, CALL_TIMEOUT, CLUSTER_TIMEOUT,
    IDLE_TIMEOUT, LOGINS_MAX, METADATA_REFRESH_INTERVAL, PORT_BUDGET, PRINCIPAL_BUDGET,
    PRODUCER_BYTES, STREAMS_MAX,
};
use crate::problem::{Problem, Result};
use crate::share::Share;

/// The client, the producer and the caches of one credential. Nothing that a session fetches is
/// shared with another session.
pub struct Session {
    pub client: Client,
    pub producer: Producer,
    pub decoder: Decoder,
    pub identity: Identity,
    pub(crate) dead_letters: DeadLetterWriter,
    pub(crate) share: Share,
    streams: Arc<Semaphore>,
    /// Recent results of [`Self::may`].
    permissions: Mutex<HashMap<String, bool>>,
    flows: Mutex<HashMap<String, Flow>>,
}

impl Session {
    /// Runs work that reads or decodes much, off the port's thread and within the principal's share.
    /// Dropping the future does not stop a job that has started.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> LocalBoxFuture<'static, Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.share.run(job).await
    }

    /// Charges a part of a streamed response to the principal's memory, until it is written.
    pub fn reserve(&self, part: &[u8]) -> Result<Bytes> {
        self.share.memory.append(<_>::default(), part, None).map(Bytes::from_owner)
    }

    /// Publishes to the topic that has the name now, even if the session remembers a deleted one.
    pub async fn publish(&self, record: NewRecord) -> Result<Receipt> {
        match self.producer.publish(record.clone()).await.map_err(Problem::from) {
            Err(problem) if is_for_deleted_topic(&problem) => {
                Ok(self.producer.publish(record).await?)
            }
            result => result,
        }
    }

    /// Whether the caller has a permission such as `publish:fees`, according to a cache that may be
    /// a few seconds old. The result is only advice: the nodes enforce permissions.
    pub async fn may(&self, permission: &str) -> bool {
        let is_enforced = match self.identity.enforcement {
            Enforcement::Off => false,
            Enforcement::Accept => matches!(permission, "govern" | "backup"),
            Enforcement::Require => true,
        };
        if !is_enforced {
            return true;
        }

        if let Some(is_allowed) = self.permissions.lock().get(permission) {
            return *is_allowed;
        }
        let Ok(verdict) = self.client.admin().test_access(None, permission).await else {
            // The node checks the permission anyway when the caller acts.
            return true;
        };

        let mut permissions = self.permissions.lock();
        if permissions.len() < CACHED_PERMISSIONS_MAX {
            permissions.insert(permission.to_owned(), verdict.is_allowed);
        }
        verdict.is_allowed
    }

    /// The schemas for an event. Fails if it is unknown whether the topic has one, because its readers
    /// could not read plain JSON then.
    pub async fn encoder(&self, topic: &str, headers: &[RecordHeader]) -> Result<Encoder> {
        let encoder = Encoder::choose(&self.decoder, topic, headers, CLUSTER_TIMEOUT).await?;
        if encoder.is_unconfirmed() {
            let detail = "cannot find out whether the topic has a schema: retry later, or publish with encode=false";
            return Err(Problem::new(ErrorCode::ControllerUnavailable, detail));
        }
        Ok(encoder)
    }

    /// A flow, with the definitions that earlier requests have read.
    pub fn flow(&self, name: &str) -> Result<Flow> {
        Flow::check_name(name)?;
        let mut flows = self.flows.lock();
        if flows.len() >= CACHED_FLOWS_MAX && !flows.contains_key(name) {
            flows.clear();
        }
        let flow = flows
            .entry(name.to_owned())
            .or_insert_with(|| Flow::new(&Bus::new(self.client.clone()), name));
        Ok(flow.clone())
    }

    /// The permit for a request that waits for events.
    pub(crate) fn stream_permit(&self) -> Result<OwnedSemaphorePermit> {
        Arc::clone(&self.streams)
            .try_acquire_owned()
            .map_err(|_| too_many(STREAMS_MAX, "streams of this credential"))
    }
}

/// Whether a record was not stored because its topic is deleted, which the producer now knows.
pub(crate) fn is_for_deleted_topic(problem: &Problem) -> bool {
    problem.code == ErrorCode::UnknownTopicId && problem.effect == Effect::None
}

fn too_many(limit: usize, what: &str) -> Problem {
    let detail = format!("this node already serves {limit} {what}: close one, or use another node");
    Problem::new(ErrorCode::Throttled, detail).with("limit", limit)
}

/// Identifies a session.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    /// `None` for anonymous callers.
    token_hash: Option<[u8; 32]>,
    /// The address that the session's calls claim for the audit log.
    address: Option<IpAddr>,
}

enum Lookup {
    Open(Arc<Session>),
    /// A session has to be opened under this key.
    Missing(Key),
}

struct Entry {
    session: Arc<Session>,
    used_at: Instant,
}

impl Entry {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.session) == 1
    }
}

/// The sessions of a port.
pub(crate) struct Sessions {
    builder: ClientBuilder,
    transport: OnceCell<Arc<dyn Transport>>,
    pub(crate) share: Share,
    open: Mutex<HashMap<Key, Entry>>,
    /// The share of threads and memory of each principal, by its name. A share is kept after its
    /// sessions have closed, for as long as their jobs run.
    shares: Mutex<HashMap<String, Share>>,
    logins: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Sessions {
    pub(crate) fn new(builder: ClientBuilder) -> Self {
        let builder = builder
            .request_timeout(CLUSTER_TIMEOUT)
            .write_timeout(CALL_TIMEOUT)
            // A retry would hold a job that a read of recent events needs.
            .retries_archive(false)
            .metadata_refresh(METADATA_REFRESH_INTERVAL);
        Self {
            builder,
            transport: OnceCell::new(),
            share: Share::of_port(),
            open: <_>::default(),
            shares: <_>::default(),
            logins: <_>::default(),
        }
    }

    /// The session of an `authorization` header. A new one is kept only if a node accepts the header.
    pub(crate) async fn get(
        &self,
        token: Option<HeaderValue>,
        address: IpAddr,
    ) -> Result<Arc<Session>> {
        let token_hash = token.as_ref().map(|token| Sha256::digest(token.as_bytes()).into());
        let wanted_key = Key { token_hash, address: Some(address) };
        if let Lookup::Open(session) = self.find(wanted_key) {
            return Ok(session);
        }

        let _permit = self.acquire_login_permit(address).await?;
        // Another request may have opened the session while this one waited.
        let key = match self.find(wanted_key) {
            Lookup::Open(session) => return Ok(session),
            Lookup::Missing(key) => key,
        };

        let client = self.builder_for(token, key.address).await?.connect().await?;
        let identity = client.admin().who_am_i().await?;
        self.insert(key, client, identity)
    }

    /// Finds the open session for a token and a client address.
    ///
    /// A session reports one address to the audit log, so each of a token's first [`ADDRESSES_MAX`]
    /// addresses gets its own session. Further addresses share a session that reports none.
    fn find(&self, mut key: Key) -> Lookup {
        let mut open = self.open.lock();
        if !open.contains_key(&key) {
            let address_count =
                open.keys().filter(|other| other.token_hash == key.token_hash).count();
            if address_count >= ADDRESSES_MAX {
                key.address = None;
            }
        }

        let Some(entry) = open.get_mut(&key) else { return Lookup::Missing(key) };
        entry.used_at = Instant::now();
        Lookup::Open(Arc::clone(&entry.session))
    }

    fn insert(&self, key: Key, client: Client, identity: Identity) -> Result<Arc<Session>> {
        let mut open = self.open.lock();
        if let Some(entry) = open.get(&key) {
            return Ok(Arc::clone(&entry.session));
        }

        let has_same_principal =
            |entry: &Entry| entry.session.identity.principal == identity.principal;
        let share = self
            .shares
            .lock()
            .entry(identity.principal.clone())
            .or_insert_with(|| self.share.for_principal())
            .clone();
        evict(
            &mut open,
            &has_same_principal,
            PRINCIPAL_BUDGET.sessions,
            "credentials of this principal",
        )?;
        evict(&mut open, &|_| true, PORT_BUDGET.sessions, "credentials")?;

        let session = Arc::new(Session {
            producer: client
                .producer()
                .linger(std::time::Duration::ZERO)
                .buffer_bytes(PRODUCER_BYTES)
                .delivery_timeout(CALL_TIMEOUT)
                .build()?,
            dead_letters: DeadLetterWriter::new(&client)?,
            decoder: Decoder::new(&client),
            client,
            identity,
            share,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            permissions: <_>::default(),
            flows: <_>::default(),
        });
        open.insert(key, Entry { session: Arc::clone(&session), used_at: Instant::now() });
        Ok(session)
    }

    /// Exchanges a token for a browser token.
    pub(crate) async fn log_in(&self, token: HeaderValue, address: IpAddr) -> Result<Secret> {
        let _permit = self.acquire_login_permit(address).await?;
        let builder = self.builder_for(Some(token), Some(address)).await?;
        let (_, browser_token) = builder.log_in().await?;
        Ok(browser_token)
    }

    pub(crate) async fn acquire_login_permit(
        &self,
        address: IpAddr,
    ) -> Result<OwnedSemaphorePermit> {
        let semaphore = {
            let mut logins = self.logins.lock();
            logins.retain(|_, semaphore| semaphore.strong_count() > 0);
            let known = logins.get(&address).and_then(Weak::upgrade);
            let semaphore = known.unwrap_or_else(|| Arc::new(Semaphore::new(LOGINS_MAX)));
            logins.insert(address, Arc::downgrade(&semaphore));
            semaphore
        };

        match tokio::time::timeout(CLUSTER_TIMEOUT / 2, semaphore.acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(too_many(LOGINS_MAX, "logins from this address")),
        }
    }

    /// Closes a session whose credential a node has rejected.
    pub(crate) fn forget(&self, session: &Arc<Session>) {
        self.open.lock().retain(|_, entry| !Arc::ptr_eq(&entry.session, session));
    }

    /// Closes the sessions that are no longer used, and clears the caches of the others.
    pub(crate) fn clean_up(&self) {
        self.shares.lock().retain(|_, share| share.is_used());

        let mut open = self.open.lock();
        for entry in open.values() {
            entry.session.permissions.lock().clear();
            entry.session.flows.lock().clear();
        }
        open.retain(|_, entry| !entry.is_idle() || entry.used_at.elapsed() < IDLE_TIMEOUT);
    }

    async fn builder_for(
        &self,
        token: Option<HeaderValue>,
        address: Option<IpAddr>,
    ) -> Result<ClientBuilder> {
        let prepare = || async { self.builder.prepare().await.map(|(_, transport)| transport) };
        let inner = Arc::clone(self.transport.get_or_try_init(prepare).await?);

        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, token);
        }
        if let Some(address) = address {
            let value = HeaderValue::try_from(address.to_string()).expect("an address is ASCII");
            headers.insert(HeaderName::from_static(CLAIMED_ADDRESS), value);
        }
        Ok(self.builder.clone().transport(WithHeaders { inner, headers }))
    }
}

/// If the selected sessions have reached their limit, closes the one that has been idle longest.
fn evict(
    open: &mut HashMap<Key, Entry>,
    selects: &dyn Fn(&Entry) -> bool,
    limit: usize,
    what: &str,
) -> Result<()> {
    if open.values().filter(|entry| selects(entry)).count() >= limit {
        let idle = open.iter().filter(|(_, entry)| selects(entry) && entry.is_idle());
        let (&key, _) =
            idle.min_by_key(|(_, entry)| entry.used_at).ok_or_else(|| too_many(limit, what))?;
        open.remove(&key);
    }
    Ok(())
}

/// Adds headers to every call.
#[derive(Debug)]
struct WithHeaders {
    inner: Arc<dyn Transport>,
    headers: HeaderMap,
}

impl Transport for WithHeaders {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let connecting = self.inner.connect(address);
        let headers = self.headers.clone();
        Box::pin(async move {
            let channel = connecting.await?;
            Ok(Channel::new(move |mut request| {
                request.headers_mut().extend(headers.clone());
                channel.clone().call(request)
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_logins_of_one_address_take_turns_and_delay_no_other_address() {
        let sessions = Sessions::new(Client::builder("quipu://unused"));
        let turn = |last| sessions.acquire_login_permit([10, 0, 0, last].into());
        let mut held =
            futures::future::try_join_all((0..LOGINS_MAX).map(|_| turn(1))).await.unwrap();
        assert_eq!(turn(1).await.unwrap_err().status, 429);
        assert!(turn(2).await.is_ok());
        held.pop();
        assert!(turn(1).await.is_ok());
    }
}
