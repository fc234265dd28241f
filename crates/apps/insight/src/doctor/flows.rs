//! Finds instances that wait for an operator, are overdue, or hold retention.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use quipu_client::stream::{Filter as StreamFilter, Holder, Phase};
use quipu_client::{Client, Error, ErrorCode, Result};
use quipu_events::Bus;
use quipu_workflow::{Filter, Flow, FlowState};
use tokio::time::{Instant, timeout_at};

use super::finding::{Finding, Place, Severity};
use super::queues::HELD;
use crate::flows::of_queue;
use crate::queues::Status;
use crate::text::{bytes, counted, quoted};

/// The kind of the finding for a flow whose instances are unknown.
pub const NOT_EXAMINED: &str = "flow-not-examined";
const READS_IN_FLIGHT: usize = 4;
/// Maximum number of instances that a finding names.
const KEYS_MAX: usize = 3;

/// A reason why instances need a person.
struct Trouble {
    kind: &'static str,
    /// `None` for overdue instances, which can have any state.
    state: Option<FlowState>,
    what: &'static str,
    remedy: &'static str,
}

const TROUBLES: [Trouble; 3] = [
    Trouble {
        kind: "flow-compensation-failed",
        state: Some(FlowState::CompensationFailed),
        what: "has a failed compensation",
        remedy: "fix the cause, and then use `quipu flow retry` or `skip`",
    },
    Trouble {
        kind: "flow-paused",
        state: Some(FlowState::Paused),
        what: "is paused",
        remedy: "fix the cause, and then use `quipu flow retry`, `skip` or `undo`",
    },
    Trouble {
        kind: "flow-overdue",
        state: None,
        what: "is overdue",
        remedy: "and start the missing worker; if a task is lost, use `quipu flow retry`",
    },
];

/// The flows of these queues.
pub fn names(queues: &[Status]) -> Vec<&str> {
    let names = queues.iter().filter_map(|it| of_queue(&it.topic, &it.queue));
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// Examines the flows of these queues for at most `timeout`.
pub async fn findings(client: &Client, queues: &[Status], timeout: Duration) -> Vec<Finding> {
    findings_of(client, names(queues), timeout).await
}

/// Examines the named flows for at most `timeout`.
pub async fn findings_of(client: &Client, names: Vec<&str>, timeout: Duration) -> Vec<Finding> {
    let deadline = Instant::now() + timeout;
    let check = async |name: &str| match timeout_at(deadline, Box::pin(examine(client, name))).await
    {
        Ok(Ok(findings)) => findings,
        Ok(Err(error)) => vec![unexamined(name, Some(&error), timeout)],
        Err(_) => vec![unexamined(name, None, timeout)],
    };
    stream::iter(names).map(check).buffered(READS_IN_FLIGHT).concat().await
}

/// Which instances a finding is about: a state, or `overdue`.
pub fn selection(finding: &Finding) -> Option<String> {
    let trouble = TROUBLES.into_iter().find(|it| it.kind == finding.kind)?;
    Some(trouble.state.map_or_else(|| "overdue".to_owned(), |it| it.to_string()))
}

async fn examine(client: &Client, name: &str) -> Result<Vec<Finding>> {
    let flow = Flow::new(&Bus::new(client.clone()), name);
    let open = client.streams().count(flow.store(), &StreamFilter::open()).await?;

    let mut findings = Vec::new();
    if open.of(Phase::Stuck) > 0 || open.overdue() > 0 {
        let counts = flow.count(&Filter { is_unfinished: true, ..Filter::default() }).await?;
        for trouble in TROUBLES {
            let state = trouble.state;
            let count = state.map_or(counts.overdue, |it| counts.of(it));
            if count > 0 {
                let filter = Filter { state, is_overdue: state.is_none(), ..Filter::default() };
                let instances = flow.list(&filter, None, KEYS_MAX).await?.instances;
                let keys = Vec::from_iter(instances.iter().map(|it| it.key.as_str()));
                findings.extend(trouble.finding(name, count, &keys));
            }
        }
    }
    findings.extend(held(name, &open.holders));
    Ok(findings)
}

impl Trouble {
    /// Returns `None` if the instances have continued since they were counted.
    fn finding(&self, flow: &str, count: u64, keys: &[&str]) -> Option<Finding> {
        let id = quoted(&format!("{flow}/{}", keys.first()?));
        let others = if count > keys.len() as u64 { ", …" } else { "" };
        let instances = counted(count, "instance");
        let what = format!("{} in {instances}: {}{others}", self.what, keys.join(", "));
        let advice = format!("see `quipu flow get {id}`, {}", self.remedy);
        let place = Place::Flow(flow.to_owned());
        let finding = Finding::predicate(Severity::Warning, self.kind, place, what, advice);
        Some(Finding { instances: keys.iter().copied().map(str::to_owned).collect(), ..finding })
    }
}

/// Names the instance that holds the most, preferring an urgent one.
fn held(flow: &str, holders: &[Holder]) -> Option<Finding> {
    let worst = holders.iter().max_by_key(|it| (it.is_urgent, it.bytes))?;
    let what = format!(
        "keeps {} beyond its retention, of which instance {} holds {}",
        bytes(holders.iter().map(|it| it.bytes).sum()),
        worst.stream,
        bytes(worst.bytes)
    );
    let advice = format!(
        "see `quipu flow get {}`: the space is freed one retention time after the instance ends",
        quoted(&format!("{flow}/{}", worst.stream))
    );
    let severity = if worst.is_urgent { Severity::Warning } else { Severity::Note };
    let finding = Finding::predicate(severity, HELD, Place::Flow(flow.to_owned()), what, advice);
    Some(Finding { instances: vec![worst.stream.clone()], ..finding })
}

/// The finding for a flow whose instances the caller may not list.
pub fn denied(flow: &str) -> Finding {
    let why = format!("that needs the permission subscribe:flow.{flow}.events");
    unexamined(flow, Some(&Error::local(ErrorCode::Denied, why)), Duration::ZERO)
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
        NOT_EXAMINED,
        Place::Flow(flow.to_owned()),
        format!("has not been checked for stuck and overdue instances: {why}"),
        format!("quipu flow list {flow} --unfinished"),
    )
}

#[cfg(test)]
mod tests {
    use quipu_client::ErrorCode::{DeadlineExceeded, Denied, UnknownFlow};

    use super::*;

    #[test]
    fn a_finding_has_the_exact_count_and_names_some_instances() {
        let [.., overdue] = TROUBLES;
        let finding = overdue.finding("pay", 900, &["a b", "c"]).unwrap();
        assert_eq!(finding.what, "is overdue in 900 instances: a b, c, …");
        assert!(finding.advice.contains("quipu flow get 'pay/a b'"));
        assert_eq!(selection(&finding).as_deref(), Some("overdue"));
        assert_eq!(overdue.finding("pay", 1, &[]), None);
    }

    #[test]
    fn the_instance_that_holds_retention_is_named() {
        let holder = |stream: &str, bytes, is_urgent| Holder {
            partition: 0,
            stream: stream.to_owned(),
            bytes,
            is_urgent,
        };
        let finding = held("pay", &[holder("a", 20, false), holder("b", 10, true)]).unwrap();
        assert_eq!(finding.what, "keeps 30 B beyond its retention, of which instance b holds 10 B");
        assert_eq!(finding.severity, Severity::Warning);
        assert_eq!(held("pay", &[holder("a", 20, false)]).unwrap().severity, Severity::Note);
        assert_eq!(held("pay", &[]), None);
    }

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
