//! Takes access away: disables a user, or revokes a token.

use maud::{Html, html};
use quipu_client::{AccessChange, Token};
use quipu_gateway::Result;
use quipu_insight::access::{is_valid, outlasting_token, outlasting_user};

use super::{Change, Outcome, hidden};
use crate::pages::access::tokens::{is_revocable, kind};
use crate::pages::access::{Administrators, recipe};
use crate::parts::{ROWS, Tone};
use crate::shown;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn disable(viewer: &Viewer) -> Result<Reply> {
    let user = viewer.text("user");
    let command = |verb: &str| format!("quipu user {verb} {}", shown::operand(&user));
    let act = async |is_confirmed: bool| {
        let changes = vec![AccessChange::DisableUser(user.clone())];
        if is_confirmed {
            viewer.admin.change_access(changes).await?;
            return Ok(Outcome::done(format!("The user {user} is disabled."), None));
        }
        if Administrators::load(viewer).await?.may_include(&user) {
            return Ok(protected(&user, &command("disable")));
        }

        viewer.admin.preview_change_access(changes).await?;
        let remaining = outlasting_user(viewer.admin.list_tokens().await?, &user);
        let preview = html! {
            p {
                "This rejects all tokens, JWTs and certificates of "
                code { (user) }
                ", and ends its open streams."
            }
            (remaining_notice(&remaining))
            (recipe("Only the command line can undo it:", &command("enable")))
            (hidden("user", &user))
        };
        Ok(Outcome::Preview(preview, Some("Disable the user".to_owned())))
    };
    Change::new(viewer, "Disable a user", None).destructive().run(act).await
}

pub(crate) async fn revoke(viewer: &Viewer) -> Result<Reply> {
    let id = viewer.text("id");
    let act = async |is_confirmed: bool| {
        if is_confirmed {
            viewer.admin.revoke_token(&id).await?;
            return Ok(Outcome::done(format!("The token {id} is revoked."), None));
        }

        let administrators = Administrators::load(viewer).await?;
        let tokens = viewer.admin.list_tokens().await?;
        let Some(token) = tokens.iter().find(|it| it.id == id && is_valid(it)).cloned() else {
            return Ok(Outcome::Preview(html! { p { "No valid token has this id." } }, None));
        };
        if !is_revocable(&token, &administrators) {
            return Ok(protected(&token.user, &format!("quipu token revoke {}", token.id)));
        }

        let effect = if viewer.session.identity.token_id.as_ref() == Some(&id) {
            "This is the token of your own login, so this logs you out."
        } else if token.parent.is_some() {
            "This ends one login. The credential that created it stays valid."
        } else {
            "Every client with this token stops, and its logins to the console end. This cannot \
             be undone, and only the command line can create a new token."
        };
        let remaining = outlasting_token(tokens, &id);
        let preview = html! {
            dl {
                dt { (kind(&token)) }
                dd.mono { (id) }
                dt { "User" }
                dd.mono { (token.user) }
            }
            (Tone::Warning.notice(effect))
            (remaining_notice(&remaining))
            (hidden("id", &id))
        };
        Ok(Outcome::Preview(preview, Some("Revoke the token".to_owned())))
    };
    Change::new(viewer, "Revoke a token", None).destructive().run(act).await
}

fn protected(user: &str, command_line: &str) -> Outcome {
    let why = format!("The user {user} may be an administrator, so this needs the command line:");
    Outcome::Preview(recipe(&why, command_line), None)
}

fn remaining_notice(tokens: &[Token]) -> Html {
    if tokens.is_empty() {
        return html! {};
    }
    Tone::Warning.notice(html! {
        "It has created " (shown::counted(tokens.len(), "token")) " that will stay valid:"
        @for token in tokens.iter().take(ROWS) {
            p.mono { (token.id) " for " (token.user) }
        }
        @if tokens.len() > ROWS {
            p { "and " (shown::number(tokens.len() - ROWS)) " more" }
        }
    })
}
