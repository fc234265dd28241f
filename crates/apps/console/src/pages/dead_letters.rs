//! The open dead letters of a topic, grouped by their error.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::filter::Content;
use quipu_insight::summary::Summary;
use quipu_types::dead_letters::GROUP;
use quipu_worker::DeadLetter;

use crate::actions::{Action, Kind};
use crate::assets::icon;
use crate::letters::{Cause, Letters, PARAMETERS, editable};
use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::url::Url;
use crate::viewer::{READ_AUDIT, Refresh, Reply, Style, Viewer};
use crate::{picks, shown};

/// Number of dead letters that are listed for each error, unless the viewer selects that error.
const EXAMPLES: usize = 5;
/// A search without a match continues by this many redirects. Browsers follow at most 20.
const REDIRECTS_MAX: u32 = 15;

/// The dead letters with one cause.
#[derive(Default)]
struct Occurrences {
    count: usize,
    /// The error message of the first dead letter with this cause.
    error: Option<String>,
    /// The cells of each listed dead letter, without its buttons.
    rows: Vec<(Vec<Html>, Verbs)>,
}

/// What can be done with one dead letter, if its source topic allows it.
struct Verbs {
    url: Url,
    position: String,
    source: String,
    can_redrive: bool,
    can_edit: bool,
}

/// The dead letters that one page has read.
struct Listing {
    letters: Letters,
    /// The most frequent first.
    causes: Vec<(Cause, Occurrences)>,
}

impl Listing {
    /// Corrects the count of the summary, which may be older than the last repair or failure.
    fn open_count(&self, in_summary: u64) -> u64 {
        let listed: usize = self.causes.iter().map(|(_, occurrences)| occurrences.count).sum();
        in_summary.min(self.letters.open_count_max).max(listed as u64)
    }
}

/// The dead-letter topics with their open dead letters, most first.
pub(super) fn topics(summary: &Summary) -> Vec<(&str, u64)> {
    let mut topics = Vec::from_iter(
        summary.topics.iter().filter_map(|(name, it)| Some((name.as_str(), it.dead_letters?))),
    );
    topics.sort_by_key(|(_, open)| Reverse(*open));
    topics
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = Summary::all(viewer.client()).await?;
    let topics = topics(&summary);
    let name = if viewer.name.is_empty() {
        topics.first().map_or("", |(topic, _)| *topic)
    } else {
        &viewer.name
    };
    let command = if name.is_empty() {
        "quipu dlq list".to_owned()
    } else {
        format!("quipu dlq show {}", shown::operand(name))
    };

    let permission = format!("subscribe:{name}");
    let is_readable = !name.is_empty() && viewer.session.may(&permission).await;
    let listing = if is_readable { Some(Box::pin(read(viewer, name)).await?) } else { None };
    let redirects = viewer.get::<u32>("redirects")?.unwrap_or(0);
    if let Some(Listing { letters, causes }) = &listing
        && causes.is_empty()
        && letters.has_reached_limit()
        && letters.undecided_count == 0
        && redirects < REDIRECTS_MAX
    {
        return Ok(Reply::Redirect(next_part(viewer, letters).with("redirects", redirects + 1)));
    }

    let listed = topics.iter().filter(|(topic, open)| *open > 0 || *topic == name).take(ROWS);
    let tabs = listed.map(|(topic, open)| {
        let current = listing.as_ref().filter(|_| *topic == name);
        let open = current.map_or(*open, |it| it.open_count(*open));
        let label = html! {
            span.mono { (topic) }
            span.count {
                @if !summary.topics[*topic].is_complete { "at least " }
                (shown::number(open))
            }
        };
        Tab { label, url: Url::dead_letters(topic), is_current: *topic == name }
    });

    let has_history = !name.is_empty() && viewer.session.may(READ_AUDIT).await;
    let history = html! {
        @if has_history { a.button href=(Url::topic(name).join("history")) { "History" } }
    };
    let body = html! {
        (parts::header(None, "Dead letters", &command, history))
        (parts::incomplete_notice(&summary))
        @if name.is_empty() {
            @if summary.is_complete() { (empty_notice()) }
        } @else {
            (parts::tabs("Dead-letter topics", tabs))
            @if let Some(listing) = listing {
                (super::gaps::hidden_notice(viewer, name).await)
                (Box::pin(causes(viewer, name, listing)).await)
            } @else {
                (parts::empty(
                    "lock",
                    "You may not read these dead letters",
                    &format!("Reading them needs the permission {permission}."),
                    "",
                ))
            }
        }
    };
    let refresh = if viewer.has("q") { Refresh::Never } else { Refresh::MODERATE };
    Reply::page("Dead letters", refresh, body)
}

fn empty_notice() -> Html {
    let text = "When a service fails to handle an event, the event waits here with its error \
                until you send it again or discard it. This covers the topics that you may see.";
    parts::empty("good", "No open dead letters", text, "")
}

/// The permissions for sending the dead letters of a topic again.
pub(super) fn redrive_permissions(source: &str) -> [String; 2] {
    [format!("join:{GROUP}"), format!("publish:{source}")]
}

fn discard_permissions() -> [String; 1] {
    [format!("join:{GROUP}")]
}

async fn read(viewer: &Viewer, topic: &str) -> Result<Listing> {
    let mut letters = Letters::filtered(viewer, topic).await?;
    let mut causes = BTreeMap::<Cause, Occurrences>::new();
    let selected = viewer.text("cause");

    while let Some(batch) = letters.next_batch().await? {
        let records = Vec::from_iter(batch.iter().map(|it| it.record.clone()));
        let schemas = viewer.session.decoder.resolve(&records).await;
        for letter in &batch {
            let cause = Cause::of(letter);
            let is_selected = cause.id() == selected;
            let occurrences = causes.entry(cause).or_default();
            if occurrences.count == 0 {
                occurrences.error = letter.error.as_deref().map(|it| shown::cut(it, 500));
            }
            occurrences.count += 1;

            if occurrences.rows.len() < EXAMPLES || is_selected {
                let content = Content::new(&letter.record, &schemas);
                occurrences.rows.push((cells(letter, &content), Verbs::of(letter, &content)));
            }
        }
    }

    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|(_, occurrences)| Reverse(occurrences.count));
    Ok(Listing { letters, causes })
}

fn next_part(viewer: &Viewer, letters: &Letters) -> Url {
    let url = Url::dead_letters(&letters.extent.topic).keep(&viewer.query, &["q"]);
    url.with("start", letters.extent.starts())
}

async fn causes(viewer: &Viewer, topic: &str, Listing { letters, causes }: Listing) -> Html {
    let url = Url::dead_letters(topic);
    let count: usize = causes.iter().map(|(_, occurrences)| occurrences.count).sum();
    let is_partial =
        letters.has_reached_limit() || letters.undecided_count > 0 || viewer.has("start");
    if count == 0 && !is_partial && !viewer.has("q") {
        return empty_notice();
    }

    let mut kinds = BTreeMap::new();
    for source in BTreeSet::from_iter(causes.iter().take(ROWS).map(|(it, _)| it.topic.clone())) {
        if !source.is_empty() {
            let kind = Kind::of_topic(viewer, &source).await;
            kinds.insert(source, kind);
        }
    }
    let target = kinds.iter().find(|(_, kind)| kind.allows(Action::Redrive));
    let needs = target.map(|(source, _)| redrive_permissions(source));
    let redrive = url.join("redrive");
    let buttons = html! {
        (viewer.button("Discard", Style::Plain, &url.join("discard"), &discard_permissions()).await)
        @if let Some(needs) = &needs {
            (viewer.button("Redrive", Style::Primary, &redrive, needs).await)
        }
    };

    let cause_count = causes.len();
    let sections = html! {
        @for (cause, occurrences) in causes.into_iter().take(ROWS) {
            @let kind = kinds.get(&cause.topic).copied();
            (section(viewer, &url, &cause, kind, occurrences).await)
        }
    };
    let noun = if viewer.has("q") { "matching dead letter" } else { "dead letter" };
    let redrive_all = redrive.keep(&viewer.query, &PARAMETERS);
    let label = if is_partial || viewer.has("q") { "Redrive these" } else { "Redrive all" };

    html! {
        div #tools .tools {
            (filter_form(viewer, &url))
            span.muted.grow {
                (shown::counted(count, noun)) " with "
                (shown::counted(cause_count, "error"))
                @if is_partial { " in this part of the topic" }
            }
            @if let Some(needs) = needs.as_ref().filter(|_| cause_count > 1) {
                (viewer.button(label, Style::Plain, &redrive_all, needs).await)
            }
        }
        (omissions(viewer, &url, &letters))
        @if !letters.is_dead_letter_topic() && count > 0 {
            (Tone::Warning.notice(
                "No worker has stored dead letters in this topic, so these may be ordinary events.",
            ))
        }
        @if cause_count > ROWS {
            (Tone::Note.notice(format!("The {ROWS} most frequent errors follow. Filter for others.")))
        }
        @if count > 0 { (picks::around(buttons, sections)) }
    }
}

fn filter_form(viewer: &Viewer, url: &Url) -> Html {
    let label = "Filter by error, key or field";
    html! {
        form.field action=(url) data-keep {
            (icon("filter"))
            input type="search" name="q" value=(viewer.text("q")) placeholder=(label) aria-label=(label);
        }
    }
}

/// What the counts of the page do not include.
fn omissions(viewer: &Viewer, url: &Url, letters: &Letters) -> Html {
    html! {
        @if viewer.has("start") {
            (Tone::Note.notice(html! {
                "Earlier dead letters are not counted here. "
                a href=(url.clone().keep(&viewer.query, &["q"])) { "Back to the start" }
            }))
        }
        @if letters.has_reached_limit() {
            (Tone::Note.notice(html! {
                "Up to " (shown::counted(letters.extent.len(), "later dead letter"))
                " are not counted here, and may have other errors. "
                a href=(next_part(viewer, letters)) { "Show the next part" }
            }))
        }
        @if letters.undecided_count > 0 {
            (Tone::Warning.notice(format!(
                "The filter could not decode {}, which may match too.",
                shown::counted(letters.undecided_count, "value")
            )))
        }
    }
}

/// `source` is the kind of the topic that the events came from, if the dead letters name one.
async fn section(
    viewer: &Viewer,
    url: &Url,
    cause: &Cause,
    source: Option<Kind>,
    occurrences: Occurrences,
) -> Html {
    let id = cause.id();
    let needs = redrive_permissions(&cause.topic);
    let discard_needs = discard_permissions();
    let is_cut = occurrences.rows.len() < occurrences.count;

    let [all, discard, redrive] = [url.clone(), url.join("discard"), url.join("redrive")]
        .map(|url| url.with("cause", &id).keep(&viewer.query, &PARAMETERS));
    let redrive_label = format!("Redrive {}", shown::counted(occurrences.count, "event"));
    let columns = [
        picks::COLUMN,
        "Failed|time",
        "Key|mono m",
        "Event|mono",
        "Attempts|num l wide",
        "Actions|num verbs",
    ];
    let mut rows = Vec::new();
    for (mut cells, verbs) in occurrences.rows {
        cells.push(verbs.buttons(viewer, source, "Edit", Style::Quiet).await);
        rows.push(cells);
    }

    html! {
        section.cause id={ "cause-" (id) } {
            div.heading {
                div {
                    h2 {
                        (Tone::Broken.status(shown::number(occurrences.count)))
                        @if cause.error_type.is_empty() {
                            "failed"
                        } @else {
                            (cause.error_type)
                        }
                    }
                    p.muted {
                        @if !cause.group.is_empty() {
                            "From " (shown::group(&cause.group)) " "
                        }
                        @if !cause.topic.is_empty() {
                            "reading " (shown::topic(&cause.topic))
                        }
                    }
                }
                div.buttons {
                    (viewer.button("Discard", Style::Plain, &discard, &discard_needs).await)
                    @if source.is_some_and(|it| it.allows(Action::Redrive)) {
                        (viewer.button(&redrive_label, Style::Primary, &redrive, &needs).await)
                    }
                }
            }
            p.error { (occurrences.error.as_ref().unwrap_or(&cause.error)) }
            @if let Some(why) = source.and_then(|it| it.objection(Action::Redrive)) {
                p.muted { (parts::sentence(why)) }
            }
            (parts::table(&cause.error, &columns, rows))
            @if is_cut {
                p.progress {
                    a href={ (all) "#cause-" (id) } {
                        "Show all " (shown::number(occurrences.count))
                    }
                }
            }
        }
    }
}

fn cells(letter: &DeadLetter, content: &Content<'_>) -> Vec<Html> {
    let record = &letter.record;
    let [key, value] = [&content.key, &content.value]
        .map(|part| part.as_ref().map(|part| shown::cut(&part.text, 160)).unwrap_or_default());
    row![
        picks::check_box(position(letter), position(letter)),
        shown::record(
            &record.topic,
            record.partition,
            record.offset,
            shown::time(letter.failed_at.unwrap_or(record.timestamp))
        ),
        key,
        value,
        html! {
            @if let Some(attempts) = letter.attempts { (attempts) }
            @if letter.redrives > 0 {
                ", after " (shown::counted(letter.redrives, "redrive"))
            }
        },
    ]
}

fn position(letter: &DeadLetter) -> String {
    format!("{}@{}", letter.record.partition, letter.record.offset)
}

/// The buttons of a dead letter in the side panel.
pub(super) async fn panel_buttons(
    viewer: &Viewer,
    letter: &DeadLetter,
    content: &Content<'_>,
) -> Result<Html> {
    if !viewer.session.may(&format!("join:{GROUP}")).await {
        return Ok(html! {});
    }
    if !Box::pin(Letters::open(viewer, &letter.record.topic)).await?.is_open(&letter.record) {
        return Ok(Tone::Good.status("settled"));
    }
    let source = match &letter.topic {
        Some(topic) => Some(Kind::of_topic(viewer, topic).await),
        None => None,
    };
    Ok(Verbs::of(letter, content).buttons(viewer, source, "Edit and redrive", Style::Plain).await)
}

impl Verbs {
    fn of(letter: &DeadLetter, content: &Content<'_>) -> Self {
        Self {
            url: Url::dead_letters(&letter.record.topic),
            position: position(letter),
            source: shown::cut(letter.topic.as_deref().unwrap_or_default(), 255),
            can_redrive: letter.can_be_redriven(),
            can_edit: editable(letter, content.value.as_ref()).is_ok(),
        }
    }

    async fn buttons(
        &self,
        viewer: &Viewer,
        source: Option<Kind>,
        edit_label: &str,
        style: Style,
    ) -> Html {
        let url = |verb: &str| self.url.join(verb).with("letters", &self.position);
        let allows = |action: Action| source.is_some_and(|it| it.allows(action));
        let needs = redrive_permissions(&self.source);
        let mut edit_needs = needs.to_vec();
        edit_needs.push(format!("subscribe:{}", self.source));
        html! {
            @if self.can_edit && allows(Action::EditAndRedrive) {
                (viewer.button(edit_label, style, &url("edit"), &edit_needs).await)
            }
            @if self.can_redrive && allows(Action::Redrive) {
                (viewer.button("Redrive", style, &url("redrive"), &needs).await)
            }
            (viewer.button("Discard", style, &url("discard"), &discard_permissions()).await)
        }
    }
}
