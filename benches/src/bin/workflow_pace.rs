//! The client of `benches/workflows.py`: `workflow_pace MODE COUNT`.
//!
//! `step`, `separate-step` and `load` print the mean time in milliseconds, and the other modes a
//! rate per second.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quipu_client::stream::Expected;
use quipu_client::{NewRecord, NewTopic};
use quipu_events::{Aggregate, Bus, Event, Fold, Nack, State, add_envelope};
use quipu_workflow::{Flow, FlowState, Running, Task};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

const RECORD_BYTES: usize = 256;
const CONCURRENCY: usize = 256;
const STEPS: u32 = 5;
const EVENTS: usize = 10;

#[derive(Clone, Event, Serialize, Deserialize)]
#[event(topic = "counters")]
struct Counted {}

#[derive(Default, Serialize, Deserialize)]
struct Counter(usize);

impl Aggregate for Counter {
    const STORE: &str = "counters";
    const SNAPSHOT: &str = "Counter.1";

    fn fold(on: Fold<Self>) -> Fold<Self> {
        on.event(|it, _: Counted| it.0 += 1)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let [_, mode, count] = &Vec::from_iter(std::env::args())[..] else {
        bail!("usage: workflow_pace append|produce|aggregates|load|[separate-]step[s] COUNT");
    };
    let (bus, count) = (Bus::from_env("bench").await?, count.parse()?);
    let counters = bus.aggregates::<Counter>();
    let create = async |id: u32| {
        counters.append(&id.to_string(), Expected::NoStream, vec![Counted {}; EVENTS]).await?;
        Ok(())
    };
    let load = async |id: u32| {
        ensure!(counters.load(&id.to_string()).await?.state.0 == EVENTS, "{id} is incomplete");
        Ok(())
    };
    let figure = match mode.as_str() {
        "append" => write(&bus, NewTopic::store(Counter::STORE), Counter::STORE, count).await?,
        "produce" => write(&bus, NewTopic::new("plain"), "plain", count).await?,
        "aggregates" => rate(count, 1, create).await?,
        "load" => {
            load(0).await?;
            1e3 / rate(count, 1, load).await?
        }
        "steps" => steps(&bus, Workers::One, 1, count).await?,
        "step" => 1e3 / steps(&bus, Workers::One, count, 1).await?,
        "separate-steps" => steps(&bus, Workers::PerAction, 1, count).await?,
        "separate-step" => 1e3 / steps(&bus, Workers::PerAction, count, 1).await?,
        _ => bail!("unknown mode {mode:?}"),
    };
    Ok(writeln!(std::io::stdout(), "{figure}")?)
}

/// Calls per second.
async fn rate(
    count: u32,
    concurrency: usize,
    call: impl AsyncFn(u32) -> Result<()>,
) -> Result<f64> {
    let started = Instant::now();
    stream::iter(0..count).map(Ok).try_for_each_concurrent(concurrency, |it| call(it)).await?;
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

/// On a store, each `publish` is an append to a new stream.
async fn write(bus: &Bus, topic: NewTopic, name: &str, count: u32) -> Result<f64> {
    quipu_client::framework::create_missing(bus.client(), topic.partitions(12)).await?;
    let (producer, run) = (bus.client().default_producer()?, std::process::id());
    let publish = async |number: u32| {
        let record = NewRecord::new(name, vec![b'x'; RECORD_BYTES]).key(format!("{run}-{number}"));
        producer.publish(add_envelope(record, "bench", "Written")?).await?;
        Ok(())
    };
    // New partitions and connections are not ready immediately.
    rate(100, CONCURRENCY, &publish).await?;
    rate(count, CONCURRENCY, &publish).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Workers {
    /// All steps have one action, whose worker shares the starter's client.
    One,
    /// Each step has its own action, and a worker that shares no client or cache with another.
    PerAction,
}

async fn work(_: Task<u32>, State(done): State<Arc<Semaphore>>) -> Result<(), Nack> {
    done.add_permits(1);
    Ok(())
}

/// Applies the flow, and starts its workers.
async fn deploy(flow: &Flow, workers: Workers, done: &Arc<Semaphore>) -> Result<Vec<Running>> {
    let action = |step: u32| format!("work{}", if workers == Workers::One { 0 } else { step });
    let steps: String =
        (0..STEPS).map(|it| format!("- {{id: s{it}, action: {}}}\n", action(it))).collect();
    flow.apply(&format!("flow: bench\nsteps:\n{steps}")).await?;

    let start = |flow: &Flow, step: u32| {
        let worker = flow.worker().state(Arc::clone(done)).concurrency(CONCURRENCY);
        worker.action(&action(step), work).start()
    };
    if workers == Workers::One {
        return Ok(vec![start(flow, 0)]);
    }
    let mut running = Vec::new();
    for step in 0..STEPS {
        let bus = Bus::from_env("bench").await?;
        running.push(start(&Flow::new(&bus, "bench"), step));
    }
    Ok(running)
}

/// Steps per second, from the first start to the last action. Each wave waits for the previous one.
async fn steps(bus: &Bus, workers: Workers, waves: u32, instances: u32) -> Result<f64> {
    let flow = Flow::new(bus, "bench");
    let done = Arc::new(Semaphore::new(0));
    let running = Box::pin(deploy(&flow, workers, &done)).await?;
    let key = |number: u32| format!("{}-{number}", std::process::id());
    let run = async |first: u32, count: u32| {
        let start = async |it: u32| Ok(flow.start(&it).key(key(first + it)).await.map(drop)?);
        rate(count, CONCURRENCY, start).await?;
        done.acquire_many(count * STEPS).await?.forget();
        Ok(())
    };
    // Until the worker polls every partition.
    run(waves * instances, 50).await?;
    let waves_per_second =
        rate(waves, 1, async |wave| run(wave * instances, instances).await).await?;
    let verify = async |number| {
        let instance = flow.finished(&key(number)).await?;
        ensure!(instance.state == FlowState::Completed, "{instance:?}");
        Ok(())
    };
    rate(waves * instances, CONCURRENCY, verify).await?;
    for worker in running {
        worker.stop().await?;
    }
    ensure!(done.available_permits() == 0, "some actions ran twice, so the rate is too high");
    Ok(waves_per_second * f64::from(instances * STEPS))
}
