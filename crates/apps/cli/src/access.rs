//! `quipu role`, `quipu user`, `quipu token` and `quipu access`.

mod issuers;
pub(crate) mod unmatchable;

use anyhow::Context;
use quipu_client::{
    AccessChange, Admin, Denials, Enforcement, NewToken, Role, TimestampMs, Token, User,
};
use quipu_types::named;

use crate::args::{AccessVerb, Deletion, Format, Global, RoleVerb, Roles, TokenVerb, UserVerb};
use crate::confirm::confirm;
use crate::exit::{DENIED, Failure, UNAVAILABLE};
use crate::output::list;
use crate::{connect, output, start_point};
use quipu_insight::access::{created_by, outlasting_token, outlasting_user, token_state};
use quipu_insight::doctor::views::wall_ms;

pub use issuers::{issuer, user_group};

/// Runs `quipu role`.
pub fn role(global: &Global, verb: RoleVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        RoleVerb::Set { name, allow, deny } => {
            let message =
                format!("role {name} has {} allow and {} deny rules", allow.len(), deny.len());
            let role = Role { name, allow, deny, is_built_in: false };
            apply_change(admin, AccessChange::SetRole(role.clone()), &message).await?;
            unmatchable::check_role(admin, &role).await;
            Ok(())
        }
        RoleVerb::List => {
            let roles = admin.list_access().await?.roles;
            list(global, &roles, &["role", "allow", "deny", "built in"], |role| {
                vec![
                    role.name.clone(),
                    role.allow.join(" "),
                    role.deny.join(" "),
                    yes_or_blank(role.is_built_in),
                ]
            })
        }
        RoleVerb::Delete(Deletion { name, yes }) => {
            confirm(&name, yes, "removes the role from all users and user groups")?;
            let message = format!("role {name} is deleted");
            apply_change(admin, AccessChange::DeleteRole(name), &message).await
        }
    })
}

/// Runs `quipu user`.
pub fn user(global: &Global, verb: UserVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        UserVerb::Set { name, roles: Roles { role: roles } } => {
            set_user(admin, &name, &roles).await
        }
        UserVerb::List => {
            let users = admin.list_access().await?.users;
            list(global, &users, &["user", "roles", "disabled"], |user| {
                vec![user.name.clone(), user.roles.join(" "), yes_or_blank(user.is_disabled)]
            })
        }
        UserVerb::Disable { name } => {
            let message = format!("user {name} is disabled");
            lock_out(admin, &name, AccessChange::DisableUser(name.clone()), &message).await
        }
        UserVerb::Enable { name } => {
            let message = format!("user {name} is enabled");
            apply_change(admin, AccessChange::EnableUser(name), &message).await
        }
        UserVerb::Delete(Deletion { name, yes }) => {
            confirm(&name, yes, "deletes the user and revokes its tokens")?;
            let message = format!("user {name} is deleted");
            lock_out(admin, &name, AccessChange::DeleteUser(name.clone()), &message).await
        }
    })
}

async fn set_user(admin: &Admin, name: &str, roles: &[String]) -> anyhow::Result<()> {
    let role_list = if roles.is_empty() {
        "no role".to_owned()
    } else {
        format!("the roles {}", roles.join(", "))
    };
    let message = format!("user {name} has {role_list}");
    let user = User { name: name.to_owned(), roles: roles.to_vec(), is_disabled: false };
    apply_change(admin, AccessChange::SetUser(user), &message).await?;
    unmatchable::check_holder(admin, name, roles).await;

    // The user is already set, so a failure of this check must not fail the command.
    if governs_without_role(admin, name, roles).await.unwrap_or(false) {
        output::note(&format!("{name} may still do everything, because it is in auth.admins"));
    }
    Ok(())
}

/// Disables or deletes a user, and warns of the tokens that it has created for other users.
async fn lock_out(
    admin: &Admin,
    user: &str,
    change: AccessChange,
    message: &str,
) -> anyhow::Result<()> {
    // The tokens are listed first, because the caller may be the user that is locked out.
    let remaining_tokens = outlasting_user(admin.list_tokens().await?, user);

    apply_change(admin, change, message).await?;
    warn_if_valid(&remaining_tokens);
    Ok(())
}

/// Services may depend on the tokens that outlast their creator, so they are not revoked with it.
fn warn_if_valid(remaining_tokens: &[Token]) {
    for Token { id, user, .. } in remaining_tokens {
        output::note(&format!(
            "warning: it leaves a token for {user}, which stays valid: quipu token revoke {id}"
        ));
    }
}

/// Runs `quipu token`.
pub fn token(global: &Global, verb: TokenVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        TokenVerb::Create { user, valid_for, scope } => {
            let lasts = valid_for
                .as_deref()
                .map(start_point::duration)
                .transpose()
                .context("--valid-for")?;
            let (token, secret) =
                admin.create_token(NewToken { user, scopes: scope, lasts }).await?;
            show_new_token(global, token, secret.expose())
        }
        TokenVerb::List => {
            let header = ["id", "user", "state", "created", "expires", "scopes", "created by"];
            list(global, &admin.list_tokens().await?, &header, |token| {
                let created = time(token.created_ms);
                let expires = expiry(token.expires_ms);
                vec![
                    token.id.clone(),
                    token.user.clone(),
                    token_state(token).to_owned(),
                    created,
                    expires,
                    token.scopes.join(" "),
                    created_by(token),
                ]
            })
        }
        TokenVerb::Revoke { id } => {
            // Accept a whole token too, such as one that was found in a repository.
            let id = id.strip_prefix("qt_").and_then(|rest| rest.split('_').next()).unwrap_or(&id);
            let remaining_tokens = outlasting_token(admin.list_tokens().await?, id);
            admin.revoke_token(id).await?;
            output::note(&format!("token {id} is revoked"));
            warn_if_valid(&remaining_tokens);
            Ok(())
        }
    })
}

/// Runs `quipu access`.
pub fn access(global: &Global, verb: AccessVerb) -> anyhow::Result<()> {
    with_admin(global, async |admin| match verb {
        AccessVerb::Whoami => {
            let caller = admin.who_am_i().await?;
            if global.output == Format::Json {
                return output::json(&caller);
            }

            let mut columns = vec![
                ("principal", caller.principal.clone()),
                ("credential", caller.credential.clone()),
                ("expires", expiry(caller.expires_ms)),
                ("roles", caller.roles.join(" ")),
                ("auth.client", caller.enforcement.to_string()),
            ];
            let optional = [
                ("user groups", caller.groups.join(" ")),
                ("tenant", caller.tenant.clone().unwrap_or_default()),
                ("scopes", caller.scopes.join(" ")),
            ];
            columns.extend(optional.into_iter().filter(|(_, cell)| !cell.is_empty()));
            let (header, row): (Vec<&str>, Vec<String>) = columns.into_iter().unzip();
            list(global, &[caller], &header, |_| row.clone())
        }
        AccessVerb::Login => {
            let (token, secret) = admin.login().await?;
            show_new_token(global, token, secret.expose())
        }
        AccessVerb::Test { permission, user, user_group, tenant } => {
            let user = user.as_deref();
            let tenant = tenant.as_deref();
            let verdict = admin.test_access_with(user, &user_group, tenant, &permission).await?;
            let word = if verdict.is_allowed { "allowed" } else { "denied" };
            match global.output {
                Format::Json => output::json(&verdict)?,
                Format::Raw => output::line(word)?,
                Format::Table => output::line(&format!("{word}: {}", verdict.reason))?,
            }

            warn_if_open(admin).await;
            if verdict.is_allowed { Ok(()) } else { Err(Failure::silent(DENIED)) }
        }
        AccessVerb::Denied { since } => {
            let now = TimestampMs::new(wall_ms());
            let since = start_point::since(since.as_deref().unwrap_or("all"), now)?;
            let Denials { mut denials, down_nodes } = admin.list_denials().await?;
            denials.retain(|denial| since.is_none_or(|since| denial.last_ms >= since.get()));
            denials
                .sort_by(|a, b| (&a.principal, &a.permission).cmp(&(&b.principal, &b.permission)));

            warn_if_open(admin).await;
            list(
                global,
                &denials,
                &["principal", "permission", "address", "node", "count", "last"],
                |denial| {
                    vec![
                        denial.principal.clone(),
                        denial.permission.clone(),
                        denial.address.clone(),
                        denial.node.to_string(),
                        denial.count.to_string(),
                        time(denial.last_ms),
                    ]
                },
            )?;
            if down_nodes.is_empty() {
                return Ok(());
            }

            let message = format!(
                "the list is incomplete, because {} did not respond; \
                 `quipu audit tail --kind denial` also shows older denials",
                named("node", down_nodes)
            );
            Err(Failure::with_code(UNAVAILABLE, message))
        }
    })
}

fn show_new_token(global: &Global, token: Token, secret: &str) -> anyhow::Result<()> {
    if global.output == Format::Json {
        let mut document = serde_json::to_value(&token)?;
        document["token"] = secret.into();
        return output::json(&document);
    }

    let Token { id, user, expires_ms, .. } = token;
    output::note(&format!(
        "token {id} for {user}, expires: {}. It cannot be shown again.",
        expiry(expires_ms)
    ));
    output::line(secret)
}

fn with_admin(
    global: &Global,
    run: impl AsyncFnOnce(&Admin) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    connect::block_on(async { run(&connect::client(global).await?.admin()).await })
}

async fn apply_change(admin: &Admin, change: AccessChange, message: &str) -> anyhow::Result<()> {
    admin.change_access(vec![change]).await?;
    output::note(message);
    warn_if_open(admin).await;
    Ok(())
}

/// Whether a user has `govern` although none of its roles allows it. Only `auth.admins` has that
/// effect.
async fn governs_without_role(admin: &Admin, user: &str, roles: &[String]) -> anyhow::Result<bool> {
    const GOVERN: &str = "govern";
    if !admin.test_access(Some(user), GOVERN).await?.is_allowed {
        return Ok(false);
    }
    let all_roles = admin.list_access().await?.roles;
    let has_rule = all_roles
        .iter()
        .filter(|role| roles.contains(&role.name))
        .flat_map(|role| &role.allow)
        .any(|rule| rule == GOVERN);
    Ok(!has_rule)
}

/// Points out that rules have no effect, so that a user does not rely on them.
async fn warn_if_open(admin: &Admin) {
    if let Ok(caller) = admin.who_am_i().await
        && caller.enforcement != Enforcement::Require
    {
        output::note(&format!(
            "note: rules are not enforced, because auth.client is {}",
            caller.enforcement
        ));
    }
}

fn yes_or_blank(is_true: bool) -> String {
    if is_true { "yes" } else { "" }.to_owned()
}

fn time(ms: i64) -> String {
    start_point::time(TimestampMs::new(ms))
}

fn expiry(ms: Option<i64>) -> String {
    ms.map_or_else(|| "never".to_owned(), time)
}
