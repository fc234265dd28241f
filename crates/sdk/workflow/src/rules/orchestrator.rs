//! The services that run rules: one for the topics, and one for the ticks of schedules.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::try_join;
use parking_lot::Mutex;
use quipu_client::Start;
use quipu_events::{
    AnyEvent, Attempt, Bus, Running, Service, ServiceError, ServiceState, StartProblem,
};
use quipu_types::TopicName;

use super::handler::{Handler, Source};
use super::metrics::describe_metrics;
use super::schedule::{self, FAILURE_PAUSE};
use super::targets::Targets;
use super::{InvalidRules, Rules};

/// Runs [`Rules`] in a consumer group. Clones share the rules.
#[derive(Clone, Debug)]
pub struct Orchestrator {
    handler: Arc<Handler>,
    topics: Vec<String>,
    /// The name of the store of ticks, and of the group that reads it.
    schedules: String,
    /// The service that [`Self::run_until`] was given, while it runs.
    running: Arc<Mutex<Weak<Running>>>,
}

impl Orchestrator {
    /// Creates an orchestrator for these [topics](Service::topics). The ids of its events depend
    /// on `group`.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub fn new(
        bus: &Bus,
        group: &str,
        topics: &[String],
        rules: Rules,
    ) -> Result<Self, InvalidRules> {
        describe_metrics();
        let orchestrator = Self {
            handler: Arc::new(Handler::new(Targets::new(bus, group))),
            topics: topics.to_vec(),
            schedules: format!("{}{group}", bus.prefixed("schedule.")),
            running: Arc::default(),
        };
        orchestrator.replace(rules)?;
        Ok(orchestrator)
    }

    /// Applies other rules from the next event on.
    ///
    /// # Errors
    /// As [`Rules::check_topics`], or if schedules cannot name their store after the group.
    pub fn replace(&self, rules: Rules) -> Result<(), InvalidRules> {
        rules.check_topics(&self.topics)?;
        if !rules.schedules().is_empty() {
            TopicName::new(&self.schedules).map_err(|error| {
                InvalidRules(format!("schedules need another name for the group: {error}"))
            })?;
        }

        let metrics = self.handler.metrics();
        metrics.register(&rules);
        self.handler.rules.send_replace(Arc::new(rules));
        metrics.set_file_invalid(false);
        Ok(())
    }

    /// Logs why an edit cannot be applied, and shows it in a metric until [`Self::replace`].
    pub fn reject_edit(&self, reason: &str) {
        tracing::error!("the previous rules still apply: {reason}");
        self.handler.metrics().set_file_invalid(true);
    }

    /// Creates the missing targets as stores, before their consumers create them as plain topics.
    /// Warns of each target that is a plain topic or cannot be used. Cancel-safe.
    pub async fn prepare(&self) {
        let rules = self.handler.rules();
        let mut prepared = BTreeSet::new();
        for rule in &rules.0 {
            for action in &rule.then {
                let is_new = prepared.insert(action.to_string());
                if is_new && let Err(error) = Box::pin(self.handler.targets.prepare(action)).await {
                    tracing::warn!("the rules cannot {action} yet: {error}");
                }
            }
        }
    }

    /// The service for [`Self::run_until`], to which the caller may add settings. A new group reads
    /// the topics from `start`. Without topics, this is the service that reads the ticks.
    pub fn service(&self, start: Start) -> Service {
        if self.topics.is_empty() {
            return self.tick_service();
        }
        let group = &self.handler.targets.group;
        self.service_of(Source::Topics).group(group).topics(&self.topics).start_at(start)
    }

    /// Runs [`Self::service`] and the schedules until `stop` resolves.
    ///
    /// # Errors
    /// As [`Service::run_until`].
    pub async fn run_until(
        &self,
        service: Service,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServiceError> {
        let stop = stop.shared();
        let services = Box::pin(async {
            if self.topics.is_empty() {
                self.ensure_tick_store().await?;
                return self.run_observed(service, stop).await;
            }
            let ticks = self.handle_ticks(stop.clone()).map(Ok);
            try_join(self.run_observed(service, stop), ticks).await.map(drop)
        });
        tokio::select! {
            result = services => result,
            never = self.store_ticks() => match never {},
        }
    }

    /// The state of the service in [`Self::run_until`]. It is `Starting` while none runs.
    #[must_use]
    pub fn state(&self) -> ServiceState {
        self.running.lock().upgrade().map_or(ServiceState::Starting, |running| running.state())
    }

    async fn run_observed(
        &self,
        service: Service,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServiceError> {
        let running = Arc::new(service.start());
        *self.running.lock() = Arc::downgrade(&running);
        tokio::select! {
            result = running.stopped() => return result,
            () = stop => {}
        }
        running.stop().await
    }

    fn service_of(&self, source: Source) -> Service {
        let handler = Arc::clone(&self.handler);
        let handle = move |event: AnyEvent, attempt: Attempt| {
            Arc::clone(&handler).handle(source, event, attempt)
        };
        Service::new(&self.handler.targets.bus).on(handle)
    }

    /// Ticks have their own group, so that neither the start position nor a backlog or a reset of
    /// the topics affects them.
    fn tick_service(&self) -> Service {
        self.service_of(Source::Schedules).group(&self.schedules).topics([&self.schedules])
    }

    /// The service of the ticks would itself create a plain topic.
    async fn ensure_tick_store(&self) -> Result<(), ServiceError> {
        schedule::ensure_store(&self.handler.targets.bus, &self.schedules).await.map_err(|error| {
            let topic = self.schedules.clone();
            ServiceError::Start(vec![StartProblem::Topic { topic, error }])
        })
    }

    async fn run_tick_service(&self, stop: impl Future<Output = ()>) -> Result<(), ServiceError> {
        self.ensure_tick_store().await?;
        Box::pin(self.tick_service().run_until(stop)).await
    }

    /// Handles ticks once the rules have a schedule. A failure does not stop the other rules.
    async fn handle_ticks(&self, stop: impl Future<Output = ()> + Clone) {
        let mut edits = self.handler.rules.subscribe();
        loop {
            let first_schedule = async {
                drop(edits.wait_for(|rules| !rules.schedules().is_empty()).await);
            };
            tokio::select! {
                biased;
                () = stop.clone() => return,
                () = first_schedule => {}
            }

            let result = self.run_tick_service(stop.clone()).await;
            let Err(error) = result else { return };
            tracing::error!("the schedules cannot fire: {error}");
            for schedule in self.handler.rules().schedules() {
                self.handler.metrics().count_error(&schedule.id);
            }
            if tokio::time::timeout(FAILURE_PAUSE, stop.clone()).await.is_ok() {
                return;
            }
        }
    }

    /// Stores the ticks of the current rules. Cancel-safe.
    async fn store_ticks(&self) -> ! {
        let mut edits = self.handler.rules.subscribe();
        loop {
            let rules = Arc::clone(&edits.borrow_and_update());
            let schedules = rules.schedules();
            tokio::select! {
                _ = edits.changed() => {}
                () = schedule::serve(&self.handler.targets.bus, &self.schedules, &schedules) => {}
            }
        }
    }
}
