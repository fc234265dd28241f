//! Samples the resources that each node uses, and reports whether their use levels off.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quipu_testkit::until;
use quipu_types::TopicName;
use tokio::time::Instant;

use super::trend::{Resource, Sample, Trend};
use crate::cluster::{Node, Servers};
use crate::nemesis::Remarks;

/// The least time between two samples of a node.
const INTERVAL: Duration = Duration::from_secs(5);
/// A shorter run ends while the journals still grow, so its trends are only reported.
const JUDGED_TIME_MIN: Duration = Duration::from_secs(30 * 60);
/// Timeout for the nodes to create the audit topic, which they do for their first record.
const AUDIT_WAIT: Duration = Duration::from_secs(30);

/// The samples of a run.
#[derive(Debug)]
pub(crate) struct Usage {
    /// How long load and faults last.
    pub(crate) time: Duration,
    /// The audit topic keeps every administrative call for 400 days, so it is not measured.
    audit_topic_id: String,
    began: Instant,
    due: Instant,
    series: BTreeMap<(u64, Resource), Vec<Sample>>,
    csv: File,
}

impl Usage {
    /// Starts the clock, and creates `usage.csv` in the run's directory.
    pub(crate) async fn start(servers: Servers, dir: &Path, time: Duration) -> Result<Self> {
        let audit_topic_id = until("the audit topic", AUDIT_WAIT, || async {
            let client = servers.connect().await?;
            Ok(client.admin().describe_topic(TopicName::AUDIT).await?.topic_id)
        });
        let audit_topic_id = Box::pin(audit_topic_id).await?;

        let mut csv = File::create(dir.join("usage.csv"))?;
        writeln!(csv, "second,node,resource,value")?;
        let began = Instant::now();
        Ok(Self { time, audit_topic_id, began, due: began, series: BTreeMap::new(), csv })
    }

    /// Samples all nodes, unless the last samples are recent.
    pub(crate) fn sample(&mut self, nodes: &[Node]) -> Result<()> {
        if Instant::now() < self.due {
            return Ok(());
        }
        let at = self.began.elapsed();
        for node in nodes {
            for resource in Resource::ALL {
                let series = self.series.entry((node.id(), resource)).or_default();
                // The node may be down, or may delete a file while it is measured.
                let Ok(value) = measure(node, resource, &self.audit_topic_id) else { continue };
                series.push(Sample { at, value });
                writeln!(self.csv, "{},{},{},{value}", at.as_secs(), node.id(), resource.name())?;
            }
        }
        self.due = Instant::now() + INTERVAL;
        Ok(())
    }

    /// Reports the trend of each resource on each node.
    pub(crate) fn judge(&self, remarks: &mut Remarks) {
        let mut failures = Vec::new();
        for (&(node, resource), samples) in &self.series {
            let subject = format!("{} of node {node}", resource.name());
            let Some(trend) = Trend::of(resource, samples, self.time) else {
                failures.push(format!("{subject} has too few samples"));
                continue;
            };

            let Trend { earlier, later, limit } = trend;
            let summary =
                format!("{subject} went from {earlier} to {later}, with a limit of {limit}");
            if !trend.is_level() {
                failures.push(summary.clone());
            }
            remarks.measurements.push(summary);
        }

        if self.time >= JUDGED_TIME_MIN {
            remarks.deaths.extend(failures);
        } else {
            remarks.measurements.push("the run is too short to judge the trends".to_owned());
        }
    }
}

fn measure(node: &Node, resource: Resource, audit_topic_id: &str) -> Result<u64> {
    match resource {
        Resource::Memory => node.resident_memory(),
        Resource::Files => node.open_files_but_segments(),
        Resource::Disk => node.disk().taken_without(audit_topic_id),
    }
}
