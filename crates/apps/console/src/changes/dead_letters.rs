//! Sends dead letters again, or discards them.
//!
//! The parameter `cause` or `letters` selects them, and the preview's form lists them in `letters`.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use quipu_gateway::{Problem, Result};
use quipu_insight::filter::Content;
use quipu_worker::{Audience, DeadLetter, DeadLetters, Unread};

use super::{Change, Outcome, check_same_topic, hidden};
use crate::letters::{Cause, Letters};
use crate::parts::Tone;
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The events whose traces the result links to.
const TRACES_MAX: usize = 10;

/// The open dead letters that a request selects.
struct Selected {
    letters: Letters,
    cause: String,
    /// Partitions and offsets. Empty selects all.
    listed: BTreeSet<(u32, u64)>,
    /// For a preview: the places of those that would be settled, and their number by cause.
    places: Vec<String>,
    counts: BTreeMap<Cause, usize>,
}

impl Selected {
    async fn open(viewer: &Viewer, is_confirmed: bool) -> Result<Self> {
        let place = |text: &str| {
            text.split_once('@')
                .and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()))
        };
        let listed: Option<BTreeSet<(u32, u64)>> =
            viewer.text("letters").split_terminator(',').map(place).collect();
        let listed = listed
            .filter(|it| !is_confirmed || !it.is_empty())
            .ok_or_else(|| Problem::invalid("letters", "list them as 0@17,0@18"))?;

        let mut letters = Letters::open(viewer, &viewer.name).await?;
        if is_confirmed {
            check_same_topic(&viewer.text("id"), letters.extent.id)?;
        }

        if !listed.is_empty() {
            for (partition, range) in letters.extent.ranges.iter_mut() {
                let within = listed.range((*partition, range.start)..(*partition, range.end));
                let offsets = Vec::from_iter(within.map(|it| it.1));
                *range = offsets
                    .first()
                    .zip(offsets.last())
                    .map_or(0..0, |(first, last)| *first..last + 1);
            }
        }

        Ok(Self {
            letters,
            cause: viewer.text("cause"),
            listed,
            places: Vec::new(),
            counts: BTreeMap::new(),
        })
    }

    async fn next(&mut self) -> Result<Option<Vec<DeadLetter>>> {
        while let Some(mut next) = self.letters.next().await? {
            next.retain(|it| {
                self.listed.is_empty()
                    || self.listed.contains(&(it.record.partition, it.record.offset))
            });
            next.retain(|it| self.cause.is_empty() || Cause::of(it).id() == self.cause);
            if !next.is_empty() {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }

    fn include(&mut self, letter: &DeadLetter) {
        self.places.push(format!("{}@{}", letter.record.partition, letter.record.offset));
        *self.counts.entry(Cause::of(letter)).or_default() += 1;
    }

    fn preview(&self, verb: &str, notes: &Markup) -> Outcome {
        if self.places.is_empty() {
            let preview = html! {
                p { "There is no open dead letter to " (verb.to_lowercase()) "." }
                (notes)
            };
            return Outcome::Preview(preview, None);
        }

        let preview = html! {
            div.scroll tabindex="0" {
                @for (it, count) in &self.counts {
                    p {
                        strong { (shown::counted(count, "event")) }
                        " of "
                        code { (it.topic) }
                        ", failed in "
                        code { (it.group) }
                    }
                    p.error { (it.error) }
                }
            }
            (notes)
            (hidden("letters", self.places.join(",")))
            (hidden("id", self.letters.extent.id))
        };
        let button = format!("{verb} {}", shown::counted(self.places.len(), "event"));
        Outcome::Preview(preview, Some(button))
    }

    /// Settles all of them. The error of `settle` has the number that it has settled.
    async fn settle(
        mut self,
        done: &str,
        settle: impl AsyncFn(&[DeadLetter]) -> Result<(), (usize, quipu_client::Error)>,
    ) -> Result<Outcome> {
        let mut count = 0;
        let mut traces = Vec::new();
        let after = |count: usize, mut problem: Problem| {
            problem.detail =
                format!("stopped after {}: {}", shown::counted(count, "event"), problem.detail);
            problem
        };

        while let Some(next) = self.next().await.map_err(|problem| after(count, problem))? {
            settle(&next).await.map_err(|(more, error)| after(count + more, error.into()))?;
            count += next.len();
            for DeadLetter { record, .. } in next.iter().take(TRACES_MAX - traces.len()) {
                let Some(envelope) = Content::new(record, &<_>::default()).envelope() else {
                    continue;
                };
                let key = record.key.as_deref().and_then(|key| str::from_utf8(key).ok());
                traces.push(shown::link(
                    &Url::trace(&envelope.correlation_id),
                    &shown::cut(key.unwrap_or(&envelope.correlation_id), 40),
                ));
            }
        }

        let others = if count < self.listed.len() {
            " The others were no longer open at their offsets."
        } else {
            ""
        };
        let text = html! {
            (done) " " (shown::counted(count, "event")) "." (others)
            @if !traces.is_empty() {
                p { "See what became of " (shown::list(traces)) "." }
            }
        };
        Ok(Outcome::done(text, None))
    }
}

pub(crate) async fn discard(viewer: &Viewer) -> Result<Reply> {
    let act = async |is_confirmed: bool| {
        let mut selected = Selected::open(viewer, is_confirmed).await?;
        let dead = DeadLetters::new(viewer.client());
        if is_confirmed {
            return selected
                .settle("Discarded", async |it| dead.discard(it).await.map_err(|error| (0, error)))
                .await;
        }

        while let Some(next) = selected.next().await? {
            for letter in &next {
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
    let dead = DeadLetters::new(viewer.client()).sources(viewer.query.values("source"));
    let audience = if viewer.has("all") { Audience::AllGroups } else { Audience::OwnGroup };

    let act = async |is_confirmed: bool| {
        let mut selected = Selected::open(viewer, is_confirmed).await?;
        if is_confirmed {
            return selected
                .settle("Redrove", async |it| {
                    dead.redrive_for(it, audience).await.map_err(|it| (it.settled, it.error))
                })
                .await;
        }

        let mut readers = dead.readers(audience);
        let mut obstacles = BTreeMap::new();
        while let Some(next) = selected.next().await? {
            for letter in &next {
                let has_event = dead.finds_event(letter).await?;
                let unread = if has_event { readers.why_unread(letter).await? } else { None };
                if has_event && matches!(unread, None | Some(Unread::NoMembers { .. })) {
                    selected.include(letter);
                }
                if !has_event || unread.is_some() {
                    let reason = unread.as_ref().map(ToString::to_string);
                    obstacles.entry(reason).or_insert((0, unread)).0 += 1;
                }
            }
        }

        let notes = html! {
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
            @for (count, unread) in obstacles.values() {
                (Tone::Warning.notice(obstacle(viewer, *count, unread.as_ref())))
            }
            (viewer.hidden(&["source", "all"]))
        };
        Ok(selected.preview("Redrive", &notes))
    };
    Change::new(viewer, "Redrive dead letters", None).run(act).await
}

/// Why dead letters would not be handled, and the way around it.
fn obstacle(viewer: &Viewer, count: usize, unread: Option<&Unread>) -> Markup {
    let url = viewer.url(&["cause", "letters", "source", "all"]);
    let left = format!("{} left out: ", shown::counted(count, "event"));
    html! {
        @match unread {
            None => {
                (left)
                "the dead letter has only the position of an event that can no longer be read."
            }
            Some(Unread::NoMembers { group }) => {
                (shown::group(group)) " has no members. The events wait until its service starts."
            }
            Some(why @ Unread::NoGroup { .. }) => {
                (left)
                (why) ". "
                a href=(url.with("all", 1)) data-dialog { "Send them to all groups" }
            }
            Some(why @ (Unread::OtherSource { topic, .. } | Unread::NotInSource { topic })) => {
                (left)
                (why) ". "
                a href=(url.with("source", topic)) data-dialog {
                    "Accept " (topic) " as their source"
                }
            }
        }
    }
}
