//! The checks of a service's definition, and the subscription that follows from it.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_types::limits::GROUP_NAME_BYTES_MAX;
use quipu_types::{TopicName, dead_letters};
use quipu_worker::dead_letter_topic;

use super::Service;
use super::error::StartProblem;
use crate::handler::Route;

/// Maximum number of concurrent handlers. A service keeps up to 16 events in memory for each, so
/// this bounds its memory.
const CONCURRENCY_MAX: usize = 65_536;
/// The bounds of a consumer's processing timeout. The upper one also limits the grace period.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3_600);

impl Service {
    /// All problems that can be found without a cluster.
    pub(super) fn problems(&self) -> Vec<StartProblem> {
        [
            self.handler_problems(),
            self.state_problems(),
            self.topic_problems(),
            self.limit_problems(),
            self.queue_problems(),
        ]
        .concat()
    }

    /// The topics that are subscribed to by name.
    pub(super) fn named_topics(&self) -> BTreeSet<String> {
        let handler_topics = self.routes.iter().filter_map(|route| Some(route.event_type?.topic));
        let added_topics = self.topics.iter().filter(|name| !name.contains('*')).cloned();
        handler_topics
            .map(|topic| self.bus.prefixed(topic).into_owned())
            .chain(added_topics)
            .collect()
    }

    /// The topics that must exist: those that are subscribed to by name, and those of the replies.
    pub(super) fn used_topics(&self) -> BTreeSet<String> {
        let mut topics = self.named_topics();
        for route in &self.routes {
            topics.extend(
                route.reply_types.iter().map(|it| self.bus.prefixed(it.topic).into_owned()),
            );
        }
        topics
    }

    /// Whether a type of the service declares that this topic is a store.
    pub(super) fn needs_store(&self, topic: &str) -> bool {
        let mut types =
            self.routes.iter().flat_map(|it| it.event_type.iter().chain(&it.reply_types));
        types.any(|it| it.is_in_store && self.bus.prefixed(it.topic) == topic)
    }

    pub(super) fn patterns(&self) -> impl Iterator<Item = &String> {
        self.topics.iter().filter(|name| name.contains('*'))
    }

    fn handler_problems(&self) -> Vec<StartProblem> {
        let mut problems = Vec::new();
        if self.routes.is_empty() {
            problems.push(StartProblem::NoHandler);
        } else if self.named_topics().is_empty() && self.topics.is_empty() {
            problems.push(StartProblem::NoTopic);
        }

        let name_of = |route: &Route| route.event_type.map(|it| it.name);
        for (index, route) in self.routes.iter().enumerate() {
            if let Some(first) =
                self.routes[..index].iter().find(|it| name_of(it) == name_of(route))
            {
                problems.push(StartProblem::TwoHandlers {
                    event_type: name_of(route).unwrap_or("AnyEvent"),
                    first: first.signature.name,
                    second: route.signature.name,
                });
            }
        }

        if self.unknown_types.is_some() && self.routes.iter().any(|it| it.event_type.is_none()) {
            let reason = "it has no effect, because the handler of AnyEvent takes every type: \
                          remove one of the two";
            problems.push(invalid_setting("unknown_types", reason));
        }
        problems
    }

    fn state_problems(&self) -> Vec<StartProblem> {
        let mut problems = Vec::new();
        let mut given_states = BTreeSet::new();
        for (state, _) in &self.states {
            let is_new = given_states.insert(state.id);
            if !is_new {
                problems.push(StartProblem::TwoStates { state: state.name });
            }
        }

        let handlers = self.routes.iter().map(|route| &route.signature);
        for function in handlers.chain(self.layers.iter().map(|layer| &layer.signature)) {
            for state in function.states.iter().filter(|state| !given_states.contains(&state.id)) {
                problems
                    .push(StartProblem::MissingState { handler: function.name, state: state.name });
            }
        }
        problems
    }

    fn topic_problems(&self) -> Vec<StartProblem> {
        let mut problems = Vec::new();
        for name in &self.topics {
            if let Err(error) = TopicName::new(&name.replace('*', "x")) {
                let reason = if name.contains('*') {
                    format!("pattern {name:?} matches no valid name; with x for each *, {error}")
                } else {
                    error.to_string()
                };
                problems.push(invalid_setting("topics", reason));
            }
        }

        // The derive checks the topic, but `Event` can also be implemented by hand, and the bus may
        // add a prefix.
        for route in &self.routes {
            let types = route.event_type.iter().chain(&route.reply_types);
            for error in types.filter_map(|it| TopicName::new(&self.bus.prefixed(it.topic)).err()) {
                let handler = route.signature.name;
                let reason = format!("an event of {handler} has no topic: {error}");
                problems.push(invalid_setting("on", reason));
            }
        }

        if let Some(reason) = self.template_error() {
            problems.push(invalid_setting("dead_letters", reason));
        }
        problems
    }

    /// Why the template gives no valid dead-letter topic for one of the named topics.
    fn template_error(&self) -> Option<String> {
        let default = format!("{{topic}}{}", dead_letters::TOPIC_SUFFIX);
        let template = self.dead_letters.as_ref().unwrap_or(&default);
        // An invalid topic is reported as a problem of its own.
        let mut valid_topics =
            self.named_topics().into_iter().filter(|topic| TopicName::new(topic).is_ok());
        valid_topics.find_map(|topic| match dead_letter_topic(template, &topic) {
            Ok(name) => TopicName::new(&name).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        })
    }

    fn queue_problems(&self) -> Vec<StartProblem> {
        let mut problems = Vec::new();
        if self.queue.is_some() {
            if self.group.is_some() {
                problems
                    .push(invalid_setting("group", "the service has a queue: remove one of them"));
            }
            if self.patterns().next().is_some() {
                let reason = "a queue cannot follow a pattern: name each topic, or use a group";
                problems.push(invalid_setting("topics", reason));
            }
        } else {
            let reason = "it applies only to queues: remove it, or call Service::queue";
            if self.lock.is_some() {
                problems.push(invalid_setting("lock", reason));
            }
            if self.types.is_some() {
                problems.push(invalid_setting("types", reason));
            }
        }
        problems
    }

    fn limit_problems(&self) -> Vec<StartProblem> {
        let Self { concurrency, timeout, grace, .. } = self;
        let group = self.reader_name();
        let kind = if self.queue.is_some() { "queue" } else { "group" };

        let mut problems = Vec::new();
        if !(1..=GROUP_NAME_BYTES_MAX).contains(&group.len()) {
            let bytes = group.len();
            let reason =
                format!("the name has {bytes} bytes; it must have 1 to {GROUP_NAME_BYTES_MAX}");
            problems.push(invalid_setting(kind, reason));
        }
        if group == dead_letters::GROUP {
            let reason = format!("{group} is reserved for settling dead letters");
            problems.push(invalid_setting(kind, reason));
        }

        if !(1..=CONCURRENCY_MAX).contains(concurrency) {
            let reason = format!("it is {concurrency}; it must be 1 to {CONCURRENCY_MAX}");
            problems.push(invalid_setting("concurrency", reason));
        }
        if !(TIMEOUT_MIN..=TIMEOUT_MAX).contains(timeout) {
            let reason = format!("it is {timeout:?}; it must be 1 s to 24 h");
            problems.push(invalid_setting("timeout", reason));
        }
        if self.metrics.is_some() && self.health.is_none() {
            problems.push(invalid_setting("metrics", "it needs an address: call Service::health"));
        }
        if *grace > TIMEOUT_MAX {
            let reason = format!("it is {grace:?}; it must be at most 24 h");
            problems.push(invalid_setting("grace", reason));
        }
        problems
    }
}

fn invalid_setting(setting: &'static str, reason: impl Into<String>) -> StartProblem {
    StartProblem::Setting { setting, reason: reason.into() }
}
