//! Finds instances that wait for an operator. Tasks that wait for a worker are findings of queues.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use quipu_client::{Client, Error};
use quipu_events::Bus;
use quipu_types::named;
use quipu_workflow::{Filter, Flow, FlowState, Listing};
use tokio::time::{Instant, timeout_at};

use super::finding::{Finding, Place, Severity};
use crate::flows::of_queue;
use crate::queues::Status;

const READS_IN_FLIGHT: usize = 4;

/// Examines the flows of these queues, and reads their histories for at most `timeout`.
pub async fn findings(client: &Client, queues: &[Status], timeout: Duration) -> Vec<Finding> {
    // A failed compensation always has a pending timer, which repeats its alert. So only flows
    // whose timer queue may have records need to be read.
    let names: BTreeSet<&str> = queues
        .iter()
        .filter(|queue| queue.queue.ends_with(".timer"))
        .filter(|queue| queue.total.may_have_records() || !queue.unavailable.is_empty())
        .filter_map(|queue| of_queue(&queue.topic, &queue.queue))
        .collect();

    let bus = Bus::new(client.clone());
    let deadline = Instant::now() + timeout;
    let examine = async |name: &str| {
        let state = Some(FlowState::CompensationFailed);
        let filter = Filter { is_unfinished: true, state, ..Filter::default() };
        match timeout_at(deadline, Box::pin(Flow::new(&bus, name).list(filter))).await {
            Ok(Ok(listing)) => failed_compensations(name, &listing),
            Ok(Err(error)) => Some(unexamined(name, Some(&error), timeout)),
            Err(_) => Some(unexamined(name, None, timeout)),
        }
    };

    let findings = stream::iter(names).map(examine).buffered(READS_IN_FLIGHT);
    findings.filter_map(std::future::ready).collect().await
}

fn failed_compensations(flow: &str, listing: &Listing) -> Option<Finding> {
    if listing.instances.is_empty() {
        return None;
    }

    let keys = Vec::from_iter(listing.instances.iter().map(|it| &it.key));
    let others = if listing.is_truncated { ", at least" } else { "" };
    let what = format!("has a failed compensation in {}{others}", named("instance", &keys));
    let advice = format!(
        "see `quipu flow get {flow}/KEY`, fix the cause, and then use `quipu flow retry` or `skip`"
    );
    let place = Place::Flow(flow.to_owned());
    Some(Finding::predicate(Severity::Warning, "flow-compensation-failed", place, what, advice))
}

/// The finding for a flow that could not be checked. `error` is the cause, or `None` if reading the
/// flow took longer than `timeout`.
fn unexamined(flow: &str, error: Option<&Error>, timeout: Duration) -> Finding {
    // It is no fault of the cluster that the caller may not read a flow, or that it was deleted.
    let is_harmless = error.is_some_and(|it| it.is_denied() || it.is_not_found());
    let why = match error {
        Some(error) => error.to_string(),
        None => format!("reading it takes more than {timeout:?}"),
    };
    Finding::predicate(
        if is_harmless { Severity::Note } else { Severity::Warning },
        "flow-not-examined",
        Place::Flow(flow.to_owned()),
        format!("has not been checked for failed compensations: {why}"),
        format!("quipu flow list {flow} --state compensation_failed"),
    )
}

#[cfg(test)]
mod tests {
    use quipu_client::ErrorCode::{DeadlineExceeded, Denied, UnknownFlow};

    use super::*;

    #[test]
    fn a_search_that_times_out_or_fails_is_not_healthy() {
        for (code, severity) in [
            (None, Severity::Warning),
            (Some(DeadlineExceeded), Severity::Warning),
            (Some(Denied), Severity::Note),
            (Some(UnknownFlow), Severity::Note),
        ] {
            let error = code.map(|it| Error::local(it, String::new()));
            assert_eq!(unexamined("f", error.as_ref(), Duration::ZERO).severity, severity);
        }
    }
}
