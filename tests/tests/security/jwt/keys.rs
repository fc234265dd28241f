//! How a node gets the keys of an issuer.

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quipu_proto::v1::access_change::Change;
use quipu_proto::{Rpc, v1};
use quipu_testkit::{metrics, until};
use serde_json::json;
use tokio::time::Instant;

use super::{Site, change, principal, trusted};
use crate::security::connection::{UNAUTHENTICATED, refused};
use crate::security::issuer::{Behaviour, KEYS_PATH};
use crate::security::secured::WAIT;

pub(super) async fn a_new_key_is_fetched_and_a_withdrawn_key_is_rejected(
    site: &Site,
) -> Result<()> {
    let (issuer, port) = trusted(site, "rotating").await?;
    let old = issuer.jwt(json!({}));
    principal(&port, &old).await?;
    ensure!(issuer.requests("/.well-known") > 0, "the node did not use discovery");
    let before = issuer.requests(KEYS_PATH);
    issuer.withdraw(&issuer.rotate("second"));
    ensure!(principal(&port, &issuer.jwt(json!({}))).await? == "rotating/ana");
    ensure!(issuer.requests(KEYS_PATH) > before);
    refused(principal(&port, &old).await, UNAUTHENTICATED).map(drop)
}

pub(super) async fn a_key_that_was_replaced_under_its_id_is_fetched(site: &Site) -> Result<()> {
    let (issuer, port) = trusted(site, "replacing").await?;
    let (old, key) = (issuer.jwt(json!({})), issuer.key());
    issuer.withdraw(&key);
    issuer.rotate(&key.id);
    ensure!(principal(&port, &issuer.jwt(json!({}))).await? == "replacing/ana");
    refused(principal(&port, &old).await, UNAUTHENTICATED).map(drop)
}

pub(super) async fn hundreds_of_unknown_key_ids_cause_one_fetch(site: &Site) -> Result<()> {
    unknown_key_ids(site, 200).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 10,000 logins"]
async fn ten_thousand_unknown_key_ids_cause_one_fetch() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    unknown_key_ids(&site, 10_000).await?;
    site.end();
    Ok(())
}

async fn unknown_key_ids(site: &Site, count: usize) -> Result<()> {
    let (issuer, port) = trusted(site, "flooded").await?;
    let (before, begun) = (issuer.requests(KEYS_PATH), Instant::now());
    let guess = async |number: usize| {
        let mut key = issuer.key();
        key.id = format!("unknown-{number}");
        let jwt = key.sign(&issuer.claims(json!({})));
        refused(principal(&port, &jwt).await, UNAUTHENTICATED).map(drop)
    };
    stream::iter(0..count).map(&guess).buffer_unordered(32).try_collect::<()>().await?;
    let fetches = (issuer.requests(KEYS_PATH) - before) as u64;
    let allowed = 1 + begun.elapsed().as_secs() / 30;
    ensure!((1..=allowed).contains(&fetches), "{fetches} fetches in {:?}", begun.elapsed());
    Ok(principal(&port, &issuer.jwt(json!({"sub": "zoe"}))).await.map(drop)?)
}

pub(super) async fn keys_are_never_fetched_without_tls(site: &Site) -> Result<()> {
    let admin = site.as_admin(1).await?;
    for (iss, keys_url) in [("https://id.test", "http://id.test/keys"), ("http://id.test", "")] {
        let issuer = v1::Issuer {
            name: "plain".into(),
            iss: iss.into(),
            audiences: vec!["quipu".into()],
            keys_url: keys_url.into(),
            ..v1::Issuer::default()
        };
        let refusal =
            refused(change(&admin, Change::SetIssuer(issuer.into())).await, "INVALID_ACCESS")?;
        ensure!(refusal.error.message.contains("https://"), "{refusal}");
    }
    Ok(())
}

pub(super) async fn an_issuer_that_misbehaves_keeps_its_old_keys(site: &Site) -> Result<()> {
    use Behaviour::{Oversized, Redirect, Silent, Unavailable};
    let node = &site.secured.cluster.nodes()[0];
    let failures = || metrics::of(node, "quipu_issuer_key_fetches_total", &["result=\"failed\""]);
    for behaviour in [Redirect, Oversized, Unavailable, Silent] {
        let name = format!("{behaviour:?}");
        let (issuer, port) = trusted(site, &name).await?;
        let (failed, before) = (failures().await?, issuer.requests(KEYS_PATH));
        issuer.behave(behaviour);
        let old = issuer.rotate("second");
        let newcomer = port.with_token(&issuer.jwt(json!({})));
        let mut login = Box::pin(newcomer.call_raw(v1::WhoAmIRequest::PATH, Vec::new()));
        if behaviour == Silent {
            let is_asked =
                async || (issuer.requests(KEYS_PATH) > before).then_some(()).context("none");
            let asked = until("a request for the keys", WAIT, is_asked);
            tokio::select! {
                reply = &mut login => ensure!(reply.is_err(), "{reply:?}"),
                asked = asked => asked?,
            }
        } else {
            // The JWT may be valid, so the client is told to retry.
            let refusal = login.await.err().with_context(|| format!("{name}: it got the key"))?;
            ensure!(refusal.error.retry.is_some(), "{name}: {refusal:?}");
            let is_counted = async || (failures().await? > failed).then_some(()).context("none");
            until("the metric of the failed fetch", WAIT, is_counted).await?;
        }
        principal(&port, &old.sign(&issuer.claims(json!({"sub": "zoe"})))).await.context(name)?;
        ensure!(issuer.requests("/moved") == 0, "the node followed the redirect");
    }
    Ok(())
}
