//! Sends dead letters again, or discards them.
//!
//! A filter, `cause`, `pick` or `letters` selects them. The preview's form lists them in `letters`.

pub(crate) mod edit;

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use quipu_gateway::{Problem, Result};
use quipu_insight::decode::Resolved;
use quipu_insight::filter::Content;
use quipu_types::dead_letters::GROUP;
use quipu_worker::{Audience, DeadLetter, DeadLetters, Unread};

use super::{Change, Outcome, check_same_topic, hidden};
use crate::letters::{Cause, LETTERS_MAX, Letters};
use crate::parts::Tone;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{picks, shown};

/// Maximum number of events whose traces the result links to.
const TRACES_MAX: usize = 10;

/// The open dead letters that a request selects.
struct Selection {
    letters: Letters,
    cause: String,
    /// For a preview: the positions of the dead letters to settle, and their number by cause.
    positions: Vec<String>,
    counts: BTreeMap<Cause, usize>,
}

/// A change that failed after it had settled a part of a batch.
struct Interruption {
    settled_count: usize,
    error: quipu_client::Error,
}

/// Parses a partition and an offset, such as `0@17`.
fn parse_position(text: &str) -> Option<(u32, u64)> {
    let (partition, offset) = text.split_once('@')?;
    Some((partition.parse().ok()?, offset.parse().ok()?))
}

fn stopped_after(count: usize, mut problem: Problem) -> Problem {
    problem.detail =
        format!("stopped after {}: {}", shown::counted(count, "event"), problem.detail);
    problem
}

/// A link to the trace of a dead letter's event, if it has an envelope.
fn trace_link(DeadLetter { record, .. }: &DeadLetter) -> Option<Html> {
    let envelope = Content::new(record, &Resolved::default()).envelope()?;
    let key = record.key.as_deref().and_then(|key| str::from_utf8(key).ok());
    let label = shown::cut(key.unwrap_or(&envelope.correlation_id), 40);
    Some(shown::link(&Url::trace(&envelope.correlation_id), &label))
}

impl Selection {
    async fn open(viewer: &Viewer, is_confirmed: bool) -> Result<Self> {
        let invalid =
            || Problem::invalid("letters", format!("list 1 to {LETTERS_MAX}, as in 0@17,0@18"));
        let picked = picks::picked(viewer);
        let mut requested = BTreeSet::new();
        for text in
            viewer.text("letters").split_terminator(',').chain(picked.iter().map(String::as_str))
        {
            requested.insert(parse_position(text).ok_or_else(invalid)?);
        }
        // A confirmed change acts only on what its preview has listed.
        if (is_confirmed && requested.is_empty()) || requested.len() > LETTERS_MAX {
            return Err(invalid());
        }

        viewer.require(&format!("subscribe:{}", viewer.name)).await?;
        if is_confirmed {
            viewer.require(&format!("join:{GROUP}")).await?;
        }
        let mut letters = Letters::filtered(viewer, &viewer.name).await?;
        letters.requested = requested;
        if is_confirmed {
            check_same_topic(&viewer.text("id"), letters.extent.id)?;
        }

        Ok(Self {
            letters,
            cause: viewer.text("cause"),
            positions: Vec::new(),
            counts: BTreeMap::new(),
        })
    }

    fn selects(&self, letter: &DeadLetter) -> bool {
        self.cause.is_empty() || Cause::of(letter).id() == self.cause
    }

    async fn next_batch(&mut self) -> Result<Option<Vec<DeadLetter>>> {
        while let Some(mut batch) = self.letters.next_batch().await? {
            batch.retain(|letter| self.selects(letter));
            if !batch.is_empty() {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    fn include(&mut self, letter: &DeadLetter) {
        self.positions.push(format!("{}@{}", letter.record.partition, letter.record.offset));
        *self.counts.entry(Cause::of(letter)).or_default() += 1;
    }

    fn preview(&self, verb: &str, notes: &Html) -> Outcome {
        let notes = html! {
            @if self.letters.has_reached_limit() {
                (Tone::Note.notice(format!(
                    "This covers only a part of the topic. Up to {} stay open: repeat it for those.",
                    shown::counted(self.letters.extent.len(), "later dead letter")
                )))
            }
            (notes)
        };
        if self.positions.is_empty() {
            let preview = html! {
                p { "The selection has no open dead letter to " (verb.to_lowercase()) "." }
                (notes)
            };
            return Outcome::Preview(preview, None);
        }

        let preview = html! {
            div.scroll tabindex="0" {
                @for (cause, count) in &self.counts {
                    p {
                        strong { (shown::counted(count, "event")) }
                        " of "
                        code { (cause.topic) }
                        ", failed in "
                        code { (cause.group) }
                    }
                    p.error { (cause.error) }
                }
            }
            (notes)
            (hidden("letters", self.positions.join(",")))
            (hidden("id", self.letters.extent.id))
        };
        let button = format!("{verb} {}", shown::counted(self.positions.len(), "event"));
        Outcome::Preview(preview, Some(button))
    }

    /// Settles all selected dead letters. `past_tense` is the verb for the result.
    async fn settle(
        mut self,
        past_tense: &str,
        settle: impl AsyncFn(&[DeadLetter]) -> Result<usize, Interruption>,
    ) -> Result<Outcome> {
        let mut count = 0;
        let mut traces = Vec::new();

        while let Some(batch) =
            self.next_batch().await.map_err(|problem| stopped_after(count, problem))?
        {
            match settle(&batch).await {
                Ok(settled_count) => count += settled_count,
                Err(Interruption { settled_count, error }) => {
                    return Err(stopped_after(count + settled_count, error.into()));
                }
            }

            let missing_traces = TRACES_MAX - traces.len();
            traces.extend(batch.iter().take(missing_traces).filter_map(trace_link));
        }

        let others = if count < self.letters.requested.len() {
            " The others were no longer open at their offsets."
        } else {
            ""
        };
        let text = html! {
            (past_tense) " " (shown::counted(count, "event")) "." (others)
            @if !traces.is_empty() {
                p { "See what became of " (shown::list(traces)) "." }
            }
        };
        Ok(Outcome::done(text, None))
    }
}

pub(crate) async fn discard(viewer: &Viewer) -> Result<Reply> {
    let act = async |is_confirmed: bool| {
        let mut selected = Selection::open(viewer, is_confirmed).await?;
        let dead_letters = DeadLetters::new(viewer.client());
        if is_confirmed {
            return selected
                .settle("Discarded", async |batch| {
                    let result = dead_letters.discard(batch).await;
                    result.map_err(|error| Interruption { settled_count: 0, error })
                })
                .await;
        }

        while let Some(batch) = selected.next_batch().await? {
            for letter in &batch {
                selected.include(letter);
            }
        }
        let warning = "No service will handle these events. \
                       Their dead letters stay readable until retention removes them.";
        Ok(selected.preview("Discard", &Tone::Warning.notice(warning)))
    };
    Change::new(viewer, "Discard dead letters", None).destructive().run(act).await
}

pub(crate) async fn redrive(viewer: &Viewer) -> Result<Reply> {
    let dead_letters = DeadLetters::new(viewer.client()).sources(viewer.query.values("source"));
    let audience = audience(viewer);

    let act = async |is_confirmed: bool| {
        let mut selected = Selection::open(viewer, is_confirmed).await?;
        if is_confirmed {
            return selected
                .settle("Redrove", async |batch| {
                    let result = dead_letters.redrive_for(batch, audience).await;
                    result.map_err(|failure| Interruption {
                        settled_count: failure.settled,
                        error: failure.error,
                    })
                })
                .await;
        }

        let mut readers = dead_letters.readers(audience);
        // The reasons why dead letters cannot be redriven, each with its count, keyed by message.
        // The key `None` counts the dead letters whose event can no longer be read.
        let mut obstacles: BTreeMap<Option<String>, (usize, Option<Unread>)> = BTreeMap::new();
        while let Some(batch) = selected.next_batch().await? {
            let mut with_event = Vec::new();
            for letter in batch {
                if dead_letters.finds_event(&letter).await? {
                    with_event.push(letter);
                } else {
                    let (count, _) = obstacles.entry(None).or_default();
                    *count += 1;
                }
            }

            let reasons = readers.why_each_unread(&with_event).await?;
            for (letter, unread) in with_event.iter().zip(reasons) {
                if matches!(unread, None | Some(Unread::NoMembers { .. })) {
                    selected.include(letter);
                }
                if unread.is_some() {
                    let reason = unread.as_ref().map(ToString::to_string);
                    let (count, _) = obstacles.entry(reason).or_insert((0, unread));
                    *count += 1;
                }
            }
        }

        let notes = html! {
            (audience_notes(viewer))
            @for (count, unread) in obstacles.values() {
                (Tone::Warning.notice(obstacle(viewer, *count, unread.as_ref())))
            }
            (viewer.hidden(&["source", "all"]))
        };
        Ok(selected.preview("Redrive", &notes))
    };
    Change::new(viewer, "Redrive dead letters", None).run(act).await
}

fn audience(viewer: &Viewer) -> Audience<'static> {
    if viewer.has("all") { Audience::AllGroups } else { Audience::OwnGroup }
}

/// Who gets the events, and which sources the viewer has accepted.
fn audience_notes(viewer: &Viewer) -> Html {
    html! {
        p.muted {
            "Each event is published to its topic again, for "
            @if viewer.has("all") {
                "all groups."
            } @else {
                "the group that failed. "
                "Other workers skip it; Kafka and HTTP consumers see it again."
            }
        }
        @for source in viewer.query.values("source") {
            (Tone::Warning.notice(format!(
                "You accept these as events of {source}, \
                 although any writer of {} could have forged them.",
                viewer.name
            )))
        }
    }
}

/// Why dead letters would not be handled, and the way around it.
fn obstacle(viewer: &Viewer, count: usize, unread: Option<&Unread>) -> Html {
    let url = viewer.url(&["cause", "letters", "pick", "q", "start", "source", "all"]);
    let left_out = format!("{} left out: ", shown::counted(count, "event"));
    html! {
        @match unread {
            None => {
                (left_out)
                "the dead letter has only the position of an event that can no longer be read."
            }
            Some(Unread::NoMembers { group }) => {
                (shown::group(group)) " has no members. The events wait until its service starts."
            }
            Some(why @ Unread::NoGroup { .. }) => {
                (left_out)
                (why) ". "
                a href=(url.with("all", 1)) data-dialog { "Send them to all groups" }
            }
            Some(why @ (Unread::OtherSource { topic, .. } | Unread::NotInSource { topic })) => {
                (left_out)
                (why) ". "
                a href=(url.with("source", topic)) data-dialog {
                    "Accept " (topic) " as their source"
                }
            }
        }
    }
}
