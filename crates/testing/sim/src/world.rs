//! One node across several restarts, driven by one seed.

use std::sync::Arc;

use quipu_disk::Faults;
use quipu_kv::SimTables;
use quipu_runtime::Rng;
use quipu_types::ShardId;

use crate::commands::one_in;
use crate::node::{DurableState, End, Leaving, Node};
use crate::plan::{Plan, faults_of_a_life, faults_of_a_start};
use crate::plant::Plant;
use crate::replica::Replica;
use crate::stop::{Step, Stop};
use crate::trace::Trace;

/// Number of consecutive failed starts after which the next start runs without faults.
const FAILED_STARTS_MAX: u32 = 5;

/// A node that crashes and restarts repeatedly.
pub(crate) struct World {
    rng: Rng,
    plan: Plan,
    trace: Trace,
    plant: Option<Plant>,
    remains: DurableState,
    replicas: Vec<Replica>,
}

impl World {
    pub(crate) fn new(seed: u64, trace: Trace, plant: Option<Plant>) -> Self {
        let mut rng = Rng::seeded(seed);
        let plan = Plan::draw(&mut rng);
        trace.note(format_args!("seed {seed}: {plan:?}"));
        let remains = DurableState::new(rng.next_u64());
        let replicas = (1..=plan.shards).map(|shard| Replica::new(ShardId::new(shard))).collect();
        Self { rng, plan, trace, plant, remains, replicas }
    }

    /// Runs the planned number of process lifetimes, then starts the node one last time.
    pub(crate) fn run(&mut self) -> Step {
        for _ in 0..self.plan.lives {
            let node = self.start()?;
            let lived = self.live(&node);
            self.end(node, lived)?;
        }
        let node = self.start()?;
        self.replicas.iter_mut().for_each(Replica::end);
        drop(node);
        Ok(())
    }

    /// Retries the start until it succeeds. The power may fail during a start, and the next start
    /// must recover whatever the previous one recovered.
    fn start(&mut self) -> Step<Node> {
        for attempt in 0.. {
            let faults = match attempt {
                0..FAILED_STARTS_MAX => faults_of_a_start(&mut self.rng),
                _ => Faults::default(),
            };
            self.trace.note(format_args!("start with {faults:?}"));
            self.remains.disk.set_faults(faults);
            match self.try_start() {
                Ok(node) if !node.disk.has_failed() && !one_in(&mut self.rng, 6) => {
                    self.remains.disk.set_faults(Faults::default());
                    return Ok(node);
                }
                Ok(node) => self.crash(Some(node)),
                Err(Stop::Fault) => self.crash(None),
                Err(violation) => return Err(violation),
            }
        }
        unreachable!("a start without faults either succeeds or reports a violation")
    }

    fn try_start(&mut self) -> Step<Node> {
        let node = Node::open(&self.remains, self.plan, &self.trace, self.plant)?;
        for replica in &mut self.replicas {
            replica.start(&node)?;
        }
        Ok(node)
    }

    /// Performs random actions until the step limit is reached or a fault occurs.
    fn live(&mut self, node: &Node) -> Step {
        let faults = faults_of_a_life(&mut self.rng);
        self.trace.note(format_args!("run with {faults:?}"));
        self.remains.disk.set_faults(faults);
        for _ in 0..self.rng.below(self.plan.steps_max) {
            let count = u64::try_from(self.replicas.len()).expect("the value is small");
            let which = usize::try_from(self.rng.below(count)).expect("the value is small");
            self.replicas[which].act(node, &mut self.rng)?;
        }
        Ok(())
    }

    /// Ends the process, by a clean shutdown or by a crash.
    fn end(&mut self, node: Node, lived: Step) -> Step {
        match lived {
            Ok(()) if one_in(&mut self.rng, 4) => self.close(node),
            Ok(()) | Err(Stop::Fault) => self.crash(Some(node)),
            Err(violation) => return Err(violation),
        }
        Ok(())
    }

    /// Shuts down cleanly. The power may fail afterwards.
    fn close(&mut self, node: Node) {
        self.trace.note(format_args!("close"));
        let Node { journal, tables, .. } = node;
        let journal = Arc::into_inner(journal).expect("this is the last reference");
        if journal.close().is_ok() {
            self.replicas.iter_mut().for_each(Replica::all_is_durable);
        }
        self.leave(&tables);
    }

    /// Kills the process, or cuts the power.
    fn crash(&mut self, node: Option<Node>) {
        let tables =
            node.as_ref().map_or_else(|| self.remains.tables.clone(), |node| node.tables.clone());
        self.leave(&tables);
        // The node is dropped only now, so that its teardown cannot write to the surviving disk
        // state.
        drop(node);
    }

    fn leave(&mut self, tables: &SimTables) {
        let end = if one_in(&mut self.rng, 3) { End::Kill } else { End::PowerCut };
        let Self { rng, trace, plant, .. } = self;
        let mut leaving = Leaving { rng, trace, plant: *plant };
        self.remains.left(tables, end, &mut leaving);
        self.replicas.iter_mut().for_each(Replica::end);
    }
}
