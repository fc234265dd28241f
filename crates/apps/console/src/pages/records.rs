//! The records of a topic, newest first.
//!
//! A response has the rows of one step of the search. If it has `data-next`, the script requests the
//! next step, and joins the rows. `before` is where a step starts, and `after` where the live view ends.

use std::cmp::Reverse;

use maud::{Markup, html};
use quipu_client::{End, Start, TimestampMs};
use quipu_gateway::Result;
use quipu_insight::extent::{Cursor, Extent, PARTITIONS_MAX};
use quipu_insight::filter::{Content, TextKind};
use quipu_insight::scan;

use crate::assets::icon;
use crate::parts::{self, ROWS, Tone};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

/// The parameters that stay when the viewer turns the page.
const VIEW: [&str; 5] = ["from", "until", "partitions", "q", "col"];
const RANGES: [(&str, &str); 5] = [
    ("All time", ""),
    ("Last 15 minutes", "@-15m"),
    ("Last hour", "@-1h"),
    ("Last 24 hours", "@-1d"),
    ("Last 7 days", "@-7d"),
];
/// The number of fields that become columns by themselves, and with those that the viewer adds.
const AUTOMATIC_COLUMNS: usize = 4;
const COLUMNS_MAX: usize = 12;
const CELL_CHARS: usize = 160;

/// What the table needs of a record.
struct Row {
    partition: u32,
    offset: u64,
    time: TimestampMs,
    key: Option<String>,
    event_type: Option<String>,
    /// The path of each field, its text, and whether it is a string.
    fields: Vec<(String, String, bool)>,
    value: Option<String>,
}

impl Row {
    fn new(content: &Content<'_>, columns: &[String]) -> Self {
        let record = content.record;
        let mut fields = Vec::new();
        if let Some(json) = content.json().filter(|it| !it.is_array()) {
            json.scalars(1, &mut |name, value| {
                if fields.len() < COLUMNS_MAX && name.len() <= CELL_CHARS {
                    fields.push((
                        super::record::field_path(name),
                        shown::cut(&value.text(), CELL_CHARS),
                        value.is_string(),
                    ));
                }
            });
        }

        for path in columns {
            content.at(path, &mut |text, kind| {
                let is_string = kind == TextKind::String;
                if fields.iter().all(|it| it.0 != *path) {
                    fields.push((path.clone(), shown::cut(text, CELL_CHARS), is_string));
                }
            });
        }

        let [key, value] = [&content.key, &content.value]
            .map(|it| Some(shown::cut(&it.as_ref()?.text, CELL_CHARS)));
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

    fn field(&self, path: &str) -> Option<&(String, String, bool)> {
        self.fields.iter().find(|it| it.0 == path)
    }

    fn cells(&self, topic: &str, columns: &[String]) -> Vec<Markup> {
        // A record of another shape must not look empty.
        let shows_value = |column: &String| {
            let first = columns.iter().find(|it| !["key", "type"].contains(&it.as_str()));
            first == Some(column) && columns.iter().all(|it| self.field(it).is_none())
        };
        let cell = |column: &String| {
            html! {
                @match column.as_str() {
                    "key" => (self.key.as_deref().unwrap_or_default()),
                    "type" => (self.event_type.as_deref().unwrap_or_default()),
                    _ if self.value.is_none() => span.muted { "(deleted)" },
                    "value" => (self.value.as_deref().unwrap_or_default()),
                    path => {
                        @match self.field(path) {
                            Some((_, text, is_string)) => span.literal[!is_string] { (text) },
                            None if shows_value(column) => {
                                span.muted { (self.value.as_deref().unwrap_or_default()) }
                            }
                            None => {}
                        }
                    }
                }
            }
        };

        let first = shown::record(topic, self.partition, self.offset, shown::time(self.time));
        [first]
            .into_iter()
            .chain(columns.iter().map(cell))
            .chain([html! { (self.partition) "@" (self.offset) }])
            .collect()
    }
}

/// Key and type if a row has one, and the first scalar fields that most rows have, or else the value.
fn automatic_columns(rows: &[Row]) -> Vec<String> {
    let count = |path: &str| rows.iter().filter(|row| row.field(path).is_some()).count();
    let mut paths: Vec<&str> = Vec::new();
    for (path, ..) in rows.iter().flat_map(|row| &row.fields) {
        if !paths.contains(&path.as_str()) && 2 * count(path) > rows.len() {
            paths.push(path);
        }
    }

    // A field that repeats the key comes last.
    paths.sort_by_key(|path| {
        Reverse(
            rows.iter()
                .any(|row| row.field(path).is_some_and(|it| Some(&it.1) != row.key.as_ref())),
        )
    });
    paths.truncate(AUTOMATIC_COLUMNS);

    let fixed = [
        ("key", rows.iter().any(|it| it.key.is_some())),
        ("type", rows.iter().any(|it| it.event_type.is_some())),
        ("value", paths.is_empty() && !rows.is_empty()),
    ];
    fixed.into_iter().filter(|it| it.1).map(|it| it.0).chain(paths).map(str::to_owned).collect()
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let verb = if viewer.has("live") { "sub" } else { "replay" };
    let (topic, _, head) = super::topic::head(viewer, verb).await?;
    let permission = format!("subscribe:{}", topic.name);
    if !viewer.session.may(&permission).await {
        let why = format!("Reading them needs the permission {permission}.");
        let body = html! {
            (head)
            (parts::empty("lock", "You may not read these records", &why, ""))
        };
        return Reply::page(&topic.name, None, body);
    }

    let volume = Url::topic(&topic.name).join("volume").keep(&viewer.query, &VIEW);
    let body = html! {
        (head)
        (tools(viewer, topic.partitions.len()))
        div #volume data-src=(volume) data-every=[viewer.has("live").then_some(15)] data-lazy {}
        (step(viewer).await.unwrap_or_else(|problem| parts::problem(&problem)))
    };
    Reply::page(&topic.name, None, body)
}

pub(crate) async fn rows(viewer: &Viewer) -> Result<Reply> {
    step(viewer).await.map(Reply::Part)
}

/// The parameters of the view, except some.
fn without(names: &[&str]) -> Vec<&'static str> {
    VIEW.into_iter().chain(["live"]).filter(|name| !names.contains(name)).collect()
}

fn tools(viewer: &Viewer, partitions: usize) -> Markup {
    let terms = selection::terms(viewer);
    let chosen = viewer.text("partitions");
    let is_live = viewer.has("live");

    let ranges = (0..partitions)
        .step_by(PARTITIONS_MAX)
        .map(|first| format!("{first}-{}", partitions.min(first + PARTITIONS_MAX) - 1));
    let mut options: Vec<String> = if partitions > PARTITIONS_MAX {
        ranges.collect()
    } else {
        [String::new()].into_iter().chain((0..partitions).map(|it| it.to_string())).collect()
    };
    if !chosen.is_empty() && !options.contains(&chosen) {
        options.push(chosen.clone());
    }

    let others = |term: &String| {
        viewer.url(&without(&["q"])).with_all("q", terms.iter().filter(|it| *it != term))
    };
    let toggled =
        viewer.url(&without(&["live", "until"])).with_all("live", (!is_live).then_some(1));

    html! {
        div.tools {
            (time_menu(viewer))
            form action=(viewer.path) data-submit {
                (viewer.hidden(&without(&["partitions"])))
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
            @for term in &terms {
                a.chip href=(others(term)) aria-label={ "Remove the filter " (term) } {
                    span { (term) }
                    (icon("close"))
                }
            }
            form.field.grow action=(viewer.path) {
                (icon("filter"))
                (viewer.hidden(&without(&[])))
                input
                    type="search"
                    name="q"
                    aria-label="Filter the records"
                    autocomplete="off"
                    placeholder="Any text, key = permit-1, or amount > 100";
            }
            a.button.on[is_live] href=(toggled) {
                @if is_live {
                    (icon("pause")) "Pause"
                } @else {
                    (icon("play")) "Live"
                }
            }
        }
    }
}

fn time_menu(viewer: &Viewer) -> Markup {
    let from = viewer.text("from");
    let until = viewer.text("until");
    let kept = without(&["from", "until"]);
    let range = RANGES.iter().find(|it| it.1 == from && until.is_empty());

    html! {
        details.menu {
            summary.button {
                (icon("clock"))
                @match (range, from.parse(), until.parse()) {
                    (Some(range), ..) => (range.0),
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
    /// The offsets above it.
    newer: u64,
    searched: u64,
    found: usize,
    reached: Option<TimestampMs>,
}

async fn step(viewer: &Viewer) -> Result<Markup> {
    let filter = selection::filter(viewer)?;
    let mut rest = selection::extent(viewer).await?;
    let whole = rest.len();
    let is_live = viewer.has("live");
    if let Some(before) = viewer.get::<Cursor>("before")? {
        rest.end_at(&before)?;
    }
    let newer = whole - rest.len();
    if let Some(after) = viewer.get::<Cursor>("after")? {
        rest.start_at(&after)?;
    }

    let start = rest.ends();
    let size = rest.len();
    let found = viewer.get::<usize>("found")?.unwrap_or(0);

    let listed = |name| Vec::from_iter(viewer.query.values(name).take(COLUMNS_MAX));
    let mut automatic = listed("auto");
    let added = listed("col");
    let paths = Vec::from_iter(
        automatic
            .iter()
            .chain(&added)
            .filter(|it| !["key", "type", "value"].contains(&it.as_str()))
            .cloned(),
    );

    let count = if is_live { ROWS } else { ROWS.saturating_sub(found) };
    let step =
        scan::newest(&mut rest, &viewer.session.decoder, &filter, count, |it| Row::new(it, &paths))
            .await?;
    if automatic.is_empty() {
        automatic = automatic_columns(&step.rows);
    }

    let columns =
        Vec::from_iter(automatic.iter().filter(|it| !added.contains(it)).chain(&added).cloned());

    let searched = viewer.get::<u64>("searched")?.unwrap_or(0).saturating_add(size - rest.len());
    let progress = Progress {
        rest,
        start,
        newer,
        searched,
        found: found.saturating_add(step.rows.len()),
        reached: step.reached,
    };

    let has_undecoded = step.has_undecoded || viewer.has("undecoded");
    let next = Url::topic(&viewer.name)
        .join("rows")
        .keep(&viewer.query, &without(&[]))
        .with_all("auto", &automatic)
        .with_all("undecoded", has_undecoded.then_some(1))
        .with("found", progress.found);

    let table = html! {
        @if has_undecoded {
            (Tone::Warning.notice(
                "The filter could not look into some values, because they could not be decoded. \
                 Their side panel says why.",
            ))
        }
        @if progress.found > 0 {
            (table(viewer, &columns, &added, &step.rows))
        }
    };

    if is_live {
        live(viewer, &progress, size, &next, &table)
    } else {
        Ok(paused(viewer, &progress, &next, &table))
    }
}

fn table(viewer: &Viewer, columns: &[String], added: &[String], rows: &[Row]) -> Markup {
    let url = Url::topic(&viewer.name).keep(&viewer.query, &without(&["col"]));
    let head = |(at, column): (usize, &String)| match column.as_str() {
        _ if added.contains(column) => {
            let url = url.with_all("col", added.iter().filter(|it| *it != column));
            let label = html! {
                a.mono href=(url) aria-label={ "Remove the column " (column) } {
                    (column)
                    (icon("close"))
                }
            };
            (label, "mono")
        }
        "key" => (html! { "Key" }, "mono"),
        "type" => (html! { "Type" }, ""),
        "value" => (html! { "Value" }, "mono half"),
        _ => (html! { span.mono { (column) } }, if at < 3 { "mono" } else { "mono wide" }),
    };

    let heads = [(html! { "Time" }, "time")]
        .into_iter()
        .chain(columns.iter().enumerate().map(head))
        .chain([(html! { "Position" }, "num m mono muted wide")]);
    parts::table_with(
        "Records",
        &Vec::from_iter(heads),
        rows.iter().map(|row| row.cells(&viewer.name, columns)).collect(),
    )
}

/// `size` is the number of offsets that arrived since the previous step.
fn live(
    viewer: &Viewer,
    progress: &Progress,
    size: u64,
    next: &Url,
    table: &Markup,
) -> Result<Markup> {
    let total =
        |name, more| viewer.get::<u64>(name).map(|it| it.map_or(0, |it| it.saturating_add(more)));
    let arrived = total("arrived", size)?;
    let passed = total("passed", progress.rest.len())?;

    let next = next.with("after", &progress.start).with("arrived", arrived).with("passed", passed);

    Ok(html! {
        section #results data-live data-next=(next) {
            p.progress {
                span.pulse {}
                span {
                    "Live: " (shown::counted(arrived, "new record"))
                    @if passed > 0 {
                        ", of which " (shown::number(passed)) " arrived too fast to be shown"
                    }
                }
            }
            (table)
        }
    })
}

fn paused(viewer: &Viewer, progress: &Progress, next: &Url, table: &Markup) -> Markup {
    let Progress { rest, start, newer, searched, found, reached } = progress;
    let page = Url::topic(&viewer.name).keep(&viewer.query, &VIEW);
    let is_first = !viewer.has("searched");
    let next = (*found < ROWS && !rest.is_empty())
        .then(|| next.with("before", rest.ends()).with("searched", searched));
    // The address gets the start of the page, so that a reload or a link shows the same rows.
    let pinned = (is_first && (*found > 0 || next.is_some())).then(|| page.with("before", start));
    let is_filtered = !selection::terms(viewer).is_empty();
    let is_narrowed = ["from", "until", "partitions", "before"].iter().any(|it| viewer.has(it));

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
                        @if rest.is_empty() {
                            ", and none is older"
                        } @else if let Some(time) = reached {
                            ", back to " (shown::time(*time))
                        }
                    }
                    @if next.is_some() {
                        button #stop .button.quiet type="button" { "Stop" }
                    }
                    a.end href=(page) {
                        (icon("refresh"))
                        @if is_first && *newer > 0 {
                            (shown::counted(newer, "newer record"))
                        } @else {
                            "Newest"
                        }
                    }
                    @if next.is_none() && !rest.is_empty() {
                        a href=(page.with("before", rest.ends())) { "Older" }
                    }
                }
            }
            (table)
            @if *found == 0 && rest.is_empty() {
                @if is_filtered || is_narrowed {
                    (parts::empty(
                        "filter",
                        "No record matches",
                        "Remove a filter, or widen the time range. A filter is a text, \
                         or a condition such as key = permit-1, with =, !=, < or >.",
                        "",
                    ))
                } @else {
                    (parts::empty(
                        "topics",
                        "No records yet",
                        "Publish one with the button above, or from a shell.",
                        &format!("quipu pub {} '{{\"amount\":120}}'", viewer.name),
                    ))
                }
            } @else if next.is_none() && !rest.is_empty() {
                div.pager {
                    a.button rel="next" href=(page.with("before", rest.ends())) { "Older records" }
                }
            }
        }
    }
}
