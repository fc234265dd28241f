//! Finds at startup what would make the first event of a type fail.

use quipu_client::framework;

use crate::bus::Bus;
use crate::error::BusError;
use crate::event::{Event, EventType};

/// An event type, or a tuple of up to eight. Tuples may be nested. See [`Bus::prepare`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither an event type nor a tuple of event types",
    note = "write `prepare::<CaseFiled>()` or `prepare::<(CaseFiled, RiskScored)>()`"
)]
pub trait EventTypes {
    #[doc(hidden)]
    fn types() -> Vec<EventType>;
}

#[diagnostic::do_not_recommend]
impl<E: Event> EventTypes for E {
    fn types() -> Vec<EventType> {
        vec![EventType::of::<E>()]
    }
}

/// Implements the trait for the tuple of these types, and for each shorter tuple.
macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        #[diagnostic::do_not_recommend]
        impl<$first: EventTypes, $($rest: EventTypes),*> EventTypes for ($first, $($rest,)*) {
            fn types() -> Vec<EventType> {
                [$first::types(), $($rest::types()),*].concat()
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H);

impl Bus {
    /// Prepares the publishing of one type or a tuple of types: it registers their
    /// [schemas](Event::schema), creates their missing topics, and checks that the topics accept
    /// them. Call it at startup, so that a deployment with an incompatible schema fails before its
    /// first event. Without it, the first event of each type registers and creates.
    /// A [`crate::Service`] prepares its replies itself.
    ///
    /// If the registry's setting `auto_register` is off, a schema is only looked up. Dropping the
    /// future does not undo what is already done.
    ///
    /// # Errors
    /// The error of the first type that fails: [`BusError::Schema`], [`BusError::NotAccepted`], or
    /// as [`Self::ensure_topic`].
    pub async fn prepare<T: EventTypes>(&self) -> Result<(), BusError> {
        for event_type in T::types() {
            self.ensure(&self.prefixed(event_type.topic), event_type.is_in_store).await?;
            self.prepare_schema(&event_type).await?;
        }
        Ok(())
    }

    /// Registers the schema of a type, unless the validation of its topic would reject the type.
    pub(crate) async fn prepare_schema(&self, event_type: &EventType) -> Result<(), BusError> {
        if let Some(reason) = Box::pin(self.rejection_of(event_type)).await {
            let name = event_type.name;
            let topic = self.prefixed(event_type.topic).into_owned();
            return Err(BusError::NotAccepted { name, topic, reason });
        }
        self.register(event_type).await.map(drop)
    }

    /// Why the topic would reject all events of a type. Returns `None` if it accepts them. An error
    /// while describing the topic also gives `None`, because publishing may still work.
    async fn rejection_of(&self, event_type: &EventType) -> Option<String> {
        let topic = framework::topic(self.client(), &self.prefixed(event_type.topic)).await.ok()?;
        if !topic.requires_schemas {
            return None;
        }
        if (event_type.schema)().is_none() {
            return Some("it validates schemas, so the type needs #[event(schema)]".to_owned());
        }

        let config = self.client().admin().describe_topic(&topic.name).await.ok()?.config;
        let listed_types = config.into_iter().find(|entry| entry.key == "event-types")?.value;
        if listed_types.is_empty() || listed_types.split(',').any(|name| name == event_type.name) {
            return None;
        }
        Some(format!("add the type to its setting event-types, which is {listed_types}"))
    }
}
