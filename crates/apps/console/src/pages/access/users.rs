//! The users and the user groups, and one user.

use maud::{Html, html};
use quipu_client::{RolesAndUsers, User, UserGroup};
use quipu_gateway::Result;

use super::{
    Administrators, difference, edited, issuer, name_choice, open_form, paged, recipe, role_links,
    tab, tokens, tools, user_link,
};
use crate::parts::{self, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let mut users = viewer.admin.list_access().await?.users;
    let mut groups = viewer.admin.list_issuers().await?.groups;
    let is_wanted = parts::name_predicate(viewer);
    let mut configured = Administrators::load(viewer).await?.0.users;
    configured.retain(|admin| users.iter().all(|it| it.name != admin.name));
    configured.retain(|it| is_wanted(it.name.as_str()) || is_wanted(it.role.as_str()));
    users.retain(|user| user.roles.iter().chain([&user.name]).any(|it| is_wanted(it.as_str())));
    groups.retain(|group| group.roles.iter().chain([&group.name]).any(|it| is_wanted(it.as_str())));

    let disabled = shown::number(users.iter().filter(|it| it.is_disabled).count());
    let summary = format!("{}, {disabled} disabled", shown::counted(users.len(), "user"));
    let has_groups = !groups.is_empty();
    let columns = ["User|lines third", "Roles|lines", "State|m"];
    let users = paged(viewer, "Users", &columns, users, user_cells)?;
    let columns = ["User group|lines mono third", "Roles|lines", "Command|lines"];
    let groups = paged(viewer, "User groups", &columns, groups, group_cells)?;

    let content = html! {
        (tools(viewer, "Filter by name or role", &summary))
        @if !configured.is_empty() {
            (Tone::Note.notice(html! {
                "Further administrators, from the setting " code { "auth.admins" } ": "
                (shown::list(configured.iter().map(|it| user_link(&it.name))))
            }))
        }
        (users)
        @if has_groups {
            h2 { "User groups" }
            (groups)
        }
        (open_form(viewer, "user", "Name of a new user, or of a login", "corp/ana"))
    };
    tab(viewer, "quipu user list", &content)
}

fn user_cells(user: &User) -> Vec<Html> {
    let state = if user.is_disabled {
        Tone::Warning.status("Disabled")
    } else {
        Tone::Good.status("Enabled")
    };
    row![user_link(&user.name), role_links(&user.roles), state]
}

fn group_cells(UserGroup { name, roles }: &UserGroup) -> Vec<Html> {
    row![name, role_links(roles), parts::command(&set_command("user-group", name, roles))]
}

fn set_command(noun: &str, name: &str, roles: &[String]) -> String {
    format!("quipu {noun} set{} {}", shown::flags("role", roles), shown::operand(name))
}

/// The name need not be in the list of users: it may be new, or that of a JWT or a certificate.
pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let Some(name) = viewer.word("user") else { return Ok(Reply::Redirect(Url::new("/access"))) };
    let administrators = Administrators::load(viewer).await?;
    let RolesAndUsers { roles, users } = viewer.admin.list_access().await?;
    let issuers = viewer.admin.list_issuers().await?.issuers;
    let mut own_tokens = viewer.admin.list_tokens().await?;
    own_tokens.retain(|it| it.user == name);

    let user = users.iter().find(|it| it.name == name);
    let held = user.map(|it| it.roles.clone()).unwrap_or_default();
    let others =
        Vec::from_iter(roles.into_iter().map(|it| it.name).filter(|it| !held.contains(it)));
    let has_issuer = issuers.iter().any(|it| Some(it.name.as_str()) == issuer(&name));
    let is_enabled = user.map_or(has_issuer, |it| !it.is_disabled);
    let is_protected = administrators.may_include(&name);

    let activity = Url::new("/audit").with("show", "all").with("principal", &name);
    let disable = Url::new("/access/disable").with("user", &name);
    let buttons = html! {
        a.button href=(activity) { "Activity" }
        a.button href=(Url::new("/access/test").with("user", &name)) { "Test" }
        @if is_enabled && !is_protected {
            (viewer.button("Disable", Style::Danger, &disable, &[]).await)
        }
    };

    let token_count = shown::counted(own_tokens.len(), "token");
    let token_table = tokens::table(viewer, own_tokens, &administrators)?;
    let wanted = edited(&held, viewer.word("add"), viewer.word("remove").as_deref());
    let body = html! {
        (parts::header(Some(("Access", "/access")), &name, "quipu user list", buttons))
        (standing(user, is_protected))
        h2 { (token_count) }
        (token_table)
        h2 #commands { "Change on the command line" }
        form.criteria action="/access/user#commands" {
            (viewer.hidden(&["user"]))
            (name_choice(viewer, "Add a role", "add", &others))
            (name_choice(viewer, "Remove a role", "remove", &held))
            button.button { "Show the command" }
        }
        (difference("role", &held, &wanted))
        (recipe("Set exactly these roles", &set_command("user", &name, &wanted)))
        (recipes(&name, user, is_enabled))
    };
    Reply::page(&name, Refresh::Never, body)
}

fn standing(user: Option<&User>, is_protected: bool) -> Html {
    let is_disabled = user.is_some_and(|it| it.is_disabled);
    let tone = if is_disabled { Tone::Warning } else { Tone::Note };
    tone.notice(html! {
        @if is_disabled {
            strong { "This user is disabled, so all its credentials are rejected. " }
        }
        @match user {
            None => { "This name is not in the list of users, so it has no role of its own." }
            Some(user) if user.roles.is_empty() => { "The user has no role of its own." }
            Some(user) => {
                "The user has the " (if user.roles.len() == 1 { "role " } else { "roles " })
                (role_links(&user.roles)) "."
            }
        }
        @if is_protected {
            p.muted {
                "It is an administrator, or may be one through a user group, so the console "
                "cannot disable it or revoke its API tokens."
            }
        }
    })
}

fn recipes(name: &str, user: Option<&User>, is_enabled: bool) -> Html {
    let command = |verb: &str| format!("quipu user {verb} {}", shown::operand(name));
    let create_token = format!("quipu token create --user={} --valid-for=90d", shown::quoted(name));
    html! {
        @if user.is_some_and(|it| it.is_disabled) {
            (recipe("Enable the user", &command("enable")))
        } @else if user.is_some() {
            (recipe("Create a token", &create_token))
            (recipe("Delete the user, and revoke its tokens", &command("delete")))
        }
        @if is_enabled {
            (recipe("Disable the user", &command("disable")))
        }
    }
}
