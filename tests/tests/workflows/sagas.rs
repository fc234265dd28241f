//! Sagas and rules on three nodes with logins. Each case has its own flow.

mod bad_input;
mod requests;
mod roles;
mod rules;
mod scene;
mod steps;
mod waiting;

use anyhow::Result;

use self::scene::Scene;
use self::{bad_input::*, requests::*, roles::*, rules::*, steps::*, waiting::*};
use crate::security::cases;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sagas_run_with_the_rights_of_each_role_and_no_more() -> Result<()> {
    let scene = Box::pin(Scene::start(&[])).await?;
    cases! {
        scene;
        each_role_tries_every_call_on_every_port
        no_start_leaves_an_instance_that_an_operator_cannot_see_and_end
        two_starts_with_one_event_id_get_different_effect_keys
        without_a_worker_a_cancel_precedes_the_next_task
        without_a_worker_only_a_timely_signal_beats_its_timer
        when_item_7_of_20_fails_exactly_the_started_items_are_undone
        rules_start_and_signal_with_only_the_right_to_request
    }
    scene.site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the unit tests cover each part"]
async fn schedules_fire_and_bad_input_has_no_effect() -> Result<()> {
    let scene = Box::pin(Scene::start(&[])).await?;
    cases! {
        scene;
        a_schedule_feeds_a_queue
        an_invalid_definition_or_rule_creates_nothing
        an_invalid_call_leaves_the_instance_unchanged
        an_unusable_value_of_an_expression_fails_its_step
    }
    scene.site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: an instance is overdue after five minutes"]
async fn waiting_instances_outlast_retention_and_the_loss_of_their_tasks() -> Result<()> {
    let scene = Box::pin(Scene::start(&["storage.retention-interval=1s"])).await?;
    tokio::try_join!(
        Box::pin(retention_removes_only_finished_instances(&scene)),
        Box::pin(one_retry_repairs_the_overdue_instances_of_purged_queues(&scene)),
    )?;
    scene.site.end();
    Ok(())
}
