//! What a page gets, and what it returns.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use maud::{Html, html};
use quipu_client::{Admin, Client, ErrorCode};
use quipu_gateway::{Problem, Query, Result, Session};

use crate::badge::Badge;
use crate::url::Url;

/// The permissions for the sections Audit and Access.
pub(crate) const READ_AUDIT: &str = "subscribe:__audit";
pub(crate) const GOVERN: &str = "govern";

/// An authenticated request for a page.
pub(crate) struct Viewer {
    pub(crate) session: Arc<Session>,
    pub(crate) admin: Admin,
    pub(crate) path: String,
    /// The topic, group or subject in the path.
    pub(crate) name: String,
    /// The parameters of a GET, or the form of a POST.
    pub(crate) query: Query,
    pub(crate) is_post: bool,
    pub(crate) is_read_only: bool,
    pub(crate) is_dev: bool,
    pub(crate) badge: Badge,
}

pub(crate) enum Reply {
    Page(Page),
    /// The content of an element with `data-src` or `data-next`.
    Part(Html),
    Redirect(Url),
    /// A file's name and content.
    Download(String, Body),
}

pub(crate) struct Page {
    pub(crate) status: StatusCode,
    pub(crate) title: String,
    pub(crate) body: Html,
    pub(crate) refresh: Refresh,
}

/// How often the script loads a page again.
#[derive(Clone, Copy)]
pub(crate) enum Refresh {
    Never,
    EverySeconds(u32),
}

impl Refresh {
    pub(crate) const LIVE: Self = Self::EverySeconds(2);
    /// For pages that read records.
    pub(crate) const MODERATE: Self = Self::EverySeconds(5);
    pub(crate) const SLOW: Self = Self::EverySeconds(15);

    pub(crate) const fn seconds(self) -> Option<u32> {
        match self {
            Self::Never => None,
            Self::EverySeconds(seconds) => Some(seconds),
        }
    }
}

/// The appearance of a button.
#[derive(Clone, Copy)]
pub(crate) enum Style {
    Plain,
    Primary,
    Quiet,
    Danger,
}

impl Style {
    const fn class(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Primary => "primary",
            Self::Quiet => "quiet",
            Self::Danger => "danger",
        }
    }
}

impl Reply {
    pub(crate) fn page(title: &str, refresh: Refresh, body: Html) -> Result<Self> {
        Ok(Self::Page(Page { status: StatusCode::OK, title: title.to_owned(), body, refresh }))
    }

    /// A page whose figures stay current.
    pub(crate) fn live(title: &str, body: Html) -> Result<Self> {
        Self::page(title, Refresh::LIVE, body)
    }
}

impl Viewer {
    pub(crate) fn client(&self) -> &Client {
        &self.session.client
    }

    /// A parameter, or the empty text.
    pub(crate) fn text(&self, name: &str) -> String {
        self.query.values(name).next().unwrap_or_default()
    }

    /// A parameter without the spaces around it, unless that leaves nothing.
    pub(crate) fn word(&self, name: &str) -> Option<String> {
        let word = self.text(name).trim().to_owned();
        if word.is_empty() { None } else { Some(word) }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.text(name).is_empty()
    }

    /// Parses a parameter. A form sends an empty one for a field that was not filled in.
    pub(crate) fn get<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Option<T>> {
        if self.has(name) { self.query.one(name) } else { Ok(None) }
    }

    /// Names the permission that a page needs, if the viewer lacks it. The nodes enforce it.
    pub(crate) async fn require(&self, permission: &str) -> Result<()> {
        if self.session.may(permission).await {
            return Ok(());
        }
        Err(Problem::new(ErrorCode::Denied, format!("this page needs the permission {permission}")))
    }

    /// This page with only the named parameters.
    pub(crate) fn url(&self, names: &[&str]) -> Url {
        Url::new(&self.path).keep(&self.query, names)
    }

    /// Passes the named parameters on to the next submission of a form.
    pub(crate) fn hidden(&self, names: &[&str]) -> Html {
        html! {
            @for name in names {
                @for value in self.query.values(name).filter(|it| !it.is_empty()) {
                    input type="hidden" name=(name) value=(value);
                }
            }
        }
    }

    /// Why the viewer cannot make a change that needs these permissions.
    async fn obstacle(&self, permissions: &[String]) -> Option<String> {
        if self.is_read_only {
            return Some("This console is read-only".to_owned());
        }
        for permission in permissions {
            if !self.session.may(permission).await {
                return Some(format!("Needs the permission {permission}"));
            }
        }
        None
    }

    /// A button that opens a change, or that names the permission which the viewer lacks.
    pub(crate) async fn button(
        &self,
        label: &str,
        style: Style,
        url: &Url,
        permissions: &[String],
    ) -> Html {
        let obstacle = self.obstacle(permissions).await;
        html! {
            @if let Some(why) = obstacle {
                button.button
                    type="button"
                    aria-disabled="true"
                    aria-description=(why)
                    data-tip=(why)
                {
                    (label)
                }
            } @else {
                a.button.(style.class()) href=(url) data-dialog { (label) }
            }
        }
    }
}
