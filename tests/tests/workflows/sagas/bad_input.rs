//! Mistakes in definitions, rules, calls and inputs. `requests.rs` has those in a start.

use anyhow::{Context, Result, ensure};
use quipu_client::stream::{Expected, LABEL_HEADER};
use quipu_client::{ErrorCode, NewRecord};
use quipu_workflow::{Filter, FlowState};
use serde_json::json;

use super::scene::{Role, Scene, fails_with, reaches};

pub(super) async fn an_invalid_definition_or_rule_creates_nothing(scene: &Scene) -> Result<()> {
    for steps in [
        "{id: a, action: work, for_each: input, pivot: true}",
        "{id: a, action: work, pivot: true}, {id: b, action: work, on_failure: undo}",
        "{id: a, action: work, compensation: work}, {id: b, action: work}, {id: c, action: work}",
        "{id: a, action: request}",
    ] {
        fails_with(scene.apply("invalid", &[steps]).await, ErrorCode::InvalidFlow)
            .context(steps)?;
    }

    let secured = &scene.site.secured;
    let command = ["rules", "run", "rules.yml", "--topic", "invalid", "--group", "invalid"];
    for (rules, reason) in [
        ("[{when: A, then: [invalid, {flow: order}]}]", "key"),
        ("[{when: A, from: unread, then: [invalid]}]", "unread"),
        ("[{id: a, cron: '0 0 30 2 *', then: [invalid]}]", "never"),
    ] {
        std::fs::write(secured.operator.home().join("rules.yml"), rules)?;
        let ended = secured.as_admin(&command).await?;
        ensure!(ended.code == Some(2) && ended.stderr.contains(reason), "{rules}: {ended:?}");
    }

    for topic in scene.site.client.admin().list_topics().await? {
        ensure!(!topic.name.contains("invalid"), "{} was created", topic.name);
    }
    Ok(())
}

pub(super) async fn an_invalid_call_leaves_the_instance_unchanged(scene: &Scene) -> Result<()> {
    let flow = scene.apply("visit", &["{id: fee, signal: paid, timeout: 1d}"]).await?;
    let signaller = scene.login(&flow, Role::Signaller).await?.flow;
    let starter = scene.login(&flow, Role::Starter).await?.flow;
    flow.start(&1).key("closed").await?;
    flow.terminate("closed").await?;
    let all = Filter::default();
    let before = flow.list(&all, None, 10).await?;

    fails_with(signaller.signal("closed", "paid", ()).await, ErrorCode::WrongFlowState)?;
    fails_with(signaller.signal("missing", "paid", ()).await, ErrorCode::UnknownInstance)?;
    fails_with(starter.start(&2).key("closed").await, ErrorCode::InstanceExists)?;
    fails_with(flow.list(&all, Some("no cursor"), 10).await, ErrorCode::InvalidListing)?;

    let streams = scene.site.client.streams();
    let events = vec![NewRecord::new(flow.store(), "{}").header(LABEL_HEADER, "open soon")];
    let appended = streams.append(flow.store(), "closed", Expected::Any, events).await;
    fails_with(appended, ErrorCode::InvalidAppend)?;

    let after = flow.list(&all, None, 10).await?;
    ensure!(after == before, "{after:?}");
    Ok(())
}

pub(super) async fn an_unusable_value_of_an_expression_fails_its_step(scene: &Scene) -> Result<()> {
    let steps = [
        "{id: items, for_each: input.items, action: work, compensation: work}",
        "{id: wait, until: input.due}",
    ];
    let flow = scene.apply("values", &steps).await?;
    let starter = scene.login(&flow, Role::Starter).await?.flow;
    let _worker = scene.worker(&flow).await?;

    for (input, step, reason) in [
        (json!({}), "items", "for_each"),
        (json!({ "items": "all" }), "items", "not a list"),
        (json!({ "items": Vec::from_iter(0..201) }), "items", "201 items"),
        (json!({ "items": [1], "due": 5 }), "wait", "RFC 3339"),
        (json!({ "items": [1], "due": "2999-01-01T00:00:00Z" }), "wait", "365d"),
    ] {
        let id = starter.start(&input).await?;
        let instance = reaches(&flow, &id, FlowState::Compensated).await?;
        let has_reason = instance.error.as_ref().is_some_and(|it| it.contains(reason));
        ensure!(instance.failed_step.as_deref() == Some(step) && has_reason, "{instance:?}");
    }
    Ok(())
}
