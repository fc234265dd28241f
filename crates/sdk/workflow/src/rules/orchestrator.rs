//! The service that runs rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::RwLock;
use quipu_client::{Error, ErrorCode, NewTopic, Retry, Start, framework};
use quipu_events::{AnyEvent, Attempt, Bus, BusError, Nack, Service, not_published};

use super::trigger::Trigger;
use super::{Action, Rules};
use crate::Flow;

const FIRED: &str = "rules_fired_total";
const ERRORS: &str = "rule_errors_total";
const FILE_INVALID: &str = "rules_file_invalid";
/// The `retention-time` of the stores that rules create. A store drops a duplicate only while it
/// has the original, so this is how long a repeated trigger emits no second event.
const RETENTION: &str = "7d";

/// Runs [`Rules`] in a consumer group. Cheap to clone; clones share the rules.
#[derive(Clone, Debug)]
pub struct Orchestrator {
    bus: Bus,
    group: Arc<str>,
    rules: Arc<RwLock<Arc<Rules>>>,
}

impl Orchestrator {
    /// Creates an orchestrator. The ids of its events depend on `group`.
    #[must_use]
    pub fn new(bus: &Bus, group: &str, rules: Rules) -> Self {
        describe_metrics();
        let no_rules = Arc::new(RwLock::new(Arc::new(Rules(Vec::new()))));
        let orchestrator = Self { bus: bus.clone(), group: group.into(), rules: no_rules };
        orchestrator.replace(rules);
        orchestrator
    }

    /// Applies other rules from the next event on.
    pub fn replace(&self, rules: Rules) {
        for rule in &rules.0 {
            self.count(FIRED, rule.name(), 0);
            self.count(ERRORS, rule.name(), 0);
        }
        *self.rules.write() = Arc::new(rules);
        gauge!(FILE_INVALID, "service" => self.bus.service_name().to_owned()).set(0);
    }

    /// Logs why an edit cannot be applied, and shows it in a metric until [`Self::replace`].
    pub fn reject_edit(&self, reason: &str) {
        tracing::error!("the previous rules still apply: {reason}");
        gauge!(FILE_INVALID, "service" => self.bus.service_name().to_owned()).set(1);
    }

    /// Creates the missing targets as stores, before their consumers create them as plain topics.
    /// Warns of each target that is a plain topic or cannot be used. Cancel-safe.
    pub async fn prepare(&self) {
        let rules = Arc::clone(&self.rules.read());
        let actions: BTreeSet<_> = rules.0.iter().flat_map(|rule| &rule.then).collect();
        for action in actions {
            if let Err(error) = Box::pin(self.prepare_target(action)).await {
                tracing::warn!("the rules cannot {action} yet: {error}");
            }
        }
    }

    /// The service, which still needs its [topics](Service::topics). A new group starts at the
    /// latest event.
    pub fn service(&self) -> Service {
        let orchestrator = self.clone();
        let handle =
            move |event: AnyEvent, attempt: Attempt| orchestrator.clone().handle(event, attempt);
        Service::new(&self.bus).group(&*self.group).start_at(Start::Latest).on(handle)
    }

    async fn prepare_target(&self, action: &Action) -> Result<(), BusError> {
        match action {
            Action::Emit { topic, .. } => {
                let topic = self.ensure_target(topic).await?;
                if !framework::topic(self.bus.client(), &topic).await?.is_store {
                    tracing::warn!(
                        "{topic} is a plain topic, so it may get an event twice, with the same id; a store drops repeats"
                    );
                }
            }
            Action::Start { flow } => {
                // This fails if the flow has no definition.
                Flow::new(&self.bus, flow).definition().await?;
            }
        }
        Ok(())
    }

    /// Creates the target topic of a rule as a store, unless it exists. Returns its name with the
    /// prefix of the bus.
    async fn ensure_target(&self, topic: &str) -> Result<String, BusError> {
        let topic = self.bus.prefixed(topic).into_owned();
        self.bus
            .ensure_store(NewTopic::store(topic.as_str()).set("retention-time", RETENTION))
            .await?;
        Ok(topic)
    }

    /// Runs the actions of all rules that fire for an event. A rule or an action that fails
    /// permanently does not prevent the others.
    async fn handle(self, event: AnyEvent, attempt: Attempt) -> Result<(), Nack> {
        let rules = Arc::clone(&self.rules.read());
        let trigger = Trigger::new(&event, &attempt);
        let mut attempted_actions = BTreeSet::new();
        let mut failures = Vec::new();
        for rule in rules.0.iter().filter(|rule| rule.when == trigger.meta.event_type) {
            let name = rule.name();
            let failures_before = failures.len();
            match trigger.fires(rule.condition.as_ref()) {
                Ok(false) => continue,
                Err(reason) => failures.push(format!("rule {name}: {reason}")),
                Ok(true) => {
                    for action in &rule.then {
                        // An action runs once, even if several rules have it.
                        let is_new = attempted_actions.insert(action);
                        if !is_new {
                            continue;
                        }

                        let Err(error) = Box::pin(self.run(action, &trigger)).await else {
                            continue;
                        };
                        let failure = format!("rule {name} cannot {action}: {error}");
                        if is_temporary(&error) {
                            tracing::warn!("{failure}; it will be retried");
                            self.count(ERRORS, name, 1);
                            return Err(not_published(error));
                        }
                        failures.push(failure);
                    }
                }
            }
            let metric = if failures.len() == failures_before { FIRED } else { ERRORS };
            self.count(metric, name, 1);
        }

        if failures.is_empty() {
            return Ok(());
        }
        Err(Nack::dead_letter(failures.join("; ")).with_error_type("rule-failed"))
    }

    async fn run(&self, action: &Action, trigger: &Trigger<'_>) -> Result<(), BusError> {
        match action {
            Action::Emit { event_type, topic } => {
                let topic = self.ensure_target(topic).await?;
                let source = self.bus.service_name();
                let record = trigger.follower(event_type, &topic, &self.group, source)?;
                self.bus.client().default_producer()?.publish(record).await?;
            }
            Action::Start { flow } => {
                let key = trigger.meta.reply_id(&self.group, 0, flow, b"", "start");
                let flow = Flow::new(&self.bus, flow);
                let input = trigger.input()?;
                let mut start = flow.start(&input).key(key.as_str());
                if let Some(tenant) = &trigger.meta.tenant {
                    start = start.tenant(tenant);
                }
                start.await?;
            }
        }
        Ok(())
    }

    fn count(&self, metric: &'static str, rule: &str, count: u64) {
        let labels = [("service", self.bus.service_name().to_owned()), ("rule", rule.to_owned())];
        counter!(metric, &labels).increment(count);
    }
}

fn is_temporary(error: &BusError) -> bool {
    if error.retry() != Retry::Never {
        return true;
    }
    let BusError::Client(error) = error else { return false };
    // `UNKNOWN_TOPIC` is temporary, because the next attempt creates a deleted topic again.
    matches!(error, Error::Closed) || error.code() == Some(ErrorCode::UnknownTopic)
}

/// Registers the description of each metric.
pub fn describe_metrics() {
    describe_counter!(FIRED, "Triggers for which a rule ran all its actions, by service and rule.");
    describe_counter!(
        ERRORS,
        "Attempts in which the condition or an action of a rule failed, by service and rule."
    );
    describe_gauge!(
        FILE_INVALID,
        "1 while the file of rules is invalid and the previous rules apply, by service."
    );
}
