//! The frame around a page, and the responses that carry it.

use axum::http::StatusCode;
use axum::response::{self, IntoResponse, Redirect, Response};
use futures::future::join3;
use maud::{DOCTYPE, Html, html};
use quipu_client::{Enforcement, Identity};
use quipu_gateway::Problem;

use crate::Console;
use crate::assets::{self, icon};
use crate::badge::Badge;
use crate::parts::{self, Tone};
use crate::viewer::{GOVERN, Page, READ_AUDIT, Refresh, Viewer};

/// The label, the path and the icon of each section.
const SECTIONS: [(&str, &str, &str); 13] = [
    ("Overview", "/", "overview"),
    ("Topics", "/topics", "topics"),
    ("Groups", "/groups", "groups"),
    ("Queues", "/queues", "queues"),
    ("Dead letters", "/dead-letters", "dead-letters"),
    ("Stores", "/stores", "stores"),
    ("Flows", "/flows", "flows"),
    ("Schedules", "/schedules", "schedules"),
    ("Map", "/map", "map"),
    ("Schemas", "/schemas", "schemas"),
    ("Nodes", "/nodes", "nodes"),
    ("Audit", "/audit", "audit"),
    ("Access", "/access", "lock"),
];

/// The attributes whose values are URLs.
const LINKS: [&str; 6] = ["href", "src", "action", "data-src", "data-next", "data-url"];

impl Console {
    /// Builds an HTML response, and prefixes every link with the path of the public URL. Searching
    /// for text such as `href="/` cannot match user data, whose quotes are escaped.
    pub(crate) fn html(&self, status: StatusCode, markup: Html) -> Response {
        let mut text = markup.into_string();
        if !self.url.path.is_empty() {
            for name in LINKS {
                text =
                    text.replace(&format!(" {name}=\"/"), &format!(" {name}=\"{}/", self.url.path));
            }
        }
        (status, response::Html(text)).into_response()
    }

    pub(crate) fn redirect(&self, path: &str) -> Response {
        Redirect::to(&format!("{}{path}", self.url.path)).into_response()
    }
}

fn document(badge: &Badge, title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" data-color=(badge.color) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (badge.name) " · " (title) " · Quipu" }
                link rel="icon" href=(assets::url("logo.svg"));
                link rel="stylesheet" href=(assets::url("console.css"));
            }
            body { (body) }
        }
    }
}

fn brand() -> Html {
    html! {
        a.brand href="/" {
            img src=(assets::url("logo.svg")) alt="" width="24" height="24";
            span { "Quipu" }
        }
    }
}

/// A page for a caller that is not logged in.
pub(crate) fn standalone_page(badge: &Badge, title: &str, body: &Html) -> Html {
    let content = html! {
        main.alone {
            div.buttons { (brand()) (badge) }
            h1 { (title) }
            (body)
        }
    };
    document(badge, title, &content)
}

pub(crate) fn failure(problem: &Problem) -> Page {
    let title = problem.status.canonical_reason().unwrap_or("Error").to_owned();
    let body = html! {
        div.heading {
            h1 { (title) }
        }
        (parts::problem(problem))
    };
    let refresh = if problem.is_transient() { Refresh::LIVE } else { Refresh::Never };
    Page { status: problem.status, title, body, refresh }
}

fn lacks_roles(identity: &Identity) -> bool {
    identity.enforcement == Enforcement::Require
        && identity.roles.is_empty()
        && identity.scopes.is_empty()
}

/// A notice for a viewer without roles, to whom the cluster would otherwise look empty.
async fn missing_roles_notice(viewer: &Viewer) -> Html {
    if !lacks_roles(&viewer.session.identity) {
        return html! {};
    }
    // The session caches its identity, and a role may have been granted since, so query it again.
    // An error only omits the notice.
    let Ok(identity) = viewer.admin.who_am_i().await else { return html! {} };

    html! {
        @if lacks_roles(&identity) {
            (Tone::Warning.notice(html! {
                strong { "You have no roles, so you see nothing of this cluster" }
                p.muted {
                    "An administrator must give a role to "
                    code { (identity.principal) }
                    " or to one of your groups, which the provider must list in its ID token. "
                    "Then log in again."
                }
            }))
        }
    }
}

/// Says so if every caller has all rights. That is expected on a developer's own machine.
fn enforcement_status(console: &Console, enforcement: Enforcement) -> Html {
    if enforcement == Enforcement::Require {
        return html! {};
    }

    let (status, callers) = if console.is_private_dev {
        (Tone::Note.status("This machine only, no login"), "every program on this machine")
    } else {
        (Tone::Warning.status("Access rules are not enforced"), "every caller")
    };
    let tip = format!("auth.client is {enforcement}: {callers} may read and change the data");
    html! { span data-tip=(tip) { (status) } }
}

pub(crate) async fn page(console: &Console, viewer: &Viewer, page: &Page) -> Html {
    let identity = &viewer.session.identity;
    let session = &viewer.session;
    let (may_inspect, may_audit, may_govern) =
        Box::pin(join3(session.may("inspect"), session.may(READ_AUDIT), session.may(GOVERN))).await;
    let section = viewer.path.split('/').nth(1).unwrap_or_default();

    let sections = SECTIONS.iter().filter(|(_, path, _)| match *path {
        "/nodes" => may_inspect,
        "/audit" => may_audit,
        "/access" => may_govern,
        _ => true,
    });
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        nav #sections .sidebar popover aria-label="Sections" {
            (brand())
            button.close type="button" popovertarget="sections" aria-label="Close the menu" {
                (icon("close"))
            }
            @for (label, path, icon_name) in sections {
                a href=(path) aria-current=[(path[1..] == *section).then_some("page")] {
                    (icon(icon_name))
                    span { (label) }
                }
            }
            div.account {
                @if !identity.is_anonymous {
                    p {
                        (icon("user"))
                        span.mono { (identity.principal) }
                    }
                    form method="post" action="/logout" {
                        button {
                            (icon("log-out"))
                            span { "Log out" }
                        }
                    }
                } @else if identity.enforcement != Enforcement::Off {
                    a href="/login" {
                        (icon("user"))
                        span { "Log in" }
                    }
                }
            }
        }
        header.top {
            button #menu .button type="button" popovertarget="sections" aria-label="Menu" {
                (icon("menu"))
            }
            (console.badge)
            form #search .field role="search" action="/search" {
                (icon("search"))
                input
                    type="search"
                    name="q"
                    aria-label="Search"
                    autocomplete="off"
                    autocapitalize="none"
                    required
                    placeholder="Topic, group, type, key, event id or fees/3@17";
                kbd { "/" }
                div #suggestions {}
            }
            span #stale role="status" {}
            (enforcement_status(console, identity.enforcement))
            @if viewer.is_read_only { (Tone::Note.status("Read-only")) }
            button
                #zone
                .button
                type="button"
                data-tip="Show times in UTC or in the browser's zone"
            {
                (icon("clock"))
                span { "UTC" }
            }
        }
        main #main data-every=[page.refresh.seconds()] {
            (missing_roles_notice(viewer).await)
            (page.body)
        }
        aside #panel aria-label="Record" hidden {
            button.close type="button" aria-label="Close" data-close { (icon("close")) }
            div {}
        }
        dialog aria-label="Change" {
            button.close type="button" aria-label="Close" data-close { (icon("close")) }
            div {}
        }
        div #tip popover="manual" aria-hidden="true" {}
        script src=(assets::url("idiomorph.js")) {}
        script src=(assets::url("console.js")) {}
    };
    document(&console.badge, &page.title, &body)
}
