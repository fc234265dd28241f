//! The snapshots of one store. They are a cache: no failure here fails a load or a change.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::framework::spawn_detached;
use quipu_client::stream::Expected;
use quipu_client::{ErrorCode, NewRecord, NewTopic};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::bus::Bus;
use crate::envelope::add_envelope;
use crate::error::{BusError, REASON_CHARS_MAX, shorten};

const EVENT_TYPE: &str = "Snapshot";
/// Maximum number of background saves. A snapshot that is skipped is saved by a later load.
const SAVES_MAX: usize = 64;
/// The pause before a failed save is repeated, and before a snapshot store that was missing or
/// forbidden is read again.
const PAUSE: Duration = Duration::from_secs(30);

/// The value of a snapshot. See `docs/formats/envelope.md`.
#[derive(Serialize, Deserialize)]
pub(super) struct Snapshot<S> {
    pub(super) tag: String,
    pub(super) revision: u64,
    pub(super) event_id: String,
    pub(super) state: S,
}

/// A function that checks that a snapshot's JSON can be parsed back, and then returns the JSON. The
/// save calls it, so that a load does not wait for the check.
pub(super) type Encoded = Box<dyn FnOnce() -> serde_json::Result<Vec<u8>> + Send + Sync>;

/// The end of an aggregate's stream of snapshots.
pub(super) struct LastSnapshot<S> {
    /// The stream's last revision. It is 0 if the stream is empty or cannot be read.
    pub(super) head: u64,
    /// The last snapshot. `None` if there is none, or if it is invalid or has another tag.
    pub(super) snapshot: Option<Snapshot<S>>,
}

pub(super) struct Snapshots {
    bus: Bus,
    store: String,
    /// The aggregates whose save is in progress, or has just failed.
    saving: Mutex<HashSet<String>>,
    /// When a read last found the store missing or forbidden.
    unreadable_at: Mutex<Option<Instant>>,
}

impl Snapshots {
    pub(super) fn new(bus: Bus, store: &str) -> Self {
        let store = format!("{store}.snapshots");
        Self { bus, store, saving: Mutex::default(), unreadable_at: Mutex::default() }
    }

    /// Reads the last snapshot of an aggregate.
    pub(super) async fn last<A: DeserializeOwned>(&self, id: &str, tag: &str) -> LastSnapshot<A> {
        let store = &self.store;
        if self.unreadable_at.lock().is_some_and(|at| at.elapsed() < PAUSE) {
            return LastSnapshot { head: 0, snapshot: None };
        }

        let page = match self.bus.client().streams().last(store, id).await {
            Ok(page) => page,
            Err(error) => {
                if error.is_not_found() || error.is_denied() {
                    *self.unreadable_at.lock() = Some(Instant::now());
                }
                if !error.is_not_found() && error.code() != Some(ErrorCode::InvalidStream) {
                    tracing::warn!(store, id, %error, "cannot read the snapshot; folding all events");
                }
                return LastSnapshot { head: 0, snapshot: None };
            }
        };

        let value = page.events.first().and_then(|event| event.value.as_deref());
        LastSnapshot {
            head: page.head,
            snapshot: value.and_then(|value| self.parse(id, tag, value)),
        }
    }

    /// Returns `None` if the snapshot has another tag, or is invalid.
    fn parse<A: DeserializeOwned>(&self, id: &str, tag: &str, value: &[u8]) -> Option<Snapshot<A>> {
        // The state under another tag may have other fields, which is no reason to warn.
        if let Ok(outline) = quipu_json::from_slice::<Snapshot<IgnoredAny>>(value)
            && outline.tag != tag
        {
            return None;
        }

        match quipu_json::from_slice(value) {
            Ok(snapshot) => Some(snapshot),
            Err(error) => {
                let store = &self.store;
                let error = shorten(&error.to_string(), REASON_CHARS_MAX);
                tracing::warn!(store, id, error, "the snapshot is invalid; folding all events");
                None
            }
        }
    }

    pub(super) async fn save(
        &self,
        id: &str,
        expected: Expected,
        snapshot: Encoded,
    ) -> Result<(), BusError> {
        let Self { bus, store, .. } = self;
        let value = snapshot().map_err(|error| BusError::Encode {
            name: EVENT_TYPE,
            reason: shorten(&error.to_string(), REASON_CHARS_MAX),
        })?;
        let record = add_envelope(NewRecord::new(store, value), bus.service_name(), EVENT_TYPE)?;

        bus.ensure_store(NewTopic::store(store).set("retention-time", "30d")).await?;
        *self.unreadable_at.lock() = None;
        bus.client().streams().append(store, id, expected, vec![record]).await?;
        Ok(())
    }

    /// Saves a snapshot in the background, unless another was saved after the revision `head`.
    pub(super) fn save_later(self: &Arc<Self>, id: &str, head: u64, snapshot: Encoded) {
        let this = Arc::clone(self);
        let id = id.to_owned();
        let mut saving = self.saving.lock();
        if saving.len() == SAVES_MAX || saving.contains(&id) {
            return;
        }
        saving.insert(id.clone());

        spawn_detached(async move {
            // A conflict means that another process has just saved a snapshot.
            if let Err(error) = Box::pin(this.save(&id, Expected::Revision(head), snapshot)).await
                && error.actual_revision().is_none()
            {
                tracing::warn!(store = this.store, id, %error, "cannot save a snapshot, so loads take longer");
                tokio::time::sleep(PAUSE).await;
            }
            this.saving.lock().remove(&id);
        });
    }
}
