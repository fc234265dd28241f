//! The section Access. A browser token grants nothing, so the pages show the command for each
//! change that they cannot make. Source: docs/adr/2027-01-02-audit-and-access-in-the-console.md.

pub(crate) mod quotas;
pub(crate) mod roles;
pub(crate) mod tokens;
pub(crate) mod users;
pub(crate) mod verdicts;

use maud::{Html, html};
use quipu_client::{Enforcement, Holders};
use quipu_gateway::Result;

use crate::parts::{self, Tab, Tone};
use crate::shown;
use crate::url::Url;
use crate::viewer::{GOVERN, Refresh, Reply, Viewer};

const TABS: [(&str, &str); 6] = [
    ("Users", "/access"),
    ("Roles", "/access/roles"),
    ("Tokens", "/access/tokens"),
    ("Quotas", "/access/quotas"),
    ("Denials", "/access/denials"),
    ("Test", "/access/test"),
];

/// The users that the console cannot lock out. This is only advice: the nodes enforce it.
pub(crate) struct Administrators(Holders);

impl Administrators {
    /// Fails unless the viewer has `govern`.
    pub(crate) async fn load(viewer: &Viewer) -> Result<Self> {
        Ok(Self(viewer.admin.list_holders(GOVERN).await?))
    }

    pub(crate) fn may_include(&self, user: &str) -> bool {
        self.0.users.iter().any(|it| it.name == user)
            || self.0.groups.iter().any(|it| issuer(&it.name) == issuer(user))
    }
}

fn issuer(name: &str) -> Option<&str> {
    name.split_once('/').map(|(prefix, _)| prefix)
}

fn tab(viewer: &Viewer, command_line: &str, content: &Html) -> Result<Reply> {
    let tabs = TABS.map(|(label, path)| Tab {
        label: html! { (label) },
        url: Url::new(path),
        is_current: viewer.path == path,
    });
    let body = html! {
        (parts::header(None, "Access", command_line, ""))
        (parts::tabs("Access", tabs))
        (unenforced_notice(viewer))
        (content)
    };
    Reply::page("Access", Refresh::Never, body)
}

fn unenforced_notice(viewer: &Viewer) -> Html {
    let enforcement = viewer.session.identity.enforcement;
    html! {
        @if enforcement != Enforcement::Require {
            (Tone::Note.notice(parts::sentence(&format!(
                "every caller may publish and read, because `auth.client` is {enforcement}."
            ))))
        }
    }
}

/// One page of a table. It is empty if there are no items.
fn paged<T>(
    viewer: &Viewer,
    label: &str,
    columns: &[&str],
    mut items: Vec<T>,
    cells: impl Fn(&T) -> Vec<Html>,
) -> Result<Html> {
    let pager = parts::keep_page(viewer, &mut items)?;
    Ok(html! {
        @if !items.is_empty() {
            (parts::table(label, columns, items.iter().map(cells)))
            (pager)
        }
    })
}

/// A form that opens the page of any name. `kind` is `user` or `role`.
fn open_form(viewer: &Viewer, kind: &str, label: &str, example: &str) -> Html {
    html! {
        h2 { "Another " (kind) }
        form.criteria action=(format!("/access/{kind}")) {
            (parts::word_field(viewer, label, kind, example))
            button.button { "Open" }
        }
    }
}

fn tools(viewer: &Viewer, filter_label: &str, summary: &str) -> Html {
    html! {
        div #tools .tools {
            (parts::name_filter(viewer, filter_label))
            span.muted { (summary) }
        }
    }
}

/// A change, and the whole command that makes it.
pub(crate) fn recipe(change: &str, command_line: &str) -> Html {
    html! {
        div.recipe {
            p { (change) }
            (parts::command(command_line))
        }
    }
}

fn user_link(name: &str) -> Html {
    shown::link(&Url::new("/access/user").with("user", name), name)
}

fn role_link(name: &str) -> Html {
    shown::link(&Url::new("/access/role").with("role", name), name)
}

fn role_links(names: &[String]) -> Html {
    shown::list(names.iter().map(String::as_str).map(role_link))
}

/// A list after a change. `quipu user set` and `quipu role set` replace whole lists.
fn edited(list: &[String], added: Option<String>, removed: Option<&str>) -> Vec<String> {
    let mut list = list.to_vec();
    list.retain(|it| Some(it.as_str()) != removed && Some(it) != added.as_ref());
    list.extend(added);
    list
}

/// States how a command changes a list, because a link may have filled in its form.
fn difference(noun: &str, before: &[String], after: &[String]) -> Html {
    let directions = [("adds", after, before), ("removes", before, after)];
    html! {
        @for (verb, list, other) in directions {
            @for name in list.iter().filter(|it| !other.contains(it)) {
                (Tone::Warning.notice(format!("The command below {verb} the {noun} {name}.")))
            }
        }
    }
}

/// A menu of names, of which none is chosen at first.
fn name_choice(viewer: &Viewer, label: &str, parameter: &str, names: &[String]) -> Html {
    let mut options = vec![("", "None")];
    options.extend(names.iter().map(|it| (it.as_str(), it.as_str())));
    parts::choice(viewer, label, parameter, options)
}
