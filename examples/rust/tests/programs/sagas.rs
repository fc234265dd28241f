//! Every admission ends, although workers and nodes are killed, and a subscription is repaired.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use quipu_events::Bus;
use quipu_testkit::Cluster;
use quipu_workflow::{Flow, FlowState, Verb};
use tokio::time::timeout;

use crate::WAIT;
use crate::program::Program;

const DONE: &str = "check_beds create_admission assign_bed notify_ward_staff";
const UNDONE: &str = "check_beds create_admission unassign_bed cancel_admission release_bed_hold";

async fn apply(cluster: &Cluster) -> Result<Flow> {
    let flow = Flow::new(&Bus::new(cluster.client().await?), "patient-admission");
    flow.apply(include_str!("../../../healthcare/admission.yaml")).await?;
    Ok(flow)
}

/// The actions for each patient, as a target sees them that drops repeated keys.
fn effects(output: &str) -> BTreeMap<&str, Vec<&str>> {
    let (mut seen, mut effects) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for mut words in output.lines().filter(|it| seen.insert(*it)).map(|it| it.split(' ')) {
        effects.entry(words.next().unwrap_or_default()).or_default().extend(words.next());
    }
    effects
}

#[tokio::test]
async fn an_admission_continues_after_its_worker_and_its_leader_are_killed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (flow, url) = (apply(&cluster).await?, cluster.url());
    let store = cluster.client().await?.admin().describe_topic(flow.store()).await?;
    let leader = store.partitions[quipu_client::partition_for_key(b"P-1", 12) as usize].leader;
    let mut worker = Program::start(&url, "admission_worker")?;
    let admitted = Program::start(&url, "admit north P-1 ward-3")?;
    let rejected = Program::start(&url, "admit north P-2 closed")?;
    worker.prints("P-1 create_admission").await?;
    worker.kill().await?;
    cluster.node(leader.expect("the store is ready")).kill()?;
    worker.start_again()?;
    admitted.prints("Workflow state: COMPLETED").await?;
    rejected.prints("Workflow state: COMPENSATED").await?;
    worker.terminate().await?;
    let output = worker.output()?;
    assert_eq!(["P-1", "P-2"].map(|it| effects(&output)[it].join(" ")), [DONE, UNDONE]);
    Ok(())
}

#[tokio::test]
async fn a_subscription_continues_after_an_operator_has_repaired_its_payment() -> Result<()> {
    let cluster = Cluster::start().await?;
    let flow = Flow::new(&Bus::new(cluster.client().await?), "subscription");
    flow.apply(include_str!("../../subscription.yaml")).await?;
    let mut worker = Program::start(&cluster.url(), "subscription")?;

    let month = [("customer", "C-7"), ("card", "expired"), ("due", "2020-01-15T09:00:00Z")];
    let id = flow.start(&BTreeMap::from(month)).await?;
    assert_eq!(timeout(WAIT, flow.finished(&id)).await??.state, FlowState::Paused);

    flow.send(&id, Verb::Skip { output: Some("transfer-88".into()) }, None).await?;
    worker.prints("paid with transfer-88; next is subscription/C-7.2020-02-15").await?;
    worker.prints("reminded C-7 of 2020-02-15").await?;
    worker.terminate().await
}
