//! Sends a verb to the instances that match a filter, or whose rows are checked.
//!
//! The preview's form lists them, so an instance that matches only later never gets the verb.

use futures::future::join_all;
use maud::{Html, html};
use quipu_client::{Error, ErrorCode};
use quipu_gateway::{Problem, Result};
use quipu_insight::flows::effect_in;
use quipu_workflow::{Filter, Flow, FlowState, Status, Summary, Verb};

use super::{REQUEST_ID, details, dialog, fits_form, parse_verb, signal_warning};
use crate::changes::{Outcome, hidden};
use crate::oidc::random_text;
use crate::pages::flows::{PICK_VERBS, accepts, filter, status};
use crate::pages::instance::label;
use crate::parts::{self, ROWS, Tone, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{picks, shown};

/// Maximum number of instances in one preview.
const INSTANCES_MAX: usize = 1_000;
/// The number of instances that one submission handles, concurrently.
const BATCH: usize = 25;
/// Maximum number of rejections whose reason is shown.
const REASONS_MAX: usize = 5;
/// The field for each instance that is still to be handled: `REVISION:KEY`.
const INSTANCE: &str = "instance";
/// The field that is set if more instances matched than the preview listed.
const HAS_MORE: &str = "more";

pub(crate) async fn send(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let signals = if viewer.text("verb") == "signal" {
        Box::pin(flow.definition()).await?.1.signals()
    } else {
        Vec::new()
    };
    let target = Vec::from_iter(filter::PARAMETERS.into_iter().chain([filter::PICKED, "pick"]));
    let (change, carried) = dialog(viewer, &target, &signals);
    let act = async |is_confirmed: bool| {
        let verb = parse_verb(viewer)?;
        let filter = Filter { is_unfinished: true, ..filter::parse(viewer)? };
        if verb.name() == "skip" && (filter.state.is_none() || filter.step.is_none()) {
            let why = "filter the list by a state and by the step to skip";
            return Err(Problem::invalid(filter::STEP, why));
        }

        let bulk = Bulk { viewer, flow: &flow, filter, verb, carried: &carried };
        if is_confirmed {
            Box::pin(bulk.apply()).await
        } else {
            Box::pin(bulk.preview(&signals)).await
        }
    };
    change.run(act).await
}

struct Bulk<'a> {
    viewer: &'a Viewer,
    flow: &'a Flow,
    filter: Filter,
    verb: Verb,
    carried: &'a Html,
}

/// An instance in a preview.
struct Target {
    key: String,
    revision: u64,
    state: FlowState,
    step: Option<String>,
}

impl Bulk<'_> {
    /// The instances that match, and a notice if there are more.
    async fn matching(&self) -> Result<(Vec<Target>, Html)> {
        let listing = self.flow.list(&self.filter, None, INSTANCES_MAX).await?;
        let notice = html! {
            @if listing.cursor.is_some() {
                (Tone::Note.notice(format!(
                    "More instances match. These are the newest {}. \
                     The command quipu flow {} has no such limit.",
                    shown::number(listing.instances.len()),
                    self.verb.name()
                )))
                (hidden(HAS_MORE, 1))
            }
        };
        let mut targets = Vec::new();
        for Summary { key, revision, state, step, .. } in listing.instances {
            targets.push(Target { key, revision, state, step });
        }
        Ok((targets, notice))
    }

    /// The checked instances whose state allows the verb, and a notice that names the others.
    async fn picked(&self) -> Result<(Vec<Target>, Html)> {
        let keys = picks::picked(self.viewer);
        let verb = self.verb.name();
        if keys.len() > ROWS || !PICK_VERBS.contains(&verb) {
            let why = format!("select at most {ROWS} instances, and retry or cancel them");
            return Err(Problem::invalid("pick", why));
        }

        let mut targets = Vec::new();
        let mut others = Vec::new();
        for result in join_all(keys.iter().map(|key| self.flow.status(key))).await {
            let Status { key, revision, state, step, is_overdue, .. } = result?;
            if accepts(state, is_overdue, verb) {
                targets.push(Target { key, revision, state, step });
            } else {
                others.push(key);
            }
        }
        let text = format!("Left out, because their state allows no {verb}: {}", others.join(", "));
        Ok((targets, html! { @if !others.is_empty() { (Tone::Note.notice(text)) } }))
    }

    async fn preview(&self, signals: &[String]) -> Result<Outcome> {
        let is_picked = self.viewer.has(filter::PICKED);
        let (instances, notice) =
            if is_picked { self.picked().await? } else { self.matching().await? };
        let (instances, unfit): (Vec<_>, Vec<_>) =
            instances.into_iter().partition(|it| fits_form(&it.key));
        let notice = html! {
            (notice)
            @if !unfit.is_empty() {
                (Tone::Warning.notice(format!(
                    "Left out: {} with a control character in the key. Use the command line.",
                    shown::counted(unfit.len(), "instance")
                )))
            }
        };
        if instances.is_empty() {
            let text = html! { p { "No unfinished instance matches." } (notice) };
            return Ok(Outcome::Preview(text, None));
        }

        let counted = shown::counted(instances.len(), "instance");
        let warning =
            format!("For each of them, this {}.", effect_in(self.filter.state, &self.verb));
        let rows = instances
            .iter()
            .map(|it| row![it.key, status(it.state), it.step.as_deref().unwrap_or_default()]);
        let preview = html! {
            dl {
                dt { "Selection" }
                @if is_picked {
                    dd { "The checked rows" }
                } @else {
                    dd.mono { (filter::command(self.viewer)) }
                }
                (details(&self.verb))
            }
            div.scroll tabindex="0" {
                (parts::table("Selected instances", &["Instance|mono", "State", "Step|mono"], rows))
            }
            (notice)
            @if let Some(unknown) = signal_warning(&self.verb, signals, "the latest version") {
                (unknown)
            }
            (Tone::Warning.notice(parts::sentence(&warning)))
            (self.carried)
            (hidden(REQUEST_ID, random_text()))
            @for it in &instances {
                (hidden(INSTANCE, format!("{}:{}", it.revision, it.key)))
            }
        };
        let verb = self.verb.name();
        let preposition = match verb {
            "signal" => " to",
            "skip" => " the step of",
            _ => "",
        };
        Ok(Outcome::Preview(preview, Some(format!("{}{preposition} {counted}", label(verb)))))
    }

    async fn apply(&self) -> Result<Outcome> {
        let viewer = self.viewer;
        let listed = Vec::from_iter(viewer.query.values(INSTANCE));
        let (batch, rest) = listed.split_at(listed.len().min(BATCH));
        let mut tally = Tally::of(viewer)?;
        let total = tally.handled() + listed.len() as u64;
        if let Err(mut problem) = self.send_batch(batch, &mut tally).await {
            let sent = shown::number(tally.sent);
            let all = shown::counted(total, "instance");
            problem.detail = format!("stopped after {sent} of {all}: {}", problem.detail);
            return Err(problem);
        }

        if rest.is_empty() {
            return Ok(self.result(&tally));
        }
        let progress = html! {
            progress value=(tally.handled()) max=(total) aria-label="Handled" {}
            (tally.text())
            p.muted { (shown::number(rest.len())) " to go." }
            (self.carried)
            (viewer.hidden(&[REQUEST_ID, HAS_MORE]))
            (tally.fields())
            @for it in rest { (hidden(INSTANCE, it)) }
        };
        Ok(Outcome::Working(progress, "apply"))
    }

    fn result(&self, tally: &Tally) -> Outcome {
        let url = Url::flow(self.flow.name()).keep(&self.viewer.query, &filter::PARAMETERS);
        let has_more = self.viewer.has(HAS_MORE);
        let text = html! {
            (tally.text())
            @if has_more {
                p { strong { "More instances match, and got nothing. Repeat this for them." } }
            }
            @if tally.sent > 0 && matches!(self.verb, Verb::Retry) {
                p { "A retry can fail again. The flow's page shows how they end." }
            }
        };
        if has_more || tally.rejected > 0 || tally.sent == 0 {
            return Outcome::PartlyDone(text, url);
        }
        Outcome::done(text, Some(url))
    }

    /// Fails after an error that is not about one instance, or whose effect is unknown.
    async fn send_batch(&self, batch: &[String], tally: &mut Tally) -> Result<()> {
        let invalid = || Problem::invalid(INSTANCE, "submit the form of a preview unchanged");
        let id = self.viewer.get::<String>(REQUEST_ID)?.ok_or_else(invalid)?;
        let id = Some(id.as_str());

        let mut calls = Vec::new();
        for text in batch {
            let (revision, key) = text.split_once(':').ok_or_else(invalid)?;
            let revision = revision.parse::<u64>().map_err(|_| invalid())?;
            calls.push(self.flow.send_if_matching(key, revision, &self.filter, &self.verb, id));
        }

        let mut failure = None;
        for result in join_all(calls).await {
            match result {
                Ok(Some(sent)) => {
                    tally.sent += 1;
                    tally.unanswered += u64::from(sent.state.is_none());
                }
                Ok(None) => tally.changed += 1,
                Err(error) if is_rejection(&error) => tally.reject(&error),
                Err(error) => failure = Some(Problem::from(error)),
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

fn is_rejection(error: &Error) -> bool {
    use ErrorCode::{HistoryTruncated, InvalidFlow, RequestLimit, UnknownInstance, WrongFlowState};
    matches!(
        error.code(),
        Some(HistoryTruncated | InvalidFlow | RequestLimit | UnknownInstance | WrongFlowState)
    )
}

/// The results so far, which each form passes to the next.
struct Tally {
    sent: u64,
    /// How many of the sent requests are left to a worker.
    unanswered: u64,
    changed: u64,
    rejected: u64,
    reasons: Vec<String>,
}

impl Tally {
    fn of(viewer: &Viewer) -> Result<Self> {
        let count = |name: &str| viewer.get::<u32>(name).map(|it| it.map_or(0, u64::from));
        Ok(Self {
            sent: count("sent")?,
            unanswered: count("unanswered")?,
            changed: count("changed")?,
            rejected: count("rejected")?,
            reasons: viewer.query.values("why").take(REASONS_MAX).collect(),
        })
    }

    const fn handled(&self) -> u64 {
        self.sent + self.changed + self.rejected
    }

    fn reject(&mut self, error: &Error) {
        self.rejected += 1;
        if self.reasons.len() < REASONS_MAX {
            self.reasons.push(error.to_string());
        }
    }

    fn fields(&self) -> Html {
        html! {
            (hidden("sent", self.sent))
            (hidden("unanswered", self.unanswered))
            (hidden("changed", self.changed))
            (hidden("rejected", self.rejected))
            @for reason in &self.reasons { (hidden("why", reason)) }
        }
    }

    fn text(&self) -> Html {
        html! {
            p { "Sent to " (shown::counted(self.sent, "instance")) "." }
            @if self.unanswered > 0 {
                p { "For " (shown::number(self.unanswered)) " of them, a worker will accept or reject it." }
            }
            @if self.changed > 0 {
                p { (shown::counted(self.changed, "instance")) " no longer matched." }
            }
            @if self.rejected > 0 {
                p { strong { (shown::counted(self.rejected, "instance")) " rejected it." } }
            }
            @for reason in &self.reasons {
                p.error { (reason) }
            }
        }
    }
}
