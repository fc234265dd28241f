//! `quipu trace` and `quipu find`: search all partitions for an id, and show the events that have it.

use std::cell::RefCell;

use quipu_client::{SearchKey, TimestampMs, framework, stop_signal};

use crate::args::{FindArgs, Global, SearchArgs, TraceArgs};
use crate::exit::Failure;
use crate::{connect, context, start_point};

mod findings;
mod report;
mod search;
mod show;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use findings::Query;
use findings::{Findings, Stop};
use report::Report;
pub(crate) use search::find_events;

/// Maximum length of an id in an envelope.
const ID_BYTES_MAX: usize = 512;

/// Runs `quipu trace`.
pub fn run(global: &Global, args: TraceArgs) -> anyhow::Result<()> {
    search_and_show(global, SearchKey::CorrelationId(checked(args.correlation_id)?), args.search)
}

/// Runs `quipu find`.
pub fn find(global: &Global, args: FindArgs) -> anyhow::Result<()> {
    search_and_show(global, SearchKey::EventId(checked(args.id)?), args.search)
}

fn search_and_show(global: &Global, key: SearchKey, args: SearchArgs) -> anyhow::Result<()> {
    let since = since(&args.since, framework::wall())?;
    let timeout = start_point::duration(&args.timeout)?;
    let query = Query { key, since, topics: args.topics, limit: usize::try_from(args.limit)? };
    let builder = context::target(global)?.builder(connect::SERVICE).request_timeout(timeout);
    let findings = RefCell::new(Findings::default());
    connect::block_on(async {
        let admin = Box::pin(builder.connect()).await?.admin();
        tokio::select! {
            searched = Box::pin(search::run(&admin, &query, &findings)) => searched,
            () = stop_signal() => {
                findings.borrow_mut().stop = Some(Stop::Interrupted);
                Ok(())
            }
        }
    })?;
    show::report(global, &query, &Report::new(&query, findings.into_inner()))
}

pub(crate) fn checked(id: String) -> anyhow::Result<String> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) {
        return Ok(id);
    }
    Err(Failure::usage(format!("the id has {} bytes; an id has 1 to {ID_BYTES_MAX}", id.len())))
}

/// The time that `--since` names. `None` means no limit.
fn since(text: &str, now: TimestampMs) -> anyhow::Result<Option<TimestampMs>> {
    if text == "all" {
        return Ok(None);
    }
    let back = start_point::duration(text).map_err(|_| {
        Failure::usage(format!("--since {text}: expected a duration such as 30m or 7d, or all"))
    })?;
    let start = i64::try_from(back.as_millis()).ok().map(|back| now.get().saturating_sub(back));
    Ok(start.filter(|start| *start > 0).map(TimestampMs::new))
}
