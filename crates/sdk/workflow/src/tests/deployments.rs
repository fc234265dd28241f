//! Definitions, workers and formats that change while instances run.

use quipu_client::NewRecord;
use quipu_client::stream::Expected;

use super::*;

const OLD: &str = "steps: [{id: a, action: old}]";
const NEW: &str = "flow: f\nsteps: [{id: a, action: new}, {id: b, action: added}]";

#[tokio::test(start_paused = true)]
async fn an_instance_keeps_its_version_and_names_the_action_that_a_release_dropped() -> Result<()> {
    let test = Test::start(OLD, json!({})).await?;
    let flow = &test.flow;
    let _early = test.work(["new"]);
    assert_eq!(code(flow.finished("1").await), Some(ErrorCode::InvalidFlow));
    assert!(flow.apply(NEW).await?.warnings[0].starts_with("version 2 no longer has old,"));
    assert!(!flow.apply(&format!("# the same\n{NEW}")).await?.is_new);
    let _worker = test.work(["new", "added"]);
    assert_eq!(flow.finished(&flow.start(&()).await?).await?.version, 2);
    let error = flow.finished("1").await.unwrap_err().to_string();
    assert!(error.contains("no worker polls for old, which version 2 no longer has"), "{error}");
    flow.client().queues().delete(flow.store(), &flow.queue("old")).await?;
    test.ends(Completed, "new added old").await?;
    let restored = flow.apply(&format!("flow: f\n{OLD}")).await?;
    assert!(restored.warnings[1].starts_with("version 3 restores version 1"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_definition_accepts_no_request() -> Result<()> {
    let test = Test::start(OLD, json!({})).await?;
    let flow = &test.flow;
    let store = &flow.0.definitions;
    let (_, definition) = flow.definition().await?;
    let forged = NewRecord::new(store, json!(*definition).to_string().replace("old", "forged"));
    let result = flow.client().streams().request(store, "f", "retry", Expected::Any, forged).await;
    assert_eq!(code(result), Some(ErrorCode::StreamNotOpen));

    assert_eq!(flow.definition().await?, (1, definition));
    assert_eq!(Vec::from_iter(flow.actions().await?), ["old"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_input_fails_only_an_instance_of_the_workers_own_version() -> Result<()> {
    let test = Test::start(OLD, json!("text")).await?;
    let flow = &test.flow;
    flow.apply(&format!("flow: f\ndescription: takes a number\n{OLD}")).await?;
    let worker = flow.worker().action("old", |_: Task<u32>| async { Ok(()) }).start();
    assert_eq!(flow.finished(&flow.start("text").await?).await?.state, Compensated);
    worker.stop().await?;
    assert_eq!(flow.get("1").await?.steps[0].attempts, 1);
    test.ends(Completed, "old").await
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_event_defers_a_task_until_the_instance_is_terminated() -> Result<()> {
    for role in [Role::Reader, Role::Writer] {
        let test = Test::start(OLD, json!({})).await?;
        let flow = &test.flow;
        let newer = NewRecord::new(flow.store(), r#"{"type":"New","state":"RUNNING","version":1}"#);
        flow.client().streams().append(flow.store(), "1", Expected::Any, vec![newer]).await?;
        let prepared = test.prepare(&test.receive("old").await?).await;
        assert_eq!(code(prepared), Some(ErrorCode::LevelUnsupported));
        assert_eq!(flow.get_even_if_undefined("1").await?.verbs, ["terminate"]);

        test.act_as(role);
        flow.terminate("1").await?;
        assert_eq!(test.prepare(&test.receive(REQUEST).await?).await?, None);
        assert_eq!(flow.get("1").await?.state, Terminated);

        let locked = test.receive("old").await?;
        assert_eq!(locked.deliveries, 1);
        assert_eq!((test.prepare(&locked).await?, test.unsettled().await?), (None, 0));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_stored_events_are_those_of_the_format_page() -> Result<()> {
    let test = Test::start(STEPS, json!({ "b": ["final"] })).await?;
    test.ends(Compensated, "a b un-a").await?;
    let id = test.flow.latest().await?.0.header_text("ce_id").unwrap().to_owned();
    let page = include_str!("../../../../../docs/formats/flows.md").replace("019b…", &id);
    let shown = page.lines().filter(|it| it.starts_with('{'));
    let shown: Vec<Value> = shown.map(|it| it.parse().unwrap()).collect();
    let records = test.flow.load("1").await?.records;
    let stored: Vec<Value> = records.iter().map(|it| crate::event::decode(it).unwrap()).collect();
    assert_eq!(stored, shown);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_instance_can_be_terminated_after_its_definition_was_deleted() -> Result<()> {
    for is_replaced in [false, true] {
        let bus = Bus::memory("test");
        let (earlier, flow) = (Flow::new(&bus, "f"), Flow::new(&bus, "f"));
        earlier.apply(&format!("flow: f\n{OLD}")).await?;
        earlier.start(&()).key("1").await?;
        bus.client().admin().delete_topic("flow.f.definition").await?;
        if is_replaced {
            flow.apply(NEW).await?;
        }
        let error = flow.get("1").await.unwrap_err().to_string();
        assert!(error.contains("quipu flow terminate"), "{error}");
        assert_eq!(flow.terminate("1").await?.state, Some(Terminated));
        assert_eq!(flow.get("1").await?.state, Terminated);
    }
    Ok(())
}
