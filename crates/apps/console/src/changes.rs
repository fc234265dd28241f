//! Changes. Each is a form, then a preview, then the result. The preview's form carries what it has
//! shown, and the change acts on exactly that.

pub(crate) mod access;
pub(crate) mod compatibility;
pub(crate) mod dead_letters;
pub(crate) mod flows;
pub(crate) mod groups;
mod loss;
pub(crate) mod partitions;
pub(crate) mod publish;
pub(crate) mod queues;
pub(crate) mod replay;
pub(crate) mod schemas;
pub(crate) mod topic_settings;
pub(crate) mod topics;
pub(crate) mod transactions;

use axum::http::StatusCode;
use maud::{Html, html};
use quipu_gateway::{Problem, Result};

use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Page, Refresh, Reply, Viewer};

/// What a submitted form leads to.
enum Outcome {
    /// A description of what would happen, and the label of the button that confirms it. Without a
    /// label there is no button, because the change cannot be made.
    Preview(Html, Option<String>),
    /// Work in progress. The script submits the form again with this step.
    Working(Html, &'static str),
    /// What has happened, and the page that shows it. The default is the current page.
    Done(Html, Option<Url>),
    /// Like `Done`, but a part of the work is left.
    PartlyDone(Html, Url),
}

impl Outcome {
    fn done(text: impl maud::ToHtml, url: Option<Url>) -> Self {
        Self::Done(text.to_html(), url)
    }
}

struct Change<'v> {
    viewer: &'v Viewer,
    title: String,
    /// `None` if the change needs no input, and starts with its preview.
    fields: Option<Html>,
    is_destructive: bool,
}

impl<'v> Change<'v> {
    fn new(viewer: &'v Viewer, title: impl Into<String>, fields: Option<Html>) -> Self {
        Self { viewer, title: title.into(), fields, is_destructive: false }
    }

    fn destructive(self) -> Self {
        Self { is_destructive: true, ..self }
    }

    /// Serves one step of the change. The argument of `act` is true if the viewer has confirmed the
    /// preview, which only a POST can do. Otherwise `act` must only preview.
    async fn run(self, act: impl AsyncFnOnce(bool) -> Result<Outcome>) -> Result<Reply> {
        let step = self.viewer.text("step");
        let is_submitted = self.fields.is_none() || ["preview", "apply"].contains(&step.as_str());
        if !is_submitted {
            return self.render(Ok(None));
        }

        let is_confirmed = self.viewer.is_post && step == "apply";
        let outcome = act(is_confirmed).await;
        self.render(outcome.map(Some))
    }

    /// Without an outcome, renders the form for the input.
    fn render(self, outcome: Result<Option<Outcome>>) -> Result<Reply> {
        let status = match &outcome {
            Err(problem) if problem.status == StatusCode::UNAUTHORIZED => {
                return Err(problem.clone());
            }
            Err(problem) => problem.status,
            Ok(_) => StatusCode::OK,
        };

        let has_fields = self.fields.is_some();
        let body = html! {
            form #change
                method="post"
                action=(self.viewer.path)
                autocomplete="off"
                autocapitalize="none"
            {
                h1 { (self.title) }
                p.muted { "On the cluster " (self.viewer.badge) }
                @if let Err(problem) = &outcome { (parts::problem(problem)) }
                @if let Some(fields) = self.fields {
                    div.fields hidden[matches!(outcome, Ok(Some(_)))] { (fields) }
                }
                @match outcome {
                    Ok(None) | Err(_) => {
                        div.buttons {
                            @if has_fields {
                                button.button.primary name="step" value="preview" { "Preview" }
                            }
                            button.button type="button" data-close { "Cancel" }
                        }
                    }
                    Ok(Some(Outcome::Preview(preview, button))) => {
                        (preview)
                        div.buttons {
                            @if let Some(label) = button {
                                button.button.primary.danger[self.is_destructive]
                                    name="step"
                                    value="apply"
                                {
                                    (label)
                                }
                            }
                            @if has_fields {
                                button.button name="step" value="edit" formnovalidate { "Back" }
                            } @else {
                                button.button type="button" data-close { "Cancel" }
                            }
                        }
                    }
                    Ok(Some(Outcome::Working(progress, step))) => {
                        (progress)
                        div.buttons {
                            button name="step" value=(step) data-continue hidden {}
                            button #stop .button type="button" { "Stop" }
                        }
                    }
                    Ok(Some(Outcome::PartlyDone(text, url))) => {
                        (Tone::Warning.notice(text))
                        div.buttons {
                            a #done .button.primary href=(url) { "Show what is left" }
                        }
                    }
                    Ok(Some(Outcome::Done(text, url))) => {
                        (Tone::Good.notice(text))
                        div.buttons {
                            @if let Some(url) = url {
                                a #done .button.primary href=(url) { "Done" }
                            } @else {
                                button #done .button.primary type="button" data-close { "Done" }
                            }
                        }
                    }
                }
            }
        };
        Ok(Reply::Page(Page { status, title: self.title, body, refresh: Refresh::Never }))
    }
}

fn input(label: &str, name: &str, value: &str, example: &str) -> Html {
    html! {
        label {
            (label)
            input name=(name) value=(value) placeholder=(example) spellcheck="false";
        }
    }
}

fn area(label: &str, name: &str, value: &str, example: &str, rows: u32) -> Html {
    // A browser drops a line break directly after `<textarea>`. Add one, so that a leading line
    // break of `value` survives.
    html! {
        label {
            (label)
            textarea name=(name) rows=(rows) placeholder=(example) spellcheck="false" {
                "\n" (value)
            }
        }
    }
}

/// A list of values. Its first entry has the label `unset`, and submits the empty text.
fn choice(viewer: &Viewer, label: &str, name: &str, unset: &str, values: &[&str]) -> Html {
    // A link may have another spelling. The form must submit the value that was previewed.
    let chosen = viewer.text(name);
    let is_unlisted = !chosen.is_empty() && !values.contains(&chosen.as_str());
    let mut options = vec![("", unset)];
    options.extend(values.iter().map(|it| (*it, *it)));
    if is_unlisted {
        options.push((chosen.as_str(), chosen.as_str()));
    }
    parts::choice(viewer, label, name, options)
}

fn position_help() -> Html {
    let text = "use `start`, `end`, an age such as `-1h`, a time such as `2026-01-01T09:00Z`, \
                or an offset such as `42`.";
    html! { p.muted { (parts::sentence(text)) } }
}

fn hidden(name: &str, value: impl std::fmt::Display) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// The lines `NAME=VALUE` of a field.
fn pairs(viewer: &Viewer, field: &str) -> Result<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    for line in viewer.text(field).lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once('=').ok_or_else(|| {
            Problem::invalid(field, format_args!("write \"{line:.80}\" as NAME=VALUE"))
        })?;
        pairs.push((name.trim().to_owned(), value.trim().to_owned()));
    }
    Ok(pairs)
}

/// The field in which the viewer types the name of what is to be deleted.
fn typed_name(viewer: &Viewer) -> Html {
    html! {
        label {
            span {
                "Type "
                code { (viewer.name) }
                " to confirm"
            }
            input name="typed" required data-expect=(viewer.name) spellcheck="false";
        }
    }
}

fn check_typed_name(viewer: &Viewer) -> Result<()> {
    if viewer.text("typed") != viewer.name {
        return Err(Problem::invalid("typed", "the name differs, so nothing was deleted"));
    }
    Ok(())
}

/// Fails if a topic was created again since its preview.
fn check_same_topic(previewed: &str, id: impl std::fmt::Display) -> Result<()> {
    if previewed != id.to_string() {
        let why = "the topic is not the one of the preview, so nothing was changed: start again";
        return Err(Problem::invalid("id", why).status(StatusCode::CONFLICT));
    }
    Ok(())
}
