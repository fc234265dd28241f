//! Carries out one action on its topic or flow.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quipu_client::{Error, ErrorCode, NewTopic, framework};
use quipu_events::{Bus, BusError};

use super::action::{Action, Request};
use super::trigger::Trigger;
use crate::{Flow, Verb};

/// The `retention-time` of the stores that rules create. A store drops a duplicate only while it
/// has the original, so this is how long a repeated trigger emits no second event.
const RETENTION: &str = "7d";

/// How an action has ended without an error.
#[derive(Clone, Copy)]
pub(super) enum Effect {
    Stored,
    /// The target already had the event or the request.
    Repeat,
    /// An optional signal has found no instance that accepts it.
    NoInstance,
}

#[derive(Debug)]
pub(super) struct Targets {
    pub(super) bus: Bus,
    pub(super) group: String,
    /// The handles of the flows that rules have named. They are kept because they have caches.
    flows: Mutex<BTreeMap<String, Flow>>,
}

impl Targets {
    pub(super) fn new(bus: &Bus, group: &str) -> Self {
        Self { bus: bus.clone(), group: group.to_owned(), flows: Mutex::default() }
    }

    pub(super) async fn prepare(&self, action: &Action) -> Result<(), BusError> {
        match action {
            Action::Emit { topic, .. } => {
                let topic = self.ensure_store(topic).await?;
                if !framework::topic(self.bus.client(), &topic).await?.is_store {
                    tracing::warn!(
                        "{topic} is a plain topic, so it may get an event twice, with the same id; a store drops repeats"
                    );
                }
            }
            Action::Start(request) | Action::Signal { request, .. } => {
                // The login may lack the permission to read the definition.
                let flow = self.flow(&request.flow);
                flow.call(framework::topic(self.bus.client(), flow.store())).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn run(
        &self,
        action: &Action,
        trigger: &Trigger<'_>,
    ) -> Result<Effect, BusError> {
        match action {
            Action::Emit { event_type, topic } => {
                Box::pin(self.emit(event_type, topic, trigger)).await
            }
            Action::Start(request) => Ok(Box::pin(self.start(request, trigger)).await?),
            Action::Signal { name, request, is_optional } => {
                match Box::pin(self.signal(name, request, trigger)).await {
                    Err(error) if *is_optional && is_not_open(&error) => Ok(Effect::NoInstance),
                    result => Ok(result?),
                }
            }
        }
    }

    async fn emit(
        &self,
        event_type: &str,
        topic: &str,
        trigger: &Trigger<'_>,
    ) -> Result<Effect, BusError> {
        let topic = self.ensure_store(topic).await?;
        let record = trigger.follower(event_type, &topic, &self.group, self.bus.service_name())?;
        let receipt = self.bus.client().default_producer()?.publish(record).await?;
        Ok(Effect::of(receipt.is_duplicate))
    }

    async fn start(&self, request: &Request, trigger: &Trigger<'_>) -> Result<Effect, Error> {
        let flow = self.flow(&request.flow);
        let key = trigger.key(&request.key)?;
        let input = trigger.input(request.input.as_ref())?;
        let id = self.request_id(trigger, &flow, &key, "start");
        let sent = flow.start(&input).key(key).request_id(id).send().await?;
        Ok(Effect::of(sent.is_duplicate))
    }

    async fn signal(
        &self,
        name: &str,
        request: &Request,
        trigger: &Trigger<'_>,
    ) -> Result<Effect, Error> {
        let flow = self.flow(&request.flow);
        let key = trigger.key(&request.key)?;
        let data = trigger.input(request.input.as_ref())?;
        // The id has the expression, because a loop over a map can give another value each time.
        let input = request.input.as_ref().map_or("", |it| it.as_str().trim());
        let id = self.request_id(trigger, &flow, &key, &format!("signal.{name} {input}"));
        let verb = Verb::Signal { name: name.to_owned(), data };
        let sent = flow.send(&flow.id(&key), verb, Some(&id)).await?;
        Ok(Effect::of(sent.is_duplicate))
    }

    fn flow(&self, name: &str) -> Flow {
        let mut flows = self.flows.lock();
        flows.entry(name.to_owned()).or_insert_with(|| Flow::new(&self.bus, name)).clone()
    }

    fn request_id(&self, trigger: &Trigger<'_>, flow: &Flow, key: &str, subject: &str) -> String {
        trigger.meta.reply_id(&self.group, 0, flow.store(), key.as_bytes(), subject).to_string()
    }

    /// Creates a topic as a store, unless it exists. Returns its name with the prefix of the bus.
    async fn ensure_store(&self, topic: &str) -> Result<String, BusError> {
        let topic = self.bus.prefixed(topic).into_owned();
        let store = NewTopic::store(topic.as_str()).set("retention-time", RETENTION);
        self.bus.ensure_store(store).await?;
        Ok(topic)
    }
}

impl Effect {
    const fn of(is_duplicate: bool) -> Self {
        if is_duplicate { Self::Repeat } else { Self::Stored }
    }
}

fn is_not_open(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::UnknownInstance | ErrorCode::WrongFlowState | ErrorCode::StreamDeleted)
    )
}
