//! The roles with their rules, and one role.

use maud::{Html, html};
use quipu_client::Role;
use quipu_gateway::Result;

use super::{difference, edited, name_choice, open_form, paged, recipe, role_link, tab, tools};
use crate::parts::{self, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let mut roles = viewer.admin.list_access().await?.roles;
    let is_wanted = parts::name_predicate(viewer);
    roles.retain(|Role { name, allow, deny, .. }| {
        allow.iter().chain(deny).chain([name]).any(|it| is_wanted(it.as_str()))
    });

    let summary = shown::counted(roles.len(), "role");
    let columns = ["Role|lines", "Allows|lines mono half", "Denies|lines mono"];
    let table = paged(viewer, "Roles", &columns, roles, cells)?;
    let content = html! {
        (tools(viewer, "Filter by name or rule", &summary))
        (table)
        (open_form(viewer, "role", "Name of a new role", "clerk"))
    };
    tab(viewer, "quipu role list", &content)
}

fn cells(role: &Role) -> Vec<Html> {
    row![role_link(&role.name), role.allow.join(", "), role.deny.join(", ")]
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let Some(name) = viewer.word("role") else {
        return Ok(Reply::Redirect(Url::new("/access/roles")));
    };
    let role = viewer.admin.list_access().await?.roles.into_iter().find(|it| it.name == name);
    let exists = role.is_some();
    let role = role.unwrap_or_default();

    let users = html! { a.button href=(Url::new("/access").with("q", &name)) { "Users" } };
    let delete = format!("quipu role delete {}", shown::operand(&name));
    let body = html! {
        (parts::header(Some(("Roles", "/access/roles")), &name, "quipu role list", users))
        @if exists {
            dl {
                @for (label, rules) in [("Allows", &role.allow), ("Denies", &role.deny)] {
                    dt { (label) }
                    dd {
                        @if rules.is_empty() { "nothing" }
                        @for rule in rules {
                            p.mono { (rule) }
                        }
                    }
                }
            }
        } @else {
            (Tone::Note.notice("There is no role with this name. The command below creates it."))
        }
        @if role.is_built_in {
            p.progress { "This role is built in, and cannot be changed." }
        } @else {
            (editor(viewer, &name, &role))
            @if exists {
                (recipe("Delete the role, and remove it from all users", &delete))
            }
        }
    };
    Reply::page(&name, Refresh::Never, body)
}

fn editor(viewer: &Viewer, name: &str, role: &Role) -> Html {
    let allow = edited(&role.allow, viewer.word("allow"), Some(&viewer.text("remove-allow")));
    let deny = edited(&role.deny, viewer.word("deny"), Some(&viewer.text("remove-deny")));
    let flags = shown::flags("allow", &allow) + &shown::flags("deny", &deny);
    let command = format!("quipu role set{flags} {}", shown::operand(name));

    html! {
        h2 #commands { "Change on the command line" }
        form.criteria action="/access/role#commands" {
            (viewer.hidden(&["role"]))
            (parts::word_field(viewer, "Also allow", "allow", "publish:fees"))
            (parts::word_field(viewer, "Also deny", "deny", "subscribe:court.*"))
            (name_choice(viewer, "No longer allow", "remove-allow", &role.allow))
            (name_choice(viewer, "No longer deny", "remove-deny", &role.deny))
            button.button { "Show the command" }
        }
        (difference("permission", &role.allow, &allow))
        (difference("denial", &role.deny, &deny))
        (recipe("Set exactly these rules", &command))
    }
}
