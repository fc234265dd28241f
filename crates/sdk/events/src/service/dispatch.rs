//! Finds the handler of a record and calls it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::framework::{SkipReason, aliases_of, skipped};
use quipu_worker::{Attempt, Nack};
use tokio::sync::watch;
use tracing::Instrument;

use super::Service;
use super::error::ServiceError;
use crate::envelope::{AnyEvent, COMMAND_KIND, KIND_HEADER, Meta, has_envelope};
use crate::error::{QUOTED_CHARS_MAX, shorten};
use crate::event::{EventType, Kind};
use crate::handled;
use crate::handler::{Call, Context, Layer, Route};
use crate::queued::HANDLED_BY;

/// Maximum number of skipped types that are logged. Publishers may use arbitrarily many names.
const LOGGED_TYPES_MAX: usize = 1_000;

/// What a [`Service`] does with an event whose type has no handler. An event that is newer than
/// its handler's type is not unknown: it always becomes a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownTypes {
    /// Acknowledge the event. It is counted in `events_skipped_total` with the reason
    /// `unknown-type`, and the first event of each type is logged.
    Skip,
    /// Store a dead letter with the error type `unknown-type`.
    DeadLetter,
    /// Stop the service with [`ServiceError::UnknownType`]. The event is not acknowledged.
    Fail,
}

/// The handlers of a running service.
pub(super) struct Dispatcher {
    context: Arc<Context>,
    routes: BTreeMap<&'static str, Route>,
    /// The handler of [`AnyEvent`].
    fallback: Option<Route>,
    layers: Vec<Layer>,
    /// The types that have a handler, by topic.
    types: BTreeMap<Cow<'static, str>, Vec<EventType>>,
    /// The names and patterns that were passed to [`Service::topics`].
    added_topics: Vec<String>,
    unknown_types: Option<UnknownTypes>,
    /// The types that the setting `types` of a queue names.
    listed_types: BTreeSet<String>,
    logged_types: Mutex<BTreeSet<String>>,
    /// The reason why the service stopped itself.
    pub(super) failure: OnceLock<ServiceError>,
}

impl Dispatcher {
    pub(super) fn new(
        service: Service,
        listed_types: BTreeSet<String>,
        stopping: watch::Sender<bool>,
    ) -> Self {
        let group = service.reader_name();
        let Service { bus, states, layers, topics: added_topics, unknown_types, .. } = service;

        let mut routes = BTreeMap::new();
        let mut fallback = None;
        let mut types = BTreeMap::<_, Vec<_>>::new();
        for route in service.routes {
            match route.event_type {
                Some(event_type) => {
                    types.entry(bus.prefixed(event_type.topic)).or_default().push(event_type);
                    routes.insert(event_type.name, route);
                }
                None => fallback = Some(route),
            }
        }

        let states = states.into_iter().map(|(state, value)| (state.id, value)).collect();
        let context = Arc::new(Context { bus, group, states, stopping });

        Self {
            context,
            routes,
            fallback,
            layers,
            types,
            added_topics,
            unknown_types,
            listed_types,
            logged_types: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    /// Makes one attempt at a record.
    pub(super) async fn handle(self: Arc<Self>, attempt: Attempt) -> Result<(), Nack> {
        let types = self.types_of(&attempt.topic);
        let implied_type = match &*types {
            [only_type] => Some(only_type.name),
            [] if self.fallback.is_some() => Some(&*attempt.topic),
            _ => None,
        };
        let event = AnyEvent::read(&attempt, implied_type)
            .map_err(|error| Nack::dead_letter(error).with_error_type("unparsable"))?;

        let meta = event.meta();
        let Some(route) = self.route_of(meta).or(self.fallback.as_ref()) else {
            if let ([only_type], None) = (&*types, self.unknown_types) {
                check_unambiguous(&attempt, meta, only_type)?;
            }
            return self.handle_unknown(&attempt, meta);
        };

        let span = tracing::info_span!(
            "event",
            "type" = meta.event_type,
            id = meta.id.as_str(),
            topic = &*meta.topic,
            partition = meta.partition,
            offset = meta.offset,
            attempt = attempt.number(),
            correlation_id = meta.correlation_id,
        );

        let trace = meta.trace_context();
        let tenant = meta.tenant.clone();
        let call = Arc::new(Call { event, attempt, context: Arc::clone(&self.context) });
        let origin = Arc::clone(&call);
        let cause = move || {
            let id = origin.event.meta().reply_id(&origin.context.group, 0, "", &[], "");
            id.as_str().to_owned()
        };
        let handling = async {
            let mut next = route.prepare(&call)?;
            for layer in self.layers.iter().rev() {
                next = layer.wrap(&call, next)?;
            }
            next.run().await
        };
        trace.scope(handled::scope(tenant, cause, handling)).instrument(span).await
    }

    /// The handler of an event's type. Two topics may have unrelated types of the same name, so a
    /// handler gets events only from its type's topic and from those of [`Service::topics`].
    fn route_of(&self, meta: &Meta) -> Option<&Route> {
        let types = self.types_of(&meta.topic);
        let is_listed = |name: &Arc<str>| self.added_topics.iter().any(|it| **it == **name);
        // A topic without types of its own is read only because `Service::topics` matches it.
        let is_added = types.is_empty()
            || is_listed(&meta.topic)
            || aliases_of(self.context.bus.client(), &meta.topic).iter().any(is_listed);
        let is_handled = is_added || types.iter().any(|it| it.name == meta.event_type);
        if is_handled { self.routes.get(meta.event_type.as_str()) } else { None }
    }

    /// The types whose topic is `topic`, or an alias of it.
    fn types_of(&self, topic: &str) -> Cow<'_, [EventType]> {
        let types_in = |name: &str| self.types.get(name).map_or(&[][..], Vec::as_slice);
        let mut types = Cow::Borrowed(types_in(topic));
        for alias in aliases_of(self.context.bus.client(), topic) {
            types.to_mut().extend_from_slice(types_in(&alias));
        }
        types
    }

    fn handle_unknown(&self, attempt: &Attempt, meta: &Meta) -> Result<(), Nack> {
        let Meta { topic, partition, offset, .. } = meta;
        let event_type = shorten(&meta.event_type, QUOTED_CHARS_MAX);
        // An unknown command must not be skipped, but not every publisher marks its commands.
        // Assume that an event is one if the service handles any command from this topic.
        let has_commands = self.types_of(topic).iter().any(|it| it.kind == Kind::Command);
        // The service's own command may be a task whose handler was not added.
        let is_own_command = attempt.header_text(KIND_HEADER) == Some(COMMAND_KIND)
            && meta.source.as_deref() == Some(self.context.bus.service_name());
        let is_expected = has_commands
            || is_own_command
            || self.listed_types.contains(&meta.event_type)
            || attempt.header_text(HANDLED_BY) == Some(&self.context.group);
        let is_deletion = meta.event_type == crate::envelope::STREAM_DELETED;
        let default =
            if is_expected && !is_deletion { UnknownTypes::DeadLetter } else { UnknownTypes::Skip };

        match self.unknown_types.unwrap_or(default) {
            UnknownTypes::Skip => {
                skipped(self.context.bus.service_name(), topic, SkipReason::UnknownType, 1);
                self.log_first_skip(&event_type, meta);
                Ok(())
            }
            UnknownTypes::DeadLetter => {
                let reason = format!(
                    "type {event_type:?} has no handler: add one and redrive the event, or change \
                     Service::unknown_types"
                );
                Err(Nack::dead_letter(reason).with_error_type("unknown-type"))
            }
            UnknownTypes::Fail => {
                let topic = Arc::clone(topic);
                let partition = *partition;
                let offset = *offset;
                let error = ServiceError::UnknownType { event_type, topic, partition, offset };
                self.failure.get_or_init(|| error.clone());
                self.context.stopping.send_replace(true);
                // A stopping worker does not retry, so the event stays unacknowledged.
                Err(Nack::defer(Duration::ZERO, error))
            }
        }
    }

    /// Logs a skipped event if it is the first of its type.
    fn log_first_skip(&self, event_type: &str, meta: &Meta) {
        let mut logged_types = self.logged_types.lock();
        if logged_types.len() >= LOGGED_TYPES_MAX || logged_types.contains(event_type) {
            return;
        }
        logged_types.insert(event_type.to_owned());

        let Meta { topic, partition, offset, .. } = meta;
        if self.unknown_types.is_some() {
            tracing::info!(event_type, %topic, partition, offset, "skipping the events of a type that has no handler");
        } else {
            tracing::warn!(event_type, %topic, partition, offset, "skipping the events of a type that has no handler; if that is intended, set Service::unknown_types");
        }
    }
}

/// Fails for an ambiguous record: it has no envelope and parses as `only_type`, the topic's only
/// type, but its field `type` names another type. That field may be ordinary data, so neither
/// handling nor skipping the record is safe.
fn check_unambiguous(attempt: &Attempt, meta: &Meta, only_type: &EventType) -> Result<(), Nack> {
    let value = attempt.value.as_deref().unwrap_or_default();
    if has_envelope(attempt) || !(only_type.parses)(meta.version, value) {
        return Ok(());
    }

    let found = shorten(&meta.event_type, QUOTED_CHARS_MAX);
    let name = only_type.name;
    let reason = format!(
        "the record has the fields of {name}, but its field \"type\" is {found:?}: publish it with \
         the header ce_type, or set Service::unknown_types if it is another type"
    );
    Err(Nack::dead_letter(reason).with_error_type("unknown-type"))
}
