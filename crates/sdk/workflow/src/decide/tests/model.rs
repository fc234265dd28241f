//! Disturbs flows at every point for every cause, and compares their ends with the ledger.

use serde_json::json;

use super::world::World;
use crate::decide::Outcome;
use crate::definition::{BYTES_MAX, DAY_MS};
use crate::event::{FlowEvent, Purpose};
use crate::request::Verb;
use crate::state::FlowState;
use crate::step::StepState;

/// The ids tell the checks what they must not learn from the engine: `pivot…` is a point of no
/// return, `free` needs no undoing, and `…optional` may fail.
const FLOWS: [&str; 7] = [
    "steps:
- {id: a, action: x, compensation: u, attempts: 2}
- {id: free, action: x, compensation: none, attempts: 1}
- {id: pivot, action: x, attempts: 2}",
    "steps:
- {id: a, action: x, compensation: {action: u, attempts: 1}, attempts: 1, on_failure: pause}
- {id: pivot, action: x, pivot: true, attempts: 1}
- {id: b, action: x, compensation: u, attempts: 1}",
    "steps:
- id: all
  parallel:
  - {id: a, action: x, compensation: u, attempts: 2}
  - {id: pivot, action: x, attempts: 2}
  - {id: wait, signal: go, timeout: 1d}",
    "steps:
- {id: optional, action: x, compensation: u, attempts: 1, on_failure: continue}
- {id: rest, sleep: 1h}
- {id: b, action: x, compensation: u, attempts: 1}",
    "steps:
- {id: a, for_each: input, action: x, compensation: u, attempts: 1}
- {id: pivot, for_each: input, action: x, attempts: 1}",
    "steps:
- {id: a, action: x, compensation: u}
- {id: pivot-skipped, action: x, pivot: true, if: 'false'}
- {id: pivot-optional, action: x, attempts: 1, on_failure: continue}
- {id: b, action: x, compensation: u, attempts: 1}",
    "compensation: false
steps:
- {id: a, action: x, compensation: u, attempts: 1}
- {id: pivot, action: x, attempts: 1}",
];

/// Far more moves than any run needs.
const MOVES_MAX: usize = 200;

/// What happens to the oldest running action or compensation.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Rejection,
    /// It fails before its effect.
    Error,
    /// It has its effect, but gets no response.
    Timeout,
    CrashBeforeEffect,
    CrashAfterEffect,
    Oversized,
    /// Its lock expires. It succeeds after this many moves, or else when all is over.
    Late(usize),
}

#[derive(Clone, Copy, Debug)]
enum Cause {
    Fault(Fault),
    Cancel,
    Deadline,
    SignalTimeout,
    /// An operator cancels, and does not wait.
    Undo,
    /// The queues lose their tasks, and an operator retries.
    LostTasks,
}

const CAUSES: [Cause; 13] = [
    Cause::Cancel,
    Cause::Undo,
    Cause::Deadline,
    Cause::SignalTimeout,
    Cause::LostTasks,
    Cause::Fault(Fault::Rejection),
    Cause::Fault(Fault::Error),
    Cause::Fault(Fault::Timeout),
    Cause::Fault(Fault::CrashBeforeEffect),
    Cause::Fault(Fault::CrashAfterEffect),
    Cause::Fault(Fault::Oversized),
    Cause::Fault(Fault::Late(1)),
    Cause::Fault(Fault::Late(MOVES_MAX)),
];

#[derive(Clone)]
struct Run {
    world: World,
    flow: &'static str,
    moves: usize,
    /// The causes so far, each with its move.
    causes: Vec<(usize, Cause)>,
    /// The tasks that still run without a lock, each with the move at which it ends.
    late: Vec<(usize, u64)>,
}

impl Run {
    fn new(flow: &'static str) -> Self {
        let world = World::new(&format!("deadline: 30d\n{flow}"), &json!([1, 2]));
        Self { world, flow, moves: 0, causes: Vec::new(), late: Vec::new() }
    }

    /// Runs to the end. Before each move, it branches off for each cause of the first level.
    fn explore(mut self, levels: &[&[Cause]]) {
        loop {
            if let Some((causes, deeper)) = levels.split_first() {
                for branch in causes.iter().filter_map(|&it| self.disturbed(it)) {
                    branch.explore(deeper);
                }
            }
            if !self.make_move() {
                return self.check_end();
            }
            self.check_pivots();
        }
    }

    /// Returns `None` if the cause cannot occur now.
    fn disturbed(&self, cause: Cause) -> Option<Self> {
        let state = self.world.progress.state;
        let can_occur = match cause {
            Cause::Fault(_) => !self.world.running.is_empty(),
            Cause::Cancel | Cause::Undo | Cause::Deadline => {
                state == FlowState::Pending || state.can_complete()
            }
            Cause::SignalTimeout => self.flow.contains("signal") && state.can_complete(),
            Cause::LostTasks => !state.is_finished(),
        };
        if !can_occur {
            return None;
        }

        let mut run = self.clone();
        run.causes.push((self.moves, cause));
        match cause {
            Cause::Fault(fault) => run.inject(fault),
            Cause::Cancel => run.world.send(&Verb::Cancel { reason: None }),
            Cause::Deadline => run.world.pass(31 * DAY_MS),
            Cause::SignalTimeout => run.world.pass(2 * DAY_MS),
            Cause::Undo => {
                run.world.send(&Verb::Cancel { reason: None });
                run.world.send(&Verb::Undo);
            }
            Cause::LostTasks => run.world.queued.clear(),
        }
        Some(run)
    }

    fn inject(&mut self, fault: Fault) {
        let world = &mut self.world;
        let task = world.running.pop_front().unwrap();
        match fault {
            Fault::Rejection => {}
            Fault::Error | Fault::CrashBeforeEffect | Fault::Late(_) => world.note_attempt(task),
            Fault::Timeout | Fault::CrashAfterEffect | Fault::Oversized => world.take_effect(task),
        }

        match fault {
            Fault::Rejection => world.reject(task),
            Fault::Error | Fault::Timeout => world.fail(task),
            Fault::CrashBeforeEffect | Fault::CrashAfterEffect => world.expire_lock(task),
            Fault::Oversized => {
                world.report(task, &Outcome::Succeeded(json!("x".repeat(BYTES_MAX))))
            }
            Fault::Late(moves) => {
                world.expire_lock(task);
                self.late.push((self.moves + moves, task));
            }
        }
    }

    fn make_move(&mut self) -> bool {
        self.moves += 1;
        self.check(self.moves < MOVES_MAX, "the run ends");
        self.end_late_task(self.moves)
            || self.world.tick()
            || self.repair()
            || self.wait()
            || self.end_late_task(usize::MAX)
    }

    fn end_late_task(&mut self, before: usize) -> bool {
        let Some(position) = self.late.iter().position(|it| it.0 < before) else { return false };
        let (_, task) = self.late.remove(position);
        self.world.succeed(task);
        true
    }

    /// An operator retries what is stuck, or else undoes it by hand.
    fn repair(&mut self) -> bool {
        let world = &mut self.world;
        if !world.progress.state.is_stuck() {
            return false;
        }
        if world.progress.verbs(false).contains(&"retry") {
            world.send(&Verb::Retry);
        } else {
            let step = &world.progress.steps[world.progress.failed_step().unwrap()];
            world.ledger.effects.remove(&step.status.id);
            world.send(&Verb::Skip { output: None });
        }
        true
    }

    /// Ends the first wait of an instance whose workers are idle.
    fn wait(&mut self) -> bool {
        let world = &mut self.world;
        let Some((_, task)) = world.progress.open_steps().first().copied() else { return false };
        if !world.queued.contains(&task) {
            world.pass(2 * DAY_MS);
            world.send(&Verb::Retry);
        } else if world.task(task).purpose == Purpose::Signal {
            world.request("signal.go", "");
        } else {
            world.now = world.task(task).due.unwrap();
        }
        true
    }

    fn has_event(&self, event: &FlowEvent) -> bool {
        self.world.events().any(|it| it == event)
    }

    fn check_pivots(&self) {
        let ledger = &self.world.ledger;
        let has_pivot = ledger.effects.iter().any(|it| it.starts_with("pivot"));
        if has_pivot && !ledger.compensations.is_empty() {
            self.check(self.has_event(&FlowEvent::UndoOrdered), "only `undo` passes a pivot");
        }
    }

    fn check_end(&self) {
        let World { progress, ledger, .. } = &self.world;
        let is_forced = self.has_event(&FlowEvent::UndoOrdered);
        self.check(progress.state.is_finished(), "an instance without work is finished");
        self.check(progress.awaited_tasks().is_empty(), "a finished instance awaits nothing");
        self.check_steps();

        if progress.state == FlowState::Compensated {
            let may_stay = |id: &String| id == "free" || (is_forced && id.starts_with("pivot"));
            self.check(ledger.effects.iter().all(may_stay), "every effect is undone");
        } else {
            self.check(ledger.compensations.is_empty(), "nothing is undone");
        }
        if progress.state == FlowState::Failed && !is_forced {
            self.check(!ledger.effects.contains("pivot"), "a pivot leads to completion");
        }

        // These two verbs count tasks as unknown that may never have started.
        if !is_forced && !self.has_event(&FlowEvent::FlowRetried) {
            let are_needed = ledger.compensations.iter().all(|it| ledger.attempted.contains(it));
            self.check(are_needed, "a step without a possible effect is not undone");
        }
    }

    /// Compares what an operator sees of each action with the ledger.
    fn check_steps(&self) {
        let World { progress, ledger, .. } = &self.world;
        for status in progress.statuses() {
            let index = progress.step_index(Some(&status.id)).unwrap();
            let has_succeeded = status.state == StepState::Succeeded;
            if progress.calls_action(index) && !status.is_in_doubt {
                let has_effect = ledger.effects.contains(&status.id);
                self.check(has_succeeded == has_effect, "a step shows its effect");
            }

            let is_required = !status.id.ends_with("optional") && !status.id.ends_with("skipped");
            if progress.state == FlowState::Completed {
                self.check(has_succeeded || !is_required, "every step is done");
                self.check(!status.is_in_doubt, "no effect is left in doubt");
            }
        }
    }

    fn check(&self, holds: bool, rule: &str) {
        let Self { world, flow, causes, .. } = self;
        assert!(
            holds,
            "broken: {rule}\n{flow}\n{causes:?}\n{:?}\n{}",
            world.ledger,
            String::from_iter(world.events().map(|it| format!("{it:?}\n")))
        );
    }
}

#[test]
fn the_end_agrees_with_the_ledger_after_any_cause_and_a_cancel_or_rejection() {
    for flow in FLOWS {
        Run::new(flow).explore(&[&CAUSES, &[Cause::Cancel, Cause::Fault(Fault::Rejection)]]);
    }
}

#[test]
#[should_panic(expected = "broken: a step shows its effect")]
fn the_ledger_exposes_an_effect_that_was_counted_as_none() {
    let mut run = Run::new(FLOWS[0]);
    let task = run.world.take("a");
    run.world.take_effect(task);
    run.world.reject(task);
    run.explore(&[]);
}

#[test]
#[ignore = "long: every pair of causes at every pair of points"]
fn the_end_agrees_with_the_ledger_after_any_two_causes() {
    for flow in FLOWS {
        Run::new(flow).explore(&[&CAUSES, &CAUSES]);
    }
}
