//! Sends a verb to one instance, or to all that match a filter.

use anyhow::{Context, ensure};
use quipu_insight::flows::effect;
use quipu_workflow::{Bulk, Filter, Flow, Sent, Verb};
use serde::Serialize;
use uuid::Uuid;

use super::list::filter_of;
use super::{connect_to_flow, flow_of, show};
use crate::args::{Format, Global, InstanceTargets};
use crate::confirm::confirm;
use crate::exit::{Failure, unless_interrupted};
use crate::output::{self, counted, optional};
use crate::queue::progress::Progress;

/// The number of instances between two reports of the progress.
const PAGE_INSTANCES: usize = 100;
const DRY_RUN_NOTE: &str = "nothing was changed (--dry-run)";

pub(super) async fn send(
    global: &Global,
    targets: &InstanceTargets,
    verb: Verb,
) -> anyhow::Result<()> {
    let target = &targets.flow;
    let filter = filter_of(&targets.filter)?;
    if let Some(state) = filter.state.filter(|it| it.is_finished()) {
        let why = format!("cannot {} a finished instance: remove --state {state}", verb.name());
        return Err(Failure::usage(why));
    }

    let has_key = target.contains('/');
    let has_filter = targets.all || filter != Filter::default();
    match (has_key, has_filter) {
        (true, false) => Box::pin(send_to_one(global, targets, verb)).await,
        (false, true) => {
            let filter = Filter { is_unfinished: true, ..filter };
            Box::pin(send_to_many(global, targets, &filter, &verb)).await
        }
        (true, true) => Err(Failure::usage(format!(
            "{target:?} is one instance: with a filter or --all, name only the flow"
        ))),
        (false, false) => Err(Failure::usage(format!(
            "{target:?} is not an instance: expected FLOW/KEY, a filter such as --state, or --all"
        ))),
    }
}

async fn send_to_one(global: &Global, targets: &InstanceTargets, verb: Verb) -> anyhow::Result<()> {
    let id = &targets.flow;
    let flow = flow_of(global, id).await?;
    if targets.dry_run {
        show::status(global, &flow.status(id).await?)?;
        output::note(DRY_RUN_NOTE);
        return Ok(());
    }
    if matches!(verb, Verb::Skip { .. } | Verb::Undo | Verb::Terminate { .. }) {
        confirm(id, targets.yes, effect(&verb))?;
    }

    let sent = flow.send(id, verb, targets.request_id.as_deref()).await?;
    print_sent(global, &sent)
}

fn print_sent(global: &Global, sent: &Sent) -> anyhow::Result<()> {
    let id = &sent.id;
    if sent.is_duplicate {
        output::note("a request with this id was stored earlier; nothing new was stored");
    }
    match (global.output, sent.state) {
        (Format::Json, _) => output::json(sent),
        (Format::Raw, state) => output::line(&optional(state)),
        (Format::Table, Some(state)) => output::line(&format!("{id} is {state}")),
        (Format::Table, None) => {
            output::line(&format!("the request to {id} is stored; a worker applies or rejects it"))
        }
    }
}

async fn send_to_many(
    global: &Global,
    targets: &InstanceTargets,
    filter: &Filter,
    verb: &Verb,
) -> anyhow::Result<()> {
    let flow = connect_to_flow(global, &targets.flow).await?;
    let counts = flow.count(filter).await?;
    if targets.dry_run {
        show::counts(global, &counts)?;
        output::note(DRY_RUN_NOTE);
        return Ok(());
    }

    let mut tally = Tally { matched: counts.total, ..Tally::default() };
    let selected = counted(counts.total, "unfinished instance");
    output::note(&format!("selected {selected} of {}", flow.name()));
    if counts.total == 0 {
        return tally.print(global);
    }
    confirm(flow.name(), targets.yes, &format!("{} (for {selected})", effect(verb)))?;

    let request_id = targets.request_id.clone().unwrap_or_else(|| Uuid::now_v7().to_string());
    let sending = send_pages(&flow, filter, verb, &request_id, &mut tally);
    let outcome =
        unless_interrupted("interrupted; more instances may have it than are shown", sending).await;

    // A closed output must not hide a failure.
    let print_result = tally.print(global);
    outcome.with_context(|| {
        format!("the {} is incomplete (to repeat it, pass --request-id {request_id})", verb.name())
    })?;
    print_result
}

async fn send_pages(
    flow: &Flow,
    filter: &Filter,
    verb: &Verb,
    request_id: &str,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    let mut cursor: Option<String> = None;
    loop {
        progress.show(format!("{} of {} instances", tally.handled(), tally.matched));
        let page = flow
            .send_all(filter, verb, Some(request_id), cursor.as_deref(), PAGE_INSTANCES)
            .await?;
        for failed in &page.failed {
            progress.note(&format!("{}: {}", failed.id, failed.error));
        }
        tally.add(&page);

        cursor = page.cursor;
        if cursor.is_none() {
            ensure!(tally.failed == 0, "it failed for {}", counted(tally.failed, "instance"));
            return Ok(());
        }
    }
}

/// Numbers of instances. Field names are those of `-o json`.
#[derive(Default, Serialize)]
struct Tally {
    /// Those that matched before the first request.
    matched: u64,
    /// Those on which the verb has had its effect.
    answered: u64,
    /// Those whose request is left to a worker.
    requested: u64,
    /// Those that no longer matched.
    skipped: u64,
    failed: u64,
}

impl Tally {
    fn add(&mut self, page: &Bulk) {
        for sent in &page.sent {
            self.answered += u64::from(sent.state.is_some());
            self.requested += u64::from(sent.state.is_none());
        }
        self.skipped += page.skipped;
        self.failed += page.failed.len() as u64;
    }

    const fn handled(&self) -> u64 {
        self.answered + self.requested + self.skipped + self.failed
    }

    fn print(&self, global: &Global) -> anyhow::Result<()> {
        let Self { answered, requested, skipped, failed, .. } = self;
        match global.output {
            Format::Json => output::json(self),
            Format::Raw => output::line(&(answered + requested).to_string()),
            Format::Table => output::line(&format!(
                "{answered} done, {requested} left to a worker, {skipped} no longer matching, \
                 {failed} failed"
            )),
        }
    }
}
