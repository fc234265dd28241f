//! A step over a list.

use anyhow::{Context, Result, ensure};
use quipu_workflow::FlowState;

use super::scene::{Scene, reaches};

pub(super) async fn when_item_7_of_20_fails_exactly_the_started_items_are_undone(
    scene: &Scene,
) -> Result<()> {
    let step = "{id: stock, for_each: input, action: work, compensation: work, attempts: 1}";
    let flow = scene.apply("basket", &[step]).await?;
    let mut worker = scene.manual_worker(&flow).await?;
    let id = flow.start(&Vec::from_iter(1..=20)).await?;

    let mut calls = Vec::new();
    for _ in 0..10 {
        calls.push(worker.next_call().await.context("ten items run concurrently")?);
    }
    calls.sort_by_key(|call| call.task.item.as_ref().map(|item| item.index));
    let started = Vec::from_iter(calls.iter().map(|call| call.task.clone()));

    calls.remove(6).end(Err("the warehouse did not respond".into()));
    reaches(&flow, &id, FlowState::Stopping).await?;
    ensure!(worker.is_idle(), "the undo has not waited for the other items");
    for call in calls {
        call.end(Ok(()));
    }

    for task in started.iter().rev() {
        let next = worker.next_call().await?.end(Ok(()));
        let undone = next.undo.as_ref().map(|undo| &undo.effect_key);
        ensure!(next.item == task.item && undone == Some(&task.effect_key), "{next:?}");
    }
    let instance = reaches(&flow, &id, FlowState::Compensated).await?;
    ensure!(instance.failed_step.as_deref() == Some("stock[6]"), "{instance:?}");
    Ok(())
}
