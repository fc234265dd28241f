//! One instance with its stream, its queues, its workers, and a ledger of what they really did.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quipu_client::TimestampMs;
use serde_json::{Value, json};

use crate::decide::{Decision, Disposition, Outcome};
use crate::definition::Definition;
use crate::event::{FlowEvent, Purpose, Scheduled, Stored};
use crate::progress::Progress;
use crate::request::{Request, Verb};

/// What the targets of the actions have seen, by step.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// The effects that are in place.
    pub(super) effects: BTreeSet<String>,
    /// The steps with an attempt that started, and was not rejected.
    pub(super) attempted: BTreeSet<String>,
    pub(super) compensations: Vec<String>,
}

#[derive(Clone)]
pub(super) struct World {
    /// The fold of the stream. It is never copied from a decision.
    pub(super) progress: Progress,
    pub(super) appends: Vec<Arc<[Stored]>>,
    pub(super) now: TimestampMs,
    /// The tasks that no worker has received.
    pub(super) queued: Vec<u64>,
    /// The tasks whose actions are running, the oldest first.
    pub(super) running: VecDeque<u64>,
    pub(super) ledger: Ledger,
}

impl World {
    /// Stores a start at the beginning of 1970. No worker has seen it yet.
    pub(super) fn new(definition: &str, input: &Value) -> Self {
        let definition = Definition::parse(&format!("flow: f\n{definition}")).unwrap();
        let mut world = Self {
            progress: Progress::new("1", 1, "d", Arc::new(definition)),
            appends: Vec::new(),
            now: TimestampMs::new(0),
            queued: Vec::new(),
            running: VecDeque::new(),
            ledger: Ledger::default(),
        };
        world.request("start", &input.to_string());
        world
    }

    pub(super) fn request(&mut self, subject: &str, value: &str) {
        self.progress.receive(Request::parse(subject, value.as_bytes()), self.now);
    }

    pub(super) fn send(&mut self, verb: &Verb) {
        self.request(&verb.subject(), &verb.body().to_string());
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = TimestampMs::new(self.now.get().saturating_add_unsigned(ms));
    }

    pub(super) fn task(&self, task: u64) -> &Scheduled {
        &self.progress.tasks[&task].scheduled
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &FlowEvent> {
        self.appends.iter().flat_map(|it| it.iter()).map(|it| &it.event)
    }

    /// Decides and appends, as a worker does.
    pub(super) fn decide<T>(&mut self, call: impl Fn(&mut Decision) -> T) -> T {
        loop {
            let mut decision = Decision::new(&self.progress, self.now);
            let output = call(&mut decision);
            for stored in &decision.events {
                self.progress.apply(stored, self.now);
                assert_eq!(self.progress.state, stored.state);
                if matches!(stored.event, FlowEvent::Task(_)) {
                    self.queued.push(self.progress.revision);
                }
            }
            self.appends.push(decision.events.into());
            if !decision.is_partial {
                return output;
            }
        }
    }

    pub(super) fn answer(&mut self) {
        self.decide(|_| ());
    }

    /// Delivers the oldest task that is due, if there is one.
    pub(super) fn deliver(&mut self) -> bool {
        let is_due = |task: &u64| self.task(*task).due <= Some(self.now);
        let Some(position) = self.queued.iter().position(is_due) else { return false };
        let task = self.queued.remove(position);
        if self.decide(|it| it.deliver(task, 1)) == Disposition::RunAction {
            self.running.push_back(task);
        }
        true
    }

    pub(super) fn expire_lock(&mut self, task: u64) {
        assert_eq!(self.decide(|it| it.deliver(task, 2)), Disposition::Ack);
    }

    pub(super) fn note_attempt(&mut self, task: u64) {
        let Scheduled { step, purpose, .. } = self.task(task).clone();
        if purpose == Purpose::Run {
            self.ledger.attempted.insert(step.unwrap());
        }
    }

    /// The call of a task reaches its target, which also accepts an action after its compensation.
    pub(super) fn take_effect(&mut self, task: u64) {
        self.note_attempt(task);
        let step = self.task(task).step.clone().unwrap();
        if self.task(task).purpose == Purpose::Run {
            self.ledger.effects.insert(step);
        } else {
            self.ledger.effects.remove(&step);
            self.ledger.compensations.push(step);
        }
    }

    pub(super) fn report(&mut self, task: u64, outcome: &Outcome) {
        self.decide(|it| it.report(task, outcome.clone(), None));
    }

    /// The output is the id of the step.
    pub(super) fn succeed(&mut self, task: u64) {
        self.take_effect(task);
        let output = json!(self.task(task).step);
        self.report(task, &Outcome::Succeeded(output));
    }

    pub(super) fn reject(&mut self, task: u64) {
        self.report(task, &Outcome::Failed { error: "no".to_owned(), is_final: true });
    }

    pub(super) fn fail(&mut self, task: u64) {
        self.report(task, &Outcome::Unknown { error: "lost".to_owned(), is_final: false });
    }

    /// Makes one move of healthy workers. Returns `false` if there is nothing to do at this time.
    pub(super) fn tick(&mut self) -> bool {
        if self.deliver() {
            return true;
        }
        if !self.progress.requests.is_empty() {
            self.answer();
            return true;
        }
        let Some(task) = self.running.pop_front() else { return false };
        self.succeed(task);
        true
    }

    pub(super) fn work(&mut self) {
        while self.tick() {}
    }

    /// Works until a task of `step` is the next to end, and leaves its end to the caller.
    pub(super) fn take(&mut self, step: &str) -> u64 {
        loop {
            while self.deliver() {}
            if self.running.front().is_some_and(|&it| self.task(it).step.as_deref() == Some(step)) {
                return self.running.pop_front().unwrap();
            }
            assert!(self.tick(), "{step} does not run: {:#?}", self.appends);
        }
    }
}
