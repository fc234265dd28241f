//! Finds instances that wait for an operator. Tasks that wait for a worker are findings of queues.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use quipu_client::Client;
use quipu_events::Bus;
use quipu_workflow::{Filter, Flow, FlowState, Listing};
use tokio::time::{Instant, timeout_at};

use super::finding::{Finding, Severity, named};
use crate::flows::of_queue;
use crate::queues::Status;

const READS_IN_FLIGHT: usize = 4;

/// Examines the flows of these queues, and reads their histories for at most `time`.
pub async fn findings(client: &Client, queues: &[Status], time: Duration) -> Vec<Finding> {
    // A failed compensation always has a timer, which repeats its alert.
    let timers = queues.iter().filter(|it| it.queue.ends_with(".timer"));
    let set = timers.filter(|it| it.total.unsettled > 0 || !it.unavailable.is_empty());
    let names = BTreeSet::from_iter(set.filter_map(|it| of_queue(&it.topic, &it.queue)));
    let (bus, deadline) = (Bus::new(client.clone()), Instant::now() + time);
    let examine = async |name: &str| {
        let state = Some(FlowState::CompensationFailed);
        let filter = Filter { is_unfinished: true, state, ..Filter::default() };
        match timeout_at(deadline, Box::pin(Flow::new(&bus, name).list(filter))).await {
            Ok(Ok(listing)) => failed(name, &listing),
            Ok(Err(error)) => Some(unexamined(name, &error.to_string())),
            Err(_) => Some(unexamined(name, &format!("reading it takes more than {time:?}"))),
        }
    };
    let found = stream::iter(names).map(examine).buffered(READS_IN_FLIGHT);
    found.filter_map(std::future::ready).collect().await
}

fn failed(flow: &str, listing: &Listing) -> Option<Finding> {
    let keys = Vec::from_iter(listing.instances.iter().map(|it| &it.key));
    let others = if listing.is_truncated { ", at least" } else { "" };
    let what = format!("has a failed compensation in {}{others}", named("instance", &keys));
    let advice = format!(
        "see `quipu flow get {flow}/KEY`, fix the cause, and then use `quipu flow retry` or `skip`"
    );
    let place = format!("flow {flow}");
    (!keys.is_empty())
        .then(|| Finding::new(Severity::Warning, "flow-compensation-failed", place, what, advice))
}

fn unexamined(flow: &str, why: &str) -> Finding {
    Finding::new(
        Severity::Note,
        "flow-not-examined",
        format!("flow {flow}"),
        format!("has not been checked for failed compensations: {why}"),
        format!("quipu flow list {flow} --state compensation_failed"),
    )
}
