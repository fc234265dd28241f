//! Prints a report. Publishers choose most of its texts, so none is printed without escaping.

use quipu_client::SearchKey;
use quipu_insight::trace::{Event, Group, Query, Report, State, Stop};

use crate::args::{Format, Global};
use crate::escape::escaped;
use crate::exit::{Failure, NOT_FOUND, UNAVAILABLE, cut_by_limit};
use crate::output;

/// Maximum number of characters of an attribute in a table.
const CHARS_MAX: usize = 64;
/// Deeper events are not indented further, and show their depth as a number.
const INDENT_MAX: usize = 12;
/// Maximum number of problems that are listed on standard error.
const PROBLEMS_MAX: usize = 10;

/// The id that a table shows, which is the one that was not searched for.
#[derive(Clone, Copy)]
pub(super) enum IdColumn {
    EventId,
    CorrelationId,
}

/// Prints the events, and a summary on standard error.
///
/// # Errors
/// If the search is incomplete, or found nothing.
pub(super) fn report(
    global: &Global,
    query: &Query,
    report: &Report,
    is_limit_explicit: bool,
) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(report)?,
        Format::Raw => report.events.iter().try_for_each(|it| output::line(&position(it)))?,
        Format::Table if report.events.is_empty() => {}
        Format::Table => {
            let (id_column, id_header) = match query.key {
                SearchKey::CorrelationId(_) => (IdColumn::EventId, "id"),
                SearchKey::EventId(_) => (IdColumn::CorrelationId, "correlation id"),
            };
            let header = ["time", "service", "type", "position", id_header, "groups", "note"];
            let rows = report.events.iter().map(|event| row(event, id_column));
            output::table_of_lines(&header, rows)?;
        }
    }

    for line in summary(report) {
        output::note(&line);
    }
    outcome(query, report, is_limit_explicit)
}

pub(super) fn row(event: &Event, id_column: IdColumn) -> Vec<String> {
    let optional = |text: &Option<String>| text.as_deref().map_or_else(|| "-".to_owned(), cell);
    let indent = match event.depth {
        0 => String::new(),
        depth @ 1..=INDENT_MAX => format!("{}└ ", "  ".repeat(depth - 1)),
        depth => format!("{}└ ({depth}) ", "  ".repeat(INDENT_MAX)),
    };
    let mut groups: Vec<String> = event.groups.iter().map(format_group).collect();
    if event.groups_omitted > 0 {
        groups.push(format!("and {} more", event.groups_omitted));
    }

    vec![
        event.time.clone(),
        optional(&event.source),
        format!("{indent}{}", optional(&event.r#type)),
        position(event),
        match id_column {
            IdColumn::EventId => cell(&event.id),
            IdColumn::CorrelationId => cell(&event.correlation_id),
        },
        if groups.is_empty() { "-".to_owned() } else { groups.join("\n") },
        event.note(cell),
    ]
}

fn position(event: &Event) -> String {
    format!("{}/{}@{}", escaped(&event.topic), event.partition, event.offset)
}

fn format_group(group: &Group) -> String {
    let state = group.state.label();
    let letter = group.dead_letter.as_ref().map(|letter| {
        let settled = if letter.is_settled { " (settled)" } else { "" };
        let doubt = if letter.is_unverified { " (unverified)" } else { "" };
        format!(
            " {}/{}@{}{settled}{doubt}",
            escaped(&letter.topic),
            letter.partition,
            letter.offset
        )
    });
    let kind = if group.is_queue { "queue " } else { "" };
    format!("{kind}{}: {state}{}", cell(&group.group), letter.unwrap_or_default())
}

pub(super) fn summary(report: &Report) -> Vec<String> {
    let Report { events, problems, partitions_searched, records_read, topics_denied, .. } = report;
    let since = report.since.as_ref().map(|time| format!(" since {time}")).unwrap_or_default();
    let mut lines = vec![format!(
        "{} event(s); searched {partitions_searched} partition(s){since}, read {records_read} \
         record(s)",
        events.len()
    )];

    if report.hidden_offsets > 0 {
        let count = report.hidden_offsets;
        lines.push(format!("{count} offset(s) not searched yet: they wait for open transactions"));
    }
    if *topics_denied > 0 {
        lines.push(format!("{topics_denied} topic(s) left out: you may not subscribe to them"));
    }
    if events.iter().flat_map(|event| &event.groups).any(|it| it.state == State::Committed) {
        let why = "committed means handled or dead letter: not all dead letters were searched";
        lines.push(why.to_owned());
    }

    for problem in problems.iter().take(PROBLEMS_MAX) {
        lines.push(format!("not read: {}: {}", escaped(&problem.subject), escaped(&problem.error)));
    }
    if problems.len() > PROBLEMS_MAX {
        lines.push(format!("and {} more, which -o json lists", problems.len() - PROBLEMS_MAX));
    }
    lines
}

pub(super) fn outcome(
    query: &Query,
    report: &Report,
    is_limit_explicit: bool,
) -> anyhow::Result<()> {
    let (code, message) = match report.stopped {
        Some(Stop::Interrupted) => return Err(Failure::incomplete("interrupted")),
        Some(Stop::Limit) if report.problems.is_empty() => {
            let why = format!(
                "more than {} records match; raise --count, or narrow the search with --topic or \
                 --since",
                query.limit
            );
            return cut_by_limit(is_limit_explicit, &why);
        }
        None if report.problems.is_empty() && report.hidden_offsets > 0 => {
            return Err(Failure::incomplete(super::HIDDEN_BY_TRANSACTION));
        }
        _ if !report.is_complete => {
            let why = "the result is incomplete: not everything could be read; see `quipu doctor`";
            (UNAVAILABLE, why.to_owned())
        }
        _ if report.events.is_empty() => {
            let (name, id) = match &query.key {
                SearchKey::EventId(id) => ("id", id),
                SearchKey::CorrelationId(id) => ("correlation id", id),
            };
            let hint =
                if query.since.is_some() { "; for older events, pass --since all" } else { "" };
            let other_command = match &query.key {
                SearchKey::EventId(_) => "; for a correlation id, use `quipu trace`",
                SearchKey::CorrelationId(_) => "; for the id of an event, use `quipu find --id`",
            };
            (NOT_FOUND, format!("found no event with the {name} {}{hint}{other_command}", cell(id)))
        }
        _ => return Ok(()),
    };
    Err(Failure::with_code(code, message))
}

/// An attribute, shortened and escaped.
fn cell(text: &str) -> String {
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", escaped(&text[..end])),
        None => escaped(text).into_owned(),
    }
}
