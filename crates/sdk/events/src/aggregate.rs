//! Aggregates: entities whose state is the fold of one stream.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::NewTopic;
use quipu_client::framework::with_jitter;
use quipu_client::stream::{Appended, Expected, Page};
use quipu_types::stream::ID_HEADER;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::bus::Bus;
use crate::envelope::AnyEvent;
use crate::error::{BusError, ChangeError};
use crate::handler::{Replies, Reply};
use crate::outgoing::Outgoing;

mod fold;
mod options;
mod replay;
mod snapshots;

pub use fold::Fold;
pub use replay::Replay;
use snapshots::{Encoded, LastSnapshot, Snapshot, Snapshots};

/// The number of events between snapshots. One is saved at each revision that is a multiple of it.
const SNAPSHOT_INTERVAL: u64 = 100;
/// The pause before each retry of a change that had a conflict.
const CONFLICT_PAUSES_MS: [u64; 5] = [0, 10, 40, 160, 640];
/// The limit with which a read returns as many events as a page can have.
const FULL_PAGE: u32 = 0;

/// The state of an entity, computed from its events. The default is the state before the first
/// event. See [`Bus::aggregates`].
///
/// Snapshots are JSON, in which `Some(None)` and `Some(f64::NAN)` would become `None`. Such a state
/// gets no snapshot.
pub trait Aggregate: Default + Serialize + DeserializeOwned + Send + 'static {
    /// The store, which is also the topic of the events. It is created on first use.
    const STORE: &str;
    /// The tag of snapshots, such as `Patient.1`. Change it when the fields or the fold change, so
    /// that older snapshots are not used.
    const SNAPSHOT: &str;

    /// Declares how each event type changes the state.
    fn fold(on: Fold<Self>) -> Fold<Self>;
}

/// An aggregate at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loaded<A> {
    /// The state.
    pub state: A,
    /// The revision of the last event, or 0 if the aggregate has no events.
    pub revision: u64,
}

/// Loads and changes the aggregates of one type. An id is the name of a stream. Cheap to clone.
pub struct Aggregates<A> {
    bus: Bus,
    store: Cow<'static, str>,
    fold: Arc<Fold<A>>,
    snapshots: Arc<Snapshots>,
    tenant: Option<String>,
    user: Option<String>,
}

/// A load in progress.
#[derive(Default)]
struct Folding<A> {
    loaded: Loaded<A>,
    /// The id of the last event.
    event_id: String,
    /// The last revision of the stream that holds the aggregate's snapshots.
    snapshots_head: u64,
    /// The snapshot that is to be saved.
    unsaved_snapshot: Option<Encoded>,
}

impl<A: Aggregate> Folding<A> {
    /// Counts an event that was applied. Takes a snapshot at the last multiple of the interval up
    /// to `head`, the stream's last revision.
    fn advance(&mut self, event_id: &str, head: u64) {
        self.loaded.revision += 1;
        event_id.clone_into(&mut self.event_id);
        if self.loaded.revision == head - head % SNAPSHOT_INTERVAL {
            self.unsaved_snapshot = Some(self.snapshot());
        }
    }

    fn snapshot(&self) -> Encoded {
        let Loaded { ref state, revision } = self.loaded;
        let tag = A::SNAPSHOT.to_owned();
        let event_id = self.event_id.clone();
        let json = serde_json::to_vec(&Snapshot { tag, revision, event_id, state });
        let some_count = options::count(state);

        Box::new(move || {
            let json = json?;
            let parsed: Snapshot<A> = quipu_json::from_slice(&json)?;
            if some_count? != options::count(&parsed.state)? {
                return Err(serde::ser::Error::custom(
                    "JSON would change the state: avoid NaN, infinity and `Some(None)`",
                ));
            }
            Ok(json)
        })
    }
}

impl Bus {
    /// The aggregates of type `A`, in its store under the prefix of this bus. Keep the result
    /// instead of creating one per call, because it limits the background work for snapshots.
    ///
    /// # Panics
    /// As [`Fold::event`].
    #[must_use]
    pub fn aggregates<A: Aggregate>(&self) -> Aggregates<A> {
        let store = self.prefixed(A::STORE);
        let fold = Arc::new(A::fold(Fold::new()));
        let snapshots = Arc::new(Snapshots::new(self.clone(), &store));
        Aggregates { bus: self.clone(), store, fold, snapshots, tenant: None, user: None }
    }
}

impl<A: Aggregate> Aggregates<A> {
    /// Returns a handle that appends events with this tenant, and replays only those. Tenants share
    /// the ids of a store; [`Bus::topic_prefix`] separates them.
    #[must_use]
    pub fn tenant(&self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self.clone() }
    }

    /// Returns a handle that appends events on behalf of this user.
    #[must_use]
    pub fn user(&self, user: impl Into<String>) -> Self {
        Self { user: Some(user.into()), ..self.clone() }
    }

    /// Folds the events after the last usable snapshot. It sees every acknowledged append.
    ///
    /// # Errors
    /// [`BusError::Fold`] at an event that is unknown or invalid, `HISTORY_TRUNCATED`,
    /// `STREAM_DELETED`. A failure of snapshots is only logged.
    pub async fn load(&self, id: &str) -> Result<Loaded<A>, BusError> {
        let mut folding = Box::pin(self.read(id)).await?;
        self.save_due_snapshot(id, &mut folding);
        Ok(folding.loaded)
    }

    /// Loads an aggregate, appends the events that `decide` returns, and returns the new state. If
    /// another writer was faster, it starts again, up to 5 times. `decide` should therefore have no
    /// side effects. It returns an event, or an `Option`, a `Vec` or a tuple of events.
    ///
    /// # Errors
    /// [`ChangeError::Rejected`] with the error of `decide`; otherwise as [`Self::load`] and
    /// [`Self::append`].
    pub async fn change<R: Reply, E>(
        &self,
        id: &str,
        mut decide: impl FnMut(&A) -> Result<R, E>,
    ) -> Result<Loaded<A>, ChangeError<E>> {
        let mut pauses = CONFLICT_PAUSES_MS.into_iter().map(Duration::from_millis);
        loop {
            let mut folding = Box::pin(self.read(id)).await?;
            self.save_due_snapshot(id, &mut folding);
            let events =
                self.encode(decide(&folding.loaded.state).map_err(ChangeError::Rejected)?)?;
            if events.is_empty() {
                return Ok(folding.loaded);
            }

            // Apply the events before appending them. An event at which the fold panics is then not
            // stored, where it would break every later load.
            let revision = folding.loaded.revision;
            let new_head = revision + events.len() as u64;
            for Outgoing { event_type, envelope, data, .. } in &events {
                self.fold
                    .apply(&mut folding.loaded.state, event_type.name, event_type.version, data)
                    .map_err(|reason| self.not_accepted(event_type.name, reason))?;
                folding.advance(envelope.id.as_str(), new_head);
            }

            let result = Box::pin(self.write(id, Expected::Revision(revision), events)).await;
            let Err(error) = result else {
                self.save_due_snapshot(id, &mut folding);
                return Ok(folding.loaded);
            };

            let is_conflict = error.actual_revision().is_some();
            if !is_conflict {
                return Err(error.into());
            }
            let pause = pauses.next().ok_or(error)?;
            tokio::time::sleep(with_jitter(pause)).await;
        }
    }

    /// Stores an event, or a `Vec` or a tuple of up to 1,000, all or none. Dropping the future does
    /// not cancel the append.
    ///
    /// # Errors
    /// `STREAM_CONFLICT`, with [`BusError::actual_revision`]; [`BusError::NotAccepted`] for an event
    /// that a load could not read; `INVALID_APPEND` for an event whose key is not `id`.
    pub async fn append(
        &self,
        id: &str,
        expected: Expected,
        events: impl Reply,
    ) -> Result<Appended, BusError> {
        let events = self.encode(events)?;
        for Outgoing { event_type, data, .. } in &events {
            self.fold
                .check(event_type.name, event_type.version, data)
                .map_err(|reason| self.not_accepted(event_type.name, reason))?;
        }
        Box::pin(self.write(id, expected, events)).await
    }

    /// Ends an aggregate permanently. Its events stay in the store, and are followed by an event of
    /// the type [`crate::STREAM_DELETED`].
    ///
    /// # Errors
    /// `STREAM_CONFLICT`, `STREAM_DELETED`.
    pub async fn delete(&self, id: &str, expected: Expected) -> Result<(), BusError> {
        Box::pin(self.bus.client().streams().delete(&self.store, id, expected)).await?;
        Ok(())
    }

    /// As [`Self::load`], and also waits until a snapshot of the result is stored. Loads and changes
    /// save a snapshot every 100 events in the background, which a program that exits may cut short.
    ///
    /// # Errors
    /// As [`Self::load`], or if the snapshot cannot be stored.
    pub async fn save_snapshot(&self, id: &str) -> Result<Loaded<A>, BusError> {
        let folding = Box::pin(self.read(id)).await?;
        if folding.loaded.revision > 0 {
            let snapshot = folding.snapshot();
            Box::pin(self.snapshots.save(id, Expected::Any, snapshot)).await?;
        }
        Ok(folding.loaded)
    }

    /// Replays the events of all aggregates in the store.
    pub fn events(&self) -> Replay {
        Replay::new(self.bus.clone(), &self.store, self.tenant.clone())
    }

    async fn read(&self, id: &str) -> Result<Folding<A>, BusError> {
        self.bus.ensure_store(NewTopic::store(&*self.store)).await?;
        let (mut folding, mut page) = self.start(id).await?;
        loop {
            for record in &page.events {
                let revision = folding.loaded.revision + 1;
                let fold_error = |reason| {
                    let store = self.store.to_string();
                    let id = id.to_owned();
                    BusError::Fold { store, id, revision, reason }
                };

                let event =
                    AnyEvent::read(record, None).map_err(|it| fold_error(it.to_string()))?;
                let meta = event.meta();
                self.fold
                    .apply(&mut folding.loaded.state, &meta.event_type, meta.version, event.data())
                    .map_err(fold_error)?;
                folding.advance(record.header_text(ID_HEADER).unwrap_or_default(), page.head);
            }

            if folding.loaded.revision >= page.head {
                return Ok(folding);
            }
            page = self.read_page(id, folding.loaded.revision + 1).await?;
            // If the head has moved backwards, retention has removed the whole stream since the
            // last page, so start again.
            if page.head <= folding.loaded.revision {
                (folding, page) = self.start(id).await?;
            }
        }
    }

    /// The state from which a load starts, and the first events after it.
    async fn start(&self, id: &str) -> Result<(Folding<A>, Page), BusError> {
        let LastSnapshot { head: snapshots_head, snapshot } =
            self.snapshots.last::<A>(id, A::SNAPSHOT).await;
        if let Some(Snapshot { revision, event_id, state, .. }) = snapshot {
            // Use the snapshot only if the event at its revision still has the id `event_id`.
            // Otherwise the stream was removed and written again, and the snapshot describes other
            // events.
            let mut page = self.read_page(id, revision).await?;
            let has_same_event = page.events.first().is_some_and(|event| {
                event.revision() == Some(revision)
                    && event.header_text(ID_HEADER) == Some(event_id.as_str())
            });
            if has_same_event {
                page.events.remove(0);
                let loaded = Loaded { state, revision };
                let folding = Folding { loaded, event_id, snapshots_head, unsaved_snapshot: None };
                return Ok((folding, page));
            }
        }
        Ok((Folding { snapshots_head, ..Folding::default() }, self.read_page(id, 1).await?))
    }

    async fn read_page(&self, id: &str, from: u64) -> Result<Page, BusError> {
        Ok(self.bus.client().streams().read(&self.store, id, from, FULL_PAGE).await?)
    }

    fn save_due_snapshot(&self, id: &str, folding: &mut Folding<A>) {
        if let Some(snapshot) = folding.unsaved_snapshot.take() {
            self.snapshots.save_later(id, folding.snapshots_head, snapshot);
        }
    }

    fn encode(&self, events: impl Reply) -> Result<Vec<Outgoing>, BusError> {
        let mut replies = Replies(Vec::new());
        events.add_to(&mut replies)?;
        for Outgoing { event_type, envelope, .. } in &mut replies.0 {
            if event_type.topic != A::STORE {
                let reason = format!("its topic is {:?}: make it the store", event_type.topic);
                return Err(self.not_accepted(event_type.name, reason));
            }

            if let Some(tenant) = &self.tenant {
                envelope.tenant = Some(tenant.clone().into());
            }
            envelope.user = self.user.clone().map(Into::into);
        }
        Ok(replies.0)
    }

    async fn write(
        &self,
        id: &str,
        expected: Expected,
        events: Vec<Outgoing>,
    ) -> Result<Appended, BusError> {
        self.bus.ensure_store(NewTopic::store(&*self.store)).await?;

        let mut records = Vec::with_capacity(events.len());
        for mut event in events {
            event.key.get_or_insert_with(|| id.to_owned().into());
            let (_id, record) = self.bus.prepare_record(event).await?;
            records.push(record);
        }

        Ok(self.bus.client().streams().append(&self.store, id, expected, records).await?)
    }

    fn not_accepted(&self, name: &'static str, reason: String) -> BusError {
        BusError::NotAccepted { name, topic: self.store.to_string(), reason }
    }
}

impl<A> Clone for Aggregates<A> {
    fn clone(&self) -> Self {
        Self {
            bus: self.bus.clone(),
            store: self.store.clone(),
            fold: Arc::clone(&self.fold),
            snapshots: Arc::clone(&self.snapshots),
            tenant: self.tenant.clone(),
            user: self.user.clone(),
        }
    }
}

impl<A> fmt::Debug for Aggregates<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aggregates").field("store", &self.store).finish_non_exhaustive()
    }
}
