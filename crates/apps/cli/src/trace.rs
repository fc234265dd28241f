//! `quipu trace` and `quipu find`: search all partitions for an id, and show the events that have it.

use std::cell::RefCell;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_client::{Admin, SearchKey, framework, stop_signal};
use quipu_insight::trace::{self, Findings, ID_BYTES_MAX, Query, Report, Stop};

use crate::args::{FindArgs, Global, SearchArgs, TraceArgs};
use crate::exit::Failure;
use crate::{connect, context, start_point};

mod show;
#[cfg(test)]
mod tests;

/// Why a search is incomplete if it has hidden offsets.
pub(crate) const HIDDEN_BY_TRANSACTION: &str =
    "an open transaction hides records; try again when it has ended: see `quipu transaction list`";

/// Runs `quipu trace`.
pub fn run(global: &Global, args: TraceArgs) -> anyhow::Result<()> {
    search_and_show(global, SearchKey::CorrelationId(check_id(args.correlation_id)?), args.search)
}

/// Runs `quipu find`.
pub fn find(global: &Global, args: FindArgs) -> anyhow::Result<()> {
    search_and_show(global, SearchKey::EventId(check_id(args.id)?), args.search)
}

fn search_and_show(global: &Global, key: SearchKey, args: SearchArgs) -> anyhow::Result<()> {
    let since = start_point::since(&args.since, framework::wall())?;
    let timeout = start_point::duration(&args.timeout)?;
    let limit = usize::try_from(args.count.unwrap_or(1_000))?;
    let query = Query { key, since, topics: args.topics, limit };
    let builder = context::target(global)?.builder(connect::SERVICE).request_timeout(timeout);

    let findings = RefCell::new(Findings::default());
    connect::block_on(async {
        let admin = builder.connect().await?.admin();
        tokio::select! {
            outcome = with_progress(&findings, trace::run(&admin, &query, &findings)) => outcome,
            () = stop_signal() => {
                findings.borrow_mut().stop = Some(Stop::Interrupted);
                Ok(())
            }
        }
    })?;
    show::report(global, &query, &Report::new(&query, findings.into_inner()), args.count.is_some())
}

/// Finds only the events, without the positions of groups.
pub(crate) async fn find_events(admin: &Admin, query: &Query) -> anyhow::Result<Findings> {
    let findings = RefCell::default();
    with_progress(&findings, trace::find_events(admin, query, &findings)).await?;
    Ok(findings.take())
}

async fn with_progress(
    findings: &RefCell<Findings>,
    search: impl Future<Output = quipu_client::Result<()>>,
) -> anyhow::Result<()> {
    let style = ProgressStyle::with_template("{spinner} {bar:30} {percent} %  {msg}  {elapsed}")?;
    let bar = ProgressBar::new(1).with_style(style).with_finish(ProgressFinish::AndClear);

    let mut search = Box::pin(search);
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(200), &mut search).await {
            return Ok(result?);
        }
        let Findings { steps, steps_done, records_read, events, .. } = &*findings.borrow();
        bar.set_length((*steps).max(1));
        bar.set_position(*steps_done);
        bar.set_message(format!("{records_read} records read, {} found", events.len()));
    }
}

pub(crate) fn check_id(id: String) -> anyhow::Result<String> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) {
        return Ok(id);
    }
    Err(Failure::usage(format!("the id has {} bytes; an id has 1 to {ID_BYTES_MAX}", id.len())))
}
