//! `quipu stream list` and `quipu stream count`.

use quipu_client::stream::{Filter, Label, Listed, Order};
use quipu_client::{Client, TimestampMs};
use serde::Serialize;
use serde_json::json;

use crate::args::{Format, Global, ListPage, StreamFilter};
use crate::exit;
use crate::output::{self, marked_overdue, optional};
use crate::start_point::{self, time};

/// A stream in a list. Field names are those of `-o json`.
#[derive(Serialize)]
struct Row {
    stream: String,
    tenant: Option<String>,
    label: Label,
    is_overdue: bool,
    revision: u64,
    created_at: TimestampMs,
    updated_at: TimestampMs,
}

impl Row {
    fn new(listed: Listed, now: TimestampMs) -> Self {
        let Listed { name: stream, tenant, label, head: revision, created_at, updated_at, .. } =
            listed;
        let is_overdue = label.is_overdue(now);
        Self { stream, tenant, label, is_overdue, revision, created_at, updated_at }
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.stream.clone(),
            marked_overdue(self.label.phase.as_str(), self.is_overdue),
            self.revision.to_string(),
            optional(self.tenant.as_ref()),
            time(self.created_at),
            optional(self.label.due.map(time)),
            self.label.text.clone(),
        ]
    }
}

fn filter_of(args: &StreamFilter) -> anyhow::Result<Filter> {
    Ok(Filter {
        phases: args.phases.clone(),
        words: args.words.clone(),
        is_overdue: args.overdue,
        older: args.older.as_deref().map(start_point::duration).transpose()?,
        prefix: args.prefix.clone().unwrap_or_default(),
        tenant: args.tenant.clone(),
    })
}

pub(super) async fn run(
    global: &Global,
    client: &Client,
    args: &StreamFilter,
    page: &ListPage,
) -> anyhow::Result<()> {
    let filter = filter_of(args)?;
    let cursor = page.cursor.as_deref();
    let streams = client.streams();
    let listing =
        streams.list(&args.store, &filter, Order::OldestFirst, cursor, page.limit()).await?;

    let now = listing.now;
    let rows = Vec::from_iter(listing.streams.into_iter().map(|it| Row::new(it, now)));
    let header = ["stream", "phase", "revision", "tenant", "created", "due", "label"];
    output::list(global, &rows, &header, Row::cells)?;
    if rows.is_empty() && filter == Filter::default() {
        output::note("only streams with a label, the header quipu-label, are listed");
    }
    exit::check_last_page(page, listing.cursor.as_deref())
}

pub(super) async fn count(
    global: &Global,
    client: &Client,
    args: &StreamFilter,
) -> anyhow::Result<()> {
    let counts = client.streams().count(&args.store, &filter_of(args)?).await?;
    let labels = counts.labels.iter();
    match global.output {
        Format::Raw => output::line(&counts.total().to_string()),
        Format::Json => output::json(&Vec::from_iter(labels.map(|it| {
            json!({
                "phase": it.phase,
                "text": it.text,
                "streams": it.streams,
                "overdue": it.overdue,
            })
        }))),
        Format::Table => {
            let rows = labels.map(|it| {
                let phase = it.phase.as_str().to_owned();
                vec![phase, it.streams.to_string(), it.overdue.to_string(), it.text.clone()]
            });
            output::table(&["phase", "streams", "overdue", "label"], rows)
        }
    }
}
