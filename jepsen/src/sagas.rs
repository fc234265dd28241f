//! Starters and workers of a flow with a pivot. They run as processes of `chaos-service`.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, ErrorCode};
use quipu_events::Bus;
use quipu_runtime::Rng;
use quipu_workflow::{Filter, Flow, FlowState, Nack, Task, Verb};
use tokio::time::sleep;

use crate::history::{Note, SagaAction, SagaStep};
use crate::patience::Patience;
use crate::queues::{LOCK, Log};

/// The service that starts and cancels instances.
pub const STARTER: &str = "starts";
/// The service that runs their actions, and retries those that are stuck.
pub const WORKER: &str = "works";

const DEFINITION: &str = "
flow: order
steps:
  - {id: stock, action: reserve, compensation: release, attempts: 2, pauses: [100ms, 1s]}
  - {id: card, action: charge, compensation: refund, attempts: 1, on_failure: pause}
  - {id: parcel, action: ship, pivot: true, attempts: 2, pauses: [100ms, 1s]}
  - {id: mail, action: notify, attempts: 1}
";
/// The pause between two starts, and between two rounds of retries.
const PACE: Duration = Duration::from_millis(400);
/// How long an action takes, so that cancels and kills meet open tasks.
const WORK: Duration = Duration::from_millis(50);
/// The longest time between a start and its cancel: about as long as an instance runs.
const CANCEL_AFTER_MS_MAX: u64 = 400;
const PAGE: usize = 100;

fn flow(client: &Client) -> Flow {
    Flow::new(&Bus::new(client.clone()), "order")
}

/// Applies the flow, with locks that expire soon after a worker is killed.
pub(crate) async fn create(client: &Client, patience: Patience) -> Result<()> {
    let flow = flow(client);
    flow.apply(DEFINITION).await?;

    let lock = format!("{}s", LOCK.with(patience).as_secs());
    let settings = BTreeMap::from([("lock".to_owned(), lock)]);
    for queue in client.queues().list(Some(flow.store()), None).await? {
        client.queues().alter(flow.store(), &queue.name, settings.clone()).await?;
    }
    Ok(())
}

/// Starts instances with the numbers from `first` on, and cancels one in three.
///
/// # Errors
/// The first failure, after which the process is restarted.
pub async fn start(client: &Client, first: u64, log: Log) -> Result<()> {
    let flow = flow(client);
    let mut rng = Rng::from_entropy();
    for instance in first.. {
        let id = flow.start(&instance).key(instance.to_string()).await?;
        log(&Note::Saga { instance, step: SagaStep::Started })?;

        if rng.below(3) == 0 {
            sleep(Duration::from_millis(rng.below(CANCEL_AFTER_MS_MAX))).await;
            match flow.cancel(&id).await {
                Ok(_) => log(&Note::Saga { instance, step: SagaStep::Cancelled })?,
                Err(error) => ensure!(error.code() == Some(ErrorCode::WrongFlowState), "{error}"),
            }
        }
        sleep(PACE).await;
    }
    Ok(())
}

/// Runs all actions, and acts as an operator.
///
/// # Errors
/// The first failure, after which the process is restarted.
pub async fn work(client: &Client, log: Log) -> Result<()> {
    let flow = flow(client);
    // Fails until the flow is applied.
    flow.definition().await?;

    let mut worker = flow.worker();
    for name in flow.actions().await? {
        let action: SagaAction = serde_json::from_value(name.as_str().into())?;
        worker = worker.action(&name, move |task: Task<u64>| act(action, task, log));
    }
    tokio::select! {
        result = Box::pin(worker.run_until(pending::<()>())) => Ok(result?),
        result = Box::pin(retry_stuck(&flow, log)) => result,
    }
}

/// One call in four fails: it is rejected, or has an unknown outcome with or without its effect.
async fn act(action: SagaAction, task: Task<u64>, log: Log) -> Result<(), Nack> {
    let draw = Rng::from_entropy().below(12);
    sleep(WORK).await;
    match draw {
        0 => return Err(Nack::dead_letter("the target refuses")),
        1 => return Err("the request was lost".into()),
        _ => {}
    }

    let step = SagaStep::Effect { action, key: task.effect_key };
    log(&Note::Saga { instance: task.input, step })?;
    if draw == 2 { Err("the response was lost".into()) } else { Ok(()) }
}

async fn retry_stuck(flow: &Flow, log: Log) -> Result<()> {
    loop {
        sleep(PACE).await;
        for state in [FlowState::Paused, FlowState::CompensationFailed] {
            let filter = Filter { state: Some(state), ..Filter::default() };
            for sent in flow.send_all(&filter, &Verb::Retry, None, None, PAGE).await?.sent {
                let instance = sent.id.trim_start_matches("order/").parse()?;
                log(&Note::Saga { instance, step: SagaStep::Retried })?;
            }
        }
    }
}

pub(crate) async fn check_finished(client: &Client) -> Result<()> {
    let counts = flow(client).count(&Filter { is_unfinished: true, ..Filter::default() }).await?;
    ensure!(counts.total == 0, "{counts:?}");
    Ok(())
}

/// The state of every instance.
pub(crate) async fn listed(client: &Client) -> Result<Vec<Note>> {
    let flow = flow(client);
    let mut notes = Vec::new();
    let mut cursor = None::<String>;
    loop {
        let page = flow.list(&Filter::default(), cursor.as_deref(), PAGE).await?;
        for summary in page.instances {
            let step = SagaStep::Listed { state: summary.state.to_string() };
            notes.push(Note::Saga { instance: summary.key.parse()?, step });
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(notes);
        }
    }
}
