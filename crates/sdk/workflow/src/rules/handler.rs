//! Runs the rules that fire for an event, and decides what happens to the event.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::{Error, ErrorCode, Record, Retry, framework};
use quipu_events::{AnyEvent, Attempt, BusError, Meta, Nack, handled, not_published};
use tokio::sync::watch;

use super::action::Action;
use super::deferred::{Deferred, Firing};
use super::metrics::Metrics;
use super::schedule::TICK;
use super::targets::{Effect, Targets};
use super::trigger::Trigger;
use super::{Rule, Rules};

/// The pause before a signal looks for its instance again.
const SIGNAL_PAUSE: Duration = Duration::from_secs(1);

/// What a service reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Topics,
    Schedules,
}

#[derive(Debug)]
pub(super) struct Handler {
    pub(super) targets: Targets,
    pub(super) rules: watch::Sender<Arc<Rules>>,
    deferred: Mutex<Deferred>,
}

/// One attempt at a trigger.
struct Pass<'a> {
    handler: &'a Handler,
    trigger: Trigger<'a>,
    /// The record that was delivered, which may be a copy of the trigger.
    delivered: &'a Record,
    firing: Firing,
    /// Why a signal waits, if one does.
    waiting: Option<String>,
}

/// A rule whose condition was not false, and its permanent failures.
struct Fired<'a> {
    rule: &'a str,
    failures: Vec<String>,
}

impl Handler {
    pub(super) fn new(targets: Targets) -> Self {
        let rules = watch::Sender::new(Arc::new(Rules(Vec::new())));
        Self { targets, rules, deferred: Mutex::default() }
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.rules.borrow())
    }

    pub(super) fn metrics(&self) -> Metrics<'_> {
        Metrics::of(&self.targets.bus)
    }

    pub(super) async fn handle(
        self: Arc<Self>,
        source: Source,
        event: AnyEvent,
        attempt: Attempt,
    ) -> Result<(), Nack> {
        if !attempt.is_copy() {
            return self.fire(source, Trigger::new(&event, &attempt), &attempt).await;
        }

        // Any publisher can forge a copy, so even the trace and the tenant are the original's.
        let original = Box::pin(self.original(&attempt)).await?;
        let event = AnyEvent::read(&original, Some(&*original.topic))
            .map_err(|error| Nack::dead_letter(error).with_error_type("unparsable"))?;
        let meta = event.meta();
        let firing = Box::pin(self.fire(source, Trigger::new(&event, &original), &attempt));
        // Rules give each request its id, so none is derived from a cause.
        let firing = handled::scope(meta.tenant.clone(), String::new, firing);
        meta.trace_context().scope(firing).await
    }

    async fn original(&self, copy: &Record) -> Result<Record, Nack> {
        let streams = self.targets.bus.client().streams();
        let original = streams.original(copy).await.map_err(|it| not_published(it.into()))?;
        original.ok_or_else(|| {
            rule_failed("the store does not have the original of this copy: append the event again")
        })
    }

    async fn fire(
        &self,
        source: Source,
        trigger: Trigger<'_>,
        delivered: &Record,
    ) -> Result<(), Nack> {
        let all_rules = self.rules();
        let rules = self.select(&all_rules, source, trigger.meta)?;
        let firing = self.deferred.lock().take(delivered);
        let mut pass = Pass { handler: self, trigger, delivered, firing, waiting: None };
        match pass.run(&rules).await {
            Ok(fired) => self.conclude(fired),
            Err(retry) => {
                self.deferred.lock().keep(delivered, pass.firing);
                Err(retry)
            }
        }
    }

    fn select<'a>(
        &self,
        rules: &'a Rules,
        source: Source,
        meta: &Meta,
    ) -> Result<Vec<&'a Rule>, Nack> {
        if source == Source::Topics {
            let mut names = framework::aliases_of(self.targets.bus.client(), &meta.topic);
            names.push(Arc::clone(&meta.topic));
            return Ok(rules.0.iter().filter(|it| it.is_for(&meta.event_type, &names)).collect());
        }
        if meta.event_type != TICK {
            return Ok(Vec::new());
        }

        let id = String::from_utf8_lossy(meta.key.as_deref().unwrap_or_default());
        match rules.0.iter().find(|rule| rule.schedule().is_some() && rule.name == id) {
            Some(rule) => Ok(vec![rule]),
            None => Err(rule_failed(&format!(
                "this process has no schedule {id}: give all processes of the group the same \
                 file, and redrive the tick"
            ))),
        }
    }

    /// Counts the rules that have fired, and reports their failures in one dead letter.
    fn conclude(&self, fired: Vec<Fired<'_>>) -> Result<(), Nack> {
        let mut all_failures = Vec::new();
        for Fired { rule, failures } in fired {
            if failures.is_empty() {
                self.metrics().count_fired(rule);
            } else {
                self.metrics().count_error(rule);
            }
            all_failures.extend(failures);
        }
        if all_failures.is_empty() { Ok(()) } else { Err(rule_failed(&all_failures.join("; "))) }
    }
}

impl Pass<'_> {
    /// Fails if the trigger needs another attempt. Neither a permanent failure nor a signal that
    /// waits prevents the other rules and actions.
    async fn run<'r>(&mut self, rules: &[&'r Rule]) -> Result<Vec<Fired<'r>>, Nack> {
        let mut fired = Vec::new();
        for &rule in rules {
            let failures = match self.trigger.fires(rule.condition.as_ref()) {
                Ok(false) => continue,
                Ok(true) => self.run_actions(rule).await?,
                Err(reason) => vec![format!("rule {}: {reason}", rule.name)],
            };
            fired.push(Fired { rule: &rule.name, failures });
        }

        match self.waiting.take() {
            Some(reason) => Err(Nack::defer(SIGNAL_PAUSE, reason)),
            None => Ok(fired),
        }
    }

    /// Returns the permanent failures. An action runs once, even if several rules have it.
    async fn run_actions(&mut self, rule: &Rule) -> Result<Vec<String>, Nack> {
        let mut failures = Vec::new();
        for action in &rule.then {
            let text = action.to_string();
            if !self.firing.ended.contains_key(&text) {
                self.attempt(&rule.name, action).await?;
            }
            if let Some(Err(reason)) = self.firing.ended.get(&text) {
                failures.push(format!("rule {} cannot {text}: {reason}", rule.name));
            }
        }
        Ok(failures)
    }

    async fn attempt(&mut self, rule: &str, action: &Action) -> Result<(), Nack> {
        let outcome = self.handler.targets.run(action, &self.trigger).await;
        let result = match outcome {
            Ok(effect) => {
                self.report(rule, action, effect);
                Ok(())
            }
            Err(error) if has_code(&error, ErrorCode::UnknownInstance) && self.may_wait() => {
                self.waiting = Some(format!("rule {rule} waits to {action}: {error}"));
                return Ok(());
            }
            Err(error) if is_temporary(&error) => {
                tracing::warn!("rule {rule} cannot {action}: {error}; it will be retried");
                self.handler.metrics().count_error(rule);
                return Err(not_published(error));
            }
            Err(error) => Err(error.to_string()),
        };
        self.firing.ended.insert(action.to_string(), result);
        Ok(())
    }

    fn may_wait(&mut self) -> bool {
        let now = self.handler.targets.bus.client().now();
        self.handler.deferred.lock().may_wait(self.delivered, &mut self.firing, now)
    }

    fn report(&self, rule: &str, action: &Action, effect: Effect) {
        match effect {
            Effect::Stored => {}
            Effect::NoInstance => self.handler.metrics().count_dropped(rule, "no-instance"),
            Effect::Repeat => {
                let id = &self.trigger.meta.id;
                tracing::info!("rule {rule} does not {action} again: event {id:?} is a repeat");
                self.handler.metrics().count_dropped(rule, "repeat");
            }
        }
    }
}

fn rule_failed(reason: &str) -> Nack {
    Nack::dead_letter(reason.to_owned()).with_error_type("rule-failed")
}

fn has_code(error: &BusError, code: ErrorCode) -> bool {
    matches!(error, BusError::Client(error) if error.code() == Some(code))
}

fn is_temporary(error: &BusError) -> bool {
    // `UNKNOWN_TOPIC` is temporary, because the next attempt creates a deleted topic again.
    error.retry() != Retry::Never
        || matches!(error, BusError::Client(Error::Closed))
        || has_code(error, ErrorCode::UnknownTopic)
}
