//! The schedules of all rules, with their next and last ticks.
//!
//! Each is a stream of a store `schedule.GROUP`. A node cannot list streams without labels, so they
//! are found by their events. All are found once their revisions add up to the store's length.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use maud::{Html, html};
use quipu_client::{Record, framework};
use quipu_gateway::Result;
use quipu_insight::extent::Extent;
use quipu_insight::filter::{Content, Filter};
use quipu_insight::scan;
use quipu_workflow::rules::ScheduleStatus;

use super::stores::stream_of;
use crate::actions::SCHEDULES_PREFIX;
use crate::parts::{self, ROWS, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};

/// The number of events that each step reads, from the newest backwards.
const STEP_RECORDS: [usize; 3] = [200, 2_000, 20_000];
/// The oldest events name the rules of the first file, however rarely they tick.
const OLDEST_RECORDS: usize = 200;
const READS_IN_FLIGHT: usize = 4;
const OVERDUE_AFTER_MS: i64 = 60_000;
const COLUMNS: [&str; 6] =
    ["Schedule", "State|m", "Next tick|time", "Last tick|time", "Cron|lines", "Group|m wide"];

/// The schedules of one store.
#[derive(Default)]
struct Found {
    /// The last revision of each stream.
    heads: BTreeMap<String, u64>,
    schedules: BTreeMap<String, ScheduleStatus>,
    is_complete: bool,
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let mut stores = viewer.admin.list_topics().await?;
    stores.retain(|it| it.is_store() && it.name.starts_with(SCHEDULES_PREFIX));
    let pager = parts::keep_page(viewer, &mut stores)?;
    let reads = stores.iter().map(|it| Box::pin(find(viewer, &it.name)));
    let results: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).collect().await;

    let mut rows = Vec::new();
    let mut omissions = Vec::new();
    for (topic, result) in stores.iter().zip(results) {
        let store = &topic.name;
        match result {
            Ok(found) => {
                rows.extend(found.schedules.iter().map(|(name, it)| cells(store, name, it)));
                if !found.is_complete {
                    omissions.push(format!("{store} may have more schedules, which tick rarely."));
                }
            }
            Err(problem) => omissions.push(format!("{store} is left out: {}", problem.detail)),
        }
    }

    let body = html! {
        (parts::header(None, "Schedules", "quipu stream read schedule.GROUP RULE", ""))
        @for text in &omissions { (Tone::Note.notice(text)) }
        @if !rows.is_empty() {
            (parts::table("Schedules", &COLUMNS, rows))
            p.progress { "A schedule is overdue if no process runs its rule, or the rule was removed." }
        } @else if omissions.is_empty() {
            (parts::empty("schedules", "No schedules yet", "A rule with a cron runs at set times.", ""))
        }
        (pager)
    };
    Reply::page("Schedules", Refresh::SLOW, body)
}

async fn find(viewer: &Viewer, store: &str) -> Result<Found> {
    viewer.require(&format!("subscribe:{store}")).await?;
    let mut extent = Box::pin(Extent::of(viewer.client(), store, &[])).await?;
    let length = extent.count_before(&extent.ends());
    let decoder = &viewer.session.decoder;
    let all = Filter::default();

    let mut found = Found::default();
    for count in STEP_RECORDS {
        let copy = |content: &Content<'_>| content.record.clone();
        let step = Box::pin(scan::newest(&mut extent, decoder, &all, count, copy)).await?;
        found.add(&step.rows);
        if extent.is_empty() || found.event_count() == length {
            return Ok(Found { is_complete: true, ..found });
        }
    }

    let oldest = Box::pin(extent.take(OLDEST_RECORDS)).await?;
    let mut names = BTreeSet::from_iter(oldest.iter().filter_map(stream_of));
    names.retain(|name| !found.heads.contains_key(*name));
    let streams = viewer.client().streams();
    for name in names.into_iter().take(ROWS) {
        found.add(&Box::pin(streams.last(store, name)).await?.events);
    }
    Ok(Found { is_complete: found.event_count() == length, ..found })
}

impl Found {
    /// The newest record of each stream must come first.
    fn add(&mut self, records: &[Record]) {
        for record in records {
            if let (Some(name), Some(revision)) = (stream_of(record), record.revision())
                && !self.heads.contains_key(name)
            {
                self.heads.insert(name.to_owned(), revision);
                self.schedules.extend(ScheduleStatus::read(record).map(|it| (name.to_owned(), it)));
            }
        }
    }

    fn event_count(&self) -> u64 {
        self.heads.values().sum()
    }
}

fn cells(store: &str, name: &str, status: &ScheduleStatus) -> Vec<Html> {
    let now_ms = framework::wall().get();
    let state = match status.next {
        Some(next) if now_ms - next.get() > OVERDUE_AFTER_MS => Tone::Warning.status("overdue"),
        Some(_) => Tone::Good.status("on time"),
        None => Tone::Note.status("ended"),
    };
    let last = status.last.map_or_else(|| html! { span.muted { "not yet" } }, shown::time);
    let cron = html! { code { (status.cron) } " in " (status.zone) };
    row![
        shown::link(&Url::stream(store, name), name),
        state,
        status.next.map(shown::time).unwrap_or_default(),
        last,
        cron,
        store.strip_prefix(SCHEDULES_PREFIX).unwrap_or(store),
    ]
}
