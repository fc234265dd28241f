//! Registers the schema of each type that a bus publishes, once.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_client::Client;
use quipu_client::schemas::{
    Compatibility, CompatibilityPolicy, NewSchema, SchemaFormat, SchemaSource, Schemas, schema_uri,
};
use quipu_types::announcement::subject_of;
use tokio::sync::OnceCell;

use crate::announcer::{Announcer, Role};
use crate::error::BusError;
use crate::event::EventType;

/// The value of `ce_dataschema`, or `None` for a type without a schema.
type SchemaUri = Option<Bytes>;

/// The types that a bus has used.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    published: Mutex<HashMap<TypeId, Arc<Registration>>>,
    announcer: Announcer,
}

#[derive(Debug, Default)]
struct Registration {
    /// The URI of the registered schema. The first event of the type initializes the cell. Later
    /// events wait for that, and continue in order of arrival.
    uri: OnceCell<SchemaUri>,
    /// The error of the latest failed registration. The events that were waiting for that attempt
    /// fail with it too, instead of each waiting for a timeout of its own.
    failure: Mutex<Option<Arc<BusError>>>,
}

impl Registry {
    /// Registers a type's schema and announces the service as its publisher, unless that is done.
    /// Cancel-safe.
    pub(crate) async fn add_published(
        &self,
        client: &Client,
        topic: &str,
        event_type: &EventType,
    ) -> Result<SchemaUri, BusError> {
        let registration = Arc::clone(self.published.lock().entry(event_type.id).or_default());
        if let Some(uri) = registration.uri.get() {
            return Ok(uri.clone());
        }

        let failure_before_wait = registration.failure.lock().clone();
        let attempt = async {
            // Share the failure of an attempt that ended while this call was waiting.
            let latest_failure = registration.failure.lock().clone();
            if let Some(latest) = latest_failure
                && failure_before_wait.as_ref().is_none_or(|earlier| !Arc::ptr_eq(earlier, &latest))
            {
                return Err(BusError::clone(&latest));
            }

            let result = Box::pin(register(client.schemas(), event_type)).await;
            match &result {
                Ok(_) => self.announcer.add(client, topic, event_type, Role::Publisher),
                Err(error) => *registration.failure.lock() = Some(Arc::new(error.clone())),
            }
            result
        };
        registration.uri.get_or_try_init(|| attempt).await.cloned()
    }

    /// Announces the service as a handler of a type.
    pub(crate) fn add_handled(&self, client: &Client, topic: &str, event_type: &EventType) {
        self.announcer.add(client, topic, event_type, Role::Handler);
    }
}

async fn register(schemas: Schemas, event_type: &EventType) -> Result<SchemaUri, BusError> {
    let Some(text) = (event_type.schema)() else { return Ok(None) };
    let subject = subject_of(event_type.name, event_type.version);
    let schema = NewSchema {
        // All versions must be compatible in both directions, because new services replay old
        // events, and old services read new ones. The policy can be lenient, because serde ignores
        // fields that it does not know.
        initial_compatibility: Some(Compatibility::FullTransitive),
        initial_policy: Some(CompatibilityPolicy::Lenient),
        is_automatic: true,
        ..NewSchema::new(subject.as_str(), SchemaSource::new(SchemaFormat::Json, text))
    };

    let registered =
        schemas.register(schema).await.map_err(|error| BusError::Schema { subject, error })?;
    Ok(Some(schema_uri(registered.schema.id).into()))
}
