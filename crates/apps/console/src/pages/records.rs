//! The records of a topic, newest or oldest first.
//!
//! A response has the rows of one step of the search. If it has `data-next`, the script requests the
//! next step, and joins the rows. `before` is where a step starts, and `after` where the live view ends.
//! With the oldest first, a step starts at `after`.

use std::time::Duration;

use maud::{Html, html};
use quipu_client::{End, ErrorCode, Start, TimestampMs, TopicDescription};
use quipu_gateway::{Problem, Result};
use quipu_insight::extent::{Cursor, Extent, PARTITIONS_MAX};
use quipu_insight::filter::{Content, TextKind};
use quipu_insight::scan;

use super::topic::TopicPage;
use crate::assets::icon;
use crate::parts::{self, ROWS, Tone};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};
use crate::{selection, shown};

/// The parameters that stay when the viewer turns the page.
const VIEW: [&str; 6] = ["from", "until", "partitions", "q", "col", "oldest"];
/// The label of each time range, and its parameter `from`.
const RANGES: [(&str, &str); 5] = [
    ("All time", ""),
    ("Last 15 minutes", "@-15m"),
    ("Last hour", "@-1h"),
    ("Last 24 hours", "@-1d"),
    ("Last 7 days", "@-7d"),
];
/// Maximum number of fields of the values that become columns automatically.
const AUTOMATIC_COLUMNS: usize = 4;
/// Maximum number of columns in a URL parameter, and of fields per record that are candidates for
/// automatic columns.
const COLUMNS_MAX: usize = 12;
/// A narrow screen hides the automatic columns after this many.
const NARROW_COLUMNS: usize = 3;
const CELL_CHARS: usize = 160;
/// Shorter than the timeout of a page, so that a hanging bucket does not hide the topic's tabs.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(12);

/// What the table needs of a record.
struct Row {
    partition: u32,
    offset: u64,
    time: TimestampMs,
    key: Option<String>,
    event_type: Option<String>,
    fields: Vec<Field>,
    value: Option<String>,
}

struct Field {
    path: String,
    text: String,
    kind: TextKind,
}

impl Row {
    fn new(content: &Content<'_>, columns: &[String]) -> Self {
        let record = content.record;
        let mut fields: Vec<Field> = Vec::new();
        if let Some(json) = content.json().filter(|it| !it.is_array()) {
            json.scalars(1, &mut |name, value| {
                if fields.len() < COLUMNS_MAX && name.len() <= CELL_CHARS {
                    fields.push(Field {
                        path: super::record::field_path(name),
                        text: shown::cut(&value.text(), CELL_CHARS),
                        kind: TextKind::of(value),
                    });
                }
            });
        }

        for path in columns {
            content.at(path, &mut |text, kind| {
                if fields.iter().all(|field| field.path != *path) {
                    let text = shown::cut(text, CELL_CHARS);
                    fields.push(Field { path: path.clone(), text, kind });
                }
            });
        }

        let key = content.key.as_ref().map(|key| shown::cut(&key.text, CELL_CHARS));
        let value = content.value.as_ref().map(|value| shown::cut(&value.text, CELL_CHARS));
        let event_type = content.envelope().map(|it| it.event_type);
        Self {
            partition: record.partition,
            offset: record.offset,
            time: record.timestamp,
            key,
            event_type,
            fields,
            value,
        }
    }

    fn field(&self, path: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.path == path)
    }

    fn cells(&self, topic: &str, columns: &[String]) -> Vec<Html> {
        let link = shown::record(topic, self.partition, self.offset, shown::time(self.time));
        let mut cells = vec![link];
        cells.extend(columns.iter().map(|column| self.cell(column, columns)));
        cells.push(html! { (self.partition) "@" (self.offset) });
        cells
    }

    fn cell(&self, column: &str, columns: &[String]) -> Html {
        if column == "key" {
            return html! { (self.key.as_deref().unwrap_or_default()) };
        }
        if column == "type" {
            return html! { (self.event_type.as_deref().unwrap_or_default()) };
        }
        let Some(value) = &self.value else {
            return html! { span.muted { "(deleted)" } };
        };

        html! {
            @if column == "value" {
                (value)
            } @else if let Some(field) = self.field(column) {
                span.literal[field.kind == TextKind::Literal] { (field.text) }
            } @else if self.fallback_column(columns) == Some(column) {
                span.muted { (value) }
            }
        }
    }

    /// The column that shows the whole value if the record has none of the fields, so that a record
    /// of another shape does not look empty.
    fn fallback_column<'c>(&self, columns: &'c [String]) -> Option<&'c str> {
        if columns.iter().any(|column| self.field(column).is_some()) {
            return None;
        }
        columns.iter().map(String::as_str).find(|column| !matches!(*column, "key" | "type"))
    }
}

/// Key and type if a row has one, and the first scalar fields that most rows have, or else the value.
fn automatic_columns(rows: &[Row]) -> Vec<String> {
    let count = |path: &str| rows.iter().filter(|row| row.field(path).is_some()).count();
    let mut paths: Vec<&str> = Vec::new();
    for Field { path, .. } in rows.iter().flat_map(|row| &row.fields) {
        if !paths.contains(&path.as_str()) && 2 * count(path) > rows.len() {
            paths.push(path);
        }
    }

    // A field that repeats the key comes last.
    paths.sort_by_key(|path| {
        rows.iter()
            .all(|row| row.field(path).is_none_or(|field| Some(&field.text) == row.key.as_ref()))
    });
    paths.truncate(AUTOMATIC_COLUMNS);

    let mut columns = Vec::new();
    if rows.iter().any(|row| row.key.is_some()) {
        columns.push("key");
    }
    if rows.iter().any(|row| row.event_type.is_some()) {
        columns.push("type");
    }
    if paths.is_empty() && !rows.is_empty() {
        columns.push("value");
    }
    columns.extend(paths);
    columns.into_iter().map(str::to_owned).collect()
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let verb = if viewer.has("live") { "sub" } else { "replay" };
    let TopicPage { topic, head, .. } = TopicPage::load(viewer, verb).await?;
    let permission = format!("subscribe:{}", topic.name);
    if !viewer.session.may(&permission).await {
        let why = format!("Reading them needs the permission {permission}.");
        let body = html! {
            (head)
            (parts::empty("lock", "You may not read these records", &why, ""))
        };
        return Reply::page(&topic.name, Refresh::Never, body);
    }

    let volume = Url::topic(&topic.name).join("volume").keep(&viewer.query, &VIEW);
    let refresh = if viewer.has("live") { Refresh::SLOW } else { Refresh::Never };
    let body = html! {
        (head)
        (tools(viewer, topic.partitions.len()))
        div #volume data-src=(volume) data-every=[refresh.seconds()] data-lazy {}
        (first_step(viewer, &topic).await.unwrap_or_else(|problem| parts::problem(&problem)))
    };
    Reply::page(&topic.name, Refresh::Never, body)
}

async fn first_step(viewer: &Viewer, topic: &TopicDescription) -> Result<Html> {
    let reading = Box::pin(step(viewer));
    if !super::archive::is_used_by(topic) {
        return reading.await;
    }

    tokio::time::timeout(ARCHIVE_TIMEOUT, reading).await.unwrap_or_else(|_| {
        let detail = format!(
            "the records were not read within {ARCHIVE_TIMEOUT:?}: the archive's bucket may be \
             slow or unavailable"
        );
        Err(Problem::new(ErrorCode::DeadlineExceeded, detail))
    })
}

pub(crate) async fn rows(viewer: &Viewer) -> Result<Reply> {
    step(viewer).await.map(Reply::Part)
}

fn is_oldest_first(viewer: &Viewer) -> bool {
    viewer.has("oldest") && !viewer.has("live")
}

/// The parameters of the view, except some.
fn view_without(names: &[&str]) -> Vec<&'static str> {
    VIEW.into_iter().chain(["live"]).filter(|name| !names.contains(name)).collect()
}

/// The values of the menu of partitions. An empty one selects all. A large topic has only ranges.
fn partition_options(partitions: usize) -> Vec<String> {
    if partitions > PARTITIONS_MAX {
        return (0..partitions)
            .step_by(PARTITIONS_MAX)
            .map(|first| format!("{first}-{}", partitions.min(first + PARTITIONS_MAX) - 1))
            .collect();
    }

    let mut options = vec![String::new()];
    options.extend((0..partitions).map(|index| index.to_string()));
    options
}

fn tools(viewer: &Viewer, partitions: usize) -> Html {
    let terms = selection::terms(viewer);
    let chosen = viewer.text("partitions");
    let is_live = viewer.has("live");

    let mut options = partition_options(partitions);
    if !chosen.is_empty() && !options.contains(&chosen) {
        options.push(chosen.clone());
    }

    let url_without_term = |term: &String| {
        viewer.url(&view_without(&["q"])).with_all("q", terms.iter().filter(|it| *it != term))
    };
    let toggle_url = viewer.url(&view_without(&["live", "until"])).with_flag("live", !is_live);
    let download =
        Url::topic(&viewer.name).join("download").keep(&viewer.query, &selection::PARAMETERS);

    html! {
        div.tools {
            (time_menu(viewer))
            form action=(viewer.path) data-submit {
                (viewer.hidden(&view_without(&["partitions"])))
                select name="partitions" aria-label="Partitions" {
                    @for option in options {
                        option value=(option) selected[option == chosen] {
                            @if option.is_empty() {
                                "All partitions"
                            } @else {
                                "Partition " (option)
                            }
                        }
                    }
                }
            }
            @if !is_live { (order_menu(viewer)) }
            @for term in &terms {
                a.chip href=(url_without_term(term)) aria-label={ "Remove the filter " (term) } {
                    span { (term) }
                    (icon("close"))
                }
            }
            form.field.grow action=(viewer.path) {
                (icon("filter"))
                (viewer.hidden(&view_without(&[])))
                input
                    type="search"
                    name="q"
                    aria-label="Filter the records"
                    autocomplete="off"
                    autocapitalize="none"
                    placeholder="Any text, key = permit-1, or amount > 100";
            }
            a.button href=(download) { (icon("download")) "Download" }
            a.button.on[is_live] href=(toggle_url) {
                @if is_live {
                    (icon("pause")) "Pause"
                } @else {
                    (icon("play")) "Live"
                }
            }
        }
    }
}

fn order_menu(viewer: &Viewer) -> Html {
    html! {
        form action=(viewer.path) data-submit {
            (viewer.hidden(&view_without(&["oldest"])))
            select name="oldest" aria-label="Order" {
                option value="" { "Newest first" }
                option value="1" selected[is_oldest_first(viewer)] { "Oldest first" }
            }
        }
    }
}

fn time_menu(viewer: &Viewer) -> Html {
    let from = viewer.text("from");
    let until = viewer.text("until");
    let kept = view_without(&["from", "until"]);
    let range = RANGES.iter().find(|(_, start)| *start == from && until.is_empty());

    html! {
        details.menu {
            summary.button {
                (icon("clock"))
                @match (range, from.parse(), until.parse()) {
                    (Some((label, _)), ..) => (label),
                    (_, Ok(Start::Timestamp(from)), Ok(End::Timestamp(until))) => {
                        (shown::time(from)) " to " (shown::time(until))
                    }
                    _ => {
                        @if !from.is_empty() { "From " (from) }
                        @if !until.is_empty() { " until " (until) }
                    }
                }
                (icon("down"))
            }
            div {
                @for (label, from) in RANGES {
                    a href=(viewer.url(&kept).with("from", from)) { (label) }
                }
                form action=(viewer.path) {
                    (viewer.hidden(&kept))
                    label {
                        "From"
                        input
                            name="from"
                            value=(from)
                            placeholder="2026-01-01T09:00Z, -2h or an offset";
                    }
                    label {
                        "Until"
                        input name="until" value=(until) placeholder="now";
                    }
                    button.button { "Apply" }
                }
            }
        }
    }
}

/// One step, and what the earlier steps of its page have counted.
struct Progress {
    /// What is still to be searched.
    rest: Extent,
    /// Where this step started.
    start: Cursor,
    /// The number of offsets above `start`.
    newer: u64,
    /// The number of offsets that were searched.
    searched: u64,
    /// The number of matches.
    found: usize,
    /// The time to which the search has come.
    reached: Option<TimestampMs>,
    /// Whether a notice names records that the search cannot cover.
    has_gaps: bool,
}

async fn step(viewer: &Viewer) -> Result<Html> {
    let filter = selection::filter(viewer)?;
    let gaps = Box::pin(super::gaps::notice(viewer)).await?;
    let mut rest = selection::extent(viewer).await?;
    let total_offsets = rest.len();
    let is_live = viewer.has("live");
    if let Some(before) = viewer.get::<Cursor>("before")? {
        rest.end_at(&before)?;
    }
    let newer = total_offsets - rest.len();
    if let Some(after) = viewer.get::<Cursor>("after")? {
        rest.start_at(&after)?;
    }

    let start = rest.ends();
    let step_offsets = rest.len();
    let found = viewer.get::<usize>("found")?.unwrap_or(0);

    let columns_in = |name| Vec::from_iter(viewer.query.values(name).take(COLUMNS_MAX));
    let mut automatic = columns_in("auto");
    let added = columns_in("col");
    let paths = Vec::from_iter(
        automatic
            .iter()
            .chain(&added)
            .filter(|it| !["key", "type", "value"].contains(&it.as_str()))
            .cloned(),
    );

    let count = if is_live { ROWS } else { ROWS.saturating_sub(found) };
    let decoder = &viewer.session.decoder;
    let step = if is_oldest_first(viewer) {
        Box::pin(scan::oldest(&mut rest, decoder, &filter, count, |it, _| Row::new(it, &paths)))
            .await?
    } else {
        scan::newest(&mut rest, decoder, &filter, count, |it| Row::new(it, &paths)).await?
    };
    if automatic.is_empty() {
        automatic = automatic_columns(&step.rows);
    }

    let columns =
        Vec::from_iter(automatic.iter().filter(|it| !added.contains(it)).chain(&added).cloned());

    let searched =
        viewer.get::<u64>("searched")?.unwrap_or(0).saturating_add(step_offsets - rest.len());
    let has_undecoded = step.has_undecoded || viewer.has("undecoded");
    let progress = Progress {
        rest,
        start,
        newer,
        searched,
        found: found.saturating_add(step.rows.len()),
        reached: step.reached,
        has_gaps: gaps.is_some() || has_undecoded,
    };

    let next = Url::topic(&viewer.name)
        .join("rows")
        .keep(&viewer.query, &view_without(&[]))
        .with_all("auto", &automatic)
        .with_flag("undecoded", has_undecoded)
        .with("found", progress.found);

    let table = html! {
        @if let Some(gaps) = &gaps { (gaps) }
        @if has_undecoded {
            (Tone::Warning.notice(
                "Some records were not searched, because they could not be decoded. \
                 If they are listed without a filter, their side panel says why.",
            ))
        }
        @if progress.found > 0 {
            (table(viewer, &columns, &added, &step.rows))
        }
    };

    if is_live {
        live(viewer, &progress, step_offsets, &next, &table)
    } else {
        Ok(paused(viewer, &progress, &next, &table))
    }
}

fn table(viewer: &Viewer, columns: &[String], added: &[String], rows: &[Row]) -> Html {
    let url = Url::topic(&viewer.name).keep(&viewer.query, &view_without(&["col"]));

    let mut heads = vec![(html! { "Time" }, "time")];
    for (index, column) in columns.iter().enumerate() {
        if added.contains(column) {
            let url = url.with_all("col", added.iter().filter(|other| *other != column));
            let label = html! {
                a.mono href=(url) aria-label={ "Remove the column " (column) } {
                    (column)
                    (icon("close"))
                }
            };
            heads.push((label, "mono"));
        } else {
            heads.push(automatic_head(index, column));
        }
    }
    heads.push((html! { "Position" }, "num m mono muted wide"));

    let rows = rows.iter().map(|row| row.cells(&viewer.name, columns)).collect();
    parts::table_with("Records", &heads, rows)
}

/// The label and the classes of a column that the viewer has not added.
fn automatic_head(index: usize, column: &str) -> (Html, &'static str) {
    match column {
        "key" => (html! { "Key" }, "mono"),
        "type" => (html! { "Type" }, ""),
        "value" => (html! { "Value" }, "mono half"),
        _ => {
            let classes = if index < NARROW_COLUMNS { "mono" } else { "mono wide" };
            (html! { span.mono { (column) } }, classes)
        }
    }
}

/// `step_offsets` is the number of offsets that arrived since the previous step.
fn live(
    viewer: &Viewer,
    progress: &Progress,
    step_offsets: u64,
    next: &Url,
    table: &Html,
) -> Result<Html> {
    // `arrived` and `passed` carry running totals from step to step. The first step has neither,
    // and counts 0, because its records existed before the live view was opened.
    let arrived =
        viewer.get::<u64>("arrived")?.map_or(0, |total| total.saturating_add(step_offsets));
    let skipped =
        viewer.get::<u64>("passed")?.map_or(0, |total| total.saturating_add(progress.rest.len()));

    let next = next.with("after", &progress.start).with("arrived", arrived).with("passed", skipped);

    Ok(html! {
        section #results data-live data-next=(next) {
            p.progress {
                span.pulse {}
                span {
                    "Live: " (shown::counted(arrived, "new record"))
                    @if skipped > 0 {
                        ", of which " (shown::number(skipped)) " arrived too fast to be shown"
                    }
                }
            }
            (table)
        }
    })
}

fn paused(viewer: &Viewer, progress: &Progress, next: &Url, table: &Html) -> Html {
    let Progress { rest, start, newer, searched, found, reached, has_gaps } = progress;
    let page = Url::topic(&viewer.name).keep(&viewer.query, &VIEW);
    let is_first = !viewer.has("searched");
    let is_forward = is_oldest_first(viewer);
    let further = if is_forward { "Newer" } else { "Older" };
    let continued = |url: &Url| {
        if is_forward { url.with("after", rest.starts()) } else { url.with("before", rest.ends()) }
    };
    let next = if *found < ROWS && !rest.is_empty() {
        Some(continued(next).with("searched", searched))
    } else {
        None
    };
    // Put the page's start offsets into the browser's address, so that a reload or a shared link
    // shows the same rows.
    let pinned = if is_first && !is_forward && (*found > 0 || next.is_some()) {
        Some(page.with("before", start))
    } else {
        None
    };
    let is_filtered = !selection::terms(viewer).is_empty();
    let is_narrowed =
        ["from", "until", "partitions", "before", "after"].iter().any(|it| viewer.has(it));

    html! {
        section #results data-next=[&next] data-url=[pinned] {
            @if *searched > 0 || *newer > 0 {
                p.progress {
                    @if next.is_some() {
                        span.pulse {}
                    }
                    span {
                        @if is_filtered {
                            (shown::number(found)) " found in " (shown::counted(searched, "record"))
                        } @else {
                            (shown::counted(found, "record"))
                        }
                        @if rest.is_empty() && *has_gaps {
                            ", in what could be searched"
                        } @else if rest.is_empty() {
                            ", and none is " (further.to_lowercase())
                        } @else if let Some(time) = reached {
                            @if is_forward { ", up to " } @else { ", back to " }
                            (shown::time(*time))
                        }
                    }
                    @if next.is_some() {
                        button #stop .button.quiet type="button" { "Stop" }
                    }
                    a.end href=(page) {
                        (icon("refresh"))
                        @if is_forward {
                            "Oldest"
                        } @else if is_first && *newer > 0 {
                            (shown::counted(newer, "newer record"))
                        } @else {
                            "Newest"
                        }
                    }
                    @if next.is_none() && !rest.is_empty() {
                        a href=(continued(&page)) { (further) }
                    }
                }
            }
            (table)
            @if *found == 0 && rest.is_empty() {
                @if *has_gaps {
                    (parts::empty(
                        "search",
                        "Not found in what could be searched",
                        "The notice above says what is left out.",
                        "",
                    ))
                } @else if is_filtered || is_narrowed {
                    (parts::empty(
                        "filter",
                        "No record matches",
                        "Remove a filter, or widen the time range. A filter is a text, \
                         or a condition such as key = permit-1, with =, !=, <, > or contains. \
                         Join conditions with \"and\" or \"or\".",
                        "",
                    ))
                } @else {
                    (parts::empty(
                        "topics",
                        "No records yet",
                        "Publish one with the button above, or from a shell.",
                        &format!("quipu pub {} '{{\"amount\":120}}'", shown::operand(&viewer.name)),
                    ))
                }
            } @else if next.is_none() && !rest.is_empty() {
                div.pager {
                    a.button rel="next" href=(continued(&page)) { (further) " records" }
                }
            }
        }
    }
}
