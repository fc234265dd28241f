//! Logins that can only store requests, and senders that are not trusted.

use quipu_client::stream::Expected;
use quipu_client::{NewRecord, NewTopic, Record};
use quipu_events::handled;
use quipu_types::dead_letters::{REDRIVE_COUNT, REDRIVE_ORIGIN};

use super::*;
use crate::event::ID_HEADER;

const APPROVALS: &str = "steps:
- {id: first, signal: go, timeout: 1h}
- {id: second, signal: go, timeout: 1h}";

impl Test {
    /// Stores a request without the checks of a `Flow`.
    async fn request(&self, key: &str, subject: &str, value: &str) -> Result<()> {
        let store = self.flow.store();
        let record = NewRecord::new(store, value).header(ID_HEADER, "chosen");
        self.flow.client().streams().request(store, key, subject, Expected::Any, record).await?;
        Ok(())
    }

    async fn answer_next_request(&self) -> Result<()> {
        assert_eq!(self.prepare(&self.receive(REQUEST).await?).await?, None);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn every_role_gets_the_same_errors_and_can_repeat_its_calls() -> Result<()> {
    use ErrorCode::{InstanceExists, UnknownInstance, WrongFlowState};
    for role in [Role::Sender, Role::Reader, Role::Writer] {
        let test = Test::apply(APPROVALS).await?;
        test.act_as(role);
        let flow = &test.flow;
        let state = (role == Role::Writer).then_some(FlowState::Running);
        let signal = Verb::Signal { name: "go".to_owned(), data: json!(1) };

        for is_duplicate in [false, true] {
            let expected = crate::Sent { id: "f/1".to_owned(), state, is_duplicate };
            assert_eq!(flow.start(&1).key("1").send().await?, expected);
            assert_eq!(flow.send("1", signal.clone(), Some("once")).await?, expected);
        }
        assert_eq!(flow.status("1").await?.state, state.unwrap_or(FlowState::Pending));
        assert_eq!(flow.get("1").await?.input, json!(1));
        assert_eq!(code(flow.start(&2).key("1").await), Some(InstanceExists));
        assert_eq!(code(flow.start(&1).key("1").request_id("other").await), Some(InstanceExists));
        assert_eq!(code(flow.cancel("2").await), Some(UnknownInstance));
        assert_eq!(code(flow.terminate("2").await), Some(UnknownInstance));

        flow.signal("1", "go", 2).await?;
        test.ends(Completed, "").await?;
        assert_eq!(code(flow.cancel("1").await), Some(WrongFlowState));
        assert!(flow.send("1", signal, Some("once")).await?.is_duplicate);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn without_a_worker_a_cancel_precedes_a_task_and_a_signal_beats_its_timer() -> Result<()> {
    let signal = Verb::Signal { name: "go".to_owned(), data: json!(1) };
    for (steps, verb, state) in [
        (STEPS, Verb::Cancel { reason: None }, Compensated),
        ("steps: [{id: a, signal: go, timeout: 1h}]", signal, Completed),
    ] {
        let test = Test::start(steps, json!({})).await?;
        test.act_as(Role::Sender);
        test.flow.send("1", verb, None).await?;
        sleep(DAY).await;
        test.ends(state, "").await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn starts_with_one_id_get_different_effect_keys() -> Result<()> {
    let test = Test::apply(STEPS).await?;
    let mut effect_keys = Vec::new();
    for key in ["1", "2"] {
        test.request(key, "start", "{}").await?;
        test.answer_next_request().await?;
        effect_keys.push(test.take("a").await?.0.effect_key);
    }
    assert_ne!(effect_keys[0], effect_keys[1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_start_leaves_an_instance_that_is_listed_and_can_end() -> Result<()> {
    let forged =
        r#"{"type":"FlowStarted","definition":"x","input":1,"state":"RUNNING","version":9}"#;
    let deep = format!("{}{}", "[".repeat(100), "]".repeat(100));
    for (key, value, state) in [
        ("1", "not JSON", FlowState::Rejected),
        ("1", deep.as_str(), FlowState::Rejected),
        ("f/1", "{}", FlowState::Rejected),
        ("1", forged, Terminated),
        ("1", "", Terminated),
    ] {
        let test = Test::apply(STEPS).await?;
        test.act_as(Role::Reader);
        test.request(key, "start", value).await?;

        let pending = Filter { state: Some(FlowState::Pending), ..Filter::default() };
        let listed = test.flow.list(&pending, None, 1).await?.instances.remove(0);
        assert_eq!(test.flow.get(&listed.id).await?.state, FlowState::Pending);
        test.flow.terminate(&listed.id).await?;
        test.answer_next_request().await?;
        assert_eq!(test.flow.get(&listed.id).await?.state, state, "{key} {value}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_repeated_handler_repeats_its_signals_without_a_second_effect() -> Result<()> {
    let flow = Test::start(APPROVALS, json!({})).await?.flow;
    for expected in [&[false][..], &[true][..], &[true, false][..]] {
        let handler = async {
            for &is_duplicate in expected {
                assert_eq!(flow.signal("1", "go", ()).await.unwrap().is_duplicate, is_duplicate);
            }
        };
        handled::scope(None, || "event".to_owned(), Box::pin(handler)).await;
    }
    assert_eq!(flow.status("1").await?.state, Completed);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_copy_runs_no_action_and_shortens_no_timer() -> Result<()> {
    for (steps, attempts) in [("steps: [{id: a, sleep: 1d}]", 1), (STEPS, 2)] {
        let flow = Test::start(steps, json!({})).await?.flow;
        let task = flow.load("1").await?.record(2).clone();
        let copy_of = |offset: u64| {
            let origin = format!("{}/{}@{offset}", task.topic, task.partition);
            let forged =
                NewRecord::new("", "").header(REDRIVE_COUNT, "1").header(REDRIVE_ORIGIN, origin);
            Record { headers: forged.headers, key: None, value: None, ..task.clone() }
        };

        assert!(flow.begin(&copy_of(task.offset), 1).await?.is_none());
        let instance = flow.get("1").await?;
        assert_eq!((instance.state, instance.steps[0].attempts), (FlowState::Running, attempts));
        assert_eq!(code(flow.begin(&copy_of(99), 1).await), Some(ErrorCode::HistoryTruncated));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_result_that_the_store_refuses_is_undone_and_not_repeated() -> Result<()> {
    let flow = Flow::new(&Bus::memory("test"), "f");
    let store = NewTopic::store(flow.store()).set("max-batch-bytes", "16384B");
    flow.client().admin().create_topic(store).await?;
    flow.apply(&format!("flow: f\n{STEPS}")).await?;
    flow.start(&()).key("1").await?;

    let test = Test { flow, calls: Arc::default() };
    let (task, receipt) = test.take("a").await?;
    let outcome = Outcome::Succeeded(json!("x".repeat(20_000)));
    test.flow.report("1", task.revision, &receipt, outcome).await?;
    test.ends(Compensated, "un-a").await
}
