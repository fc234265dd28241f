//! Rights that a caller must not gain as a side effect: from another source of identity, from a
//! deletion, or from a credential that it creates.

use std::fs;

use anyhow::{Context, Result, ensure};
use quipu_client::AccessChange::{DisableUser, EnableUser};
use quipu_proto::v1;
use serde_json::json;
use tokio::time::timeout;

use super::commands::{quipu, try_quipu, with_token};
use super::connection::{EXPIRED, UNAUTHENTICATED, denied, refused};
use super::requests::{self, WHO_AM_I};
use super::streams::long_poll;
use super::{PROMPT, Site, user};
use crate::security::jwt::trusted;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_credential_and_no_deletion_widens_access() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        a_browser_token_grants_nothing_and_locks_out_no_administrator
        a_token_for_the_caller_ends_with_its_credential
        an_id_token_and_a_missing_groups_claim_escape_no_deny_rule
        an_issuer_is_refreshed_suspended_and_deleted_without_widening_access
        files_keep_disabled_users_and_deny_rules
    }
    site.end();
    Ok(())
}

async fn a_browser_token_grants_nothing_and_locks_out_no_administrator(site: &Site) -> Result<()> {
    site.change(user("desk", &[])).await?;
    let login = site.as_admin(1).await?.call(v1::LoginRequest {}).await?;
    let browser = site.with_token(1, &login.secret).await?;
    for name in ["", "desk"] {
        denied(browser.call(requests::new_token(name)).await, "govern")?;
    }
    denied(browser.call(requests::change(vec![user("thief", &["admin"])])).await, "govern")?;

    site.change(user("deputy", &["admin"])).await?;
    for name in ["admin", "deputy"] {
        let token = site.token(name).await?;
        denied(browser.call(requests::revoke(super::token_id(&token)?)).await, "govern")?;
        denied(browser.call(requests::change(vec![DisableUser(name.into())])).await, "govern")?;
    }

    let leaked = site.token("desk").await?;
    browser.call(requests::revoke(super::token_id(&leaked)?)).await?;
    let disable = || DisableUser("desk".into());
    browser.call(requests::change(vec![disable()])).await?;
    for changes in [vec![EnableUser("desk".into())], vec![disable(), user("thief", &["admin"])]] {
        denied(browser.call(requests::change(changes)).await, "govern")?;
    }
    site.change(EnableUser("desk".into())).await?;

    browser.call(v1::ListAccessRequest {}).await?;
    browser.call(requests::revoke(&login.token.context("no token")?.id)).await?;
    Ok(())
}

async fn a_token_for_the_caller_ends_with_its_credential(site: &Site) -> Result<()> {
    let (issuer, port) = trusted(site, "sso").await?;
    site.change(user("sso/ana", &["admin"])).await?;
    let ana = port.with_token(&issuer.jwt(json!({})));
    let ends = ana.call(WHO_AM_I).await?.expires_ms;
    let token = ana.call(requests::new_token("")).await?.token.context("no token")?;
    ensure!(ends.is_some() && token.expires_ms == ends, "{token:?}");
    Ok(())
}

/// Lets `ISSUER/ana` read all topics but `sealed`, if she is in the group `trainees`.
async fn restrict(site: &Site, issuer: &str) -> Result<()> {
    quipu(site, "role set reader --allow subscribe:*").await?;
    quipu(site, "role set no-sealed --deny subscribe:sealed").await?;
    quipu(site, &format!("user set {issuer}/ana --role reader")).await?;
    quipu(site, &format!("user-group set {issuer}/trainees --role no-sealed")).await.map(drop)
}

async fn reads_sealed(site: &Site, token: &str) -> Result<bool> {
    let ended = with_token(site, token, "access test subscribe:sealed -o raw").await?;
    ensure!(["allowed", "denied"].contains(&ended.stdout.trim()), "{ended:?}");
    Ok(ended.code == Some(0))
}

async fn an_id_token_and_a_missing_groups_claim_escape_no_deny_rule(site: &Site) -> Result<()> {
    let (issuer, port) = trusted(site, "court").await?;
    restrict(site, "court").await?;
    ensure!(reads_sealed(site, &issuer.jwt(json!({"groups": ["judges"]}))).await?);
    let id_token = issuer.jwt(json!({"typ": "ID", "at_hash": "h"}));
    refused(port.with_token(&id_token).call(WHO_AM_I).await, UNAUTHENTICATED)?;
    let jwt = issuer.jwt(json!({}));
    let browser = port.with_token(&jwt).call(v1::LoginRequest {}).await?.secret;
    ensure!(!reads_sealed(site, &jwt).await? && !reads_sealed(site, &browser).await?);
    Ok(())
}

async fn an_issuer_is_refreshed_suspended_and_deleted_without_widening_access(
    site: &Site,
) -> Result<()> {
    let (id, (issuer, port)) = (site.topic("open").await?, trusted(site, "corp").await?);
    restrict(site, "corp").await?;
    let trainee = || issuer.jwt(json!({"groups": ["trainees"]}));
    let stolen = port.with_token(&trainee());
    let mut poll = long_poll(&stolen, &id).await?;
    issuer.withdraw(&issuer.rotate("second"));
    quipu(site, "issuer refresh corp").await?;
    refused(timeout(PROMPT, poll.failure::<v1::FetchRequest>()).await?, EXPIRED)?;
    refused(stolen.call(WHO_AM_I).await, UNAUTHENTICATED)?;

    let ana = port.with_token(&trainee());
    let mut poll = long_poll(&ana, &id).await?;
    quipu(site, "issuer suspend corp").await?;
    refused(timeout(PROMPT, poll.failure::<v1::FetchRequest>()).await?, EXPIRED)?;
    refused(ana.call(WHO_AM_I).await, UNAUTHENTICATED)?;
    quipu(site, "issuer resume corp").await?;
    ana.call(requests::fetch(&id, 0)).await?;
    ensure!(!reads_sealed(site, &trainee()).await?);

    quipu(site, "issuer delete corp --yes").await?;
    let again = issuer.settings("corp");
    site.change(quipu_client::AccessChange::SetIssuer(Box::new(again))).await?;
    ensure!(!reads_sealed(site, &trainee()).await?);
    Ok(())
}

async fn files_keep_disabled_users_and_deny_rules(site: &Site) -> Result<()> {
    let (home, admin) = (site.secured.operator.home(), site.client.admin());
    let is_disabled = async || {
        let users = admin.list_access().await?.users;
        anyhow::Ok(users.iter().any(|it| it.name == "leaver" && it.is_disabled))
    };
    let (_issuer, _) = trusted(site, "town").await?;
    restrict(site, "town").await?;
    quipu(site, "cluster export -f without.yaml").await?;
    site.set_rules("leaver", &["inspect"], &[]).await?;
    quipu(site, "user disable leaver").await?;
    quipu(site, "cluster apply -f without.yaml --prune --yes").await?;
    ensure!(is_disabled().await?, "pruning has deleted a disabled user");

    quipu(site, "issuer suspend town").await?;
    quipu(site, "cluster export -f with.yaml").await?;
    let suspended = admin.list_issuers().await?;
    quipu(site, "cluster apply -f without.yaml --yes").await?;
    ensure!(admin.list_issuers().await? == suspended, "a file has resumed an issuer");
    quipu(site, "user enable leaver").await?;
    quipu(site, "issuer delete town --yes").await?;
    quipu(site, "cluster apply -f with.yaml --yes").await?;
    ensure!(is_disabled().await? && admin.list_issuers().await? == suspended);

    fs::write(home.join("none.yaml"), "apiVersion: quipu/v1\ngroups: []\n")?;
    let ended = try_quipu(site, "cluster apply -f none.yaml --prune --yes").await?;
    ensure!(format!("{ended:?}").contains("would lift the deny rules"), "{ended:?}");
    ensure!(ended.code != Some(0) && admin.list_issuers().await? == suspended);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jwt_never_gets_the_rights_of_a_name_in_the_settings() -> Result<()> {
    let mut site = Site::start(1, &[]).await?;
    let mut secrets = Vec::new();
    let (pki, port) = trusted(&site, "pki").await?;
    let (root, _) = trusted(&site, "root").await?;
    for issuer in [&pki, &root] {
        let jwt = issuer.jwt(json!({}));
        secrets.extend([port.with_token(&jwt).call(v1::LoginRequest {}).await?.secret, jwt]);
    }
    let node = site.secured.cluster.node(1);
    node.set_flag("auth.certificate-names=cn:(.+) -> pki/$1");
    node.set_flag("auth.admins=admin,root/ana,other/ana");
    node.kill()?;
    node.start()?;
    Box::pin(site.secured.wait_healthy()).await?;
    for secret in &secrets {
        refused(site.with_token(1, secret).await?.call(WHO_AM_I).await, UNAUTHENTICATED)?;
    }
    let report = try_quipu(&site, "doctor").await?.stdout;
    ensure!(report.contains("the JWTs of issuer pki are rejected"), "{report}");
    let ended = try_quipu(&site, "issuer set other --iss https://id.test --audience a").await?;
    ensure!(ended.code != Some(0) && ended.stderr.contains("auth.admins"), "{ended:?}");
    site.end();
    Ok(())
}
