//! Copies the selected records to another topic.
//!
//! The form holds the whole state: `start` and `end` are the offsets that remain, `total` is the number
//! of matches, and `copied` how many are done. While the matches are counted, `counting` is how far.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_gateway::{Problem, Result};
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::replay::{HEADER, Replay};
use quipu_insight::summary::Summary;

use super::{Change, Outcome, hidden, input};
use crate::actions::{Action, Kind};
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

struct State {
    start: Cursor,
    end: Cursor,
    total: u64,
    copied: u64,
    /// Where counting continues. `None` once the total is known.
    counting: Option<Cursor>,
}

pub(crate) async fn replay(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let terms = selection::terms(viewer);
    // Only the form's fields show the groups. They are hidden while the copy runs, so skip the
    // lookup in those steps.
    let groups = if viewer.text("step") == "apply" {
        BTreeMap::new()
    } else {
        Summary::named(viewer.client(), std::slice::from_ref(name), &[]).await?.groups
    };
    let rewind_link = |group: &String| {
        let url = Url::group(group)
            .join("reset")
            .with("topic", name)
            .with("to", viewer.text("from"))
            .keep(&viewer.query, &["partitions"]);
        html! { a.name href=(url) data-dialog { (group) } }
    };

    let fields = html! {
        (input("Copy to the topic", "target", &viewer.text("target"), "an existing topic"))
        div.columns {
            (input("From", "from", &viewer.text("from"), "start"))
            (input("Until", "until", &viewer.text("until"), "now"))
            (input("Partitions", "partitions", &viewer.text("partitions"), "all"))
        }
        (super::position_help())
        @for term in &terms { (input("Filter", "q", term, "none")) }
        @if terms.is_empty() { (input("Filter", "q", "", "none")) }
        label.check {
            input type="checkbox" name="delayed" checked[viewer.has("delayed")];
            "Also copy delayed events, even cancelled ones"
        }
        @if !groups.is_empty() {
            p.muted {
                "Or rewind a group, so that it reads the events again: "
                (shown::list(groups.keys().map(rewind_link)))
            }
        }
    };

    Change::new(viewer, format!("Replay {name}"), Some(fields))
        .run(async |is_confirmed| run_step(viewer, is_confirmed).await)
        .await
}

async fn run_step(viewer: &Viewer, is_confirmed: bool) -> Result<Outcome> {
    let mut state = match State::from_request(viewer)? {
        Some(state) => state,
        None if is_confirmed => return Err(Problem::invalid("start", "preview the replay first")),
        None => State::new(&selection::extent(viewer).await?),
    };

    if let Some(counting) = &state.counting {
        let mut replay = open_replay(viewer, counting, &state.end).await?;
        state.total = state.total.saturating_add(replay.count().await?);
        if !replay.extent.is_empty() {
            let text = format!(
                "Counting: {} so far, {} left to read.",
                shown::counted(state.total, "event"),
                shown::number(replay.extent.len())
            );
            let progress = html! {
                p { (text) }
                (state.fields())
                (hidden("counting", replay.extent.starts()))
            };
            return Ok(Outcome::Working(progress, "preview"));
        }
    } else if is_confirmed {
        // After a failure, the form keeps its state, so that the viewer can repeat this step only.
        return match copy(viewer, &mut state).await {
            Ok(outcome) => Ok(outcome),
            Err(problem) => Ok(state.preview(viewer, &parts::problem(&problem))),
        };
    }

    let target = Kind::of_topic(viewer, viewer.text("target").trim()).await;
    if let Some(why) = target.objection(Action::CopyInto) {
        return Ok(Outcome::Preview(Tone::Warning.notice(parts::sentence(why)), None));
    }
    let permission = format!("publish:{}", viewer.text("target").trim());
    if !viewer.session.may(&permission).await {
        return Ok(Outcome::Preview(
            Tone::Warning.notice(format!("Copying needs the permission {permission}.")),
            None,
        ));
    }
    Ok(state.preview(viewer, &html! {}))
}

async fn open_replay(viewer: &Viewer, start: &Cursor, end: &Cursor) -> Result<Replay> {
    // Unlike a page, a replay must not default to the first partitions of a large topic.
    let mut extent =
        Extent::of(viewer.client(), &viewer.name, &selection::partitions(viewer)?).await?;
    extent.start_at(start)?;
    extent.end_at(end)?;

    let decoder = viewer.session.decoder.clone();
    let filter = selection::filter(viewer)?;
    let target = viewer.text("target");
    let mut replay = Replay::new(viewer.client(), decoder, extent, filter, target.trim()).await?;
    replay.allows_delayed = viewer.has("delayed");
    Ok(replay)
}

async fn copy(viewer: &Viewer, state: &mut State) -> Result<Outcome> {
    let mut replay = open_replay(viewer, &state.start, &state.end).await?;
    let target = viewer.text("target").trim().to_owned();
    let copied_now = replay.copy(&viewer.session.producer).await?;
    state.copied = state.copied.saturating_add(copied_now);
    state.start = replay.extent.starts();

    let State { start, end, total, copied, .. } = &*state;
    if replay.extent.is_empty() {
        let missing = if copied < total {
            " Retention or compaction has removed the others since the preview."
        } else {
            ""
        };
        return Ok(Outcome::done(
            format!("Copied {} to {target}.{missing}", shown::counted(copied, "event")),
            Some(Url::topic(&target)),
        ));
    }

    let url = viewer
        .url(&["target", "partitions", "q", "delayed"])
        .with("step", "preview")
        .with("start", start)
        .with("end", end)
        .with("total", total)
        .with("copied", copied);

    let progress = html! {
        p data-url=(url) {
            "Copied " (shown::number(copied)) " of " (shown::counted(total, "event")) "."
        }
        progress value=(copied) max=(total) aria-label="Copied" {}
        p.muted { "Closing this tab pauses the copy, and its address continues it." }
        (state.fields())
    };
    Ok(Outcome::Working(progress, "apply"))
}

impl State {
    fn new(extent: &Extent) -> Self {
        let counting = Some(extent.starts());
        Self { start: extent.starts(), end: extent.ends(), total: 0, copied: 0, counting }
    }

    /// Returns `None` for the first request of a replay.
    fn from_request(viewer: &Viewer) -> Result<Option<Self>> {
        let total = viewer.get("total")?.unwrap_or(0);
        let copied = viewer.get::<i64>("copied")?.map_or(0, i64::unsigned_abs);
        let start = viewer.get::<Cursor>("start")?;
        let end = viewer.get::<Cursor>("end")?;
        let Some((start, end)) = start.zip(end) else { return Ok(None) };

        if viewer.is_post {
            let counting = viewer.get("counting")?;
            return Ok(Some(Self { start, end, total, copied, counting }));
        }

        // Do not trust `total`, because a crafted link could understate it. Count the remaining
        // matches again.
        let counting = Some(start.clone());
        Ok(Some(Self { start, end, total: copied, copied, counting }))
    }

    fn fields(&self) -> Html {
        html! {
            (hidden("start", &self.start))
            (hidden("end", &self.end))
            (hidden("total", self.total))
            (hidden("copied", self.copied))
        }
    }

    fn preview(&self, viewer: &Viewer, notice: &Html) -> Outcome {
        let remaining = self.total.saturating_sub(self.copied);
        let target = viewer.text("target");

        let preview = html! {
            (notice)
            dl {
                dt { "Matches" }
                dd {
                    (shown::counted(self.total, "event")) " in "
                    (shown::counted(self.end.offsets.len(), "partition"))
                }
                @for (label, name) in [("From", "from"), ("Until", "until")] {
                    @if viewer.has(name) && !viewer.has("start") {
                        dt { (label) }
                        dd.mono { (viewer.text(name)) }
                    }
                }
                @for term in selection::terms(viewer) {
                    dt { "Filter" }
                    dd.mono { (term) }
                }
                @if viewer.has("delayed") {
                    dt { "Delayed events" }
                    dd { "are copied, even cancelled ones" }
                }
                @if self.copied > 0 {
                    dt { "Copied" }
                    dd { (shown::number(self.copied)) }
                }
                dt { "Target" }
                dd { (shown::topic(&target)) }
            }
            p.muted {
                "Each copy gets the current time, and the header "
                code { (HEADER) }
                " with the position of its original."
            }
            (self.fields())
        };
        let button = (remaining > 0)
            .then(|| format!("Copy {} to {target}", shown::counted(remaining, "event")));
        Outcome::Preview(preview, button)
    }
}
