//! `quipu metrics`: the reference of the metrics of nodes and clients.

use std::collections::BTreeMap;

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    with_local_recorder,
};
use parking_lot::Mutex;

use quipu_cli::output;

use crate::canary;

/// Prints the page.
pub(crate) fn run() -> anyhow::Result<()> {
    output::lines("# Metrics\n")?;
    output::lines(
        "Every node serves `/metrics` on `listeners.metrics`. Times are in seconds and sizes in \
         bytes. Each description lists the labels after *by*. Histograms have `_bucket`, `_sum` \
         and `_count`. Counters start at 0; those with labels appear as soon as the labelled \
         object exists. The series of a deleted topic or group are removed.\n",
    )?;

    output::lines("## Nodes\n")?;
    table(|| {
        quipu_server::telemetry::describe();
        canary::describe_metrics();
    })?;

    output::lines("\n## Services that link the client crate\n")?;
    output::lines(
        "These metrics go to the recorder of the `metrics` crate that the service installs. Every \
         series, except those of flows, has the label `service`, \
         with the name that the client was built with.\n",
    )?;
    table(|| {
        quipu_client::describe_metrics();
        quipu_worker::describe_metrics();
        quipu_workflow::describe_metrics();
        quipu_workflow::rules::describe_metrics();
        quipu_cli::sink::describe_metrics();
    })
}

fn table(describe: fn()) -> anyhow::Result<()> {
    let described = Described::default();
    with_local_recorder(&described, describe);
    output::lines("| Metric | Kind | Meaning |\n|---|---|---|")?;
    let metrics = described.0.into_inner();
    for (name, (kind, about)) in metrics {
        output::lines(&format!("| `{name}` | {kind} | {about} |"))?;
    }
    Ok(())
}

/// A recorder that keeps the descriptions of metrics and discards their values.
#[derive(Default)]
struct Described(Mutex<BTreeMap<String, (&'static str, String)>>);

impl Described {
    fn keep(&self, kind: &'static str, name: &KeyName, about: &SharedString) {
        let mut all = self.0.lock();
        all.insert(name.as_str().to_owned(), (kind, about.to_string()));
    }
}

impl Recorder for Described {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, about: SharedString) {
        self.keep("counter", &name, &about);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, about: SharedString) {
        self.keep("gauge", &name, &about);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, about: SharedString) {
        self.keep("histogram", &name, &about);
    }

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
