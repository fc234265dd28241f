//! The worker of a flow: one [`Worker`] on the queue of each action.

use std::any::{Any, type_name};
use std::collections::BTreeSet;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quipu_client::framework::{self, spawn_owned};
use quipu_client::{Error, Result, Retry, stop_signal};
use quipu_events::{State, handled};
use quipu_types::print_duration;
use quipu_worker::{Attempt, Nack, Retries, Worker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tracing::Instrument;

use crate::decide::Outcome;
use crate::definition::{DAY_MS, invalid};
use crate::flow::{BUILT_IN, Flow, delivered_type};
use crate::history::History;
use crate::metrics;
use crate::task::{Task, UNREAD_PAUSE, is_orphaned};

/// The default of [`FlowWorker::concurrency`].
const DEFAULT_CONCURRENCY: usize = 16;

type States = [Box<dyn Any + Send + Sync>];
/// The outer error is the action's own. The inner error means that its output is not JSON.
type ActionFuture = BoxFuture<'static, Result<serde_json::Result<Value>, Nack>>;
type Handler = Arc<dyn Fn(Attempt) -> BoxFuture<'static, Result<(), Nack>> + Send + Sync>;
/// Creates a handler from the states and the flow's latest version.
type Bind = Box<dyn FnOnce(&States, u64) -> Result<Handler> + Send + Sync>;

/// An async function that takes a [`Task`] and up to three [`State`], and returns
/// `Result<impl Serialize, Nack>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an action",
    note = "an action is `async fn(Task<Input>, State<T>, …) -> Result<impl Serialize, Nack>`"
)]
pub trait Action<I, S>: Send + Sync + 'static {
    #[doc(hidden)]
    fn states(all: &States) -> Result<S>;

    #[doc(hidden)]
    fn call(&self, task: Task<I>, states: S) -> ActionFuture;
}

macro_rules! action {
    ($($state:ident $name:ident),*) => {
        impl<H, F, I, O: Serialize, $($state: Clone + 'static),*> Action<I, ($($state,)*)> for H
        where
            H: Fn(Task<I>, $(State<$state>),*) -> F + Send + Sync + 'static,
            F: Future<Output = Result<O, Nack>> + Send + 'static,
        {
            fn states(_all: &States) -> Result<($($state,)*)> {
                Ok(($(state::<$state>(_all)?,)*))
            }

            fn call(&self, task: Task<I>, ($($name,)*): ($($state,)*)) -> ActionFuture {
                let running = self(task, $(State($name)),*);
                Box::pin(async move { running.await.map(serde_json::to_value) })
            }
        }
    };
}

action!();
action!(A a);
action!(A a, B b);
action!(A a, B b, C c);

fn state<T: Clone + 'static>(all: &States) -> Result<T> {
    all.iter().rev().find_map(|it| it.downcast_ref::<T>()).cloned().ok_or_else(|| {
        Error::invalid(format!("an action takes State<{}>: pass one to state()", type_name::<T>()))
    })
}

/// Runs some or all actions of a flow, its timers and its requests. Any number of workers can
/// share an action.
#[must_use = "call run() or start()"]
pub struct FlowWorker {
    flow: Flow,
    states: Vec<Box<dyn Any + Send + Sync>>,
    actions: Vec<(String, Bind)>,
    concurrency: usize,
}

/// A worker in the background. Dropping it aborts its actions, as a crash does.
#[derive(Debug)]
#[must_use = "dropping it stops the worker"]
pub struct Running {
    stop: oneshot::Sender<()>,
    task: framework::Task<Result<()>>,
}

impl Running {
    /// Stops the worker as [`FlowWorker::run_until`] does, and returns its result.
    pub async fn stop(mut self) -> Result<()> {
        drop(self.stop);
        self.task.result().await.unwrap_or(Err(Error::Closed))
    }
}

impl fmt::Debug for FlowWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlowWorker").field("flow", &self.flow.name()).finish_non_exhaustive()
    }
}

impl FlowWorker {
    /// Adds a value that actions take as [`State<T>`]. It replaces an earlier one of its type.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.states.push(Box::new(value));
        self
    }

    /// Sets how many tasks of each action run concurrently. Default: 16.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Adds an action or a compensation.
    ///
    /// Only two errors declare that the action had no effect: [`Nack::dead_letter`] fails the step
    /// immediately, and [`Nack::defer`] uses no attempt. After any other error, a panic, or the
    /// step's timeout, which drops the future, the effect is unknown. If the step then fails, it is
    /// undone too.
    pub fn action<I, S, A: Action<I, S>>(mut self, name: &str, action: A) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        S: Clone + Send + Sync + 'static,
    {
        let flow = self.flow.clone();
        let bind: Bind = Box::new(move |states, version| {
            let states = A::states(states)?;
            let call = Arc::new(move |task| action.call(task, states.clone()));
            Ok(Arc::new(move |attempt| {
                let flow = flow.clone();
                let call = Arc::clone(&call);
                Box::pin(async move { flow.handle(&attempt, version, &*call).await })
            }))
        });
        self.actions.push((name.to_owned(), bind));
        self
    }

    /// Runs the worker in the background. If it fails, the error is logged, and is returned by
    /// [`Running::stop`] and by [`Flow::finished`] of the same handle.
    pub fn start(self) -> Running {
        let flow = self.flow.clone();
        let (stop, stopped) = oneshot::channel();
        flow.0.failure.send_replace(None);
        let task = spawn_owned(async move {
            let result = self.run_until(stopped).await;
            if let Err(error) = &result {
                tracing::error!(flow = flow.name(), %error, "the worker has stopped");
                flow.0.failure.send_replace(Some(error.clone()));
            }
            result
        });
        Running { stop, task }
    }

    /// [`Self::run_until`] the process receives Ctrl-C or SIGTERM.
    pub async fn run(self) -> Result<()> {
        self.run_until(stop_signal()).await
    }

    /// Runs tasks until `stop` resolves, and then gives running actions 20 s to finish. It waits
    /// while the cluster is unavailable.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`; `INVALID_FLOW` for an action that no version names; a missing state; a queue
    /// that cannot be read.
    pub async fn run_until(self, stop: impl Future) -> Result<()> {
        let stopping = watch::Sender::new(false);
        let mut working = Box::pin(self.work(&stopping));
        tokio::select! {
            biased;
            _ = stop => stopping.send_replace(true),
            result = &mut working => return result,
        };
        working.await
    }

    async fn work(mut self, stopping: &watch::Sender<bool>) -> Result<()> {
        for name in BUILT_IN {
            // `Flow::begin` handles these records completely, so the action has nothing to do.
            self = self.action(name, |_: Task| async { Ok(()) });
        }
        let Self { flow, states, actions, concurrency } = self;

        let stopped = || async { drop(stopping.subscribe().wait_for(|it| *it).await) };
        let versions = loop {
            let result = tokio::select! {
                result = flow.versions() => result,
                () = stopped() => return Ok(()),
            };
            match result {
                Err(error) if error.is_unavailable() => {
                    flow.pause_before_retry("start a worker", &error).await?
                }
                Err(error) => return Err(error),
                Ok(versions) => break versions,
            }
        };

        let mut names = BTreeSet::new();
        for (name, _) in &actions {
            let is_new = names.insert(name.as_str());
            if !is_new {
                return Err(invalid(format!("the worker has the action {name} twice: remove one")));
            }
        }
        flow.check_actions(&versions, &names)?;
        metrics::register(flow.name());

        let mut workers = Vec::new();
        for (name, bind) in actions {
            let flow = &flow;
            let handler = bind(&states, versions.head)?;
            let queue = flow
                .client()
                .subscribe([flow.store()])
                .queue(flow.queue(&name))
                .concurrency(concurrency)
                .processing_timeout(Duration::from_millis(DAY_MS));
            let worker = Worker::new(queue)
                .for_flow()
                .types([delivered_type(&name)])
                .retries(Retries::unlimited());

            workers.push(async move {
                loop {
                    let handler = Arc::clone(&handler);
                    match Box::pin(worker.clone().run_until(move |it| handler(it), stopped())).await
                    {
                        Err(error) if error.is_unavailable() && !*stopping.borrow() => {
                            flow.pause_before_retry("start a worker", &error).await?;
                        }
                        Err(error) => {
                            // Stop the workers of the other actions too.
                            stopping.send_replace(true);
                            return Err(error);
                        }
                        Ok(()) => return Ok(()),
                    }
                }
            });
        }

        join_all(workers).await.into_iter().collect()
    }
}

impl Flow {
    /// A worker without actions yet.
    pub fn worker(&self) -> FlowWorker {
        FlowWorker {
            flow: self.clone(),
            states: Vec::new(),
            actions: Vec::new(),
            concurrency: DEFAULT_CONCURRENCY,
        }
    }

    /// Handles one delivery. `version` was the latest when the worker started.
    async fn handle<I: DeserializeOwned>(
        &self,
        attempt: &Attempt,
        version: u64,
        call: &impl Fn(Task<I>) -> ActionFuture,
    ) -> Result<(), Nack> {
        let defer = |error: String| {
            let key = String::from_utf8_lossy(attempt.key.as_deref().unwrap_or_default());
            tracing::warn!(instance = self.id(&key), error, "deferring a task");
            Err(Nack::defer(UNREAD_PAUSE, error))
        };
        let (mut history, revision) = match self.begin(attempt, attempt.number()).await {
            Ok(Some(begun)) => begun,
            Ok(None) => return Ok(()),
            Err(error) if is_orphaned(&error) => return Err(Nack::dead_letter(error)),
            Err(error) => return defer(error.to_string()),
        };

        let input = I::deserialize(&history.progress.input)
            .map_err(|error| format!("the input is not a {}: {error}", type_name::<I>()));
        let (outcome, pause) = match (input, history.progress.version) {
            (Ok(input), _) => run_action(self.task(&history, revision, input), call).await?,
            // The instance has another version than this worker, so a worker of another release may
            // be able to parse its input. Defer the task, so that a deployment does not fail it.
            (Err(error), other) if other != version => {
                return defer(format!("{error}; it needs a worker for version {other}"));
            }
            (Err(error), _) => (Outcome::Failed { error, is_final: false }, None),
        };

        if let Outcome::Failed { error, .. } | Outcome::Unknown { error, .. } = &outcome {
            let instance = self.id(&history.key);
            let task = &history.progress.tasks[&revision].scheduled;
            tracing::warn!(
                instance,
                action = task.action,
                attempt = task.attempt,
                error,
                "an attempt failed"
            );
        }

        Ok(self.conclude_with_retries(&mut history, revision, &outcome, pause).await?)
    }

    /// Stores the result of a task, and retries throughout an outage. If the result were dropped,
    /// the next delivery of the task would have to record its outcome as unknown.
    async fn conclude_with_retries(
        &self,
        history: &mut History,
        task: u64,
        outcome: &Outcome,
        pause: Option<Duration>,
    ) -> Result<()> {
        loop {
            match self.conclude(history, task, outcome, pause).await {
                Err(error) if error.retry() != Retry::Never => {
                    self.pause_before_retry("store a result", &error).await?;
                }
                result => return result,
            }
        }
    }
}

/// Calls an action, and returns its outcome and the pause that it requests. An error defers the task.
async fn run_action<I>(
    task: Task<I>,
    call: &impl Fn(Task<I>) -> ActionFuture,
) -> Result<(Outcome, Option<Duration>), Nack> {
    let span = tracing::info_span!("task", instance = task.instance, action = task.action);
    let tenant = task.tenant.clone();
    let limit_ms = task.timeout_ms;
    let effect_key = task.effect_key.clone();
    let cause = move || effect_key.clone();
    let in_scope = handled::scope(tenant, cause, async { call(task).await }).instrument(span);
    let running = AssertUnwindSafe(in_scope).catch_unwind();

    let unknown = |error: String| (Outcome::Unknown { error, is_final: false }, None);
    let Ok(unwind_result) = timeout(Duration::from_millis(limit_ms), running).await else {
        let limit = print_duration(limit_ms);
        return Ok(unknown(format!("the action did not finish within {limit}")));
    };
    let action_result = match unwind_result {
        Ok(action_result) => action_result,
        Err(payload) => {
            let nack = Nack::panicked(&*payload);
            return Ok(unknown(format!("the action panicked: {nack}")));
        }
    };

    match action_result {
        Ok(Ok(output)) => Ok((Outcome::Succeeded(output), None)),
        Ok(Err(error)) => {
            let error = format!("the output is not JSON: {error}");
            Ok((Outcome::Unknown { error, is_final: true }, None))
        }
        Err(nack) if nack.is_final() => {
            Ok((Outcome::Failed { error: nack.to_string(), is_final: true }, None))
        }
        // An open breaker may have stopped the action after an earlier call had its effect.
        Err(nack) if !nack.is_deferral() => {
            let outcome = Outcome::Unknown { error: nack.to_string(), is_final: false };
            Ok((outcome, nack.retry_pause()))
        }
        Err(deferral) => Err(deferral),
    }
}
