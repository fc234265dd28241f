//! A simulated application that handles records with the real consumer of `quipu_client`.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_client::{Assignor, Client, ConsumerBuilder, ConsumerEvent, Error, Message, Rebalance};
use quipu_runtime::Rng;
use quipu_types::ErrorCode;
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::network::Network;
use super::plan::GroupPlan;
use crate::commands::one_in;
use crate::l1::census::Event;

/// How long a member that leaves waits for its handlers.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(2);

/// A member.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) env: ClientEnv,
    pub(super) group: GroupPlan,
    /// The member's name in the trace and in the checker's state. It is not the member
    /// id, which the client chooses.
    pub(super) name: String,
    pub(super) instance: Option<String>,
}

impl Member {
    pub(super) fn count(&self, event: Event, what: std::fmt::Arguments<'_>) {
        self.env.cluster_env.context.count(event, format_args!("member {} {what}", self.name));
    }

    /// Handles records until `leave` is cancelled, or the membership fails.
    pub(super) async fn work(&self, network: &Network, leave: &CancellationToken, mut rng: Rng) {
        let mut consumer = match self.subscription(&network.client().await).join().await {
            Ok(consumer) => consumer,
            Err(error) => return self.failed(&error, error.is_unavailable()),
        };
        self.count(Event::Joined, format_args!("joins as {}", consumer.member_id()));
        self.env.broker_env.checker().joined(&self.name, consumer.member_id());
        let mut handlers = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = leave.cancelled() => break,
                Some(()) = handlers.next() => {}
                item = consumer.next(), if handlers.len() < self.group.concurrency => match item {
                    Some(Ok(message)) => handlers.push(self.handle(message, &mut rng)),
                    Some(Err(error)) => return self.failed(&error, false),
                    None => return,
                },
            }
        }
        self.count(Event::LeftGroup, format_args!("leaves"));
        self.env.broker_env.checker().gone(&self.name);
        // If the shutdown times out, the next owner of the partitions handles the unfinished
        // records.
        let _ = futures::join!(consumer.shutdown(SHUTDOWN_WAIT), handlers.count());
    }

    fn subscription(&self, client: &Client) -> ConsumerBuilder {
        let (group, own, other) = (&self.group, self.clone(), self.clone());
        client
            .subscribe(group.topics.iter().copied())
            .group(group.name)
            .instance(self.instance.clone().unwrap_or_default())
            .assignor(if group.is_range { Assignor::Range } else { Assignor::Uniform })
            .session_timeout(Duration::from_millis(group.session_ms.into()))
            .commit_interval(group.commit_interval)
            .fetch_bytes(2_000)
            .on_rebalance(move |change| own.on_rebalance(&change))
            .on_event(move |event| other.on_event(&event))
    }

    /// Reports `error` as a violation, unless `is_expected` is true or the error is that another
    /// member uses the same instance id.
    fn failed(&self, error: &Error, is_expected: bool) {
        let (context, what) =
            (&self.env.cluster_env.context, format!("member {} fails: {error}", self.name));
        if is_expected || error.code() == Some(ErrorCode::InstanceInUse) {
            context.note(format_args!("{what}"));
        } else {
            context.violated(what);
        }
    }

    fn on_rebalance(&self, change: &Rebalance) {
        let (Rebalance::Assigned(names) | Rebalance::Revoked(names) | Rebalance::Lost(names)) =
            change;
        for name in names {
            let id = self.env.broker_env.partition(&name.topic, name.partition);
            let mut checker = self.env.broker_env.checker();
            match change {
                Rebalance::Assigned(_) => {
                    self.count(Event::Taken, format_args!("is assigned {id}"));
                    checker.assigned(self.group.name, &self.name, id);
                }
                Rebalance::Revoked(_) => {
                    self.count(Event::LetGo, format_args!("has {id} revoked"));
                    let grace = Duration::from_millis(self.group.session_ms.into()) / 2;
                    checker.revoked(&self.name, id, grace);
                }
                Rebalance::Lost(_) => {
                    self.count(Event::Lost, format_args!("has lost {id}"));
                    checker.revoked(&self.name, id, Duration::ZERO);
                }
            }
        }
    }

    fn on_event(&self, event: &ConsumerEvent) {
        let ClientEnv { cluster_env, broker_env, .. } = &self.env;
        let ConsumerEvent::BelowStart { partition, position, log_start } = event else {
            return cluster_env.context.violated(format!("member {} reports {event:?}", self.name));
        };
        let id = broker_env.partition(&partition.topic, partition.partition);
        cluster_env.context.expect(broker_env.checker().skipped(
            self.group.name,
            id,
            *position,
            *log_start,
        ));
    }

    /// Reports the delivery of a message to the checker immediately. Returns a future that
    /// simulates the handler and then acknowledges the message.
    fn handle<'a>(&'a self, message: Message, rng: &mut Rng) -> impl Future<Output = ()> + use<'a> {
        let ClientEnv { cluster_env, broker_env, .. } = &self.env;
        let (id, offset) =
            (broker_env.partition(&message.topic, message.partition), message.offset);
        let by = (self.group.name, self.name.as_str());
        cluster_env.context.expect(broker_env.checker().delivered(by, id, &message));
        let takes = Duration::from_millis(rng.below(self.group.handle_ms));
        let awaits_commit = one_in(rng, 10);
        async move {
            tokio::time::sleep(takes).await;
            broker_env.checker().handled(by, id, offset);
            if !awaits_commit {
                message.ack_later();
            } else if message.ack().await.is_ok()
                && broker_env.checker().position(by.0, id) <= offset
            {
                cluster_env.context.violated(format!(
                    "member {} received an acknowledgement for offset {offset} of {id}, but the \
                     offset is not committed",
                    by.1
                ));
            }
        }
    }
}
