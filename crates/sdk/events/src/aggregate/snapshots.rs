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
/// How long a failed save, or a read of a missing or forbidden store, is not repeated.
const PAUSE: Duration = Duration::from_secs(30);

/// The value of a snapshot. See `docs/formats/envelope.md`.
#[derive(Serialize, Deserialize)]
pub(super) struct Snapshot<S> {
    pub(super) tag: String,
    pub(super) revision: u64,
    pub(super) event_id: String,
    pub(super) state: S,
}

/// Returns the JSON of a snapshot if it can be parsed back. A load does not wait for that check.
pub(super) type Encoded = Box<dyn FnOnce() -> serde_json::Result<Vec<u8>> + Send + Sync>;

pub(super) struct Snapshots {
    bus: Bus,
    store: String,
    /// The aggregates whose save is in progress, or has just failed.
    saving: Mutex<HashSet<String>>,
    unreadable_at: Mutex<Option<Instant>>,
}

impl Snapshots {
    pub(super) fn new(bus: Bus, store: &str) -> Self {
        let store = format!("{store}.snapshots");
        Self { bus, store, saving: Mutex::default(), unreadable_at: Mutex::default() }
    }

    /// The head of an aggregate's stream of snapshots, and the last one if it is usable.
    pub(super) async fn last<A: DeserializeOwned>(
        &self,
        id: &str,
        tag: &str,
    ) -> (u64, Option<Snapshot<A>>) {
        let store = &self.store;
        if self.unreadable_at.lock().is_some_and(|at| at.elapsed() < PAUSE) {
            return (0, None);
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
                return (0, None);
            }
        };

        let has_other_tag = |value: &[u8]| {
            serde_json::from_slice::<Snapshot<IgnoredAny>>(value).is_ok_and(|it| it.tag != tag)
        };
        let value = page.events.first().and_then(|it| it.value.as_deref());
        let parsed = value.filter(|it| !has_other_tag(it)).map(serde_json::from_slice).transpose();
        let snapshot = parsed.unwrap_or_else(|error| {
            let error = shorten(&error.to_string(), REASON_CHARS_MAX);
            tracing::warn!(store, id, error, "the snapshot is invalid; folding all events");
            None
        });
        (page.head, snapshot)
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
        if saving.len() == SAVES_MAX || !saving.insert(id.clone()) {
            return;
        }

        spawn_detached(async move {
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
