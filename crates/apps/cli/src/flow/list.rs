//! `quipu flow list` and `quipu flow count`.

use quipu_insight::{flows, queues};
use quipu_workflow::Filter;

use super::{connect_to_flow, show};
use crate::args::{Global, InstanceFilter, InstancesArgs};
use crate::output::optional;
use crate::start_point::{self, time};
use crate::{connect, exit, output, queue};

pub(super) fn filter_of(args: &InstanceFilter) -> anyhow::Result<Filter> {
    Ok(Filter {
        state: args.state,
        step: args.step.clone(),
        prefix: args.prefix.clone(),
        tenant: args.tenant.clone(),
        older: args.older.as_deref().map(start_point::duration).transpose()?,
        is_overdue: args.overdue,
        is_unfinished: false,
    })
}

pub(super) async fn run(global: &Global, args: InstancesArgs) -> anyhow::Result<()> {
    let Some(name) = args.flow else { return list_flows(global).await };

    let filter = Filter { is_unfinished: args.unfinished, ..filter_of(&args.filter)? };
    let flow = connect_to_flow(global, &name).await?;
    let listing = flow.list(&filter, args.page.cursor.as_deref(), args.page.limit()).await?;

    let header = ["instance", "state", "step", "version", "tenant", "started", "changed"];
    output::list(global, &listing.instances, &header, |instance| {
        vec![
            instance.id.clone(),
            output::marked_overdue(instance.state, instance.is_overdue),
            optional(instance.step.as_ref()),
            show::version(instance.version),
            optional(instance.tenant.as_ref()),
            time(instance.started_at),
            time(instance.updated_at),
        ]
    })?;
    exit::check_last_page(&args.page, listing.cursor.as_deref())
}

async fn list_flows(global: &Global) -> anyhow::Result<()> {
    let client = connect::client(global).await?;
    let mut statuses = queues::list(&client.queues(), None).await?;
    statuses.retain(|it| flows::of_queue(&it.topic, &it.queue).is_some());
    let summaries = flows::list(&client, &statuses).await?;
    if summaries.iter().any(|it| it.state == queues::State::Unknown) {
        output::note(
            "queues are unknown without the permission inspect, if they were deleted, or \
             while a leader does not respond",
        );
    }
    output::list(global, &summaries, &["flow", "tasks", "queues"], |summary| {
        vec![
            summary.flow.clone(),
            optional(summary.tasks(|count| count.to_string())),
            summary.state.label().to_owned(),
        ]
    })?;
    queue::check_figures(&statuses)
}

pub(super) async fn count(
    global: &Global,
    name: &str,
    filter: &InstanceFilter,
    is_unfinished: bool,
) -> anyhow::Result<()> {
    let filter = Filter { is_unfinished, ..filter_of(filter)? };
    let flow = connect_to_flow(global, name).await?;
    show::counts(global, &flow.count(&filter).await?)
}
