//! Every admission ends, although workers and nodes are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quipu_events::Bus;
use quipu_examples::admission::Admission;
use quipu_testkit::{Cluster, until};
use quipu_workflow::{Filter, Flow, FlowState};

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
async fn ten_thousand_instances_end_although_all_nodes_and_workers_are_killed() -> Result<()> {
    const COUNT: usize = 10_000;
    let mut cluster = Cluster::start().await?;
    let (flow, url, begun) = (&apply(&cluster).await?, cluster.url(), Instant::now());
    let mut workers =
        [Program::start(&url, "admission_worker")?, Program::start(&url, "admission_worker")?];
    let is_closed = |patient: &str| patient.ends_with('0');
    let starts = stream::iter(0..COUNT).map(|number| {
        until("a start", WAIT, move || async move {
            let patient_id = format!("P-{number}");
            let ward_id = if is_closed(&patient_id) { "closed" } else { "ward-3" }.to_owned();
            let admission = Admission { patient_id, ward_id };
            Ok(flow.start(&admission).key(&admission.patient_id).await.map(drop)?)
        })
    });
    let faults = async {
        reach(&workers, COUNT / 4).await?;
        cluster.kill_all()?;
        for worker in &mut workers {
            worker.kill().await?;
        }
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        workers.iter_mut().try_for_each(Program::start_again)?;
        // This time the workers hold their results through the outage.
        reach(&workers, COUNT * 2).await?;
        cluster.kill_all()?;
        cluster.start_all()?;
        reach(&workers, COUNT * 4).await
    };
    tokio::try_join!(starts.buffer_unordered(64).try_collect::<()>(), faults)?;
    until("the end of all instances", WAIT * 2, async || {
        let open = flow.list(Filter { is_unfinished: true, ..Filter::default() }).await?.instances;
        ensure!(open.is_empty(), "{:?}", flow.get(&open[0].id).await);
        Ok(())
    })
    .await?;
    println!("{COUNT} instances took {:?}", begun.elapsed());
    let instances = flow.list(Filter { limit: COUNT, ..Filter::default() }).await?.instances;
    assert_eq!(instances.len(), COUNT);
    let output = workers[0].output()? + &workers[1].output()?;
    let effects = effects(&output);
    for it in instances {
        let (state, actions) = if is_closed(&it.key) {
            (FlowState::Compensated, UNDONE)
        } else {
            (FlowState::Completed, DONE)
        };
        let actual = &effects[&*it.key];
        assert_eq!(it.state, state, "{:#?}", flow.get(&it.id).await);
        assert_eq!(BTreeSet::from_iter(actual.clone()), actions.split(' ').collect(), "{it:?}");
        // Only a compensation can have a second key, after a late result.
        assert!(is_closed(&it.key) || actual.len() == 4, "{it:?}: {actual:?}");
    }
    Ok(())
}

/// Waits until the workers have made this many calls, for as long as they make progress.
async fn reach(workers: &[Program; 2], wanted: usize) -> Result<()> {
    let mut calls = 0;
    while calls < wanted {
        calls = until("further calls", WAIT, async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let outputs = [workers[0].output()?, workers[1].output()?];
            let count = outputs.iter().map(|it| it.lines().count()).sum();
            ensure!(count > calls, "{count}: {:?}", outputs.each_ref().map(|it| it.lines().last()));
            Ok(count)
        })
        .await?;
    }
    Ok(())
}
