//! Sends a verb to the instances that match a filter.
//!
//! The preview's form lists them, so an instance that matches only later never gets the verb.

use futures::future::join_all;
use maud::{Markup, html};
use quipu_client::{Error, ErrorCode};
use quipu_gateway::{Problem, Result};
use quipu_insight::flows::effect;
use quipu_workflow::{Filter, Flow, Verb};

use super::{REQUEST_ID, details, dialog, parse_verb};
use crate::changes::{Outcome, hidden};
use crate::oidc::random_text;
use crate::pages::flows::{filter, status};
use crate::pages::instance::label;
use crate::parts::{self, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// Maximum number of instances in one preview.
const INSTANCES_MAX: usize = 1_000;
/// The number of instances that one submission handles, concurrently.
const BATCH: usize = 25;
/// Maximum number of rejections whose reason is shown.
const REASONS_MAX: usize = 5;
/// The field for each instance that is still to be handled: `REVISION:KEY`.
const INSTANCE: &str = "instance";

pub(crate) async fn send(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let (change, carried) = dialog(viewer, &filter::PARAMETERS);
    let act = async |is_confirmed: bool| {
        let verb = parse_verb(viewer)?;
        let filter = Filter { is_unfinished: true, ..filter::parse(viewer)? };
        if verb.name() == "skip" && (filter.state.is_none() || filter.step.is_none()) {
            let why = "filter the list by a state and by the step to skip";
            return Err(Problem::invalid(filter::STEP, why));
        }

        let bulk = Bulk { viewer, flow: &flow, filter, verb, carried: &carried };
        if is_confirmed { Box::pin(bulk.apply()).await } else { Box::pin(bulk.preview()).await }
    };
    change.run(act).await
}

struct Bulk<'a> {
    viewer: &'a Viewer,
    flow: &'a Flow,
    filter: Filter,
    verb: Verb,
    carried: &'a Markup,
}

impl Bulk<'_> {
    async fn preview(&self) -> Result<Outcome> {
        let listing = self.flow.list(&self.filter, None, INSTANCES_MAX).await?;
        let instances = &listing.instances;
        if instances.is_empty() {
            return Ok(Outcome::Preview(html! { p { "No unfinished instance matches." } }, None));
        }

        let counted = shown::counted(instances.len(), "instance");
        let warning = format!("For each of them, this {}.", effect(&self.verb));
        let rows = instances
            .iter()
            .map(|it| row![it.key, status(it.state), it.step.as_deref().unwrap_or_default()]);
        let preview = html! {
            dl {
                dt { "Selection" }
                dd.mono { (filter::command(self.viewer)) }
                (details(&self.verb))
            }
            div.scroll tabindex="0" {
                (parts::table("Selected instances", &["Instance|mono", "State", "Step|mono"], rows))
            }
            @if listing.cursor.is_some() {
                (Tone::Note.notice(format!(
                    "More instances match. These are the newest {counted}. \
                     The command quipu flow {} has no such limit.",
                    self.verb.name()
                )))
            }
            (Tone::Warning.notice(parts::sentence(&warning)))
            (self.carried)
            (hidden(REQUEST_ID, random_text()))
            @for it in instances {
                (hidden(INSTANCE, format!("{}:{}", it.revision, it.key)))
            }
        };
        Ok(Outcome::Preview(preview, Some(format!("{}: {counted}", label(self.verb.name())))))
    }

    async fn apply(&self) -> Result<Outcome> {
        let viewer = self.viewer;
        let listed = Vec::from_iter(viewer.query.values(INSTANCE));
        let (batch, rest) = listed.split_at(listed.len().min(BATCH));
        let mut tally = Tally::of(viewer)?;
        self.send_batch(batch, &mut tally).await?;

        if rest.is_empty() {
            let url = Url::flow(self.flow.name()).keep(&viewer.query, &filter::PARAMETERS);
            return Ok(Outcome::done(tally.text(), Some(url)));
        }
        let progress = html! {
            (tally.text())
            p.muted { (shown::number(rest.len())) " to go." }
            (self.carried)
            (viewer.hidden(&[REQUEST_ID]))
            (tally.fields())
            @for it in rest { (hidden(INSTANCE, it)) }
        };
        Ok(Outcome::Working(progress, "apply"))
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
                Ok(Some(_)) => tally.sent += 1,
                Ok(None) => tally.changed += 1,
                Err(error) if is_rejection(&error) => tally.reject(&error),
                Err(error) => failure = Some(Problem::from(error)),
            }
        }
        let Some(mut problem) = failure else { return Ok(()) };
        let sent = shown::counted(tally.sent, "instance");
        problem.detail = format!("stopped after {sent}: {}", problem.detail);
        Err(problem)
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
    changed: u64,
    rejected: u64,
    reasons: Vec<String>,
}

impl Tally {
    fn of(viewer: &Viewer) -> Result<Self> {
        let count = |name: &str| viewer.get::<u32>(name).map(|it| it.map_or(0, u64::from));
        Ok(Self {
            sent: count("sent")?,
            changed: count("changed")?,
            rejected: count("rejected")?,
            reasons: viewer.query.values("why").take(REASONS_MAX).collect(),
        })
    }

    fn reject(&mut self, error: &Error) {
        self.rejected += 1;
        if self.reasons.len() < REASONS_MAX {
            self.reasons.push(error.to_string());
        }
    }

    fn fields(&self) -> Markup {
        html! {
            (hidden("sent", self.sent))
            (hidden("changed", self.changed))
            (hidden("rejected", self.rejected))
            @for reason in &self.reasons { (hidden("why", reason)) }
        }
    }

    fn text(&self) -> Markup {
        html! {
            p { "Sent to " (shown::counted(self.sent, "instance")) "." }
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
