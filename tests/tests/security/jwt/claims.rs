//! The rights that the claims of a valid JWT give.

use anyhow::{Result, ensure};
use quipu_client::AccessChange::DisableUser;
use quipu_proto::v1;
use quipu_proto::v1::access_change::Change;
use serde_json::json;
use tokio::time::timeout;

use super::super::connection::denied_unnamed;
use super::{Site, change, principal, trust, trusted};
use crate::security::access::streams::long_poll;
use crate::security::connection::{EXPIRED, denied, refused};
use crate::security::issuer::{Issuer, now};
use crate::security::requests::{self, WHO_AM_I};
use crate::security::{PROMPT, role, texts, user};

pub(super) async fn the_subject_admin_and_the_scope_govern_grant_nothing(
    site: &Site,
) -> Result<()> {
    let issuer = Issuer::start(&site.secured).await?;
    let settings = v1::Issuer { may_grant: true, ..issuer.settings("corp") };
    let port = trust(site, &issuer, settings).await?;
    for claims in [
        json!({"sub": "admin"}),
        json!({"sub": "admin", "groups": ["admin"], "roles": ["admin"]}),
        json!({"sub": "admin", "scope": "govern operate create:*"}),
    ] {
        let caller = port.with_token(&issuer.jwt(claims));
        let me = caller.call(WHO_AM_I).await?;
        ensure!(me.principal == "corp/admin" && me.roles.is_empty(), "{me:?}");
        denied(caller.call(v1::ListAccessRequest {}).await, "govern")?;
        denied(caller.call(v1::ListPoliciesRequest::default()).await, "inspect")?;
        denied(caller.call(requests::create("taken")).await, "create:taken")?;
    }
    Ok(())
}

pub(super) async fn scopes_grant_only_if_their_issuer_may_grant(site: &Site) -> Result<()> {
    let (fees, fines) = (site.topic("FeeUpdated").await?, site.topic("FineIssued").await?);
    let (issuer, port) = trusted(site, "bus").await?;
    let scoped = port.with_token(&issuer.jwt(json!({"scope": "openid publish:FeeUpdated"})));
    denied_unnamed(scoped.call(requests::produce(&[&fees])).await, "publish")?;

    trust(site, &issuer, v1::Issuer { may_grant: true, ..issuer.settings("bus") }).await?;
    scoped.call(requests::produce(&[&fees])).await?;
    denied(scoped.call(requests::fetch(&fees, 0)).await, "subscribe:FeeUpdated")?;
    denied_unnamed(scoped.call(requests::produce(&[&fines])).await, "publish")?;

    // Scopes limit what a role allows, and a deny rule overrides them.
    site.change(role("bus", &["publish:*"], &["publish:FeeUpdated"])).await?;
    site.change(user("bus/ana", &["bus"])).await?;
    port.with_token(&issuer.jwt(json!({}))).call(requests::produce(&[&fines])).await?;
    denied_unnamed(scoped.call(requests::produce(&[&fines])).await, "publish")?;
    denied_unnamed(scoped.call(requests::produce(&[&fees])).await, "publish").map(drop)
}

pub(super) async fn groups_give_roles_and_tenants_select_topics(site: &Site) -> Result<()> {
    let (north, south) = (site.topic("north.cases").await?, site.topic("south.cases").await?);
    let issuer = Issuer::start(&site.secured).await?;
    let settings = v1::Issuer { tenant_claim: "/org/id".into(), ..issuer.settings("court") };
    let (port, admin) = (trust(site, &issuer, settings).await?, site.as_admin(1).await?);
    site.change(role("clerk", &["subscribe:{tenant}.*"], &[])).await?;
    let clerks = v1::UserGroup { name: "court/clerks".into(), roles: texts(&["clerk"]) };
    change(&admin, Change::SetGroup(clerks)).await?;

    let claims = json!({"groups": ["staff", "clerks"], "org": {"id": "north"}});
    let clerk = port.with_token(&issuer.jwt(claims.clone()));
    let me = clerk.call(WHO_AM_I).await?;
    ensure!(me.roles == ["clerk"] && me.tenant == "north", "{me:?}");
    clerk.call(requests::fetch(&north, 0)).await?;
    denied_unnamed(clerk.call(requests::fetch(&south, 0)).await, "subscribe")?;
    let other = Issuer::start(&site.secured).await?;
    let settings = v1::Issuer { tenant_claim: "/org/id".into(), ..other.settings("town") };
    trust(site, &other, settings).await?;
    for jwt in [
        issuer.jwt(json!({"groups": ["clerks"]})),
        issuer.jwt(json!({"groups": ["staff"], "org": {"id": "north"}})),
        other.jwt(claims),
    ] {
        let reply = port.with_token(&jwt).call(requests::fetch(&north, 0)).await;
        denied_unnamed(reply, "subscribe")?;
    }

    // A user that exists only in its issuer can be locked out too.
    let mut poll = long_poll(&clerk, &north).await?;
    site.change(user("court/ana", &[])).await?;
    site.change(DisableUser("court/ana".into())).await?;
    refused(timeout(PROMPT, poll.failure::<v1::FetchRequest>()).await?, EXPIRED)?;
    refused(clerk.call(WHO_AM_I).await, EXPIRED).map(drop)
}

pub(super) async fn a_browser_token_ends_with_its_parent(site: &Site) -> Result<()> {
    let id = site.topic("news").await?;
    site.set_rules("reader", &["subscribe:news"], &[]).await?;
    let token = site.token("reader").await?;
    let parent = site.with_token(1, &token).await?;
    let browser = parent.with_token(&parent.call(v1::LoginRequest {}).await?.secret);
    let mut poll = long_poll(&browser, &id).await?;
    site.revoke(&token).await?;
    refused(timeout(PROMPT, poll.failure::<v1::FetchRequest>()).await?, EXPIRED)?;
    refused(browser.call(WHO_AM_I).await, EXPIRED)?;

    let (issuer, port) = trusted(site, "portal").await?;
    let expires = now() + 600.0;
    let parent = port.with_token(&issuer.jwt(json!({"exp": expires})));
    let secret = parent.call(v1::LoginRequest {}).await?.secret;
    let me = port.with_token(&secret).call(WHO_AM_I).await?;
    let is_limited = me.expires_ms.is_some_and(|ms| ms as f64 / 1_000.0 < expires + 31.0);
    ensure!(me.principal == "portal/ana" && is_limited, "{me:?}");
    change(&site.as_admin(1).await?, Change::DeleteIssuer("portal".into())).await?;
    refused(principal(&port, &secret).await, EXPIRED).map(drop)
}
