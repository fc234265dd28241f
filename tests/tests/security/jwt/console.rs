//! What a node does for the logins of the console.

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quipu_audit::{Kind, Outcome};
use quipu_client::{Client, ErrorCode};
use quipu_proto::v1;
use quipu_runtime::free_ports;
use serde_json::json;

use super::{Site, principal, trust};
use crate::security::access::commands::quipu;
use crate::security::access::kafka;
use crate::security::audit::recording::recorded;
use crate::security::connection::{UNAUTHENTICATED, refused};
use crate::security::issuer::{Issuer, now};
use crate::security::requests::{self, WHO_AM_I};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_supports_logins_through_a_gateway() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let settings = ["tls.client=accept", "auth.client=require", "audit.interval=1h", &kafka];
    let site = Site::start(1, &settings).await?;
    cases! {
        site;
        an_id_token_is_only_exchanged_for_a_browser_token_of_8_hours
        claimed_addresses_are_recorded_up_to_a_limit
        failed_logins_lock_out_no_other_user_of_their_connection
    }
    site.end();
    Ok(())
}

async fn an_id_token_is_only_exchanged_for_a_browser_token_of_8_hours(site: &Site) -> Result<()> {
    let issuer = Box::pin(Issuer::start(&site.secured)).await?;
    let settings = v1::Issuer { console_client: "ui".into(), ..issuer.settings("corp") };
    let port = trust(site, &issuer, settings).await?;
    ensure!(quipu(site, "cluster export").await?.contains("consoleClient: ui"));
    let [valid, expired] = [300.0, -300.0].map(|left| {
        let exp = now() + left;
        issuer.jwt(json!({"sub": "ana", "aud": "ui", "typ": "ID", "nonce": "n", "exp": exp}))
    });
    let builder = |jwt| Client::builder(&site.secured.url()).security(site.secured.token(jwt));
    let (token, secret) = builder(&valid).log_in().await?;
    let lasts_ms = token.expires_ms.map(|end| end - token.created_ms);
    ensure!(lasts_ms == Some(8 * 3_600_000), "{token:?}");
    ensure!(principal(&port, secret.expose()).await? == "corp/ana");
    let error = builder(&expired).log_in().await.err();
    ensure!(
        error.as_ref().and_then(quipu_client::Error::code) == Some(ErrorCode::CredentialExpired),
        "{error:?}"
    );

    // The node has cached the ID token as valid by now.
    refused(principal(&port, &valid).await, UNAUTHENTICATED)?;
    ensure!(kafka::log_in(site, "corp/ana", &valid).await.is_err());
    kafka::log_in(site, "corp/ana", &issuer.jwt(json!({"sub": "ana"}))).await.map(drop)
}

async fn claimed_addresses_are_recorded_up_to_a_limit(site: &Site) -> Result<()> {
    let topic = site.topic("fees").await?;
    let user = site.user("roamer", &["subscribe:fees", "create:*"], &[]).await?;
    user.claiming("no address").call(WHO_AM_I).await?;
    for host in 0..100 {
        user.claiming(&format!("10.0.0.{host}")).call(requests::fetch(&topic, 0)).await?;
    }
    user.claiming("2001:db8::1").call(requests::create("fines")).await?;
    let lines = recorded(&site.client).await?;
    let claims = |kind| {
        let records = lines.iter().map(|it| &it.record).filter(|it| it.kind == kind);
        let own = records.filter(|it| it.principal.as_deref() == Some("roamer"));
        Vec::from_iter(own.map(|it| it.claimed_address.as_deref()))
    };
    for claims in [Kind::Login, Kind::Read].map(claims) {
        ensure!(claims.len() == 32 && claims.contains(&Some("10.0.0.0")), "{claims:?}");
        ensure!(claims.contains(&None), "{claims:?}");
    }
    ensure!(claims(Kind::Admin) == [Some("2001:db8::1")]);
    Ok(())
}

async fn failed_logins_lock_out_no_other_user_of_their_connection(site: &Site) -> Result<()> {
    let user = &site.user("bystander", &[], &[]).await?;
    user.call(WHO_AM_I).await?;
    let attempts = stream::iter(0..2_000).map(|host| async move {
        let attacker = user.with_token("wrong").claiming(&format!("fd00::{host}"));
        refused(attacker.call(WHO_AM_I).await, UNAUTHENTICATED)?;
        anyhow::Ok(user.call(WHO_AM_I).await.map(drop)?)
    });
    attempts.buffer_unordered(16).try_collect::<()>().await?;
    let records = recorded(&site.client).await?.into_iter().map(|it| it.record);
    let failed = records.filter(|it| it.outcome == Outcome::Failed && it.claimed_address.is_some());
    ensure!((2..=50).contains(&failed.count()));
    Ok(())
}
