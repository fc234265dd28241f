//! The parts from which pages are built.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use axum::http::StatusCode;
use maud::{Html, ToHtml, html};
use quipu_client::Effect;
use quipu_gateway::{Problem, Result};
use quipu_insight::summary::Summary;
use quipu_insight::trace::State;
use quipu_types::named;

use crate::assets::icon;
use crate::shown;
use crate::url::Url;
use crate::viewer::Viewer;

/// The rows of a list that one page shows.
pub(crate) const ROWS: usize = 50;
/// Every cell repeats its column's label, which may be the name of a field in a record.
const LABEL_CHARS_MAX: usize = 40;

/// The cells of a row, from anything that can be rendered.
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { vec![$(maud::html! { ($cell) }),+] };
}
pub(crate) use row;

/// How good or bad a state is. The tone selects its icon and its colour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Note,
    Warning,
    Broken,
}

impl Tone {
    /// The name of its class and of its icon.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Broken => "broken",
        }
    }

    pub(crate) fn status(self, word: impl ToHtml) -> Html {
        html! { span.status.(self.name()) { (icon(self.name())) (word) } }
    }

    /// A sentence across the page.
    pub(crate) fn notice(self, text: impl ToHtml) -> Html {
        html! {
            div.notice.(self.name()) {
                (icon(self.name()))
                div { (text) }
            }
        }
    }
}

/// What a group or a queue has done with an event.
pub(crate) fn handling(state: State) -> Html {
    let is_good = matches!(state, State::Handled | State::Committed);
    let tone = if is_good { Tone::Good } else { Tone::Note };
    tone.status(state.label())
}

/// The title of a page, its command and its buttons. `parent` is the list that it belongs to.
pub(crate) fn header(
    parent: Option<(&str, &str)>,
    title: &str,
    command_line: &str,
    buttons: impl ToHtml,
) -> Html {
    html! {
        div.heading {
            h1 {
                @if let Some((label, path)) = parent {
                    a href=(path) { (label) }
                    span.slash { "/" }
                }
                span.mono[parent.is_some()] { (title) }
            }
            div.buttons { (command(command_line)) (buttons) }
        }
    }
}

pub(crate) fn command(command_line: &str) -> Html {
    html! {
        button.command
            type="button"
            data-copy=(command_line)
            data-tip={ "Copy: " (command_line) }
        {
            code { (command_line) }
            (icon("copy"))
        }
    }
}

/// A table with columns that are given as `LABEL|CLASSES`. A click on a row follows its first link.
///
/// Where the columns do not fit, each row is a card. Its title is the first cell after a check box.
pub(crate) fn table(
    label: &str,
    columns: &[&str],
    rows: impl IntoIterator<Item = Vec<Html>>,
) -> Html {
    let columns = Vec::from_iter(columns.iter().map(|column| {
        let (head, classes) = column.split_once('|').unwrap_or((column, ""));
        (html! { (head) }, classes)
    }));
    table_with(label, &columns, rows.into_iter().collect())
}

pub(crate) fn table_with(label: &str, columns: &[(Html, &str)], rows: Vec<Vec<Html>>) -> Html {
    // With an id, a row keeps the focus when a refresh moves it.
    let id = |cells: &[Html]| {
        let first_cell = cells[0].clone().into_string();
        BuildHasherDefault::<DefaultHasher>::new().hash_one((label, first_cell))
    };

    let title_index = columns.iter().take_while(|(_, class)| *class == "pick").count();
    let labels = Vec::from_iter(columns.iter().map(|(head, _)| plain_text(head)));
    // A name explains itself, but a number does not.
    let needs_label =
        |index: usize, cell: &Html| index > title_index || plain_text(cell).parse::<u64>().is_ok();

    html! {
        table aria-label=(label) {
            thead {
                tr {
                    @for (index, (head, class)) in columns.iter().enumerate() {
                        th.(class).title[index == title_index] scope="col" { (head) }
                    }
                }
            }
            tbody {
                @for cells in rows {
                    tr id={ "r" (id(&cells)) } {
                        @for (index, (cell, (_, class))) in cells.iter().zip(columns).enumerate() {
                            @let label = needs_label(index, cell).then_some(&labels[index]);
                            td.(class).title[index == title_index] data-label=[label] { (cell) }
                        }
                    }
                }
            }
        }
    }
}

/// The start of the text that a browser shows for `markup`.
fn plain_text(markup: &Html) -> String {
    // Tags and text alternate, because all other angle brackets are escaped.
    let escaped: String = markup.clone().into_string().split(['<', '>']).step_by(2).collect();
    let text = escaped.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"");
    shown::cut(&text.replace("&amp;", "&"), LABEL_CHARS_MAX)
}

pub(crate) fn figure(label: &str, value: impl ToHtml, below: impl ToHtml) -> Html {
    html! {
        div.figure {
            div.label { (label) }
            div.value { (value) }
            div.below { (below) }
        }
    }
}

pub(crate) struct Tab {
    pub(crate) label: Html,
    pub(crate) url: Url,
    pub(crate) is_current: bool,
}

pub(crate) fn tabs(label: &str, tabs: impl IntoIterator<Item = Tab>) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for tab in tabs {
                a href=(tab.url) aria-current=[tab.is_current.then_some("page")] { (tab.label) }
            }
        }
    }
}

/// What stands in place of an empty list: the reason, and the command that fills it.
pub(crate) fn empty(icon_name: &str, title: &str, text: &str, command_line: &str) -> Html {
    html! {
        div.empty {
            (icon(icon_name))
            h2 { (title) }
            p { (text) }
            @if !command_line.is_empty() { (command(command_line)) }
        }
    }
}

/// A message of the cluster, as a sentence with its commands in monospace.
pub(crate) fn sentence(text: &str) -> Html {
    html! {
        span.sentence.verbatim[text.starts_with("quipu ")] {
            @for (index, part) in text.split('`').enumerate() {
                @if index % 2 == 1 {
                    code { (part) }
                } @else {
                    (part)
                }
            }
        }
    }
}

pub(crate) fn problem(problem: &Problem) -> Html {
    let text = html! {
        (sentence(&problem.detail))
        p.muted {
            code { (problem.code) " " (problem.code.name()) }
            @if problem.effect == Effect::Unknown {
                " The request may have taken effect: check before you repeat it."
            }
            @if problem.status == StatusCode::NOT_FOUND {
                " Check the name, or "
                a href="/search" { "see all names" }
                "."
            }
            @if problem.is_transient() {
                " If this continues, see "
                a href="/nodes" { "the nodes" }
                "."
            }
        }
    };
    html! { div #problem role="alert" { (Tone::Broken.notice(text)) } }
}

/// Names the nodes that a summary lacks.
pub(crate) fn incomplete_notice(summary: &Summary) -> Html {
    html! {
        @if !summary.silent.is_empty() {
            (Tone::Warning.notice(html! {
                "No response from "
                a href="/nodes" { (named("node", &summary.silent)) }
                ". "
                @if summary.is_complete() {
                    "The other nodes have taken over, and these figures are complete."
                } @else {
                    "Some figures are unknown, and groups may be missing."
                }
            }))
        } @else if !summary.is_complete() {
            (Tone::Note.notice("A leader is changing. Some figures are unknown for a moment."))
        }
    }
}

/// The box that narrows a list to the names that contain the parameter `q`.
pub(crate) fn name_filter(viewer: &Viewer, label: &str) -> Html {
    html! {
        form.field action=(viewer.path) data-filter {
            (icon("filter"))
            (viewer.hidden(&["sort"]))
            input
                #filter
                type="search"
                name="q"
                value=(viewer.text("q"))
                placeholder=(label)
                aria-label=(label)
                autocomplete="off";
        }
    }
}

/// The box that opens a page with the parameter `key`.
pub(crate) fn key_form(page: &Url, label: &str) -> Html {
    html! {
        form.field action=(page) autocapitalize="none" {
            (icon("search"))
            input
                #key
                type="search"
                name="key"
                required
                placeholder=(label)
                aria-label=(label)
                autocomplete="off";
        }
    }
}

/// A field of a `form.criteria`, with the value of its parameter.
pub(crate) fn word_field(viewer: &Viewer, label: &str, name: &str, example: &str) -> Html {
    html! {
        label {
            (label)
            input
                name=(name)
                value=(viewer.text(name))
                placeholder=(example)
                autocapitalize="none"
                spellcheck="false";
        }
    }
}

/// A menu of a `form.criteria`. Each option is a value and its label.
pub(crate) fn choice<'o>(
    viewer: &Viewer,
    label: &str,
    name: &str,
    options: impl IntoIterator<Item = (&'o str, &'o str)>,
) -> Html {
    let chosen = viewer.text(name);
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, text) in options {
                    option value=(value) selected[chosen == value] { (text) }
                }
            }
        }
    }
}

/// The predicate of [`name_filter`].
pub(crate) fn name_predicate(viewer: &Viewer) -> impl Fn(&str) -> bool {
    let wanted = viewer.text("q").trim().to_lowercase();
    move |name| wanted.is_empty() || name.to_lowercase().contains(&wanted)
}

/// Keeps the items of the requested page, and returns the links to its neighbours.
pub(crate) fn keep_page<T>(viewer: &Viewer, items: &mut Vec<T>) -> Result<Html> {
    let total = items.len();
    let url = viewer.url(&["q", "sort", "key", "user", "topic", "range", "state", "from"]);
    let pages = total.div_ceil(ROWS).max(1);
    let page = viewer.get::<usize>("page")?.unwrap_or(1).clamp(1, pages);

    items.truncate(page * ROWS);
    items.drain(..(page - 1) * ROWS);

    Ok(html! {
        @if pages > 1 {
            nav.pager aria-label="Pages" {
                span.muted {
                    (shown::number((page - 1) * ROWS + 1)) " to "
                    (shown::number(total.min(page * ROWS))) " of " (shown::number(total))
                }
                @if page > 1 {
                    a.button href=(url.with("page", page - 1)) { "Previous" }
                }
                @if page < pages {
                    a.button href=(url.with("page", page + 1)) { "Next" }
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_text_of_their_head_as_a_label_except_for_names() {
        let hostile = html! { a href="/" { "\"><b>&" } };
        let columns = [(html! { "Select" }, "pick"), (html! { "Node" }, "s"), (hostile, "num")];
        let rows = vec![row!["", "west", 7], row!["", 3, 8]];

        let table = table_with("Nodes", &columns, rows).into_string();

        for cell in [
            r#"<td class="pick"></td>"#,
            r#"<td class="s title">west</td>"#,
            r#"<td class="s title" data-label="Node">3</td>"#,
            r#"<td class="num" data-label="&quot;&gt;&lt;b&gt;&amp;">7</td>"#,
        ] {
            assert!(table.contains(cell), "no {cell} in {table}");
        }
    }
}
