//! Event types: their names, versions, and the conversion of old versions.

use std::any::TypeId;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::DecodeError;

pub mod derive;
mod path;
#[cfg(feature = "schema")]
mod schema;

/// A type that is published to a topic as JSON. Implement it with `#[derive(Event)]`.
///
/// | `#[event(…)]` | Meaning | Default |
/// |---|---|---|
/// | `topic = "fees"` | the topic | required |
/// | `name = "fee.updated"` | the type in the envelope | the name of the Rust type |
/// | `key = ticket` | the field whose text is the key; it may be an `Option` | the tenant, if any |
/// | `version = 2` | increase it when old readers cannot read the new data | 1 |
/// | `from = FeeV1` | the type of the previous version, converted through [`From`] | none |
/// | `store` | a missing topic is created as a store, which an [`Aggregate`](crate::Aggregate) needs | a plain topic |
/// | `command` | the type is a [`Kind::Command`] | [`Kind::Event`] |
/// | `schema` | the [schema](Self::schema) comes from `#[derive(schemars::JsonSchema)]`; needs the feature `schema` | no schema |
/// | `schema = "fee.json"` | the schema is this file, relative to the source file | no schema |
/// | `owner = "court-team"` | the team or person that `quipu catalog build` shows as the type's owner; needs `schema`, in which it is stored | none |
///
/// ```
/// use quipu_events::Event;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Event, Serialize, Deserialize)]
/// #[event(name = "patient.created", topic = "patients")]
/// struct PatientCreatedV1 {
///     name: String,
/// }
///
/// #[derive(Event, Serialize, Deserialize)]
/// #[event(name = "patient.created", topic = "patients", version = 2, from = PatientCreatedV1)]
/// struct PatientCreated {
///     names: Vec<String>,
/// }
///
/// impl From<PatientCreatedV1> for PatientCreated {
///     fn from(old: PatientCreatedV1) -> Self {
///         Self { names: vec![old.name] }
///     }
/// }
///
/// assert_eq!(PatientCreated::decode(1, br#"{"name":"Ana"}"#)?.names, ["Ana"]);
/// # Ok::<(), quipu_events::DecodeError>(())
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an event type",
    note = "add `#[derive(Event, Serialize, Deserialize)]` and `#[event(topic = \"…\")]` to it"
)]
pub trait Event: Serialize + DeserializeOwned + Send + 'static {
    /// The type in the envelope (`ce_type`). All versions of a type have the same name.
    const NAME: &'static str;
    /// The topic that it is published to.
    const TOPIC: &'static str;
    /// The version that it is published with, from 1.
    const VERSION: u32;
    /// Whether it is a fact or a request.
    const KIND: Kind;
    /// Whether its topic is created as a store if it is missing.
    const IS_IN_STORE: bool = false;

    /// The key of the record. Events with the same key stay in order.
    fn key(&self) -> Option<String>;

    /// Parses the data of an event that was published with `version`, and converts it to this
    /// version.
    ///
    /// # Errors
    /// [`DecodeError`] if the version is not supported or the data does not match the type.
    fn decode(version: u32, data: &[u8]) -> Result<Self, DecodeError>;

    /// The text of the type's JSON Schema, if it has one. A [`crate::Bus`] registers it before it
    /// publishes the type. The subject is [`Self::NAME`], followed by `.v2` in version 2, and so on.
    #[must_use]
    fn schema() -> Option<String> {
        None
    }
}

/// What a bus and a service need to know about an [`Event`](trait@Event), as a value.
#[derive(Clone, Copy, Debug)]
pub struct EventType {
    pub(crate) id: TypeId,
    pub(crate) name: &'static str,
    pub(crate) topic: &'static str,
    pub(crate) version: u32,
    pub(crate) kind: Kind,
    pub(crate) is_in_store: bool,
    pub(crate) schema: fn() -> Option<String>,
    /// Whether the type can be parsed from data of this version.
    pub(crate) parses: fn(u32, &[u8]) -> bool,
}

impl EventType {
    pub(crate) const fn of<E: Event>() -> Self {
        Self {
            id: TypeId::of::<E>(),
            name: E::NAME,
            topic: E::TOPIC,
            version: E::VERSION,
            kind: E::KIND,
            is_in_store: E::IS_IN_STORE,
            schema: E::schema,
            parses: |version, data| E::decode(version, data).is_ok(),
        }
    }
}

/// Whether a type reports a fact or requests an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A fact. Any number of services may handle it, including none.
    Event,
    /// A request that a service must handle.
    Command,
}

/// An event of type `E`, or a reference to one.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither an event nor a reference to one",
    note = "add `#[derive(Event, Serialize, Deserialize)]` and `#[event(topic = \"…\")]` to the type"
)]
pub trait AsEvent<E> {
    /// The event.
    fn as_event(&self) -> &E;
}

impl<E: Event> AsEvent<E> for E {
    fn as_event(&self) -> &E {
        self
    }
}

impl<E: Event> AsEvent<E> for &E {
    fn as_event(&self) -> &E {
        self
    }
}

#[cfg(test)]
mod tests;
