//! Flows on the memory broker, with paused time.

mod crashes;
mod deployments;
mod lists;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use quipu_client::queue::{Delayed, Locked, Receipt};
use quipu_client::{ErrorCode, Start};
use quipu_events::Bus;
use quipu_worker::DeadLetterWriter;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::FlowState::{Compensated, CompensationFailed, Completed, Paused, Terminated};
use crate::cache::Cache;
use crate::definition::{REQUEST, TIMER};
use crate::role::Role;
use crate::{Filter, Flow, FlowState, Nack, Outcome, Running, State, Task, Verb, WaitReason};

const DAY: Duration = Duration::from_hours(24);
const STEPS: &str = "steps:
- {id: a, action: a, compensation: un-a, attempts: 2}
- {id: b, action: b, compensation: un-b, attempts: 2}
- {id: c, action: c, compensation: un-c, attempts: 2}
- {id: d, action: d}";

#[derive(Clone)]
struct Test {
    flow: Flow,
    calls: Arc<Mutex<Vec<Task>>>,
}

/// The input lists, for each action, what its first calls do. Further calls succeed.
async fn scripted(task: Task, State(test): State<Test>) -> Result<Value, Nack> {
    let earlier = test.calls.lock().iter().filter(|it| it.action == task.action).count();
    test.calls.lock().push(task.clone());
    match task.input[&task.action][earlier].as_str() {
        Some("fail") => Err("no".into()),
        Some("final") => Err(Nack::dead_letter("never")),
        Some("tomorrow") => Err(Nack::retry_after(DAY, "closed")),
        Some("defer") => Err(Nack::defer(DAY, "closed")),
        Some("hang") => std::future::pending().await,
        Some("large") => Ok(json!("x".repeat(70_000))),
        Some(other) => panic!("{other}"),
        None => Ok(json!({ "by": task.action })),
    }
}

impl Test {
    async fn apply(definition: &str) -> Result<Self> {
        let flow = Flow::new(&Bus::memory("test").topic_prefix("north"), "f");
        flow.apply(&format!("flow: f\n{definition}")).await?;
        Ok(Self { flow, calls: Arc::default() })
    }

    /// Applies a definition, and starts an instance with the key `1`.
    async fn start(definition: &str, input: Value) -> Result<Self> {
        let test = Self::apply(definition).await?;
        test.flow.start(&input).key("1").tenant("north").await?;
        Ok(test)
    }

    /// The memory broker has no logins, so this only selects the calls that commands make.
    fn act_as(&self, role: Role) {
        *self.flow.0.role.lock() = Some(role);
    }

    fn work(&self, actions: impl IntoIterator<Item = impl AsRef<str>>) -> Running {
        let worker = self.flow.worker().state(self.clone());
        actions.into_iter().fold(worker, |it, name| it.action(name.as_ref(), scripted)).start()
    }

    /// Runs a worker until the instance stops, and checks its state and all calls so far.
    async fn ends(&self, state: FlowState, calls: &str) -> Result<()> {
        let worker = self.work(self.flow.actions().await?);
        let instance = self.flow.finished("f/1").await?;
        let actual = Vec::from_iter(self.calls.lock().iter().map(|it| it.action.clone())).join(" ");
        assert_eq!((instance.state, &*actual), (state, calls), "{instance:#?}");
        Ok(worker.stop().await?)
    }

    async fn receive(&self, action: &str) -> Result<Locked> {
        let queue = (self.flow.store().to_owned(), self.flow.queue(action));
        Ok(self.flow.client().queues().receiver([queue]).receive(1, DAY).await?.remove(0))
    }

    async fn prepare(&self, locked: &Locked) -> quipu_client::Result<Option<Task>> {
        self.flow.prepare(locked, &DeadLetterWriter::new(self.flow.client())?).await
    }

    async fn take(&self, action: &str) -> Result<(Task, Receipt)> {
        let locked = self.receive(action).await?;
        Ok((self.prepare(&locked).await?.unwrap(), locked.receipt))
    }

    async fn reason(&self, key: &str) -> Result<WaitReason> {
        Ok(self.flow.get(key).await?.waits[0].reason)
    }

    /// The number of unsettled tasks, without requests.
    async fn unsettled(&self) -> Result<u64> {
        let queues = self.flow.client().queues().describe(None, None).await?;
        Ok(queues
            .iter()
            .filter(|it| !it.queue.name.ends_with(REQUEST))
            .map(|it| it.unsettled())
            .sum())
    }
}

fn code<T>(result: quipu_client::Result<T>) -> Option<ErrorCode> {
    result.err()?.code()
}

#[tokio::test(start_paused = true)]
async fn the_results_of_a_step_decide_what_is_undone() -> Result<()> {
    for (option, results, state, calls) in [
        ("", "fail", Completed, "a b c c d"),
        ("", "defer defer hang", Completed, "a b c c c c d"),
        ("", "fail fail", Compensated, "a b c c un-c un-b un-a"),
        ("", "final", Compensated, "a b c un-b un-a"),
        ("", "hang final", Compensated, "a b c c un-c un-b un-a"),
        ("", "panic final", Compensated, "a b c c un-c un-b un-a"),
        ("", "large", Compensated, "a b c un-c un-b un-a"),
        ("compensation: false", "final", Paused, "a b c"),
        ("deadline: 1h", "tomorrow", Compensated, "a b c un-c un-b un-a"),
        ("deadline: 2d", "tomorrow", Completed, "a b c c d"),
    ] {
        let input = json!({ "c": Vec::from_iter(results.split(' ')) });
        let test = Test::start(&format!("{option}\n{STEPS}"), input).await?;
        test.ends(state, calls).await?;
        assert_eq!(test.unsettled().await?, 0, "{option} {results}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn concurrent_items_all_store_their_results() -> Result<()> {
    let items = Vec::from_iter(0..30_u32);
    let flow = Test::start(
        "steps: [{id: a, for_each: input, action: a, compensation: none}]",
        json!(items),
    )
    .await?
    .flow;
    let echo = |task: Task| async move { Ok::<_, Nack>(task.item.unwrap().value) };
    let _worker = flow.worker().action("a", echo).start();

    let instance = flow.finished("1").await?;
    assert_eq!(instance.steps[0].output, Some(json!(items)));
    assert!(instance.steps[1..].iter().all(|it| it.attempts == 1), "{instance:#?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn handles_share_the_bound_of_their_caches_but_no_history() -> Result<()> {
    let mut history = Test::start(STEPS, json!({})).await?.flow.load("1").await?;
    history.records[0].value = None;
    // This counts as a little more than half of the bound.
    history.records = vec![history.records[0].clone(); 8_200];

    let caches = [Cache::new(), Cache::new()];
    for (cache, expected) in caches.iter().zip([[true, false], [false, true]]) {
        cache.put(&history);
        assert_eq!(caches.each_ref().map(|it| it.get("1").is_some()), expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_history_is_not_continued_with_another_instance_of_its_key() -> Result<()> {
    let mut earlier = Test::start(STEPS, json!(1)).await?.flow.load("1").await?;
    let flow = Test::start(STEPS, json!(2)).await?.flow;
    assert_eq!(code(flow.catch_up(&mut earlier).await), Some(ErrorCode::UnknownInstance));
    assert_eq!(flow.load_after("1", Some(earlier)).await?.progress.input, json!(2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn attempts_share_a_key_and_an_undo_gets_that_key_and_the_output() -> Result<()> {
    let test = Test::start(STEPS, json!({ "a": ["fail"], "b": ["final"] })).await?;
    test.ends(Compensated, "a a b un-a").await?;
    let [first, second, next, undo] = test.calls.lock().clone().try_into().unwrap();
    assert_eq!((&second.effect_key, second.attempt), (&first.effect_key, 2));
    assert!(next.effect_key != first.effect_key && undo.effect_key != first.effect_key);
    let (effect_key, output) = (first.effect_key, Some(json!({ "by": "a" })));
    assert_eq!(next.output::<Option<Value>>("a")?, output);
    assert_eq!(undo.undo, Some(crate::Undo { effect_key, output }));
    assert_eq!(undo.tenant.as_deref(), Some("north"));
    let instance = test.flow.get("1").await?;
    assert_eq!(instance.failed_step.as_deref(), Some("b"));
    assert_eq!(instance.error.as_deref(), Some("step b failed: never"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failed_compensation_waits_until_an_operator_acts() -> Result<()> {
    for (verb, state, calls) in [
        (Verb::Retry, Compensated, "a b c un-b un-b un-b un-b un-a"),
        (Verb::Skip { output: None }, Compensated, "a b c un-b un-b un-a"),
        (Verb::Terminate { reason: None }, Terminated, "a b c un-b un-b"),
    ] {
        let input = json!({ "c": ["final"], "un-b": ["fail", "final", "fail"] });
        let test = Test::start(STEPS, input).await?;
        test.ends(CompensationFailed, "a b c un-b un-b").await?;
        assert_eq!(test.flow.get("1").await?.steps[1].undo_attempts, 2);
        assert_eq!(test.reason("1").await?, WaitReason::Operator);
        assert_eq!(code(test.flow.cancel("1").await), Some(ErrorCode::WrongFlowState));
        for _ in 0..2 {
            test.flow.send("1", verb.clone(), Some("once")).await?;
        }
        test.ends(state, calls).await?;
        let error = test.flow.get("1").await?.steps.remove(1).error;
        assert_eq!(error.is_none(), matches!(verb, Verb::Retry), "{verb:?}: {error:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_its_definition_is_shown_and_can_only_be_terminated() -> Result<()> {
    let bus = Bus::memory("test");
    // Each handle caches the definitions that it has read.
    let (earlier, flow) = (Flow::new(&bus, "f"), Flow::new(&bus, "f"));
    earlier.apply(&format!("flow: f\n{STEPS}")).await?;
    earlier.start(&json!({})).key("1").await?;
    bus.client().admin().delete_topic("flow.f.definition").await?;
    let instance = flow.get_even_if_undefined("1").await?;
    assert_eq!(instance.verbs, ["terminate"]);
    assert!(instance.error.unwrap().contains("definition was deleted"));
    assert_eq!(flow.terminate("1").await?.state, Some(Terminated));
    let unknown = Flow::new(&bus, "g").get_even_if_undefined("1").await;
    assert_eq!(code(unknown), Some(ErrorCode::UnknownFlow));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_late_success_is_undone_again_with_a_new_key() -> Result<()> {
    let test = Test::start(STEPS, json!({})).await?;
    let (task, receipt) = test.take("a").await?;
    assert_eq!(test.flow.cancel("1").await?.state, Some(FlowState::Stopping));
    test.flow.undo("1").await?;
    test.ends(Compensated, "un-a").await?;
    for _ in 0..2 {
        test.flow.report("1", task.revision, &receipt, Outcome::Succeeded(json!(7))).await?;
        test.ends(Compensated, "un-a un-a").await?;
    }
    let [early, late] = test.calls.lock().clone().try_into().unwrap();
    assert_ne!(early.effect_key, late.effect_key);
    assert_eq!([early, late].map(|it| it.undo.unwrap().output), [None, Some(json!(7))]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_instance_says_why_it_waits_and_a_day_without_workers_uses_no_attempt() -> Result<()> {
    let test = Test::start("steps: [{id: a, action: a, attempts: 1}]", json!({})).await?;
    let (flow, queues) = (&test.flow, test.flow.client().queues());
    sleep(DAY).await;
    assert_eq!(test.reason("1").await?, WaitReason::NoWorker);
    let (_, receipt) = test.take("a").await?;
    flow.start(&()).key("2").await?;
    assert_eq!(test.reason("1").await?, WaitReason::Locked);
    assert_eq!(test.reason("2").await?, WaitReason::WorkersBusy);
    flow.terminate("2").await?;
    queues.settle_one(receipt.defer(DAY)).await?;
    assert_eq!(test.reason("1").await?, WaitReason::Deferred);
    queues.purge(flow.store(), &flow.queue("a"), Delayed::Keep).await?;
    assert_eq!(test.reason("1").await?, WaitReason::Lost);
    queues.reset(flow.store(), &flow.queue("a"), Start::Earliest).await?;
    test.ends(Completed, "a").await
}

#[tokio::test(start_paused = true)]
async fn a_reset_does_not_hide_the_attempt_of_a_crashed_worker() -> Result<()> {
    for (is_cancelled, calls) in [(true, "un-a"), (false, "a un-a")] {
        let test = Test::start(STEPS, json!({ "a": ["final"] })).await?;
        let flow = &test.flow;
        test.take("a").await?;
        sleep(DAY).await;
        flow.client().queues().reset(flow.store(), &flow.queue("a"), Start::Earliest).await?;
        if is_cancelled {
            flow.cancel("1").await?;
        }
        test.ends(Compensated, calls).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_signal_is_kept_if_early_and_fails_its_step_if_late() -> Result<()> {
    let steps = "steps:
- {id: a, action: a, compensation: un-a}
- {id: rest, sleep: 3d}
- {id: review, signal: reviewed, timeout: 300d}
- {id: b, action: b, if: outputs.review.ok}";
    for (day, data, days, state, calls) in [
        (1, Some(json!({ "ok": true })), 3, Completed, "a b"),
        (5, Some(json!({ "ok": false })), 5, Completed, "a"),
        (5, Some(json!({})), 5, Compensated, "a un-a"),
        (5, None, 303, Compensated, "a un-a"),
    ] {
        let (test, begun) = (Test::start(steps, json!({})).await?, Instant::now());
        let _worker = test.work(["a"]);
        sleep(DAY * day).await;
        let expected = if day < 3 { WaitReason::NotDue } else { WaitReason::Signal };
        assert_eq!(test.reason("1").await?, expected);
        if let Some(data) = data {
            test.flow.signal("1", "reviewed", data).await?;
        }
        test.ends(state, calls).await?;
        assert_eq!(begun.elapsed().as_secs(), days * DAY.as_secs());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_obsolete_timer_is_withdrawn_and_a_reset_does_not_return_it() -> Result<()> {
    let test = Test::start("steps: [{id: a, signal: go, timeout: 1h}]", json!({})).await?;
    let flow = &test.flow;
    flow.start(&()).key("2").await?;
    assert_eq!(test.unsettled().await?, 2);

    flow.signal("1", "go", ()).await?;
    assert_eq!(test.unsettled().await?, 1);

    flow.client().queues().reset(flow.store(), &flow.queue(TIMER), Start::Earliest).await?;
    sleep(DAY).await;
    assert_eq!(test.unsettled().await?, 1);
    assert_eq!(test.receive(TIMER).await?.record.key.unwrap(), "2");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_time_limit_holds_before_its_timer_is_delivered() -> Result<()> {
    let action = "deadline: 2s\nsteps: [{id: a, action: a, compensation: un-a}]";
    let late = Duration::from_secs(5);
    let test = Test::start(action, json!({})).await?;
    sleep(late).await;
    assert_eq!(test.prepare(&test.receive("a").await?).await?, None);
    test.ends(Compensated, "").await?;

    let test = Test::start(action, json!({})).await?;
    let (task, receipt) = test.take("a").await?;
    sleep(late).await;
    test.flow.report("1", task.revision, &receipt, Outcome::Succeeded(json!(7))).await?;
    test.ends(Compensated, "un-a").await?;

    for steps in [
        "steps: [{id: a, signal: go, timeout: 2s}]",
        "deadline: 2s\nsteps: [{id: a, signal: go, timeout: 1d}]",
    ] {
        let test = Test::start(steps, json!({})).await?;
        sleep(late).await;
        assert_eq!(code(test.flow.signal("1", "go", ()).await), Some(ErrorCode::WrongFlowState));
        test.ends(Compensated, "").await?;
    }
    Ok(())
}

/// Paused time passes in one jump per timer, so periodic timers make the tests of users slow.
#[tokio::test(start_paused = true)]
async fn an_idle_worker_has_no_periodic_timer() -> Result<()> {
    let test = Test::start("steps: [{id: a, action: a}, {id: b, sleep: 3d}]", json!({})).await?;
    test.ends(Completed, "a").await?;
    let parks = tokio::runtime::Handle::current().metrics().worker_park_count(0);
    assert!(parks < 500, "the runtime was idle {parks} times");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn undoing_starts_when_all_parallel_steps_have_ended() -> Result<()> {
    let steps = "steps:
- {id: none, if: 'false', parallel: [{id: x, action: x}]}
- id: both
  parallel: [{id: a, action: a, compensation: un-a}, {id: b, action: b, compensation: un-b}]
- {id: c, action: c}";
    let failed = Outcome::Failed { error: "no".to_owned(), is_final: true };
    for (outcome, between, state, calls) in [
        (failed, FlowState::Stopping, Compensated, "un-a"),
        (Outcome::Succeeded(json!(1)), FlowState::Running, Completed, "c"),
    ] {
        let test = Test::start(steps, json!({})).await?;
        let (slow, slow_receipt) = test.take("a").await?;
        let (task, receipt) = test.take("b").await?;
        test.flow.report("1", task.revision, &receipt, outcome).await?;
        assert_eq!(test.flow.get("1").await?.state, between);
        test.flow.report("1", slow.revision, &slow_receipt, Outcome::Succeeded(json!(2))).await?;
        test.ends(state, calls).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_repeated_start_and_bad_requests_have_no_effect() -> Result<()> {
    use ErrorCode::{InstanceExists, InvalidFlow, UnknownFlow, UnknownInstance};
    let steps = "steps: [{id: a, action: a}, {id: b, signal: go, timeout: 1d}]";
    let flow = Test::start(steps, json!(1)).await?.flow;
    assert_eq!(flow.start(&1).key("1").tenant("north").await?, "f/1");
    assert_eq!(code(flow.start(&2).key("1").tenant("north").await), Some(InstanceExists));
    assert_eq!(code(flow.start(&1).key("1").tenant("south").await), Some(InstanceExists));
    assert_eq!(code(flow.start(&1).key("f/2").await), Some(InvalidFlow));
    assert_eq!(code(flow.start(&1).key("a\0").await), Some(ErrorCode::InvalidStream));
    let unreadable = json!([{ "$serde_json::private::RawValue": 1 }]);
    for data in
        [unreadable, json!("x".repeat(65_536)), (0..127).fold(json!(1), |it, _| json!([it]))]
    {
        assert_eq!(code(flow.start(&data).key("2").await), Some(InvalidFlow));
        assert_eq!(code(flow.signal("1", "go", data).await), Some(InvalidFlow));
    }
    assert_eq!(code(flow.signal("1", "og", ()).await), Some(InvalidFlow));
    assert_eq!(code(flow.get("2").await), Some(UnknownInstance));
    assert_eq!(code(Flow::new(&Bus::memory("test"), "g").start(&1).await), Some(UnknownFlow));
    assert_eq!(flow.get("1").await?.history.len(), 2);
    for count in 1..=101 {
        assert_eq!(code(flow.signal("1", "go", ()).await), (count > 100).then_some(InvalidFlow));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn large_floats_are_stored_but_integers_are_never_rounded() -> Result<()> {
    let floats = json!([1e30, -1e30, f64::MAX]);
    let flow = Test::start("steps: [{id: a, signal: go, timeout: 1d}]", floats.clone()).await?.flow;
    flow.signal("1", "go", floats).await?;
    assert_eq!(flow.get("1").await?.state, Completed);
    for (json, is_valid) in [
        ("[1e+30, true, 18446744073709551616.0, 18446744073709551615, -9223372036854775808]", true),
        (r#""\"18446744073709551616""#, true),
        (r#"{"\\":18446744073709551616}"#, false),
        ("-9223372036854775809", false),
    ] {
        assert_eq!(crate::check_integers(json.as_bytes()).is_ok(), is_valid, "{json}");
    }
    Ok(())
}
