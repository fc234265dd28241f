//! The logins that the chart manages. See `docs/adr/2027-01-02-components-in-the-chart.md`.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quipu_client::{
    AccessChange, Enforcement, NewToken, Role, RolesAndUsers, Token, TokenSource, User, UserGroup,
    stop_signal,
};
use quipu_insight::doctor::views::wall_ms;
use tokio::time::sleep;

use super::release::Wanted;
use crate::args::Global;
use crate::connect::{self, Target};
use crate::output;

/// The roles and users with this prefix belong to the chart.
pub(super) const PREFIX: &str = "chart.";
/// A role without rules, which distinguishes the users and user groups of `topology` from those
/// that were set by hand. It is stored in the cluster, so a restore keeps the distinction.
pub(super) const DECLARED: &str = "chart.topology";

const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A token is replaced this long before it expires.
const RENEWAL_MS: i64 = 12 * 3_600_000;
/// How many earlier tokens a user keeps. A cluster allows 100, and pods start concurrently.
const TOKENS_KEPT: usize = 64;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A role, the user with the same name, and the file for its token.
pub(super) struct Login {
    pub(super) role: Role,
    pub(super) as_admin: Target,
    pub(super) file: PathBuf,
}

impl Login {
    /// The token is not revoked at the stop, because the component needs it to finish.
    pub(super) async fn keep_until_stopped(&self) -> anyhow::Result<()> {
        tokio::select! {
            () = stop_signal() => Ok(()),
            never = Box::pin(self.keep()) => match never {},
        }
    }

    /// Each round connects again, because another cluster may have replaced the previous one.
    async fn keep(&self) -> ! {
        loop {
            // If the cluster cannot confirm the token, a new one does no harm.
            if Box::pin(self.is_current()).await.unwrap_or(false) {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            if let Err(error) = Box::pin(self.issue(TOKEN_LIFETIME)).await {
                output::note(&format!("cannot create a token, and will retry: {error:#}"));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn is_current(&self) -> anyhow::Result<bool> {
        let mut target = self.as_admin.clone();
        // A token decides who the client is, even next to a certificate.
        target.security.token = Some(TokenSource::File(self.file.clone()));
        let identity = connect::to(&target).await?.admin().who_am_i().await?;

        let is_fresh = identity.expires_ms.is_some_and(|end| end - wall_ms() > RENEWAL_MS);
        let has_role = identity.roles.contains(&self.role.name);
        Ok(identity.enforcement == Enforcement::Off || (is_fresh && has_role))
    }

    /// Sets the role and the user, and writes a new token.
    pub(super) async fn issue(&self, lifetime: Duration) -> anyhow::Result<()> {
        let name = &self.role.name;
        let admin = connect::to(&self.as_admin).await?.admin();
        let users = admin.list_access().await?.users;
        let is_disabled = users.iter().any(|user| user.name == *name && user.is_disabled);
        ensure!(!is_disabled, "the user is disabled: run `quipu user enable {name}`");

        let user = User { name: name.clone(), roles: vec![name.clone()], is_disabled: false };
        let changes = vec![AccessChange::SetRole(self.role.clone()), AccessChange::SetUser(user)];
        admin.change_access(changes).await?;
        for token in surplus(admin.list_tokens().await?, name, wall_ms()) {
            admin.revoke_token(&token.id).await?;
        }

        let new = NewToken { user: Some(name.clone()), scopes: Vec::new(), lasts: Some(lifetime) };
        let (token, secret) = admin.create_token(new).await?;
        quipu_disk::write_atomic(
            quipu_disk::real().as_ref(),
            &self.file,
            secret.expose().as_bytes(),
        )
        .with_context(|| format!("write {}", self.file.display()))?;
        output::note(&format!("token {} of {name} allows {}", token.id, self.role.allow.join(" ")));
        Ok(())
    }
}

/// The valid API tokens of a user, other than the newest [`TOKENS_KEPT`].
fn surplus(mut tokens: Vec<Token>, user: &str, now_ms: i64) -> Vec<Token> {
    tokens.retain(|it| it.user == user && it.parent.is_none());
    tokens.retain(|it| !it.is_revoked && it.expires_ms.is_none_or(|end| end > now_ms));
    tokens.sort_by_key(|it| Reverse(it.created_ms));
    tokens.into_iter().skip(TOKENS_KEPT).collect()
}

/// Deletes the chart's logins that the values no longer have, which revokes their tokens.
pub(super) async fn prune(global: &Global, wanted: &Wanted) -> anyhow::Result<()> {
    let admin = connect::client(global).await?.admin();
    let RolesAndUsers { roles, users } = admin.list_access().await?;
    let groups = admin.list_issuers().await?.groups;
    let changes = deletions(wanted, roles, users, groups);
    if !changes.is_empty() {
        let outcome = admin.change_access(changes).await;
        outcome.context("the users and user groups that left the values still have access")?;
    }
    Ok(())
}

fn deletions(
    wanted: &Wanted,
    roles: Vec<Role>,
    users: Vec<User>,
    groups: Vec<UserGroup>,
) -> Vec<AccessChange> {
    let is_of_removed_component = |name: &str| {
        name.strip_prefix(PREFIX).is_some_and(|id| wanted.logins.iter().all(|it| it != id))
    };
    let is_marked = |roles: &[String]| roles.iter().any(|role| role == DECLARED);

    let mut changes = Vec::new();
    // A disabled user has no access, and cannot be deleted.
    for user in users.into_iter().filter(|it| !it.is_disabled) {
        let has_left_topology = is_marked(&user.roles) && !wanted.users.contains(&user.name);
        if has_left_topology || is_of_removed_component(&user.name) {
            output::note(&format!("deleting the user {}", user.name));
            changes.push(AccessChange::DeleteUser(user.name));
        }
    }
    for group in groups {
        if is_marked(&group.roles) && !wanted.groups.contains(&group.name) {
            output::note(&format!("deleting the user group {}", group.name));
            changes.push(AccessChange::DeleteGroup(group.name));
        }
    }
    for role in roles {
        if role.name != DECLARED && is_of_removed_component(&role.name) {
            changes.push(AccessChange::DeleteRole(role.name));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_deletes_only_what_the_chart_has_set_and_the_values_no_longer_have() {
        let role = |name: &str| Role {
            name: name.to_owned(),
            allow: Vec::new(),
            deny: Vec::new(),
            is_built_in: false,
        };
        let user = |name: &str, role: &str| User {
            name: name.to_owned(),
            roles: vec!["clerk".to_owned(), role.to_owned()],
            is_disabled: false,
        };
        let group = |name: &str, role: &str| UserGroup {
            name: name.to_owned(),
            roles: vec![role.to_owned()],
        };
        let wanted = Wanted {
            logins: vec!["backup".to_owned()],
            users: vec!["kept".to_owned()],
            groups: vec!["corp/kept".to_owned()],
            ..Wanted::default()
        };
        let roles = ["clerk", DECLARED, "chart.backup", "chart.sinks.old"].map(role).to_vec();
        let users = vec![
            user("kept", DECLARED),
            user("removed", DECLARED),
            user("by-hand", "viewer"),
            User { is_disabled: true, ..user("disabled", DECLARED) },
            user("chart.backup", "chart.backup"),
            user("chart.sinks.old", "chart.sinks.old"),
        ];
        let groups = vec![
            group("corp/kept", DECLARED),
            group("corp/removed", DECLARED),
            group("corp/by-hand", "clerk"),
        ];

        assert_eq!(
            deletions(&wanted, roles, users, groups),
            [
                AccessChange::DeleteUser("removed".to_owned()),
                AccessChange::DeleteUser("chart.sinks.old".to_owned()),
                AccessChange::DeleteGroup("corp/removed".to_owned()),
                AccessChange::DeleteRole("chart.sinks.old".to_owned()),
            ]
        );
    }

    #[test]
    fn only_the_oldest_valid_tokens_of_the_user_are_revoked() {
        let token = |created_ms: i64| Token {
            id: created_ms.to_string(),
            user: "a".to_owned(),
            scopes: Vec::new(),
            created_ms,
            expires_ms: Some(2_000),
            is_revoked: false,
            parent: None,
            creator: None,
            creator_token: None,
        };
        let mut tokens: Vec<Token> = (1..).map(token).take(TOKENS_KEPT + 2).collect();
        tokens.push(Token { user: "b".to_owned(), ..token(0) });
        tokens.push(Token { is_revoked: true, ..token(500) });
        tokens.push(Token { expires_ms: Some(900), ..token(501) });

        assert_eq!(surplus(tokens, "a", 1_000), [token(2), token(1)]);
    }
}
