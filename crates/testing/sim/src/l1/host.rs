//! A machine: its disk, and the processes that run on it one after another.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_disk::Faults;
use quipu_runtime::Rng;
use quipu_types::{NodeId, ShardId};
use tokio::sync::Notify;

use super::census::Event;
use super::cluster_env::ClusterEnv;
use super::durable::Durable;
use super::life::Life;
use super::pace::Pace;
use super::plan::start_faults;
use super::plant::Plant;
use super::process::{Process, RunningShard};
use crate::node::{DurableState, End, Leaving, Node};
use crate::stop::{Step, Stop};

/// Longest pause before a restart.
const RESTART_MS: u64 = 4_000;

/// One machine. Clones refer to the same machine.
#[derive(Clone)]
pub(crate) struct Host {
    id: NodeId,
    cluster_env: ClusterEnv,
    state: Arc<Mutex<State>>,
    pub(crate) pace: Pace,
    durable: Arc<Mutex<Durable>>,
    /// Cuts the pause before a restart short.
    hurry: Arc<Notify>,
}

struct State {
    rng: Rng,
    remains: DurableState,
    process: Option<Arc<Process>>,
    lives: u64,
    /// Whether fault injection is off.
    is_calm: bool,
}

impl Host {
    pub(crate) fn new(id: NodeId, cluster_env: ClusterEnv, mut rng: Rng) -> Self {
        let pace = Pace::new(Rng::seeded(rng.next_u64()));
        let remains = DurableState::new(rng.next_u64());
        let state = State { rng, remains, process: None, lives: 0, is_calm: true };
        let state = Arc::new(Mutex::new(state));
        Self { id, cluster_env, state, pace, durable: Arc::default(), hurry: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) const fn id(&self) -> NodeId {
        self.id
    }

    /// The local replica of a shard, while it runs.
    pub(crate) fn hosted(&self, shard: ShardId) -> Option<RunningShard> {
        self.process().and_then(|process| process.hosted(shard))
    }

    /// The process, while one runs.
    pub(crate) fn process(&self) -> Option<Arc<Process>> {
        self.state().process.clone()
    }

    /// Keeps a process running forever, restarting it whenever it stops.
    pub(crate) async fn keep_running(self) {
        loop {
            match self.boot() {
                Ok(process) => self.live(&process).await,
                Err(stop) => self.take_stop(&stop),
            }
            let hurry = self.hurry.notified();
            let _ = tokio::time::timeout(self.restart_pause(), hurry).await;
        }
    }

    /// Runs a process until it is killed or exits on its own.
    async fn live(&self, process: &Arc<Process>) {
        let opened = process.open(&self.durable).await;
        let stop = match opened {
            Ok(()) => process.ended().await.map(|reason| process.disk().stop(reason)),
            Err(stop) => Some(stop),
        };
        if !process.life().is_over() {
            self.take_stop(&stop.expect("a process that was not killed has a reason for exiting"));
        }
    }

    /// Handles a process that exited on its own, because of a disk fault or a bug.
    fn take_stop(&self, stop: &Stop) {
        match stop {
            Stop::Fault => {
                let event = format_args!("node {} exits: its disk failed", self.id);
                self.cluster_env.context.count(Event::DiskFailed, event);
                self.crash(End::Kill);
            }
            Stop::Violation(what) => {
                self.cluster_env.context.violated(format!("node {}: {what}", self.id));
                self.crash(End::Kill);
            }
        }
    }

    fn restart_pause(&self) -> Duration {
        let mut state = self.state();
        let most = if state.is_calm { 50 } else { RESTART_MS };
        // Often restart immediately, before the other nodes have noticed.
        let drawn = if state.rng.below(3) == 0 { 20 } else { most };
        Duration::from_millis(state.rng.below(drawn))
    }

    /// Starts a process on the disk state that the previous one left.
    fn boot(&self) -> Step<Arc<Process>> {
        let context = &self.cluster_env.context;
        let (node, life, seed) = {
            let state = &mut *self.state();
            let faults =
                if state.is_calm { Faults::default() } else { start_faults(&mut state.rng) };
            state.remains.disk.set_faults(faults);
            state.lives += 1;
            let life = Life::begin(self.id, state.lives);
            let number = state.lives;
            context.note(format_args!("node {} starts run {number} with {faults:?}", self.id));
            let plant = context.plant().and_then(Plant::of_the_disk);
            let plan = self.cluster_env.plan.storage;
            let node = Node::open(&state.remains, plan, context.trace(), plant)?;
            (node, life, state.rng.next_u64())
        };
        let process = Process::begin(&self.cluster_env, node, life, Rng::seeded(seed));
        let process = Arc::new(process);
        self.state().process = Some(Arc::clone(&process));
        self.cluster_env.spawn("flushes", self.clone().flush(Arc::clone(&process)));
        Ok(process)
    }

    /// Writes and flushes the journal at the disk's pace.
    async fn flush(self, process: Arc<Process>) {
        while process.life().is_going(self.pace.next()).await {
            // A power cut stops the machine even if no disk call that the process depends on has
            // failed yet.
            let flushed = if process.disk().is_dead() {
                Err(process.disk().stop("the power is cut"))
            } else {
                process.flush(&self.durable)
            };
            if let Err(stop) = flushed {
                process.fail(&stop);
                return;
            }
        }
    }

    /// Crashes the process.
    pub(crate) fn crash(&self, end: End) {
        let process = self.state().process.take();
        if let Some(process) = &process {
            process.life().end();
        }
        let end = self.leave(process.as_deref(), end);
        if let Some(process) = process {
            process.count_interrupted_snapshots();
            self.cluster_env.net.leave(process.life(), end == End::PowerCut);
            self.cluster_env.spawn("remains", process.tear_down());
        }
    }

    /// Captures the disk state that survives the crash.
    fn leave(&self, process: Option<&Process>, end: End) -> End {
        let context = &self.cluster_env.context;
        let State { rng, remains, .. } = &mut *self.state();
        let end = if remains.disk.is_dead() { End::PowerCut } else { end };
        let event = if end == End::Kill { Event::Killed } else { Event::PowerCut };
        match process {
            Some(_) => context.count(event, format_args!("node {} is down", self.id)),
            None => context.note(format_args!(
                "node {} crashes while no process is running, {end:?}",
                self.id
            )),
        }
        let tables = process.map_or_else(|| remains.tables.clone(), |process| process.tables());
        let plant = context.plant().and_then(Plant::of_the_disk);
        remains.left(&tables, end, &mut Leaving { rng, trace: context.trace(), plant });
        if context.has(Plant::WipedNodeReturns) && rng.below(3) == 0 {
            *remains = DurableState::new(rng.next_u64());
            *self.durable.lock() = Durable::default();
        }
        end
    }

    /// Replaces the disk with a snapshot of another machine's, whose process keeps running.
    pub(crate) fn copy_from(&self, original: &Self) {
        let source = original.state();
        let process = source.process.as_ref().expect("the original is running");
        let state = &mut *self.state();
        state.lives = source.lives;
        state.remains = source.remains.clone();

        let trace = self.cluster_env.context.trace();
        let mut leaving = Leaving { rng: &mut state.rng, trace, plant: None };
        state.remains.left(&process.tables(), End::Kill, &mut leaving);
        *self.durable.lock() = original.durable.lock().clone();
    }

    /// Shuts the process down cleanly.
    pub(crate) async fn stop(&self) {
        let Some(process) = self.process() else { return };
        process.life().stop();
        process.life().is_going(process.shut_down()).await;
        if !process.life().is_over() {
            self.cluster_env
                .context
                .count(Event::Stopped, format_args!("node {} stopped", self.id));
            if let Err(stop) = process.flush(&self.durable) {
                process.fail(&stop);
                return;
            }
            self.crash(End::Kill);
        }
    }

    /// Schedules disk faults from now on.
    pub(crate) fn plan_faults(&self, faults: Faults) {
        let event = format_args!("node {} has {faults:?} scheduled", self.id);
        self.cluster_env.context.note(event);
        self.state().remains.disk.set_faults(faults);
    }

    /// Turns fault injection off (`is_calm`) or on.
    pub(crate) fn set_calm(&self, is_calm: bool) {
        let mut state = self.state();
        state.is_calm = is_calm;
        if is_calm {
            // Clear only the scheduled faults. A power cut that has already happened stays in
            // effect, so that it is still detected.
            state.remains.disk.set_faults(Faults::default());
            self.hurry.notify_one();
        }
    }
}
