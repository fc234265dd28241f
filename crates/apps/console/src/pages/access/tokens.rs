//! The tokens. The valid API token that expires next comes first.

use maud::{Html, html};
use quipu_client::{TimestampMs, Token};
use quipu_gateway::Result;
use quipu_insight::access::{created_by, is_valid, token_state};
use quipu_insight::doctor::views::wall_ms;

use super::{Administrators, paged, tab, tools, user_link};
use crate::parts::{self, Tone, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{secrets, shown};

const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let administrators = Administrators::load(viewer).await?;
    let mut tokens = viewer.admin.list_tokens().await?;
    let is_wanted = parts::name_predicate(viewer);
    let text = viewer.text("q");
    let pasted = secrets::token_id(&text);
    tokens.retain(|it| is_wanted(&it.user) || is_wanted(&it.id) || pasted == Some(it.id.as_str()));

    let valid = shown::counted(tokens.iter().filter(|it| is_valid(it)).count(), "valid token");
    let expiring = shown::counted(tokens.iter().filter(|it| expires_soon(it)).count(), "API token");
    let summary = format!("{valid}; {expiring} will expire within 7 days");
    let table = table(viewer, tokens, &administrators)?;
    let content = html! {
        (tools(viewer, "Filter by user, id or token", &summary))
        (table)
    };
    tab(viewer, "quipu token list", &content)
}

/// Whether the console can revoke a token.
pub(crate) fn is_revocable(token: &Token, administrators: &Administrators) -> bool {
    token.parent.is_some() || !administrators.may_include(&token.user)
}

pub(crate) fn kind(token: &Token) -> &'static str {
    if token.parent.is_some() { "Browser token" } else { "API token" }
}

pub(super) fn table(
    viewer: &Viewer,
    mut tokens: Vec<Token>,
    administrators: &Administrators,
) -> Result<Html> {
    // The keys are cached, because a token may expire during the sort.
    tokens.sort_by_cached_key(|it| {
        (!is_valid(it), it.parent.is_some(), it.expires_ms.unwrap_or(i64::MAX))
    });
    let columns =
        ["Token|l mono", "User|lines", "Expires|m", "Origin|lines muted wide", "Action|third"];
    paged(viewer, "Tokens", &columns, tokens, |token: &Token| {
        let action = action(viewer, token, administrators);
        row![token.id, user_link(&token.user), expiry(token), origin(token), action]
    })
}

fn expires_soon(token: &Token) -> bool {
    let is_near = |end: i64| end.abs_diff(wall_ms()) < WEEK_MS;
    is_valid(token) && token.parent.is_none() && token.expires_ms.is_some_and(is_near)
}

fn expiry(token: &Token) -> Html {
    if !is_valid(token) {
        return Tone::Note.status(token_state(token));
    }
    let Some(end) = token.expires_ms else { return html! { "never" } };
    let tone = if expires_soon(token) { Tone::Warning } else { Tone::Good };
    tone.status(format!("in {}", shown::age(end.abs_diff(wall_ms()))))
}

fn origin(token: &Token) -> Html {
    html! {
        (kind(token)) " from " (shown::time(TimestampMs::new(token.created_ms)))
        " by " (created_by(token))
        @if !token.scopes.is_empty() {
            ", only for "
            code { (token.scopes.join(", ")) }
        }
    }
}

fn action(viewer: &Viewer, token: &Token, administrators: &Administrators) -> Html {
    if !is_valid(token) {
        return html! {};
    }
    if viewer.is_read_only || !is_revocable(token, administrators) {
        return parts::command(&format!("quipu token revoke {}", token.id));
    }
    let url = Url::new("/access/revoke").with("id", &token.id);
    html! { a.button.quiet href=(url) data-dialog { "Revoke" } }
}
