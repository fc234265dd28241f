//! Workers that crash or pause between any two of their steps, while an operator cancels.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use quipu_client::NewTopic;
use quipu_runtime::{Seeds, seeds};

use super::*;
use crate::history::History;

/// One queue serves all tasks, so that a seed determines the order of deliveries.
const FLOW: &str = "flow: f
steps:
- {id: a, action: x, compensation: {action: x, attempts: 2}, attempts: 2}
- id: both
  parallel:
  - {id: b, action: x, compensation: {action: x, attempts: 2}, attempts: 2}
  - {id: c, action: x, compensation: {action: x, attempts: 1}, attempts: 1}";

/// The last thing that a worker has done with its record.
enum Stage {
    Received,
    Read(History, u64),
    /// With the time of its effect, if a step had one.
    Ran(History, u64, Outcome, Option<(String, u32)>),
    Stored,
}

#[derive(Default)]
struct World {
    random: DefaultHasher,
    time: u32,
    /// The latest lock of each offset.
    locks: BTreeMap<u64, u64>,
    /// The effects that must be undone: their step and their time.
    effects: Vec<(String, u32)>,
    undone_at: BTreeMap<String, u32>,
}

impl World {
    fn below(&mut self, limit: usize) -> usize {
        self.time.hash(&mut self.random);
        usize::try_from(self.random.finish() % limit as u64).unwrap()
    }

    async fn step(&mut self, flow: &Flow, locked: &Locked, stage: Stage) -> Result<Option<Stage>> {
        Ok(Some(match stage {
            Stage::Received => {
                let begun = flow.begin(&locked.record, locked.deliveries).await?;
                begun.map_or(Stage::Stored, |(history, task)| Stage::Read(history, task))
            }
            Stage::Read(history, revision) => {
                let (task, error) = (flow.task(&history, revision, ()), String::new());
                let (outcome, has_effect) = match self.below(8) {
                    0 => (Outcome::Failed { error, is_final: false }, false),
                    1 => (Outcome::Unknown { error, is_final: false }, self.below(2) == 0),
                    _ => (Outcome::Succeeded(Value::Null), true),
                };
                let mut effect = has_effect.then_some((task.step, self.time));
                self.undone_at.extend(effect.take_if(|_| task.undo.is_some()));
                let has_lock = self.locks[&locked.receipt.offset] == locked.receipt.lock;
                self.effects.extend(effect.take_if(|_| has_lock));
                Stage::Ran(history, revision, outcome, effect)
            }
            Stage::Ran(mut history, revision, outcome, effect) => {
                flow.conclude(&mut history, revision, &outcome, Some(Duration::ZERO)).await?;
                self.effects.extend(effect);
                Stage::Stored
            }
            Stage::Stored => {
                flow.client().queues().settle_one(locked.receipt.ack()).await?;
                return Ok(None);
            }
        }))
    }
}

/// Runs one instance until no task is left, and returns its state.
async fn run(flow: &Flow, seed: u64) -> Result<FlowState> {
    let (mut world, mut workers) = (World::default(), Vec::new());
    seed.hash(&mut world.random);
    let id = flow.start(&()).await?;
    let mut receiver =
        flow.client().queues().receiver([(flow.store().to_owned(), flow.queue("x"))]);
    loop {
        world.time += 1;
        assert!(world.time < 5_000, "seed {seed} does not end");
        let (choice, index) = (world.below(40), world.below(workers.len().max(1)));
        if workers.is_empty() || choice < 8 {
            // While this waits, the locks of the other workers expire.
            let wait = if workers.is_empty() || choice < 3 { DAY / 1_000 } else { Duration::ZERO };
            for locked in receiver.receive(1, wait).await? {
                world.locks.insert(locked.receipt.offset, locked.receipt.lock);
                workers.push((locked, Stage::Received));
            }
            if workers.is_empty() && flow.retry(&id).await.is_err() {
                break;
            }
        } else if choice == 8 {
            drop(flow.cancel(&id).await);
        } else if choice < 11 {
            workers.remove(index);
        } else if index > 0 || workers.len() == 1 || choice < 15 {
            // The oldest worker is slow, so that others overtake it.
            let (locked, stage) = workers.remove(index);
            if let Some(stage) = Box::pin(world.step(flow, &locked, stage)).await? {
                workers.insert(index, (locked, stage));
            }
        }
    }
    let instance = flow.get(&id).await?;
    let is_right = if instance.state == Completed {
        let has_effect = |id| world.effects.iter().any(|(step, _)| step == id);
        world.undone_at.is_empty() && ["a", "b", "c"].into_iter().all(has_effect)
    } else {
        let mut effects = world.effects.iter();
        instance.state == Compensated
            && effects.all(|(step, at)| world.undone_at.get(step) > Some(at))
    };
    assert!(is_right, "seed {seed}: {:?} {:?} {instance:#?}", world.effects, world.undone_at);
    Ok(instance.state)
}

#[tokio::test(start_paused = true)]
async fn every_instance_ends_and_an_undo_follows_every_effect() -> Result<()> {
    let flow = Flow::new(&Bus::memory("test"), "f");
    flow.client().admin().create_topic(NewTopic::store(flow.store()).partitions(1)).await?;
    flow.apply(FLOW).await?;

    let is_covered = |completed: u64, compensated: u64, seeds: &Seeds| {
        completed >= seeds.scaled(20) && compensated > seeds.scaled(50)
    };
    let mut completed = 0;
    let mut compensated = 0;
    let mut seeds = seeds(0..200);
    while let Some(seed) = seeds.next_until(is_covered(completed, compensated, &seeds)) {
        if Box::pin(run(&flow, seed)).await? == Completed {
            completed += 1;
        } else {
            compensated += 1;
        }
    }
    assert!(
        is_covered(completed, compensated, &seeds),
        "{completed} completed, {compensated} compensated"
    );
    Ok(())
}
